//! The contract of a projection: it turns pages of events into writes, and writes nothing itself.
//!
//! The projector commits those writes together with the cursor, or drops them.

use std::fmt;

use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError, StoredEvent, Tx, TxWork};
use bowline_types::StreamId;

/// A projection's writes, which commit together with its cursor.
pub type ProjectionEffects = Box<dyn for<'t, 'c> FnOnce(&'t mut Tx<'c>) -> TxWork<'t, ()> + Send>;

/// Boxes writes as [`ProjectionEffects`].
pub fn effects<F>(write: F) -> ProjectionEffects
where
    F: for<'t, 'c> FnOnce(&'t mut Tx<'c>) -> TxWork<'t, ()> + Send + 'static,
{
    Box::new(write)
}

/// How a projection's tables are recovered when they are lost.
#[derive(Clone, Copy)]
pub enum ProjectionKind {
    /// The tables can be rebuilt from the event log, so audits do not need them. Backups include them to save
    /// the time of a rebuild. The function runs in the transaction that resets the cursors, so it MUST be
    /// short and clear only small tables. Large tables are cleared by [`Projection::reset`] or overwritten by
    /// the replay.
    Rebuildable(fn() -> ProjectionEffects),
    /// The tables hold data that is not in the event log, so audits include them.
    Original,
}

impl fmt::Debug for ProjectionKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rebuildable(_) => "Rebuildable",
            Self::Original => "Original",
        })
    }
}

/// The error returned when a page cannot be projected.
#[derive(Debug, thiserror::Error)]
pub enum ProjectionError {
    /// The page failed, and the projector tries the same page again later.
    #[error("{0}")]
    Retry(String),
    /// One event in the page can never be projected. The projector still retries the page, unless it is
    /// configured to dead-letter such events.
    #[error("event {sequence_number} can't be projected: {problem}")]
    Poison {
        /// The event's sequence number.
        sequence_number: u64,
        /// A human-readable reason.
        problem: String,
    },
}

impl From<StoreError> for ProjectionError {
    fn from(error: StoreError) -> Self {
        Self::Retry(error.to_string())
    }
}

/// Turns events into writes.
#[async_trait]
pub trait Projection: Send + 'static {
    /// Returns a stable name, used as the key of the durable cursors and in the lease name `projection/NAME`.
    fn name(&self) -> &'static str;

    /// Returns whether the projection's tables can be rebuilt from the event log.
    fn kind(&self) -> ProjectionKind;

    /// Returns the only stream to read, or `None` to read all streams.
    fn stream(&self) -> Option<StreamId> {
        None
    }

    /// Computes the writes for consecutive events of one stream. This method writes nothing itself: the
    /// projector commits the returned effects together with the cursor, or drops them.
    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError>;

    /// Runs before a stream's first page, and again if that page is retried. Removes rows that a rebuild left behind, in
    /// small transactions of its own. The cursor stays at 0 meanwhile, so an interrupted reset resumes after a restart.
    async fn reset(&mut self, _store: &dyn EventLogStore) -> Result<(), ProjectionError> {
        Ok(())
    }

    /// Returns whether the projection implements [`Self::project_next`].
    fn supports_prefetch(&self) -> bool {
        false
    }

    /// Computes the writes for the page after the last projected one, whose effects may not be committed yet.
    /// The projector discards the result if those effects fail to commit.
    async fn project_next(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        self.project(stream, events).await
    }
}
