//! The trigger tables: rules, condition state, and the record of which events were matched.
//!
//! A matching step is one transaction that spans several subsystems' tables (`matches`). Conditions are
//! stored as text and are not interpreted here.

mod apart;
pub(crate) mod audit;
pub(crate) mod authors;
mod facts;
pub(crate) mod findings;
mod matches;
pub(crate) mod outages;
mod postgres;
mod records;
mod removal;
pub(crate) mod sealed;
mod sizes;
mod sqlite;
mod store;
pub(crate) mod watches;

use std::fmt::Debug;
use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::{ChangeEpochs, ChangeKind, Engine, Lease, StoreError, SubsystemMigrations, migrations};
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

pub use self::authors::{TriggerAuthorKey, TriggerWriteAttribution};
pub use self::facts::MatchingFacts;
pub(crate) use self::facts::{match_totals, matched_events, unmatched_events};
pub(crate) use self::matches::{
    JobDeferralReasons, commit_for_redis, commit_group, commit_with_holds, is_groupable,
};
pub use self::outages::{DisabledEndpoint, OutageReason};
pub use self::records::{
    ConditionRecord, ConditionStateKey, MatchCommit, ProcessedEvent, PutTriggerOutcome, RetractionJob,
    TriggerChange, TriggerFilter, TriggerQuota, TriggerRecord,
};
pub(crate) use self::sizes::{TriggerSize, changed_sizes, tenant_usage};
pub use self::watches::{FollowUpEvent, FollowUpWatch, WatchChanges};

/// The name of the follower whose cursors hold the last matched event of each stream.
pub const FOLLOWER: &str = "triggers";

/// The change kind that notifies processes with cached triggers.
pub const TRIGGERS: ChangeKind = ChangeKind::new("triggers");

/// The migrations for the trigger tables.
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
        98 "0098_trigger_author_keys_min_96",
        99 "0099_store_scoped_jobs_min_96",
    ],
};

/// Opens the trigger tables in `engine`.
pub fn open(engine: &Engine) -> Arc<dyn TriggerStore> {
    Arc::new(store::EngineTriggerStore(engine.clone()))
}

