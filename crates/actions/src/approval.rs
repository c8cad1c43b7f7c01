//! Binds a call to its approval request.
//!
//! A call counts as approved only by its signed events: the outcome must descend from its request, follow a person's step, and
//! have exactly its data. The call's row is never evidence.

use std::sync::Arc;

use bowline_causation::call::{Requested, approval_id, request_id};
use bowline_causation::calls::{Approvals, CallApproval, CallError, CallProblem, CallState, CallWorkflow};
use bowline_causation::{ActionError, ActionKind, CausedBy, Journal, names};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId};
use bowline_workflow::hash_of;
use serde::Deserialize;
use serde_json::Value;

use crate::lifecycle::CallRecord;
use crate::service::{Service, erased};
use crate::transitions::Request;

/// The state in which a call must end, and why.
pub(crate) type Denial = (CallState, CallProblem);

#[derive(Deserialize)]
struct Announcement {
    data: Value,
    reason: Option<String>,
}

pub(crate) fn approval_of(tenant_id: TenantId, request: &Requested, workflow: CallWorkflow) -> CallApproval {
    let name = request.caller_name();
    let title = format!("{} by {:.100}", request.action, name.unwrap_or(&request.caller));
    CallApproval {
        tenant_id,
        id: approval_id(request_id(request.call_id)),
        workflow,
        title: title.replace(char::is_control, " "),
        requester: name.map_or_else(|| request.caller.clone(), |name| format!("client:{name}")),
        data: request.approval_data(),
    }
}

impl Service {
    pub(crate) fn approvals(&self) -> Result<Arc<dyn Approvals>, CallError> {
        self.automation
            .approvals()
            .ok_or_else(|| CallError::Interrupted(ActionKind::StartApproval.unsupported()))
    }

    pub(crate) async fn start_approval(
        &self,
        call: &CallRecord,
        workflow: CallWorkflow,
    ) -> Result<(), ActionError> {
        let Request { event, payload } = self.request(call).await?;
        let request = payload.ok_or_else(|| ActionError::Rejected(erased().message))?;
        self.approvals()?
            .start(&approval_of(call.tenant_id, &request, workflow), &CausedBy::event(&event))
            .await
    }

    pub(crate) async fn cancel_approval(
        &self,
        call: &CallRecord,
        problem: Option<&CallProblem>,
    ) -> Result<(), CallError> {
        if call.requires_approval && self.approval_outcome(call).await?.is_none() {
            let reason =
                format!("The call has ended: {:.1000}", problem.map_or("", |problem| &problem.message));
            self.approvals()?
                .cancel(
                    call.tenant_id,
                    approval_id(request_id(call.id)),
                    &reason.replace(char::is_control, " "),
                )
                .await?;
        }
        Ok(())
    }

    /// The event that announces the end of the call's approval.
    pub(crate) async fn approval_outcome(
        &self,
        call: &CallRecord,
    ) -> Result<Option<StoredEvent>, StoreError> {
        if !call.requires_approval {
            return Ok(None);
        }
        let (stream, id) =
            (StreamId::new(call.tenant_id, names::APPROVALS_STORE), approval_id(request_id(call.id)));
        let query = Journal::entity_query(stream, names::APPROVAL_OUTCOME, id.to_string(), 1);
        Ok(self.journal().line().store.read(query).await?.events.pop())
    }

    /// The causes of the call's execution, which end with its request or its approval.
    pub(crate) async fn approved_path(
        &self,
        call: &CallRecord,
        request: &Request,
    ) -> Result<Result<Vec<StoredEvent>, Denial>, StoreError> {
        let Some(requested) = &request.payload else { return Ok(Err((CallState::Cancelled, erased()))) };
        if !requested.requires_approval {
            return self.journal().path_to(call.tenant_id, request.event.clone()).await.map(Ok);
        }
        let unapproved =
            (CallState::Rejected, CallProblem::new("NOT_APPROVED", "no person approved these arguments"));
        let Some(outcome) = self.approval_outcome(call).await? else { return Ok(Err(unapproved)) };
        if outcome.envelope.payload.is_removed() {
            return Ok(Err((CallState::Cancelled, erased())));
        }
        let Announcement { data, reason } = Journal::payload(&outcome)?;
        let reason = reason.unwrap_or_else(|| "no reason was given".to_owned());
        match outcome.envelope.event_type.as_str() {
            "approval.approved" => {}
            "approval.rejected" => {
                return Ok(Err((CallState::Rejected, CallProblem::new("REJECTED", reason))));
            }
            "approval.cancelled" => {
                return Ok(Err((CallState::Cancelled, CallProblem::new("CANCELLED", reason))));
            }
            "approval.expired" => {
                return Ok(Err((CallState::Rejected, CallProblem::new("EXPIRED", "nobody decided in time"))));
            }
            _ => return Ok(Err(unapproved)),
        }
        let path = self.journal().path_to(call.tenant_id, outcome).await?;
        let is_approved = hash_of(&data) == hash_of(&requested.approval_data())
            && path.iter().any(|cause| cause.signing_hash == request.event.signing_hash)
            && matches!(path.as_slice(), [.., decision, _] if decision.envelope.source_agent_id != names::APPROVALS_SIGNER);
        Ok(if is_approved { Ok(path) } else { Err(unapproved) })
    }
}
