//! Rescans, which read a range of a source's heights again because an earlier response may have been
//! incomplete.
//!
//! A process that serves the API requests a rescan through this table, and the process that reads the source
//! performs it. There is one row per source, so a new request replaces the previous one. The results are
//! appended like any other step of the source, so nothing here changes an event.

mod tables;

use std::fmt::Debug;
use std::ops::Range;

use bowline_runtime::async_trait;
use bowline_types::{EventId, SourceName, StreamId, Timestamp};
use uuid::Uuid;

use crate::{StoreError, StoredEvent};

/// A request to read heights of a source again, and its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRescan {
    /// Distinguishes this request from later ones for the same source.
    pub rescan_id: Uuid,
    /// The source.
    pub source: SourceName,
    /// The first height.
    pub from: u64,
    /// The last height.
    pub to: u64,
    /// The next height to read. It is greater than `to` once the rescan is done.
    pub next: u64,
    /// The number of missing events that have been added to the event log.
    pub added: u64,
    /// The number of events that were retracted because the source does not have them.
    pub retracted: u64,
    /// Why the rescan is stalled, if it is.
    pub problem: Option<String>,
    /// When the rescan was requested.
    pub requested_at: Timestamp,
}

impl SourceRescan {
    /// Whether every height was read.
    pub fn is_done(&self) -> bool {
        self.next > self.to
    }
}

/// Storage for rescans, and access to the events that they compare against.
#[async_trait]
pub trait RescanStore: Debug + Send + Sync + 'static {
    /// Stores a request, replacing the source's previous one.
    async fn request_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError>;

    /// Records the progress of a rescan. Does nothing if another request has replaced it.
    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError>;

    /// The last request for every source, ascending by name.
    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError>;

    /// Lists up to `limit` events of a stream whose IDs lie in a range, in ID order. A source's event IDs
    /// increase with its heights, so this selects the events of a height range regardless of their positions
    /// in the stream.
    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError>;
}
