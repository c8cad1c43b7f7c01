//! The tables of triggers: rules, what their conditions remember, and which events were matched.
//!
//! A step of matching is one transaction over several owners' tables (`matches`). What a condition means is not decided
//! here: texts are kept.

mod apart;
pub(crate) mod audit;
pub(crate) mod authors;
mod facts;
mod matches;
pub(crate) mod outages;
mod postgres;
mod records;
mod removal;
pub(crate) mod sealed;
pub(crate) mod signers;
mod sizes;
mod sqlite;
mod store;
pub(crate) mod watches;

use std::fmt::Debug;
use std::sync::Arc;

use async_trait::async_trait;
use bowline_store::{ChangeKind, Changes, Engine, Lease, StoreError, SubsystemMigrations, migrations};
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

pub use self::authors::Attribution;
pub use self::facts::MatchingFacts;
pub(crate) use self::facts::{match_totals, matched_events, unmatched_events};
pub(crate) use self::matches::{Holds, commit_group, commit_handed, commit_held, is_groupable};
pub use self::outages::{DisabledEndpoint, OutageReason};
pub use self::records::{
    ConditionRecord, MatchCommit, ProcessedEvent, PutTrigger, Retraction, StateKey, TriggerChange,
    TriggerFilter, TriggerRecord, TriggerRoom,
};
pub(crate) use self::sizes::{TriggerSize, changed_sizes, tenant_usage};
pub use self::watches::{Follow, Watch, Watching};

/// The follower whose cursors have the last matched event of each stream.
pub const FOLLOWER: &str = "triggers";

/// The kind of change that processes with cached triggers must hear of.
pub const TRIGGERS: ChangeKind = ChangeKind::new("triggers");

/// The tables of triggers.
pub const MIGRATIONS: SubsystemMigrations = SubsystemMigrations {
    subsystem: "triggers",
    migrations: migrations![
        12 "0012_triggers",
        20 "0020_matching_apart",
        29 "0029_trigger_bytes",
        34 "0034_trigger_lists",
        37 "0037_endpoints",
        48 "0048_match_totals",
        54 "0054_watches_and_outages",
        75 "0075_watches_by_time",
        94 "0094_trigger_authors_min_75",
    ],
};

/// The triggers' tables in that database.
pub fn open(engine: &Engine) -> Arc<dyn TriggerStore> {
    Arc::new(store::Triggers(engine.clone()))
}

