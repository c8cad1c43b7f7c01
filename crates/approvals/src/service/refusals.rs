//! Remembers outside the event log that a request was rejected or cancelled, so that a restore cannot make it approvable.
//!
//! The record is consulted at each decision, because a restored trigger or agent may start the same request again later.

use bowline_store::continuity::{CarryOverTable, LastingChange};
use bowline_store::{StoreError, lasting_changes};
use bowline_types::TenantId;

use super::ApprovalService;
use crate::definition::Outcome;
use crate::instance::Instance;

/// The value is the request's status, or null after it was resubmitted.
pub(super) const REFUSALS: CarryOverTable = lasting_changes!("approval_refusal");

/// The status of a request that is rejected or cancelled.
pub(super) fn refusal_of(instance: &Instance) -> Option<&'static str> {
    matches!(instance.outcome(), Some(Outcome::Rejected | Outcome::Cancelled)).then(|| instance.status())
}

impl ApprovalService {
    /// Records that a step has refused or reopened a request. The step is in effect either way, so a failure is only logged.
    pub(super) async fn record_refusal(&self, tenant_id: TenantId, instance: &Instance) {
        let engine = &self.0.engine;
        match LastingChange::new(tenant_id, instance.id, refusal_of(instance)).save(engine, REFUSALS).await {
            Ok(()) => engine.continuity().wait_until_copied().await,
            Err(error) => tracing::warn!(
                component = "approvals", id = %instance.id, %error,
                "The end of a request was not recorded for restores"
            ),
        }
    }

    /// Returns the reason if this open request was rejected or cancelled in a history that a restore removed.
    pub(super) async fn lost_refusal(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<String>, StoreError> {
        let Some(restored_at) = self.restored_at() else { return Ok(None) };
        if instance.outcome().is_some() {
            return Ok(None);
        }
        let change =
            LastingChange::latest(&self.0.engine, REFUSALS, tenant_id, instance.id.to_string()).await?;
        let Some(change) = change.filter(|change| change.version < restored_at.micros()) else {
            return Ok(None);
        };
        let status: Option<String> = change.value()?;
        Ok(status.map(|status| format!("it was {} before the restore", status.to_lowercase())))
    }
}
