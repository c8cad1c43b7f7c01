//! [`TriggerStore`] on either engine.
//!
//! A trigger with its conditions and actions is written and read natively: PostgreSQL moves the parts as arrays in one
//! statement, SQLite row by row in one transaction.

use bowline_runtime::async_trait;
use bowline_store::sql::StatementError;
use bowline_store::tables::postgres::{to_commit_error, to_store_error};
use bowline_store::{ChangeEpochs, Engine, Lease, StoreError, Tx, TxConnection};
use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use uuid::Uuid;

use super::removal::{DeleteTriggerRequest, remove};
use super::{
    ConditionStateKey, FollowUpWatch, MatchCommit, ProcessedEvent, PutTriggerOutcome, TRIGGERS,
    TriggerChange, TriggerFilter, TriggerQuota, TriggerRecord, TriggerStore, TriggerWriteAttribution, apart,
    matches, postgres, sqlite, watches,
};

/// Calls the read function of that name in the module of the current engine.
macro_rules! native {
    ($engine:expr, $name:ident($($argument:expr),*)) => {
        match $engine {
            Engine::Sqlite(store) => store.with_reader(move |connection| sqlite::$name(connection, $($argument),*)).await,
            Engine::Postgres(store) => store.observe_result(postgres::$name(store.connections()?, $($argument),*).await),
        }
    };
}

/// Increments the [`TRIGGERS`] epoch immediately. Its row stays locked until the commit, so only one
/// transaction at a time changes triggers.
pub(super) async fn next_revision(tx: &mut Tx<'_>) -> Result<u64, StatementError> {
    Ok(match tx.connection() {
        TxConnection::Sqlite(connection) => bowline_store::tables::sqlite::bump(connection, TRIGGERS)?,
        TxConnection::Postgres(connection) => bowline_store::tables::postgres::bump(connection, TRIGGERS)
            .await
            .map_err(|error| to_store_error(&error))?,
    })
}

/// The implementation of `TriggerStore` for both engines.
#[derive(Debug, Clone)]
pub(super) struct EngineTriggerStore(pub(super) Engine);

#[async_trait]
impl TriggerStore for EngineTriggerStore {
    fn changes(&self) -> &ChangeEpochs {
        self.0.changes()
    }

    async fn put_attributed(
        &self,
        trigger: TriggerRecord,
        expected: Option<u64>,
        quota: TriggerQuota,
        attribution: TriggerWriteAttribution,
    ) -> Result<PutTriggerOutcome, StoreError> {
        let changes = self.0.changes().clone();
        match &self.0 {
            Engine::Sqlite(store) => {
                store
                    .with_writer(move |connection| {
                        sqlite::put(connection, &changes, &trigger, expected, quota, attribution)
                    })
                    .await
            }
            Engine::Postgres(store) => store.observe_result(
                postgres::put(store.connections()?, &changes, &trigger, expected, quota, attribution).await,
            ),
        }
    }

    async fn delete_trigger(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        now: Timestamp,
    ) -> Result<bool, StoreError> {
        remove(&self.0, DeleteTriggerRequest { tenant_id, trigger_id, now }).await
    }

    async fn trigger(&self, trigger_id: Uuid) -> Result<Option<TriggerRecord>, StoreError> {
        native!(&self.0, one(trigger_id))
    }

    async fn triggers(&self, filter: TriggerFilter) -> Result<(Vec<TriggerRecord>, u64), StoreError> {
        native!(&self.0, list(&filter, None))
    }

    async fn triggers_from(
        &self,
        filter: TriggerFilter,
        from: Timestamp,
    ) -> Result<(Vec<TriggerRecord>, u64), StoreError> {
        native!(&self.0, list(&filter, Some(from)))
    }

    async fn trigger_changes(&self, after: u64, limit: usize) -> Result<Vec<TriggerChange>, StoreError> {
        native!(&self.0, changes_after(after, limit))
    }

    async fn trigger_state(
        &self,
        keys: Vec<ConditionStateKey>,
    ) -> Result<Vec<(ConditionStateKey, String)>, StoreError> {
        native!(&self.0, state(keys))
    }

    async fn state_of_trigger(
        &self,
        trigger_id: Uuid,
        limit: usize,
    ) -> Result<Vec<(ConditionStateKey, String, Timestamp)>, StoreError> {
        native!(&self.0, state_of(trigger_id, limit))
    }

    async fn commit_matches(&self, step: MatchCommit, now: Timestamp) -> Result<(), StoreError> {
        matches::commit(&self.0, step, now).await
    }

    async fn triggers_at_watch_limit(&self, triggers: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError> {
        watches::triggers_at_limit(&self.0, triggers).await
    }

    async fn next_watch_deadline(&self, stream: StreamId) -> Result<Option<i64>, StoreError> {
        watches::next_deadline(&self.0, stream).await
    }

    async fn expired_watches(
        &self,
        stream: StreamId,
        before: i64,
        but: Vec<TenantId>,
        limit: usize,
    ) -> Result<Vec<FollowUpWatch>, StoreError> {
        watches::expired(&self.0, stream, before, but, limit).await
    }

    async fn purge_watches(&self, before: i64, limit: u64) -> Result<u64, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                store.with_writer(move |connection| sqlite::watches::purge(connection, before, limit)).await
            }
            Engine::Postgres(store) => {
                let forgotten = postgres::watches::purge(store.connections()?, before, limit).await;
                store.observe_result(forgotten.map_err(|error| to_commit_error(&error)))
            }
        }
    }

    async fn lagging_tenants(&self, stream: StreamId) -> Result<Vec<(TenantId, u64)>, StoreError> {
        apart::lagging_tenants(&self.0, stream).await
    }

    async fn detach_tenants(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenants: Vec<TenantId>,
    ) -> Result<(), StoreError> {
        self.0.transact(move |tx| Box::pin(apart::detach_tenants(tx, lease, stream, at, tenants))).await
    }

    async fn rejoin_tenant(
        &self,
        lease: Lease,
        stream: StreamId,
        at: u64,
        tenant_id: TenantId,
    ) -> Result<(), StoreError> {
        self.0.transact(move |tx| Box::pin(apart::rejoin_tenant(tx, lease, stream, at, tenant_id))).await
    }

    async fn record_isolated_attempt(
        &self,
        stream: StreamId,
        sequence_number: u64,
        holder: Uuid,
    ) -> Result<u32, StoreError> {
        apart::record_isolated_attempt(&self.0, stream, sequence_number, holder).await
    }

    async fn processed_event(
        &self,
        stream: StreamId,
        event_id: EventId,
    ) -> Result<Option<ProcessedEvent>, StoreError> {
        matches::processed_event(&self.0, stream, event_id).await
    }

    async fn purge_processed(&self, before: Timestamp, limit: u64) -> Result<u64, StoreError> {
        match &self.0 {
            Engine::Sqlite(store) => {
                store
                    .with_writer(move |connection| {
                        sqlite::matches::purge_processed(connection, before, limit)
                    })
                    .await
            }
            Engine::Postgres(store) => store.observe_result(
                postgres::matches::purge_processed(store.connections()?, before, limit).await,
            ),
        }
    }
}
