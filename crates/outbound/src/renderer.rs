//! Renders templates on blocking threads, and limits the total size of the events being rendered at once.
//!
//! An event's parsed value tree takes up to a hundred bytes per byte of JSON. It exists only during
//! rendering, and large events wait for each other instead of exhausting memory. Small events have their own
//! budget, so they never wait behind large ones. Plain templates over a tiny event are rendered inline,
//! because switching threads would cost more.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_runtime::{MemoryBudget, MemoryPermit};
use bowline_types::TenantId;

use crate::input::AttemptInput;
use crate::outcome::{AttemptFailure, FailureCode};
use crate::template::RenderContext;

/// The memory budget in bytes for all large events. It fits the largest event, of 64 MiB, plus another
/// tenant's share.
const LARGE_BYTES_MAX: u32 = 80 << 20;

/// The memory budget in bytes for all small events.
const SMALL_BYTES_MAX: u32 = 20 << 20;

/// Each budget is divided into this many shares, and a tenant gets one share.
const SHARES_PER_BUDGET: u32 = 5;

/// The maximum cost in bytes of an event that counts as small.
const SMALL_TREE_BYTES_MAX: usize = 2 << 20;

/// The minimum cost of an event.
const TREE_BYTES_MIN: usize = 64 << 10;

/// The maximum size in bytes of an event for which plain templates are rendered inline.
const INLINE_BYTES_MAX: usize = 4 << 10;

/// Runs all of a process's template rendering within its memory budgets.
#[derive(Debug)]
pub struct TemplateRenderer {
    small: MemoryBudget,
    large: MemoryBudget,
}

impl Default for TemplateRenderer {
    fn default() -> Self {
        let of = |bytes_max: u32| MemoryBudget::new(bytes_max, bytes_max / SHARES_PER_BUDGET);
        Self { small: of(SMALL_BYTES_MAX), large: of(LARGE_BYTES_MAX) }
    }
}

impl TemplateRenderer {
    /// Renders templates over the event of an attempt.
    ///
    /// # Errors
    /// Returns the error from `work`, or an error if the event cannot be read.
    pub async fn render<T: Send + 'static>(
        &self,
        input: &AttemptInput,
        work: impl FnOnce(&mut RenderContext<'_>) -> Result<T, AttemptFailure> + Send + 'static,
    ) -> Result<T, AttemptFailure> {
        // The event is held twice: as JSON values and as the template engine's values.
        let permit = self.reserve(input.tenant_id, 2 * input.source.tree_bytes).await;
        let source = Arc::clone(&input.source);
        let rendering = bowline_runtime::compute(move || {
            // The closure holds the permit until the work ends, even if the attempt has timed out.
            let _permit = permit;
            let fields = source.fields()?;
            work(&mut source.render_context(&fields))
        });
        let broke_off =
            |_| AttemptFailure::caused_by_event(FailureCode::TemplateFailed, "rendering was aborted");
        rendering.await.map_err(broke_off)?
    }

    /// Like [`Self::render`], for templates that only substitute values.
    ///
    /// # Errors
    /// The same as for [`Self::render`].
    pub(crate) async fn render_plain<T: Send + 'static>(
        &self,
        input: &AttemptInput,
        read: &BTreeSet<&str>,
        work: impl FnOnce(&mut RenderContext<'_>) -> Result<T, AttemptFailure> + Send + 'static,
    ) -> Result<T, AttemptFailure> {
        if input.source.event.len() > INLINE_BYTES_MAX {
            return self.render(input, work).await;
        }
        let fields = input.source.fields_named(read)?;
        work(&mut input.source.render_context(&fields))
    }

    /// Reserves memory for a tenant's event from the budget for its size, waiting until there is capacity.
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
    async fn small_events_do_not_wait_behind_large_ones() {
        let renderer = TemplateRenderer::default();
        let tenant_id = TenantId::random();
        let _largest = renderer.reserve(tenant_id, usize::MAX).await;
        assert!(renderer.reserve(tenant_id, SMALL_TREE_BYTES_MAX + 1).now_or_never().is_none());
        assert!(renderer.reserve(tenant_id, SMALL_TREE_BYTES_MAX).now_or_never().is_some());
    }
}
