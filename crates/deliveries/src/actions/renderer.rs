//! Renders templates on threads that may block, over a bounded number of bytes of events at once.
//!
//! An event's tree of values takes up to a hundred bytes for a byte of JSON. It lives only while it is rendered, and all
//! renderings of a process share one budget of memory, so that large events wait for one another instead of filling it.

use std::sync::Arc;

use tokio::sync::Semaphore;

use super::action::AttemptInput;
use super::template::Rendering;
use crate::outcome::{Failure, FailureCode};

/// Bytes of memory that the events of all renderings at a time take.
const TREES_BYTES_MAX: u32 = 64 << 20;

/// The minimum cost of an event.
const TREE_BYTES_MIN: u32 = 64 << 10;

/// The renderings of a process.
#[derive(Debug)]
pub(crate) struct Renderer {
    bytes: Arc<Semaphore>,
}

impl Renderer {
    pub(crate) fn new() -> Self {
        Self { bytes: Arc::new(Semaphore::new(TREES_BYTES_MAX as usize)) }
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
        let bytes = u32::try_from(2 * input.source.tree_bytes).unwrap_or(u32::MAX);
        let permit =
            Arc::clone(&self.bytes).acquire_many_owned(bytes.clamp(TREE_BYTES_MIN, TREES_BYTES_MAX)).await;
        let source = Arc::clone(&input.source);
        let rendering = bowline_runtime::compute(move || {
            // The permit lives as long as the work, also after an attempt's time-out.
            let _permit = permit;
            let fields = source.fields()?;
            work(&mut Rendering::new(&fields))
        });
        let broke_off = |_| Failure::of_event(FailureCode::TemplateFailed, "its rendering broke off");
        rendering.await.map_err(broke_off)?
    }
}