/// Where triggers live.
#[async_trait]
pub trait TriggerStore: Debug + Send + Sync + 'static {
    /// The epochs that this process has heard of, [`TRIGGERS`] among them.
    fn changes(&self) -> &Changes;

    /// Writes a trigger as a whole. With `expected` it must be there with that revision, and be of that organization;
    /// without, it is new. Raises [`TRIGGERS`]; the raised epoch is the trigger's revision. Refused if the organization's
    /// triggers would be more, or take more memory, than `room` says.
    async fn put_trigger(
        &self,
        trigger: TriggerRecord,
        expected: Option<u64>,
        room: TriggerRoom,
    ) -> Result<PutTrigger, StoreError> {
        self.put_attributed(trigger, expected, room, Attribution::Unchanged).await
    }

    /// Like [`Self::put_trigger`], and records the trigger's author in the same transaction.
    async fn put_attributed(
        &self,
        trigger: TriggerRecord,
        expected: Option<u64>,
        room: TriggerRoom,
        attribution: Attribution,
    ) -> Result<PutTrigger, StoreError>;

    /// Deletes a trigger, its state and its circuit breaker; jobs of it that no worker has begun are cancelled. False if
    /// the organization has no such trigger.
    async fn delete_trigger(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        now: Timestamp,
    ) -> Result<bool, StoreError>;

    /// One trigger.
    async fn trigger(&self, trigger_id: Uuid) -> Result<Option<TriggerRecord>, StoreError>;

    /// A page of triggers, ascending by time of making and id, and how many match in all.
    async fn triggers(&self, filter: TriggerFilter) -> Result<(Vec<TriggerRecord>, u64), StoreError>;

    /// The same, listing and counting only triggers created at or after `from`. The default reads every matching trigger.
    async fn triggers_from(
        &self,
        filter: TriggerFilter,
        from: Timestamp,
    ) -> Result<(Vec<TriggerRecord>, u64), StoreError> {
        let (mut records, _) =
            self.triggers(TriggerFilter { offset: 0, limit: u32::MAX as usize, ..filter }).await?;
        records.retain(|record| record.created_at >= from);
        let count = records.len() as u64;
        Ok((records.into_iter().skip(filter.offset as usize).take(filter.limit).collect(), count))
    }

    /// What changed after a revision, ascending: `limit` at most, and fewer if they are large; none only if nothing
    /// did. A reader that starts at 0 gets every trigger that is
    /// there; deletions are remembered for a week, and one that asks from before that starts at 0.
    async fn trigger_changes(&self, after: u64, limit: usize) -> Result<Vec<TriggerChange>, StoreError>;

    /// The state under these keys; keys without state are left out.
    async fn trigger_state(&self, keys: Vec<StateKey>) -> Result<Vec<(StateKey, String)>, StoreError>;

    /// A trigger's memory, ascending by key: `limit` entries at most, and none behind the one with which they have more than
    /// a MiB.
    async fn state_of_trigger(
        &self,
        trigger_id: Uuid,
        limit: usize,
    ) -> Result<Vec<(StateKey, String, Timestamp)>, StoreError>;

    /// Writes a step of matching and moves the cursor, in one transaction. On SQLite, watches that an organization's events answer may end before it.
    ///
    /// [`StoreError::CursorMoved`] if the cursor is not where the step starts: another process was faster, and nothing
    /// was written. Raises [`bowline_deliveries::tables::JOBS`] if there are jobs.
    async fn commit_matches(&self, step: MatchCommit, now: Timestamp) -> Result<(), StoreError>;

    /// Those of the triggers that have 100,000 open watches or more. Reads up to that many of each.
    async fn crowded_triggers(&self, triggers: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError>;

    /// When the first open watch of a stream ends.
    async fn next_watch(&self, stream: StreamId) -> Result<Option<i64>, StoreError>;

    /// Open watches of a stream that ended before a time, the first ones first, but for those of some organizations: `limit` at
    /// most.
    async fn ended_watches(
        &self,
        stream: StreamId,
        before: i64,
        but: Vec<TenantId>,
        limit: usize,
    ) -> Result<Vec<Watch>, StoreError>;

    /// Forgets what followed before a time, and watches of triggers that are gone: `limit` of each at most; returns how many.
    async fn forget_watches(&self, before: i64, limit: u64) -> Result<u64, StoreError>;

    /// The organizations whose matching of a stream is behind the stream's cursor, each with its own place.
    async fn behind(&self, stream: StreamId) -> Result<Vec<(TenantId, u64)>, StoreError>;

    /// Leaves organizations behind at `at`, where the stream's cursor must be: from then on only steps of
    /// [`MatchCommit::behind`] match for them. [`StoreError::LeaseLost`] if the lane's lease is another process's.
    async fn leave_behind(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenants: Vec<TenantId>,
    ) -> Result<(), StoreError>;

    /// Ends that for an organization that has come to `at`, where the stream's cursor must be as well.
    async fn take_back(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenant_id: TenantId,
    ) -> Result<(), StoreError>;

    /// Records that a process begins a stream's event alone. Returns how many processes have begun it: an event that is
    /// begun again and again ends the processes that match it.
    async fn begin_event(
        &self,
        stream: StreamId,
        sequence_number: u64,
        holder: Uuid,
    ) -> Result<u32, StoreError>;

    /// Whether and how an event was matched, by follower.
    async fn processed_event(
        &self,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<Option<ProcessedEvent>, StoreError>;

    /// Forgets rows of events that were matched before `before`, `limit` at most; returns how many.
    async fn forget_processed(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;
}
