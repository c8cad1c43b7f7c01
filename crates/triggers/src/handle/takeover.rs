//! Imports triggers from another product, preserving their IDs, creation times and state.
//!
//! They are validated like any other trigger, as if written by a member without the `admin` permission.
//! Matching is rewound using the existing mechanism for lagging organizations, so it needs no special mode.

use std::time::Duration;

use bowline_deliveries::DeliveryService;
use bowline_store::sql::sql;
use bowline_store::{Lease, StoreError};
use bowline_types::{StreamId, TenantId, Timestamp};
use uuid::Uuid;

use super::{Handle, TriggerEditor};
use crate::matching::lease_name;
use crate::rules::{self, StoredConditionState};
use crate::tables::{FOLLOWER, TriggerFilter, TriggerRecord};
use crate::{MissingTriggerResource, TriggerError, TriggerInput, TriggerView};

/// The duration of a pause. If the importing process is killed, matching resumes after this time.
const PAUSE_DURATION: Duration = Duration::from_secs(60);
const PAGE_TRIGGERS: usize = 500;

/// The operations that an import needs. The triggers subsystem provides this as a port.
#[derive(Debug)]
pub struct TriggerImporter {
    triggers: Handle,
    lease_holder: Uuid,
}

/// Imported state for a condition that all agents share.
#[derive(Debug, Clone, PartialEq)]
pub enum ImportedConditionState {
    /// The state of an `ema_threshold`.
    Average {
        /// The average.
        ema: f64,
        /// The number of values in it.
        count: u64,
    },
    /// The state of a `rate_limit`: the events' times, in Unix seconds.
    Times(Vec<i64>),
}

impl TriggerImporter {
    pub(crate) fn new(triggers: &Handle, deliveries: DeliveryService) -> Self {
        Self {
            triggers: triggers.on_behalf_of(TriggerEditor::Importer(deliveries)),
            lease_holder: Uuid::new_v4(),
        }
    }

    /// The ordinary operations on triggers.
    pub fn triggers(&self) -> &Handle {
        &self.triggers
    }

    /// Creates a trigger with this ID and creation time, or replaces its definition.
    ///
    /// # Errors
    /// As [`Handle::create`]; [`TriggerError::Absent`] if it has been deleted.
    pub async fn put(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        created_at: Timestamp,
        input: TriggerInput,
    ) -> Result<TriggerView, TriggerError> {
        let triggers = &self.triggers;
        if triggers.0.tables.trigger(trigger_id).await?.is_some() {
            return triggers.update(tenant_id, trigger_id, input, None).await;
        }
        let record = triggers.validate_new(tenant_id, input, &[]).await?;
        match triggers.put(TriggerRecord { trigger_id, created_at, ..record }, None).await {
            Ok(record) => Ok(triggers.view(&record)),
            Err(TriggerError::Changed { .. }) => Err(TriggerError::Absent(MissingTriggerResource::Trigger)),
            Err(error) => Err(error),
        }
    }

    /// Pauses matching of a stream in all processes for a minute, or extends the pause. Returns `None` if a
    /// process is matching the stream now.
    ///
    /// # Errors
    /// The store failed.
    pub async fn pause(&self, stream: StreamId) -> Result<Option<Lease>, StoreError> {
        self.triggers
            .store()
            .acquire_lease(&lease_name(stream), self.lease_holder, PAUSE_DURATION, self.triggers.now())
            .await
    }

    /// Lets the whole history of a chain match, because the other product may not have processed it.
    ///
    /// # Errors
    /// The store failed.
    pub async fn match_history(&self, stream: StreamId) -> Result<(), StoreError> {
        let upsert =
            sql("INSERT INTO shared_records VALUES ($1, '0') ON CONFLICT (name) DO UPDATE SET value = '0'");
        upsert
            .bind(bowline_causation::chain_history_record(stream))
            .change(&self.triggers.engine())
            .await
            .map(drop)
    }

