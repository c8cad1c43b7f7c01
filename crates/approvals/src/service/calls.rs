//! Approval requests for calls of named actions.
//!
//! The node starts, submits and cancels these requests, but never decides one. `caller::permissions` keeps their data
//! unchanged.

use std::time::Duration;

use bowline_causation::calls::{CallApproval, CallApprovalService, CallError, CallWorkflow, ReviewWorkflow};
use bowline_causation::{ActionError, AutomationRegistry, CausedBy};
use bowline_runtime::async_trait;
use bowline_types::TenantId;
use bowline_ves::Hash;
use bowline_workflow::call::{REVIEW_WORKFLOW_ID, review_workflow};
use uuid::Uuid;

use super::ApprovalService;
use super::native::{StartApprovalAction, submit_step};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::{Definition, Outcome};
use crate::entity::Workflow;
use crate::instance::{EventPosition, Instance};
use crate::people::MACHINE;
use crate::record::{Action, Method, Record, Roles};

/// The maximum number of lookups of a workflow name. The list of workflows lags behind publication, so a miss is
/// retried.
const LOOKUPS_MAX: usize = 20;
const LOOKUP_INTERVAL: Duration = Duration::from_millis(100);

impl ApprovalService {
    /// Connects the service to the node's automation, through which the outcomes of calls' requests reach named
    /// actions.
    pub(crate) fn connect_automation(&self, automation: &AutomationRegistry) {
        self.0.automation.get_or_init(|| automation.clone());
    }

    /// Returns the reason why no call could be approved with this workflow, whatever its arguments. An invalid workflow
    /// is not examined.
    pub(crate) fn call_problem(&self, tenant_id: TenantId, definition: &Definition) -> Option<&'static str> {
        if !definition.problems().is_empty() {
            return None;
        }
        let caller = self.node_caller(
            tenant_id,
            Method::ApiKey,
            "the node".to_owned(),
            Roles::from([MACHINE.to_owned()]),
        );
        let definition = Box::new(definition.clone().with_resolved_outcomes());
        let hash = definition.hash();
        let action = Action::Start {
            workflow_id: Uuid::nil(),
            workflow_version: 1,
            definition,
            title: String::new(),
            data: serde_json::json!({}),
        };
        let record = Record::new(caller.actor.clone(), Instance::unseen(hash), action);
        let instance = self.build_unsaved_instance(Uuid::nil(), &record).ok()?;
        let is_unconditional = instance.transitions().all(|rule| rule.conditions.is_empty());
        approver_problem(&instance)
            .or_else(|| if is_unconditional { start_problem(&caller, &instance) } else { None })
    }

    /// Builds the request that a start record would create, without storing it.
    fn build_unsaved_instance(&self, id: Uuid, record: &Record) -> Result<Instance, String> {
        let position = EventPosition { version: 1, number: 0, at: self.now(), payload: Hash::ZERO, bytes: 0 };
        Instance::begin(id, record, position).map_err(|objection| objection.to_string())
    }
}

#[async_trait]
impl CallApprovalService for StartApprovalAction {
    async fn check(&self, approval: &CallApproval) -> Result<(), CallError> {
        let instance = Box::pin(self.preview(approval)).await.map_err(|error| match error {
            ActionError::Rejected(problem) => CallError::invalid("approval.workflow", problem),
            other => other.into(),
        })?;
        match instance.definition.data_problems(&approval.data).first() {
            Some(problem) => {
                Err(CallError::invalid(problem.path.replacen("data", "arguments", 1), &problem.message))
            }
            None => Ok(()),
        }
    }

    async fn check_review(&self, tenant_id: TenantId, review: &ReviewWorkflow) -> Result<(), CallError> {
        match self.service.workflow_problems(tenant_id, &workflow_of(review)).await?.first() {
            Some(problem) => Err(CallError::invalid("approval.role", &problem.message)),
            None => Ok(()),
        }
    }

    async fn start(&self, approval: &CallApproval, caused_by: &CausedBy) -> Result<(), ActionError> {
        let CallApproval { tenant_id, id, .. } = *approval;
        let caller = self.machine_caller(tenant_id, &approval.requester);
        let mut instance: Option<Instance> = self.service.load_current(tenant_id, id).await?;
        if instance.is_none() {
            // Admission has limited the size of the data, but the workflow may have changed since.
            let record = self.start_record(&caller, approval).await?;
            let unsaved = self.service.build_unsaved_instance(id, &record).map_err(ActionError::Rejected)?;
            ApprovalApiError::require_no_problems(&unsaved.definition.data_problems(&approval.data))?;
            instance = match self.service.write_start(&caller, id, &record, Some(caused_by)).await? {
                None => self.service.load_current(tenant_id, id).await?,
                started => started,
            };
        }
        match self.submit(&caller, instance.ok_or_else(super::write_contention_error)?).await {
            // A concurrent retry of the call has already submitted the request.
            Err(error) if error.code() == "VERSION_CONFLICT" => Ok(()),
            submitted => Ok(submitted.map(drop)?),
        }
    }

