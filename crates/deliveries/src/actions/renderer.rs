//! Renders templates on threads that may block, over a bounded number of bytes of events at once.
//!
//! An event's tree of values takes up to a hundred bytes for a byte of JSON. It lives only while it is rendered, and large
//! events wait for one another instead of filling the memory. Small events have a budget of their own, so they never wait
//! behind large ones. Plain templates over a tiny event are rendered in place: a change of threads would cost more.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_runtime::{MemoryBudget, MemoryPermit};
use bowline_types::TenantId;

use super::action::AttemptInput;
use super::template::Rendering;
use crate::outcome::{Failure, FailureCode};

/// Bytes of memory of all large events at a time: the largest one, of 64 MiB, and another tenant's share.
const LARGE_BYTES_MAX: u32 = 80 << 20;

/// The same of all small events.
const SMALL_BYTES_MAX: u32 = 20 << 20;

/// A tenant has one of so many parts of each.
const PARTS: u32 = 5;

/// The cost of a small event at most.
const SMALL_TREE_BYTES_MAX: usize = 2 << 20;

/// The minimum cost of an event.
const TREE_BYTES_MIN: usize = 64 << 10;

/// Bytes of an event's text up to which plain templates are rendered in place.
const IN_PLACE_BYTES_MAX: usize = 4 << 10;

/// The renderings of a process.
#[derive(Debug)]
pub(crate) struct Renderer {
    small: MemoryBudget,
    large: MemoryBudget,
}

impl Renderer {
    pub(crate) fn new() -> Self {
        let of = |bytes_max: u32| MemoryBudget::new(bytes_max, bytes_max / PARTS);
        Self { small: of(SMALL_BYTES_MAX), large: of(LARGE_BYTES_MAX) }
    }

    /// Renders templates over the event of an attempt.
    ///
    /// # Errors
    /// The result of `work`, or an error if the event can't be read.
    pub(crate) async fn render<T: Send + 'static>(
        &self,
        input: &AttemptInput,
        work: impl FnOnce(&mut Rendering<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        // Twice: as JSON, and as values of the template engine.
        let permit = self.reserve(input.tenant_id, 2 * input.source.tree_bytes).await;
        let source = Arc::clone(&input.source);
        let rendering = bowline_runtime::compute(move || {
            // The permit lives as long as the work, also after an attempt's time-out.
            let _permit = permit;
            let fields = source.fields()?;
            work(&mut Rendering::new(&fields))
        });
        let broke_off = |_| Failure::of_event(FailureCode::TemplateFailed, "rendering was aborted");
        rendering.await.map_err(broke_off)?
    }

    /// As [`Self::render`], for templates that only name values.
    ///
    /// # Errors
    /// The same.
    pub(crate) async fn render_plain<T: Send + 'static>(
        &self,
        input: &AttemptInput,
        read: &BTreeSet<&str>,
        work: impl FnOnce(&mut Rendering<'_>) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        if input.source.event.len() > IN_PLACE_BYTES_MAX {
            return self.render(input, work).await;
        }
        let fields = input.source.fields_named(read)?;
        work(&mut Rendering::new(&fields))
    }

    /// Waits until the budget for its size has room for a tenant's event.
    async fn reserve(&self, tenant_id: TenantId, bytes: usize) -> MemoryPermit {
        let budget = if bytes <= SMALL_TREE_BYTES_MAX { &self.small } else { &self.large };
        budget.reserve(tenant_id, bytes.max(TREE_BYTES_MIN)).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn a_small_event_waits_behind_no_large_one() {
        let (renderer, tenant_id) = (Renderer::new(), TenantId::random());
        let _largest = renderer.reserve(tenant_id, usize::MAX).await;
        assert!(renderer.reserve(tenant_id, SMALL_TREE_BYTES_MAX + 1).now_or_never().is_none());
        assert!(renderer.reserve(tenant_id, SMALL_TREE_BYTES_MAX).now_or_never().is_some());
    }
}