    /// The last event of a stream that has been matched.
    ///
    /// # Errors
    /// The store failed.
    pub async fn matched_through(&self, stream: StreamId) -> Result<u64, StoreError> {
        self.triggers.store().cursor(FOLLOWER, stream).await
    }

    /// The IDs of an organization's enabled triggers and endpoints that match EVM logs.
    ///
    /// # Errors
    /// The store failed.
    pub async fn enabled_on_chains(&self, tenant_id: TenantId) -> Result<Vec<Uuid>, StoreError> {
        let mut ids = Vec::new();
        let mut offset = 0;
        loop {
            let filter = TriggerFilter {
                tenant_id: Some(tenant_id),
                enabled: Some(true),
                chain_id: None,
                is_endpoint: None,
                offset,
                limit: PAGE_TRIGGERS,
            };
            let (records, _) = self.triggers.0.tables.triggers(filter).await?;
            if records.is_empty() {
                return Ok(ids);
            }
            offset += records.len() as u64;
            let on_chains =
                records.iter().filter(|record| record.registry.as_deref().is_none_or(rules::is_evm_registry));
            ids.extend(on_chains.map(|record| record.trigger_id));
        }
    }

    /// Matches the events after `position` again for one organization. `position` MUST be below [`Self::matched_through`].
    ///
    /// # Errors
    /// The store failed, or the pause has ended.
    pub async fn rewind_matching(
        &self,
        pause: Lease,
        stream: StreamId,
        tenant_id: TenantId,
        position: u64,
    ) -> Result<(), StoreError> {
        let upsert = sql("INSERT INTO held_matching AS h VALUES ($1, $2, $3, $4)
             ON CONFLICT (stream_tenant_id, stream_store_id, tenant_id) DO UPDATE SET sequence_number = $4
             WHERE h.sequence_number > $4");
        let upsert = upsert.bind_stream(stream).bind(tenant_id).bind(position);
        let engine = self.triggers.engine();
        let written = engine.transact(move |tx| {
            Box::pin(async move {
                tx.hold_lease(&pause).await?;
                upsert.execute(tx).await.map(drop)
            })
        });
        written.await
    }

    /// Sets the state of a trigger's first stateful condition for one stream, provided that the condition is
    /// of the same kind as the state and is shared by all agents. Returns whether that is the case. The
    /// stream's matching MUST be paused.
    ///
    /// # Errors
    /// The trigger does not exist, or the store failed.
    pub async fn set_state(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        stream: StreamId,
        state: &ImportedConditionState,
    ) -> Result<bool, TriggerError> {
        let record = self.triggers.load_record(tenant_id, trigger_id).await?;
        let rule = rules::TriggerRule::compile(&record).map_err(TriggerError::Invalid)?;
        let (state, kind) = match state {
            ImportedConditionState::Average { ema, count } => {
                (StoredConditionState::from_average(*ema, *count), rules::ConditionStateKind::Average)
            }
            ImportedConditionState::Times(times) => {
                (StoredConditionState::from_times(times), rules::ConditionStateKind::Window)
            }
        };
        let memories = rule.state_slots();
        let Some((name, _)) = memories.first().filter(|(name, found)| !name.is_per_agent && *found == kind)
        else {
            return Ok(false);
        };
        let Some(text) = state.encode() else { return Ok(true) };
        let upsert = sql("INSERT INTO trigger_state VALUES ($3, $4, $1, $2, $5, $6, $7)
             ON CONFLICT (trigger_id, condition_id, tenant_id, store_id, subject)
             DO UPDATE SET state_data = $6, last_updated = $7");
        let upsert =
            upsert.bind_stream(stream).bind(trigger_id).bind(name.condition_id).bind(name.subject(""));
        upsert.bind(text).bind(self.triggers.now()).change(&self.triggers.engine()).await?;
        Ok(true)
    }
}
