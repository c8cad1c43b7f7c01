//! The public operations on triggers: creating, changing, explaining and testing them.
//!
//! Every call is scoped to an organization, and other organizations' triggers appear not to exist. Event
//! matching happens elsewhere.

mod authorship;
mod backtest;
mod backtest_cursor;
mod backtest_following;
mod backtests;
mod breaker;
pub(crate) mod carry;
mod check;
mod compose;
mod dry_run;
mod endpoints;
mod explanation;
mod identity;
mod memory_budget;
mod missing_fields;
mod pages;
mod parts;
mod registry;
mod requeue;
mod revoked_authors;
mod switch;
mod takeover;

use std::sync::Arc;

use bowline_deliveries::ActionSettingsProcessor;
use bowline_deliveries::tables::JobStore;
use bowline_http::schemas;
use bowline_runtime::OpaqueArc;
use bowline_store::StoreError;
use bowline_types::{StreamId, TenantId, Timestamp, json_value};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::tables::{
    self, ConditionStateKey, PutTriggerOutcome, TRIGGERS, TriggerFilter, TriggerQuota, TriggerRecord,
    TriggerStore,
};

pub(crate) use self::authorship::TriggerEditor;
pub use self::backtest::{Backtest, BacktestQuery, FiringCountBucket, TriggerFiring};
use self::backtests::BacktestLimiter;
pub use self::dry_run::{DryRunEvent, DryRunTrigger};
pub use self::endpoints::EndpointWithSecret;
pub use self::explanation::{
    ConditionExplanation, EventSummary, ExplainedComparison, Explanation, ScopeCheck,
};
use self::memory_budget::TriggerMemoryBudget;
pub(crate) use self::switch::resume_jobs;
pub use self::takeover::{ImportedConditionState, TriggerImporter};
use crate::input::{TriggerChanges, TriggerInput, TriggerView};
use crate::service::TriggerDependencies;
use crate::{Config, MissingTriggerResource, TriggerError, rules};

/// Filters and pagination for listing an organization's triggers.
#[derive(Debug, Clone, Copy, Default)]
pub struct TriggerListQuery {
    /// Lists only enabled, or only disabled, triggers.
    pub enabled: Option<bool>,
    /// Lists only triggers on this chain.
    pub chain_id: Option<u64>,
    /// The number of triggers to skip.
    pub offset: u64,
    /// The maximum number of triggers to return.
    pub limit: usize,
}

/// The state of one condition for one subject.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct ConditionState {
    /// The condition.
    pub condition_id: Uuid,
    /// The stream of the events.
    #[schema(value_type = schemas::StreamIdSchema)]
    pub stream: StreamId,
    /// The agent; empty for events without one.
    pub subject: String,
    /// Its state.
    pub state: Value,
    /// When the state was last updated.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
}

/// The operations on triggers; cheap to clone.
#[derive(Debug, Clone)]
pub struct Handle(OpaqueArc<TriggerHandleInner>, TriggerEditor);

#[derive(Debug)]
struct TriggerHandleInner {
    config: Config,
    dependencies: TriggerDependencies,
    tables: Arc<dyn TriggerStore>,
    jobs: Arc<dyn JobStore>,
    backtests: BacktestLimiter,
    /// The memory budget for all organizations' triggers.
    memory_budget: TriggerMemoryBudget,
}

impl Handle {
    pub(crate) fn new(config: Config, dependencies: TriggerDependencies) -> Self {
        let backtests = BacktestLimiter::new(config.backtests_max);
        let engine = dependencies.store.engine();
        let tables = tables::open(&engine);
        let jobs = bowline_deliveries::tables::open(&engine);
        let memory_budget = TriggerMemoryBudget::new(config.bytes_max);
        Self(
            OpaqueArc::new(TriggerHandleInner {
                config,
                dependencies,
                tables,
                jobs,
                backtests,
                memory_budget,
            }),
            TriggerEditor::Node,
        )
    }

    /// Creates a trigger.
    ///
    /// # Errors
    /// [`TriggerError::Invalid`], [`TriggerError::TooMany`], or a store error.
    pub async fn create(
        &self,
        tenant_id: TenantId,
        input: TriggerInput,
    ) -> Result<TriggerView, TriggerError> {
        let record = self.validate_new(tenant_id, input, &[]).await?;
        Ok(self.view(&self.put(record, None).await?))
    }

    /// Creates a trigger on the `line` registry with the given ID, unless it already exists. Fails with
    /// [`TriggerError::Absent`] if a trigger with that ID was deleted.
    pub(crate) async fn create_with_id(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        input: TriggerInput,
    ) -> Result<(), TriggerError> {
        let record = compose::new_record(tenant_id, input, self.action_rules(), self.now())?;
        match self.put(TriggerRecord { trigger_id, ..record }, None).await {
            Err(TriggerError::Changed { .. }) => self.load_record(tenant_id, trigger_id).await.map(drop),
            result => result.map(drop),
        }
    }

