//! Finds out why a request is blocked, by checking its organization's people, chain reorgs, and the state of its call.
//!
//! People are read in pages of increasing size, and only until enough approvers are found.

use bowline_causation::call::bound_call;
use bowline_causation::gate::{GateVerdict, GatedEffect};
use bowline_causation::{AutomationRegistry, names};
use bowline_runtime::compute;
use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, TenantId};

use super::ApprovalService;
use crate::entity::approvals_stream;
use crate::instance::Instance;
use crate::people::Person;

const FIRST_PAGE_PEOPLE: usize = 100;
const UNCHECKED_CALL_WARNING: &str =
    "The call could not be checked for warnings, such as a revoked key of its caller.";

impl ApprovalService {
    /// Returns the reason if this open request can only be rejected or cancelled.
    pub(super) async fn closing_reason(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<String>, StoreError> {
        match self.lost_refusal(tenant_id, instance).await? {
            None => self.retraction_reason(tenant_id, instance).await,
            reason => Ok(reason),
        }
    }

    /// Returns the reason if this open request was started by a native action whose cause a chain reorg has retracted.
    pub(super) async fn retraction_reason(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<String>, StoreError> {
        if instance.requester.id != names::APPROVALS_SIGNER || instance.outcome().is_some() {
            return Ok(None);
        }
        let start = self.0.line.store.event(approvals_stream(tenant_id), EventId::new(instance.id)).await?;
        let Some(start) = start else { return Ok(None) };
        // This check needs none of the node's other subsystems, so it also works in a service that is not
        // part of a node.
        let automation = AutomationRegistry::new(self.0.line.clone());
        let path = Box::pin(automation.journal().path_to(tenant_id, start)).await?;
        Ok(match automation.admit(GatedEffect::Request { path: &path }).await? {
            GateVerdict::Go(_) => None,
            GateVerdict::Wait { reason, .. } => Some(reason),
            GateVerdict::Stop(reason) => Some(reason.to_string()),
        })
    }

    /// Returns the warnings that an approver should see about an open request's call. A failed check becomes a warning
    /// itself, so that the request stays readable.
    pub(crate) async fn call_warnings(&self, tenant_id: TenantId, instance: &Instance) -> Vec<String> {
        if instance.outcome().is_some() {
            return Vec::new();
        }
        let Some(call_id) = bound_call(instance.id, &instance.data) else { return Vec::new() };
        let Some(calls) = self.0.automation.get().and_then(AutomationRegistry::calls) else {
            return vec![UNCHECKED_CALL_WARNING.to_owned()];
        };
        calls.warnings(tenant_id, call_id).await.unwrap_or_else(|error| {
            tracing::warn!(component = "approvals", %call_id, %error, "Failed to check a call for warnings");
            vec![UNCHECKED_CALL_WARNING.to_owned()]
        })
    }

    /// Returns the reason why nobody can approve the request, or `None` if it is not blocked.
    ///
    /// # Errors
    /// The store failed.
    pub async fn blocked_reason(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<String>, StoreError> {
        if instance.outcome().is_some() {
            return Ok(None);
        }
        if let Some(reason) = self.closing_reason(tenant_id, instance).await? {
            return Ok(Some(reason));
        }
        let mut people: Vec<Person> = Vec::new();
        loop {
            let after = people.last().map_or((String::new(), AgentId::from_bytes([0; 16])), |person| {
                (person.login.clone(), person.id)
            });
            let limit = FIRST_PAGE_PEOPLE.max(people.len());
            let page = self.people(tenant_id, after, limit).await?;
            let is_last = page.len() < limit;
            people.extend(page);
            let instance = instance.clone();
            let checked = compute(move || (instance.blocked_reason(&people), people)).await;
            let reason;
            (reason, people) = checked.map_err(|error| StoreError::Internal(error.to_string()))?;
            if reason.is_none() || is_last {
                return Ok(reason);
            }
        }
    }
}
