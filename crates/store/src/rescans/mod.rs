//! Rescans: heights of a source that are read again, since an earlier answer may have been incomplete.
//!
//! A process that serves requests asks for one, and the process that reads the source does it; they meet in this table.
//! One row a source: a new request takes the place of the one before it. What is found is appended as any step of a source,
//! so nothing here changes an event.

mod tables;

use std::fmt::Debug;
use std::ops::Range;

use async_trait::async_trait;
use bowline_types::{EventId, SourceName, StreamId, Timestamp};
use uuid::Uuid;

use crate::{StoreError, StoredEvent};

/// A request to read heights of a source again, and its progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SourceRescan {
    /// Tells it from a later request for the same source.
    pub rescan_id: Uuid,
    /// The source.
    pub source: SourceName,
    /// The first height.
    pub from: u64,
    /// The last height.
    pub to: u64,
    /// The next height to read; above `to` once it is done.
    pub next: u64,
    /// Events that were missing and are on the line now.
    pub added: u64,
    /// Events that the source does not have, and that were taken back.
    pub retracted: u64,
    /// Why it does not go on, if it does not.
    pub problem: Option<String>,
    /// When it was asked for.
    pub asked_at: Timestamp,
}

impl SourceRescan {
    /// Whether every height was read.
    pub fn is_done(&self) -> bool {
        self.next > self.to
    }
}

/// Where rescans are kept, and what they compare with.
#[async_trait]
pub trait RescanStore: Debug + Send + Sync + 'static {
    /// Keeps a request; it takes the place of the source's last one.
    async fn ask_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError>;

    /// Writes the progress of a rescan. Nothing happens if another request took its place.
    async fn advance_rescan(&self, rescan: SourceRescan) -> Result<(), StoreError>;

    /// The last request for every source, ascending by name.
    async fn rescans(&self) -> Result<Vec<SourceRescan>, StoreError>;

    /// Events of a stream whose ids lie in a range, ascending by id, `limit` at most. Ids that a source gives ascend with its
    /// heights, so these are the events of some heights wherever they stand on the stream.
    async fn events_between(
        &self,
        stream: StreamId,
        ids: Range<EventId>,
        limit: usize,
    ) -> Result<Vec<StoredEvent>, StoreError>;
}
