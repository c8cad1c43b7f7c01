//! A read-only, point-in-time view of a whole store, for audits and backups.
//!
//! A [`StoreSnapshot`] reads the stored rows as they are. An event that cannot be decoded is returned as
//! [`UndecodableRow`] alongside the others instead of causing an error, and rows beyond a stream's counter are
//! read too. A snapshot needs no lock on the data folder, takes no lock that would block a writer, and does
//! not evaluate what it reads.

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::Hash;
use sqlx::PgConnection;
use uuid::Uuid;

use self::sqlite::SqliteSnapshot;
use crate::{
    CommitmentRecord, CursorRecord, SequencerKeyRecord, SnapshotSourceRows, StoreError, StoredEvent,
};

/// A consistent view of a store that other processes may continue to write to.
#[async_trait]
pub trait StoreSnapshot: Debug + Send {
    /// The engine's name, `sqlite` or `postgres`.
    fn engine(&self) -> &'static str;

    /// The schema version that the store has.
    fn schema_version(&self) -> i64;

    /// Runs the engine's own check of its files, indexes and references, and returns up to `limit` problems.
    async fn engine_problems(&mut self, limit: usize) -> Result<Vec<DatabaseIntegrityProblem>, StoreError>;

    /// Lists every stream that has any rows in the store, in ascending order of ID.
    async fn streams(&mut self) -> Result<Vec<SnapshotStreamSummary>, StoreError>;

    /// Reads up to `limit` events in ascending order, starting at sequence number `from`, and stops once
    /// their payloads exceed `bytes_max`. The result is empty when there are no more.
    async fn events(
        &mut self,
        stream: StreamId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<SnapshotEventRow>, StoreError>;

    /// Reads up to `limit` of a stream's commitments, ordered by first sequence number and then by chain
    /// position, starting after the pair `after`.
    async fn commitments(
        &mut self,
        stream: StreamId,
        after: (u64, u64),
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError>;

    /// Reads up to `limit` of a stream's commitments after chain position `after`, in chain order and without
    /// their upper tree levels.
    async fn chain(
        &mut self,
        stream: StreamId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError>;

    /// The state root after a stream's last commitment.
    async fn last_state_root(&mut self, stream: StreamId) -> Result<Option<Hash>, StoreError>;

    /// Finds up to `limit` events whose entity version does not follow that of the entity's previous event.
    /// In a stream with archived events, an entity's first local event may have any version.
    async fn entity_version_gaps(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<EntityVersionGap>, StoreError>;

    /// Finds event IDs and command IDs that occur more than once in a stream, up to `limit` of each kind.
    async fn repeated_ids(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<RepeatedId>, StoreError>;

    /// The snapshot's connection, for subsystems that read their own tables at the same point in time.
    fn connection(&mut self) -> SnapshotConnection<'_>;

    /// Every follower's cursors, ascending by follower and stream.
    async fn cursors(&mut self) -> Result<Vec<CursorRecord>, StoreError>;

    /// Lists every source that has any rows in the store, in ascending order of name.
    async fn sources(&mut self) -> Result<Vec<SnapshotSourceRows>, StoreError>;

    /// The bytes of an agent's registered key, whatever its status.
    async fn agent_key(
        &mut self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
    ) -> Result<Option<[u8; 32]>, StoreError>;

    /// Every sequencer key, ascending by version.
    async fn sequencer_keys(&mut self) -> Result<Vec<SequencerKeyRecord>, StoreError>;
}

/// The connection of a [`StoreSnapshot`]. The variant determines the SQL dialect.
#[derive(Debug)]
pub enum SnapshotConnection<'s> {
    /// A read transaction on the file; [`SqliteSnapshot::run`] reads in it.
    Sqlite(&'s SqliteSnapshot),
    /// A read-only transaction.
    Postgres(&'s mut PgConnection),
}

/// A problem that an engine's own check reports.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DatabaseIntegrityProblem {
    /// The stream that it concerns, if it concerns one.
    pub stream: Option<StreamId>,
    /// The name of the check, such as `integrity_check`.
    pub check: &'static str,
    /// The expected state.
    pub expected: String,
    /// The actual state, as the engine describes it.
    pub found: String,
}

/// A summary of the rows that a store has for a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SnapshotStreamSummary {
    /// The stream.
    pub stream: StreamId,
    /// The value of the stream's sequence counter, or `None` if it has no counter.
    pub counter: Option<u64>,
    /// The highest sequence number that an event has; 0 if there is no event.
    pub last_event: u64,
    /// The highest sequence number that has a leaf, if the engine stores leaves separately. Otherwise the
    /// same as `last_event`.
    pub last_leaf: u64,
    /// The number of events in the table itself. It is set for engines where a damaged index could hide rows
    /// without the engine reporting it.
    pub rows: Option<u64>,
}

/// The reason why a row cannot be decoded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UndecodableRow(pub String);

/// An event as found in the store.
#[derive(Debug, Clone)]
pub struct SnapshotEventRow {
    /// The event's sequence number.
    pub sequence_number: u64,
    /// The stored leaf, or `None` if it is missing or not 32 bytes long.
    pub leaf: Option<Hash>,
    /// The event.
    pub event: Result<StoredEvent, UndecodableRow>,
}

/// A commitment as found in the store.
#[derive(Debug, Clone)]
pub struct SnapshotCommitmentRow {
    /// The first sequence number that the commitment covers.
    pub sequence_start: u64,
    /// Its position in the chain, starting at 1.
    pub chain_position: u64,
    /// The commitment with its upper tree levels.
    pub commitment: Result<(CommitmentRecord, Vec<u8>), UndecodableRow>,
}

/// An event with an entity version that is not the next one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EntityVersionGap {
    /// The stream.
    pub stream: StreamId,
    /// The event's sequence number.
    pub sequence_number: u64,
    /// The entity's type.
    pub entity_type: String,
    /// The entity.
    pub entity_id: String,
    /// The version of the entity's previous event plus one, or 1 for its first event.
    pub expected: u64,
    /// The event's stored version.
    pub found: i64,
}

/// An ID that occurs more than once in a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RepeatedId {
    /// The stream.
    pub stream: StreamId,
    /// `event_id` or `command_id`.
    pub kind: &'static str,
    /// The id.
    pub id: Uuid,
    /// The sequence number of the first event with this ID.
    pub first: u64,
    /// The sequence number of the last event with this ID.
    pub last: u64,
    /// The number of events that have it.
    pub count: u64,
}
