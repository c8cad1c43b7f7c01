//! Validates a trigger before it is written. The check operations run the same validation without writing.
//!
//! A check does not reserve any quota.

use bowline_http::{QuotaDemand, WriteCheck};
use bowline_types::TenantId;
use uuid::Uuid;

use super::{Handle, compose};
use crate::endpoint_ref::endpoint_of;
use crate::input::{TriggerChanges, TriggerInput};
use crate::tables::{TriggerRecord, tenant_usage};
use crate::{TriggerError, rules};

/// When a trigger is only checked and not written, the nil ID stands for an endpoint that will be created
/// before it.
const PLANNED_ENDPOINTS: &[Uuid] = &[Uuid::nil()];

impl Handle {
    pub(crate) async fn check_create(
        &self,
        tenant_id: TenantId,
        input: TriggerInput,
    ) -> Result<WriteCheck, TriggerError> {
        self.check_put(None, &self.validate_new(tenant_id, input, PLANNED_ENDPOINTS).await?).await
    }

    pub(crate) async fn check_change(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        changes: TriggerChanges,
    ) -> Result<WriteCheck, TriggerError> {
        let before = self.load_record(tenant_id, trigger_id).await?;
        let input = compose::apply_changes(self.view(&before).into_input(), changes);
        let actions = input.actions.clone();
        let record = self.validate_next(&before, input, PLANNED_ENDPOINTS).await?;
        let changes_settings = actions.iter().zip(&record.actions).any(|(given, action)| {
            let stored = before.actions.iter().find(|stored| stored.action_id == action.action_id);
            stored.is_none_or(|stored| {
                !self.action_rules().changed_settings(tenant_id, &given.config, stored).is_empty()
            })
        });
        Ok(WriteCheck { changes_settings, ..self.check_put(Some(&before), &record).await? })
    }

    /// Validates the input and builds the record of a new trigger. The `planned` endpoints need not exist.
    pub(super) async fn validate_new(
        &self,
        tenant_id: TenantId,
        input: TriggerInput,
        planned: &[Uuid],
    ) -> Result<TriggerRecord, TriggerError> {
        self.check_registry(input.registry.as_deref())?;
        let record = compose::new_record(tenant_id, input, self.action_rules(), self.now())?;
        self.check_types(&record)?;
        self.check_endpoints(&record, planned).await?;
        Ok(record)
    }

    /// Like [`Self::validate_new`], for the record that replaces `before`.
    pub(super) async fn validate_next(
        &self,
        before: &TriggerRecord,
        input: TriggerInput,
        planned: &[Uuid],
    ) -> Result<TriggerRecord, TriggerError> {
        if input.registry != before.registry {
            self.check_registry(input.registry.as_deref())?;
        }
        let known: Vec<Uuid> =
            before.actions.iter().filter_map(endpoint_of).chain(planned.iter().copied()).collect();
        let record = compose::updated_record(before.clone(), input, self.action_rules(), self.now())?;
        if (&record.registry, &record.conditions) != (&before.registry, &before.conditions) {
            self.check_types(&record)?;
        }
        self.check_endpoints(&record, &known).await?;
        self.check_replacements(before, &record).await?;
        Ok(record)
    }

    /// Checks the features that [`Self::store`] requires, and reports the quotas that it enforces.
    pub(super) async fn check_put(
        &self,
        before: Option<&TriggerRecord>,
        record: &TriggerRecord,
    ) -> Result<WriteCheck, TriggerError> {
        self.authorize_write(before, record).await?;
        let is_exempt =
            before.is_some_and(|before| compose::adds_nothing(before, record, self.action_rules()));
        let bytes = if is_exempt {
            rules::trigger_memory_bytes(record).unwrap_or(0)
        } else {
            rules::trigger_memory_bytes(record).map_err(TriggerError::Invalid)?
        };
        let usage = tenant_usage(self.store(), record.tenant_id, record.trigger_id).await?;
        let config = &self.0.config;
        let mut quotas = vec![
            QuotaDemand::new("triggers.per_tenant_max", config.per_tenant_max, usage.count)
                .adding(before.is_none().into()),
            // The trigger's full size must fit in the quota together with the other triggers, even if it
            // shrinks.
            QuotaDemand::new(
                "triggers.tenant_bytes_max",
                config.tenant_bytes_max,
                usage.bytes - usage.trigger_bytes,
            )
            .replacing(usage.trigger_bytes, bytes)
            .requiring(bytes),
        ];
        quotas.extend(self.0.memory_budget.quota_demands(self.store(), record, bytes, self.now()).await?);
        if is_exempt {
            quotas.iter_mut().for_each(|quota| quota.required = 0);
        }
        Ok(WriteCheck { quotas, changes_settings: before.is_none() })
    }
}
