//! Cursors: the last sequence number of each stream that a follower has processed.
//!
//! A cursor only moves forward. A follower that writes its effects into the same database moves its
//! cursor in the same transaction (see `projection`). A follower with external effects moves its cursor
//! after those effects are complete (invariant 5).

pub(crate) mod postgres;
pub(crate) mod sqlite;
mod tables;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::StreamId;

use crate::StoreError;

/// A follower's cursor in one stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CursorRecord {
    /// The follower's name.
    pub follower: String,
    /// The stream.
    pub stream: StreamId,
    /// The last sequence number whose effects are complete.
    pub sequence_number: u64,
}

/// A follower's advance over the events after `from`, up to and including `to`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CursorAdvance {
    /// The follower's name.
    pub follower: &'static str,
    /// The stream.
    pub stream: StreamId,
    /// The cursor's expected position before the step.
    pub from: u64,
    /// The cursor's position after the step.
    pub to: u64,
}

/// A stream that a follower has not read to its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CursorLag {
    /// The stream.
    pub stream: StreamId,
    /// The follower's cursor in it; 0 if it has none.
    pub cursor: u64,
    /// The stream's last sequence number.
    pub head: u64,
}

/// Storage for follower cursors.
#[async_trait]
pub trait CursorStore: Debug + Send + Sync + 'static {
    /// The last sequence number whose effects a follower finished in a stream; 0 if none.
    async fn cursor(&self, follower: &str, stream: StreamId) -> Result<u64, StoreError>;

    /// Moves a follower's cursor forward. Does nothing if the number is lower than the stored one, or if the
    /// stream has no events.
    async fn advance_cursor(&self, cursor: CursorRecord) -> Result<(), StoreError>;

    /// Lists up to `limit` streams whose head is beyond the follower's cursor, in ascending order of ID,
    /// starting after `after`.
    async fn lagging_streams(
        &self,
        follower: &str,
        after: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<CursorLag>, StoreError>;
}