/// Persistent storage for triggers.
#[async_trait]
pub trait TriggerStore: Debug + Send + Sync + 'static {
    /// The change epochs that this process has observed, including [`TRIGGERS`].
    fn changes(&self) -> &ChangeEpochs;

    /// Writes a whole trigger. With `expected`, the trigger must exist with that revision and belong to the
    /// same organization. Without it, the trigger must be new.
    ///
    /// Increments the [`TRIGGERS`] epoch, which becomes the trigger's revision. The write is rejected if the
    /// organization's triggers would exceed the count or memory limit in `room`.
    async fn put_trigger(
        &self,
        trigger: TriggerRecord,
        expected: Option<u64>,
        room: TriggerQuota,
    ) -> Result<PutTriggerOutcome, StoreError> {
        self.put_attributed(trigger, expected, room, TriggerWriteAttribution::Unchanged).await
    }

    /// Like [`Self::put_trigger`], and records the trigger's author in the same transaction.
    async fn put_attributed(
        &self,
        trigger: TriggerRecord,
        expected: Option<u64>,
        quota: TriggerQuota,
        attribution: TriggerWriteAttribution,
    ) -> Result<PutTriggerOutcome, StoreError>;

    /// Deletes a trigger, its state and its circuit breaker, and cancels those of its jobs that no worker has
    /// started. Returns `false` if the organization has no such trigger.
    async fn delete_trigger(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        now: Timestamp,
    ) -> Result<bool, StoreError>;

    /// Returns one trigger, or `None` if it does not exist.
    async fn trigger(&self, trigger_id: Uuid) -> Result<Option<TriggerRecord>, StoreError>;

    /// Returns a page of triggers ordered by creation time and ID, and the total number that match the
    /// filter.
    async fn triggers(&self, filter: TriggerFilter) -> Result<(Vec<TriggerRecord>, u64), StoreError>;

    /// Like `triggers`, but lists and counts only triggers created at or after `from`. The default
    /// implementation reads every matching trigger.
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

    /// Returns up to `limit` changes after a revision, in ascending order, or fewer if they are large. The
    /// result is empty only if nothing changed.
    ///
    /// A reader that starts at 0 gets every existing trigger. Deletions are remembered for a week, so a
    /// reader that is further behind than that must restart at 0.
    async fn trigger_changes(&self, after: u64, limit: usize) -> Result<Vec<TriggerChange>, StoreError>;

    /// Returns the condition state stored under these keys. Keys without state are omitted.
    async fn trigger_state(
        &self,
        keys: Vec<ConditionStateKey>,
    ) -> Result<Vec<(ConditionStateKey, String)>, StoreError>;

    /// Returns up to `limit` entries of a trigger's condition state, ordered by key. The list stops after the
    /// entry that takes its total size above 1 MiB.
    async fn state_of_trigger(
        &self,
        trigger_id: Uuid,
        limit: usize,
    ) -> Result<Vec<(ConditionStateKey, String, Timestamp)>, StoreError>;

    /// Writes a matching step and advances the cursor in one transaction. On SQLite, watches that an
    /// organization's events satisfy may be ended before that transaction.
    ///
    /// Fails with [`StoreError::CursorMoved`] if the cursor is not where the step starts, in which case
    /// another process got there first and nothing was written. Increments the
    /// [`bowline_deliveries::tables::JOBS`] epoch if there are jobs.
    async fn commit_matches(&self, step: MatchCommit, now: Timestamp) -> Result<(), StoreError>;

    /// Returns those of `triggers` that have 100,000 or more open watches. Reads at most that many for each.
    async fn triggers_at_watch_limit(&self, triggers: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError>;

    /// The earliest deadline among a stream's open watches.
    async fn next_watch_deadline(&self, stream: StreamId) -> Result<Option<i64>, StoreError>;

    /// Returns up to `limit` of a stream's open watches whose deadline is before `before`, earliest first.
    /// The organizations in `but` are excluded.
    async fn expired_watches(
        &self,
        stream: StreamId,
        before: i64,
        but: Vec<TenantId>,
        limit: usize,
    ) -> Result<Vec<FollowUpWatch>, StoreError>;

    /// Deletes follow-up records from before `before` and the watches of deleted triggers, up to `limit` of
    /// each. Returns the number deleted.
    async fn purge_watches(&self, before: i64, limit: u64) -> Result<u64, StoreError>;

    /// The organizations whose matching lags behind the stream's cursor, each with its own position.
    async fn lagging_tenants(&self, stream: StreamId) -> Result<Vec<(TenantId, u64)>, StoreError>;

    /// Leaves organizations behind at `at`, which must be the position of the stream's cursor. From then on,
    /// only steps with a commit for lagging tenants match for them. Fails with [`StoreError::LeaseLost`] if
    /// another process holds the lane's lease.
    async fn detach_tenants(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenants: Vec<TenantId>,
    ) -> Result<(), StoreError>;

    /// Rejoins an organization that has caught up to `at`, which must also be the position of the stream's
    /// cursor.
    async fn rejoin_tenant(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenant_id: TenantId,
    ) -> Result<(), StoreError>;

    /// Records that a process is starting to match an event in isolation, and returns the number of processes
    /// that have done so. A growing count means that the event crashes the processes that match it.
    async fn record_isolated_attempt(
        &self,
        stream: StreamId,
        sequence_number: u64,
        holder: Uuid,
    ) -> Result<u32, StoreError>;

    /// Returns the record of how an event was matched, if it has been.
    async fn processed_event(
        &self,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<Option<ProcessedEvent>, StoreError>;

    /// Deletes up to `limit` records of events that were matched before `before`. Returns the number deleted.
    async fn purge_processed(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError>;
}
