//! Triggers as job owners. The deliveries crate gets a trigger's actions and circuit breaker settings from
//! here.
//!
//! This module makes no decisions. Its only write disables an action whose receiver is gone.

use std::sync::Arc;

use bowline_deliveries::tables::{JobStore, NewJob};
use bowline_deliveries::{
    JobOwner, JobOwnerAuthorRevision, JobOwnerChanges, JobOwnerRecord, JobOwners, OwnerKind,
};
use bowline_event_log::event_json;
use bowline_runtime::async_trait;
use bowline_store::{Engine, EventLogStore, StoreError};
use bowline_types::{Timestamp, parse_foreign, public_tenant};
use bowline_ves::Payload;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::matching::load_event_text;
use crate::rules::trigger_memory_bytes;
use crate::tables::outages::{self, DisableEndpointRequest};
use crate::tables::{
    self, OutageReason, PutTriggerOutcome, TRIGGERS, TriggerChange, TriggerQuota, TriggerRecord, TriggerStore,
};

/// The owner kind of triggers.
pub const TRIGGER: OwnerKind = OwnerKind::new("trigger");

/// The number of changes per store read.
const CHANGES_MAX: usize = 1_000;

/// A trigger as the owner of its jobs.
pub fn trigger_owner(trigger_id: Uuid) -> JobOwner {
    JobOwner { kind: TRIGGER, id: trigger_id }
}

/// The job owner implementation for the triggers in a store.
#[derive(Debug)]
pub struct TriggerJobOwners {
    store: Arc<dyn EventLogStore>,
    tables: Arc<dyn TriggerStore>,
    jobs: Arc<dyn JobStore>,
}

impl TriggerJobOwners {
    /// Creates the implementation for `store`.
    pub fn new(store: &Arc<dyn EventLogStore>) -> Self {
        let engine = store.engine();
        let tables = tables::open(&engine);
        let jobs = bowline_deliveries::tables::open(&engine);
        Self { store: Arc::clone(store), tables, jobs }
    }
}

#[async_trait]
impl JobOwners for TriggerJobOwners {
    fn kind(&self) -> OwnerKind {
        TRIGGER
    }

    async fn owner(&self, id: Uuid) -> Result<Option<JobOwnerRecord>, StoreError> {
        let record = self.tables.trigger(id).await?;
        Ok(record.map(|record| JobOwnerRecord {
            tenant_id: record.tenant_id,
            is_enabled: record.delivers(),
            name: record.name,
            breaker: record.breaker,
            actions: record.actions,
        }))
    }

    async fn noun(&self, id: Uuid) -> Result<String, StoreError> {
        let is_endpoint = self.tables.trigger(id).await?.is_some_and(|record| record.is_endpoint());
        Ok(if is_endpoint { "endpoint".to_owned() } else { TRIGGER.to_string() })
    }

    async fn authorship(&self, id: Uuid) -> Result<JobOwnerAuthorRevision, StoreError> {
        tables::authors::authorship(&self.store.engine(), id).await
    }

    fn revision(&self) -> u64 {
        self.tables.changes().epoch(TRIGGERS)
    }

    async fn changes(&self, after: u64) -> Result<JobOwnerChanges, StoreError> {
        // Read the epoch before the changes, so that a concurrent change raises it again and is not missed.
        // Once all changes have been read, the next call finds none.
        let epoch = self.revision();
        let changes = self.tables.trigger_changes(after, CHANGES_MAX).await?;
        let last = changes.last().map_or(epoch, TriggerChange::revision);
        let changed = changes.iter().map(|change| match change {
            TriggerChange::Put(record) => record.trigger_id,
            TriggerChange::Deleted { trigger_id, .. } => *trigger_id,
        });
        Ok(JobOwnerChanges { changed: changed.collect(), revision: last })
    }

    async fn event(&self, job: &NewJob) -> Result<Option<Arc<str>>, StoreError> {
        load_event_text(self.store.as_ref(), job).await
    }

    async fn signed_event(&self, job: &NewJob) -> Result<Option<String>, StoreError> {
        // Chain events are signed by the node that indexed them, and their content can be verified on the
        // chain.
        if job.stream.tenant_id == public_tenant() {
            return Ok(None);
        }
        let event = self.store.event(job.stream, job.event_id).await?;
        Ok(event.map(|event| event_json(&event, true)))
    }

    async fn payload(&self, job: &NewJob) -> Result<Option<String>, StoreError> {
        let payload = self.store.event(job.stream, job.event_id).await?.map(|event| event.envelope.payload);
        Ok(payload
            .filter(|payload| matches!(payload, Payload::Plain(_)))
            .map(|payload| payload.text().to_owned()))
    }

    async fn disable_action(&self, id: Uuid, action_id: Uuid, now: Timestamp) -> Result<bool, StoreError> {
        loop {
            let Some(mut record) = self.tables.trigger(id).await? else { return Ok(false) };
            if record.is_endpoint() {
                let gone = OutageReason::Gone;
                let gone = DisableEndpointRequest { endpoint_id: id, reason: gone, failing_since: None, now };
                return disable_endpoint(&self.store.engine(), self.jobs.as_ref(), gone).await;
            }
            if !disable_action(&mut record, action_id) {
                return Ok(false);
            }
            record.updated_at = now;
            let Ok(bytes) = trigger_memory_bytes(&record) else { return Ok(false) };
            // The record grows by only a few bytes, so the organization's limits are not applied.
            let quota = TriggerQuota { bytes, triggers_max: u64::MAX, bytes_max: u64::MAX };
            let revision = record.revision;
            match self.tables.put_trigger(record, Some(revision), quota).await? {
                PutTriggerOutcome::Written(_) => return Ok(true),
                PutTriggerOutcome::Changed(_) => {}
                PutTriggerOutcome::Absent
                | PutTriggerOutcome::TooMany { .. }
                | PutTriggerOutcome::TooLarge { .. } => {
                    return Ok(false);
                }
            }
        }
    }

    fn example_event(&self) -> Value {
        json!({
            "chain_id": 84532, "block_number": 1, "timestamp": 1_770_724_500, "registry": "reputation",
            "event_type": "NewFeedback", "agent_id": "0", "client_address": "0x0000000000000000000000000000000000000000",
            "feedback_index": "1", "value": "87", "value_raw": "87", "value_decimals": 0, "score": 87,
            "tag1": "test", "tag2": "", "endpoint": "", "file_uri": "", "is_test": true,
            "transaction_hash": format!("0x{}", "0".repeat(64)), "log_index": 0,
        })
    }
}

/// Disables an endpoint and parks its pending jobs until it is enabled. Returns `false` if it was already
/// disabled.
pub(crate) async fn disable_endpoint(
    engine: &Engine,
    jobs: &dyn JobStore,
    disabling: DisableEndpointRequest,
) -> Result<bool, StoreError> {
    let is_disabled = outages::disable(engine, disabling).await?;
    if is_disabled {
        jobs.park_jobs(trigger_owner(disabling.endpoint_id)).await?;
    }
    Ok(is_disabled)
}

/// Disables an action; false if there is nothing to disable.
fn disable_action(record: &mut TriggerRecord, action_id: Uuid) -> bool {
    let action = record.actions.iter_mut().find(|action| action.action_id == action_id);
    let Some(action) = action else { return false };
    let Ok(mut config) = parse_foreign::<Map<String, Value>>(action.config.as_bytes()) else { return false };
    if config.insert("enabled".to_owned(), Value::Bool(false)) == Some(Value::Bool(false)) {
        return false;
    }
    action.config = Value::Object(config).to_string();
    true
}