    /// Returns one trigger.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn get(&self, tenant_id: TenantId, trigger_id: Uuid) -> Result<TriggerView, TriggerError> {
        Ok(self.view(&self.load_record(tenant_id, trigger_id).await?))
    }

    /// Returns a page of triggers, oldest first, and the total number that match the filter.
    ///
    /// # Errors
    /// The store failed.
    pub async fn list(
        &self,
        tenant_id: TenantId,
        list: TriggerListQuery,
    ) -> Result<(Vec<TriggerView>, u64), TriggerError> {
        let TriggerListQuery { enabled, chain_id, offset, limit } = list;
        let filter = TriggerFilter {
            tenant_id: Some(tenant_id),
            enabled,
            chain_id,
            is_endpoint: Some(false),
            offset,
            limit,
        };
        let (records, total) = self.0.tables.triggers(filter).await?;
        Ok((records.iter().map(|record| self.view(record)).collect(), total))
    }

    pub(crate) fn engine(&self) -> bowline_store::Engine {
        self.0.dependencies.store.engine()
    }

    /// Returns a page of triggers across all organizations, each with its organization, and the total number
    /// that match the filter.
    ///
    /// # Errors
    /// The store failed.
    pub async fn list_all(
        &self,
        list: TriggerListQuery,
    ) -> Result<(Vec<(TenantId, TriggerView)>, u64), TriggerError> {
        let TriggerListQuery { enabled, chain_id, offset, limit } = list;
        let is_endpoint = Some(false);
        let filter = TriggerFilter { tenant_id: None, enabled, chain_id, is_endpoint, offset, limit };
        let (records, total) = self.0.tables.triggers(filter).await?;
        Ok((records.iter().map(|record| (record.tenant_id, self.view(record))).collect(), total))
    }

    /// Returns the organization that owns a trigger.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn owner(&self, trigger_id: Uuid) -> Result<TenantId, TriggerError> {
        let found = self.0.tables.trigger(trigger_id).await?;
        found.map(|record| record.tenant_id).ok_or(TriggerError::Absent(MissingTriggerResource::Trigger))
    }

    /// Replaces a whole trigger. Conditions and actions that are unchanged, or that name the one they
    /// replace, keep their IDs and therefore their state.
    ///
    /// # Errors
    /// [`TriggerError::Changed`] if the revision is not `expected`, or any error of [`Self::create`].
    pub async fn update(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        input: TriggerInput,
        expected: Option<u64>,
    ) -> Result<TriggerView, TriggerError> {
        self.read_modify_write(tenant_id, trigger_id, expected, |_| Ok(input.clone())).await
    }

    /// Applies a partial update.
    ///
    /// # Errors
    /// The same as [`Self::update`].
    pub async fn change(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        changes: TriggerChanges,
        expected: Option<u64>,
    ) -> Result<TriggerView, TriggerError> {
        Ok(self.change_and_count(tenant_id, trigger_id, changes, expected).await?.0)
    }

    /// Applies a partial update. If the trigger is now disabled, also returns the number of its parked jobs,
    /// counted up to 100,000.
    ///
    /// # Errors
    /// The same as [`Self::update`].
    pub async fn change_and_count(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        changes: TriggerChanges,
        expected: Option<u64>,
    ) -> Result<(TriggerView, u64), TriggerError> {
        let change = |input| Ok(compose::apply_changes(input, changes.clone()));
        self.read_modify_write_and_count(tenant_id, trigger_id, expected, change).await
    }

    /// Deletes a trigger, its state, and those of its jobs that no worker has started.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn delete(&self, tenant_id: TenantId, trigger_id: Uuid) -> Result<(), TriggerError> {
        self.load_record(tenant_id, trigger_id).await?;
        let deleted = self.0.tables.delete_trigger(tenant_id, trigger_id, self.now()).await?;
        if deleted { Ok(()) } else { Err(TriggerError::Absent(MissingTriggerResource::Trigger)) }
    }

    /// Returns up to `limit` entries of the state of a trigger's conditions.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn trigger_state(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        limit: usize,
    ) -> Result<Vec<ConditionState>, TriggerError> {
        self.load_record(tenant_id, trigger_id).await?;
        let state = self.0.tables.state_of_trigger(trigger_id, limit).await?;
        let states = state.into_iter().map(|(key, text, updated_at)| {
            let ConditionStateKey { condition_id, stream, subject, .. } = key;
            let state = json_value(&text).unwrap_or(Value::String(text));
            ConditionState { condition_id, stream, subject, state, updated_at }
        });
        Ok(states.collect())
    }

    /// The latest trigger change epoch that this process has observed.
    pub fn revision(&self) -> u64 {
        self.0.tables.changes().epoch(TRIGGERS)
    }

    async fn read_modify_write(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        expected: Option<u64>,
        make: impl Fn(TriggerInput) -> Result<TriggerInput, TriggerError>,
    ) -> Result<TriggerView, TriggerError> {
        Ok(self.read_modify_write_and_count(tenant_id, trigger_id, expected, make).await?.0)
    }

    /// Performs a read-modify-write of a trigger. It retries after a concurrent change unless the caller
    /// specified a revision. Also returns the number of the trigger's parked jobs.
    async fn read_modify_write_and_count(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        expected: Option<u64>,
        make: impl Fn(TriggerInput) -> Result<TriggerInput, TriggerError>,
    ) -> Result<(TriggerView, u64), TriggerError> {
        loop {
            let before = self.load_record(tenant_id, trigger_id).await?;
            if expected.is_some_and(|expected| expected != before.revision) {
                return Err(TriggerError::Changed { revision: before.revision });
            }
            let input = make(self.view(&before).into_input())?;
            let record = self.validate_next(&before, input, &[]).await?;
            match self.put(record, Some(before.revision)).await {
                Err(TriggerError::Changed { .. }) if expected.is_none() => {}
                Err(error) => return Err(error),
                Ok(record) => {
                    self.move_queues(&before, &record).await?;
                    let parked = self.park_or_resume_jobs(trigger_id, record.delivers()).await?;
                    return Ok((self.view(&record), parked));
                }
            }
        }
    }

    async fn put(
        &self,
        mut record: TriggerRecord,
        expected: Option<u64>,
    ) -> Result<TriggerRecord, TriggerError> {
        let TriggerHandleInner { config, tables, .. } = &*self.0;
        let before = if expected.is_some() { tables.trigger(record.trigger_id).await? } else { None };
        if !matches!(self.1, TriggerEditor::Importer(_)) {
            missing_fields::store_default(before.as_ref(), &mut record);
        }
        let attribution = self.authorize_write(before.as_ref(), &record).await?;
        self.record_author_key(before.as_ref(), &mut record);
        let bytes = rules::trigger_memory_bytes(&record);
        let triggers_max = config.per_tenant_max;
        let quota =
            if before.is_some_and(|before| compose::adds_nothing(&before, &record, self.action_rules())) {
                // A change that adds nothing is allowed even if the quota is exceeded or the trigger is damaged.
                // A damaged trigger is not matched, and uses no memory.
                TriggerQuota { bytes: bytes.unwrap_or(0), triggers_max, bytes_max: u64::MAX }
            } else {
                let bytes = bytes.map_err(TriggerError::Invalid)?;
                self.0.memory_budget.admit(self.store(), &record, bytes, self.now()).await?;
                TriggerQuota { bytes, triggers_max, bytes_max: config.tenant_bytes_max }
            };
        match tables.put_attributed(record.clone(), expected, quota, attribution).await? {
            PutTriggerOutcome::Written(revision) => {
                record.revision = revision;
                Ok(record)
            }
            PutTriggerOutcome::Absent => Err(TriggerError::Absent(MissingTriggerResource::Trigger)),
            PutTriggerOutcome::Changed(revision) => Err(TriggerError::Changed { revision }),
            PutTriggerOutcome::TooMany { max } => Err(TriggerError::TooMany { max }),
            PutTriggerOutcome::TooLarge { max } => Err(TriggerError::TooLarge { max }),
        }
    }

    async fn load_record(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
    ) -> Result<TriggerRecord, TriggerError> {
        let found: Result<_, StoreError> = self.0.tables.trigger(trigger_id).await;
        let own = found?.filter(|record| record.tenant_id == tenant_id && !record.is_endpoint());
        own.ok_or(TriggerError::Absent(MissingTriggerResource::Trigger))
    }

    fn view(&self, record: &TriggerRecord) -> TriggerView {
        TriggerView::from_record(record, self.action_rules())
    }

    fn action_rules(&self) -> &dyn ActionSettingsProcessor {
        &*self.0.dependencies.actions
    }

    /// The queue that holds the triggers' jobs.
    pub(crate) fn jobs(&self) -> &dyn JobStore {
        &*self.0.jobs
    }

    fn store(&self) -> &dyn bowline_store::EventLogStore {
        &*self.0.dependencies.store
    }

    fn now(&self) -> Timestamp {
        self.0.dependencies.clock.now()
    }
}
