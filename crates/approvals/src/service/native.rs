//! The native action `start_approval`.
//!
//! It acts with the rights of a non-administrator API key, and uses its idempotency key as the request's ID. It also
//! takes the workflow's submit step, because no person owns the draft, but it never makes a decision.

use bowline_causation::{ActionError, ActionHandler, ActionRequest, CausationJournal, parse_arguments};
use bowline_runtime::async_trait;
use bowline_types::TenantId;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::{ApprovalService, NewApprovalInstance};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::approvals_stream;
use crate::instance::{Instance, Intent};
use crate::people::MACHINE;
use crate::record::{Action, Method, Roles};

#[derive(Debug)]
pub(crate) struct StartApprovalAction {
    pub(crate) service: ApprovalService,
    pub(crate) journal: CausationJournal,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartApprovalArguments {
    workflow: String,
    title: String,
    #[serde(default)]
    data: Map<String, Value>,
}

#[async_trait]
impl ActionHandler for StartApprovalAction {
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        let tenant_id = request.tenant_id;
        let id = request.key.uuid();
        let caused_by = &request.provenance.caused_by;
        let name = caused_by.via.as_ref().map_or_else(|| "the node".to_owned(), ToString::to_string);
        let mut caller =
            self.service.node_caller(tenant_id, Method::ApiKey, name, Roles::from([MACHINE.to_owned()]));
        let instance: Instance = match self.service.load_current(tenant_id, id).await? {
            Some(instance) => instance,
            None => {
                let StartApprovalArguments { workflow, title, data } = parse_arguments(&request.arguments)?;
                // The list of workflows is a projection and may lag, so a missing name is a retryable error.
                let missing =
                    || ActionError::Interrupted(format!("no published workflow is named `{workflow}`"));
                let new = NewApprovalInstance {
                    workflow_id: self.workflow_id(tenant_id, &workflow).await?.ok_or_else(missing)?,
                    title,
                    data: data.into(),
                };
                self.journal
                    .append_effect_pointer(caused_by, approvals_stream(tenant_id), request.key)
                    .await?;
                self.service
                    .start_with_id(&caller, id, new, Some(caused_by))
                    .await?
                    .ok_or_else(super::write_contention_error)?
            }
        };
        // The trigger may have been renamed since an interrupted attempt.
        caller.actor.name.clone_from(&instance.requester.name);
        let instance = self.submit(&caller, instance).await?;
        Ok(json!({ "approval_id": id, "status": instance.status() }))
    }
}

impl StartApprovalAction {
    pub(super) async fn workflow_id(
        &self,
        tenant_id: TenantId,
        workflow: &str,
    ) -> Result<Option<Uuid>, ActionError> {
        if let Ok(id) = workflow.parse() {
            return Ok(Some(id));
        }
        match self.service.workflows_named(tenant_id, workflow).await?.as_slice() {
            [(id, _)] => Ok(Some(*id)),
            [] => Ok(None),
            _ => Err(ActionError::Rejected(format!("several workflows are named `{workflow}`; use an ID"))),
        }
    }

    pub(super) async fn submit(
        &self,
        caller: &Caller,
        instance: Instance,
    ) -> Result<Instance, ApprovalApiError> {
        let Some(to_state) = submit_step(caller, &instance) else { return Ok(instance) };
        self.service
            .act_at_version(caller, instance.id, Action::Transition { to_state, comment: None }, Some(1))
            .await
    }
}

/// The target state of a new request's submit step, if it has exactly one.
pub(super) fn submit_step(caller: &Caller, instance: &Instance) -> Option<u8> {
    let mut allowed = caller.allowed_transitions(instance);
    allowed.retain(|transition| transition.intent == Intent::Submit && transition.outcome.is_none());
    match allowed.as_slice() {
        [only] if instance.version == 1 => Some(only.to_state),
        _ => None,
    }
}

impl From<ApprovalApiError> for ActionError {
    fn from(refusal: ApprovalApiError) -> Self {
        let is_transient = refusal.status() >= 429 || ["BUSY", "VERSION_CONFLICT"].contains(&refusal.code());
        let problem = refusal.message().to_owned();
        if is_transient { Self::Interrupted(problem) } else { Self::Rejected(problem) }
    }
}