    async fn cancel(&self, tenant_id: TenantId, id: Uuid, reason: &str) -> Result<bool, ActionError> {
        if !self.is_open(tenant_id, id).await? {
            return Ok(false);
        }
        let caller = Caller { has_admin_key: true, ..self.machine_caller(tenant_id, "the node") };
        match self.service.act(&caller, id, Action::Cancel { reason: reason.to_owned() }).await {
            Ok(_) => Ok(true),
            Err(error) if self.is_open(tenant_id, id).await? => Err(error.into()),
            Err(_) => Ok(false),
        }
    }
}

impl StartApprovalAction {
    fn machine_caller(&self, tenant_id: TenantId, name: &str) -> Caller {
        self.service.node_caller(
            tenant_id,
            Method::ApiKey,
            name.to_owned(),
            Roles::from([MACHINE.to_owned()]),
        )
    }

    async fn is_open(&self, tenant_id: TenantId, id: Uuid) -> Result<bool, ActionError> {
        let instance: Option<Instance> = self.service.load_current(tenant_id, id).await?;
        Ok(instance.is_some_and(|instance| instance.outcome().is_none()))
    }

    async fn published_workflow(&self, tenant_id: TenantId, name: &str) -> Result<Workflow, ActionError> {
        for _ in 0..LOOKUPS_MAX {
            if let Some(id) = self.workflow_id(tenant_id, name).await? {
                let workflow = self.service.workflow(tenant_id, id).await?;
                if workflow.is_retired {
                    return Err(ActionError::Rejected(format!("the workflow `{name}` was retired")));
                }
                return Ok(workflow);
            }
            tokio::time::sleep(LOOKUP_INTERVAL).await;
        }
        Err(ActionError::Rejected(format!("no published workflow is named `{name}`")))
    }

    async fn start_record(&self, caller: &Caller, approval: &CallApproval) -> Result<Record, ActionError> {
        let (workflow_id, workflow_version, definition) = match &approval.workflow {
            CallWorkflow::Published(name) => {
                let workflow = self.published_workflow(approval.tenant_id, name).await?;
                (workflow.id, workflow.version, workflow.definition)
            }
            CallWorkflow::Review(rule) => (REVIEW_WORKFLOW_ID, 1, workflow_of(rule)),
        };
        let affiliation = caller.affiliation(caller.actor.id, &definition);
        let unseen = Instance::unseen(definition.hash());
        let action = Action::Start {
            workflow_id,
            workflow_version,
            definition: Box::new(definition),
            title: approval.title.clone(),
            data: approval.data.clone(),
        };
        Ok(Record { affiliation, ..Record::new(caller.actor.clone(), unseen, action) })
    }

    /// Builds the request as it would start, without storing it. Fails if no person could approve it.
    async fn preview(&self, approval: &CallApproval) -> Result<Instance, ActionError> {
        let caller = self.machine_caller(approval.tenant_id, &approval.requester);
        let record = self.start_record(&caller, approval).await?;
        let instance =
            self.service.build_unsaved_instance(approval.id, &record).map_err(ActionError::Rejected)?;
        match approver_problem(&instance).or_else(|| start_problem(&caller, &instance)) {
            Some(problem) => Err(ActionError::Rejected(problem.to_owned())),
            None => Ok(instance),
        }
    }
}

fn workflow_of(review: &ReviewWorkflow) -> Definition {
    review_workflow(&review.role, review.quorum, review.expiry_hours)
}

fn approver_problem(instance: &Instance) -> Option<&'static str> {
    let has_approver = instance.definition.transitions.iter().any(|rule| {
        instance.analysis().outcome(rule.to_state) == Some(Outcome::Approved)
            && !rule.required_roles.iter().eq([MACHINE])
    });
    (!has_approver).then_some("no person can approve in this workflow")
}

fn start_problem(caller: &Caller, instance: &Instance) -> Option<&'static str> {
    let is_stuck =
        instance.is_draft() && !instance.is_reviewed_as_draft() && submit_step(caller, instance).is_none();
    is_stuck.then_some(
        "the workflow must start with a review, or have one submit step that the role MACHINE may take with these arguments",
    )
}
