//! Preserves the deletion and the latest definition of each trigger and endpoint across a restore.
//!
//! One that the restored state lacks is not created, and one that either state has disabled stays disabled. Agents'
//! subscriptions follow the restored agents instead.

use bowline_deliveries::tables::ActionRecord;
use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::Handle;
use crate::rules::trigger_memory_bytes;
use crate::subscriptions::is_subscription;
use crate::tables::{
    ConditionRecord, PutTriggerOutcome, TRIGGERS, TriggerAuthorKey, TriggerQuota, TriggerRecord,
    TriggerWriteAttribution,
};

/// Selects only what has changed since its creation, because anything else is either in the backup or not created.
pub(crate) const CHANGED_TRIGGERS: CarryOverTable = CarryOverTable {
    kind: "trigger",
    since_version: 98,
    change_kind: TRIGGERS,
    sqlite: "SELECT json_array(hex(trigger_id), hex(tenant_id), updated_at, deleted_at, enabled, is_stateful, chain_id, registry,
             author_key, authored_at, is_author_revoked,
             (SELECT by_admin FROM trigger_authors a WHERE a.trigger_id = t.trigger_id AND a.revision = t.revision),
             json((SELECT json_group_array(json_array(hex(condition_id), condition_type, field, operator, value, config)
                 ORDER BY ordinal) FROM trigger_conditions c WHERE c.trigger_id = t.trigger_id)),
             json((SELECT json_group_array(json_array(hex(action_id), action_type, priority, config, nullif(hex(sealed), ''))
                 ORDER BY ordinal) FROM trigger_actions a WHERE a.trigger_id = t.trigger_id)))
         FROM triggers t WHERE deleted_at IS NOT NULL OR updated_at <> created_at",
    postgres: "SELECT json_build_array(trigger_id, tenant_id, (extract(epoch FROM updated_at) * 1e6)::bigint,
             (extract(epoch FROM deleted_at) * 1e6)::bigint, enabled::int, is_stateful::int, chain_id, registry,
             author_key, authored_at, is_author_revoked::int,
             (SELECT by_admin::int FROM trigger_authors a WHERE a.trigger_id = t.trigger_id AND a.revision = t.revision),
             (SELECT coalesce(json_agg(json_build_array(condition_id, condition_type, field, operator, value, config)
                 ORDER BY ordinal), '[]') FROM trigger_conditions c WHERE c.trigger_id = t.trigger_id),
             (SELECT coalesce(json_agg(json_build_array(action_id, action_type, priority, config, encode(sealed, 'hex'))
                 ORDER BY ordinal), '[]') FROM trigger_actions a WHERE a.trigger_id = t.trigger_id))::text
         FROM triggers t WHERE deleted_at IS NOT NULL OR updated_at <> created_at",
    parse_entry: |row| {
        let trigger: LaterTrigger = serde_json::from_str(row)?;
        // A deletion is final, whatever the clocks say.
        let version = if trigger.deleted_micros.is_some() { i64::MAX } else { trigger.updated_micros.max(1) };
        Ok(ContinuityEntry::new(trigger.trigger_id, version, trigger))
    },
};

/// A trigger in the lost history. The fields are in the order of the queries' arrays, and flags are 0 or 1.
#[derive(Serialize, Deserialize)]
struct LaterTrigger {
    trigger_id: Uuid,
    tenant_id: TenantId,
    updated_micros: i64,
    deleted_micros: Option<i64>,
    enabled: u8,
    is_stateful: u8,
    chain_id: Option<u64>,
    registry: Option<String>,
    author_key: Option<String>,
    authored_micros: Option<i64>,
    is_author_revoked: u8,
    by_admin: Option<u8>,
    conditions: Vec<ConditionRecord>,
    actions: Vec<LaterAction>,
}

#[derive(Serialize, Deserialize)]
struct LaterAction {
    action_id: Uuid,
    action_type: String,
    priority: i32,
    config: String,
    sealed_hex: Option<String>,
}

impl LaterAction {
    fn into_record(self) -> Result<ActionRecord, StoreError> {
        let Self { action_id, action_type, priority, config, sealed_hex } = self;
        let sealed = sealed_hex.map(hex::decode).transpose().map_err(StoreError::damaged)?;
        Ok(ActionRecord { action_id, action_type, priority, config, sealed })
    }
}

#[async_trait]
impl CarryOverHandler for Handle {
    fn tables(&self) -> &'static [CarryOverTable] {
        &[CHANGED_TRIGGERS]
    }

    async fn apply(&self, _: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        let later: LaterTrigger = entry.parse()?;
        let restored = self.0.tables.trigger(later.trigger_id).await?;
        let Some(restored) = restored.filter(|restored| !is_subscription(restored)) else { return Ok(()) };
        if later.deleted_micros.is_some() {
            self.0.tables.delete_trigger(later.tenant_id, later.trigger_id, self.now()).await?;
        } else if later.updated_micros > restored.updated_at.micros() {
            self.redefine(restored, later).await?;
        }
        Ok(())
    }

    /// Key revocations are carried over first, and no delivery may leave before their triggers are parked.
    async fn recover(&self) -> Result<(), StoreError> {
        if self.engine().continuity().restored_at().is_none() {
            return Ok(());
        }
        match Box::pin(self.park_triggers_of_revoked_authors()).await {
            // Another node that is starting may have parked the same trigger first.
            Err(StoreError::Unavailable(_)) => Box::pin(self.park_triggers_of_revoked_authors()).await,
            parked => parked,
        }
    }
}

impl Handle {
    async fn redefine(&self, restored: TriggerRecord, later: LaterTrigger) -> Result<(), StoreError> {
        let TriggerRecord { trigger_id, revision, .. } = restored;
        let attribution = match later.by_admin {
            Some(1) => TriggerWriteAttribution::Administrator,
            Some(_) => TriggerWriteAttribution::Writer,
            None => TriggerWriteAttribution::Unchanged,
        };
        let record = TriggerRecord {
            enabled: restored.enabled && later.enabled == 1,
            is_stateful: later.is_stateful == 1,
            chain_id: later.chain_id,
            registry: later.registry,
            conditions: later.conditions,
            actions: later.actions.into_iter().map(LaterAction::into_record).collect::<Result<_, _>>()?,
            updated_at: Timestamp::from_micros(later.updated_micros),
            author: TriggerAuthorKey::from_columns(
                later.author_key,
                later.authored_micros,
                later.is_author_revoked == 1,
            ),
            ..restored
        };
        let delivers = record.delivers();
        let bytes = trigger_memory_bytes(&record).unwrap_or(0);
        let quota = TriggerQuota { bytes, triggers_max: u64::MAX, bytes_max: u64::MAX };
        match self.0.tables.put_attributed(record, Some(revision), quota, attribution).await? {
            PutTriggerOutcome::Written(_) => self.park_or_resume_jobs(trigger_id, delivers).await.map(drop),
            _ => Err(StoreError::Unavailable(format!(
                "the trigger {trigger_id} was changed during the carry-over"
            ))),
        }
    }
}
