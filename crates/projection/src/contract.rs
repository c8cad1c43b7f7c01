//! The contract of a projection: it turns pages of events into writes, and writes nothing itself.
//!
//! The projector commits those writes together with the cursor, or drops them.

use std::fmt;

use async_trait::async_trait;
use bowline_store::{LineStore, StoreError, StoredEvent, Tx, TxWork};
use bowline_types::StreamId;

/// A projection's writes, which commit together with its cursor.
pub type Effects = Box<dyn for<'t, 'c> FnOnce(&'t mut Tx<'c>) -> TxWork<'t, ()> + Send>;

/// Boxes writes as [`Effects`].
pub fn effects<F>(write: F) -> Effects
where
    F: for<'t, 'c> FnOnce(&'t mut Tx<'c>) -> TxWork<'t, ()> + Send + 'static,
{
    Box::new(write)
}

/// How a projection's tables are recovered when they are lost.
#[derive(Clone, Copy)]
pub enum Kind {
    /// Rebuilt from the line, so no audit needs them. A backup takes them along, which saves the time of a rebuild. The
    /// function runs in the transaction that resets the cursors, so it MUST be short: it clears small tables. Large tables
    /// are cleared by [`Projection::reset`], or overwritten by the replay.
    Rebuildable(fn() -> Effects),
    /// They hold data that the line does not have, so an audit includes them.
    Original,
}

impl fmt::Debug for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Rebuildable(_) => "Rebuildable",
            Self::Original => "Original",
        })
    }
}

/// A page could not be projected.
#[derive(Debug, thiserror::Error)]
pub enum ProjectError {
    /// The page failed, and the projector tries the same page again later.
    #[error("{0}")]
    Retry(String),
    /// One event of the page can never be projected. The projector retries the page all the same, unless it was
    /// configured to set such events aside.
    #[error("event {sequence_number} can't be projected: {problem}")]
    Poison {
        /// The event's number.
        sequence_number: u64,
        /// The reason, for people.
        problem: String,
    },
}

impl From<StoreError> for ProjectError {
    fn from(error: StoreError) -> Self {
        Self::Retry(error.to_string())
    }
}

/// Turns events into writes.
#[async_trait]
pub trait Projection: Send + 'static {
    /// A stable name: the key of the durable cursors, and of the lease `projection/NAME`.
    fn name(&self) -> &'static str;

    /// Whether its tables can be rebuilt from the line.
    fn kind(&self) -> Kind;

    /// The only stream that it reads; all streams if there is none.
    fn stream(&self) -> Option<StreamId> {
        None
    }

    /// The writes for events of one stream, ascending and without a gap. It writes nothing itself: the projector
    /// commits the returned effects together with the cursor, or drops them.
    async fn project(&mut self, stream: StreamId, events: &[StoredEvent]) -> Result<Effects, ProjectError>;

    /// Runs before a stream's first page, and again if that page is retried. Removes rows that a rebuild left behind, in
    /// small transactions of its own. The cursor stays at 0 meanwhile, so an interrupted reset resumes after a restart.
    async fn reset(&mut self, _store: &dyn LineStore) -> Result<(), ProjectError> {
        Ok(())
    }

    /// Whether it implements [`Self::project_next`].
    fn works_ahead(&self) -> bool {
        false
    }

    /// The writes for the page that follows the one projected last, whose effects may or may not be committed yet. The
    /// projector drops the result unless they are.
    async fn project_next(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<Effects, ProjectError> {
        self.project(stream, events).await
    }
}
