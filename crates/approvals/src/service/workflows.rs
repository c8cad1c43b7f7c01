//! Validates, publishes and retires workflows.
//!
//! Each publication is an event, and an approval keeps the version that it started with. A new version follows the one
//! that its publisher read, so one of two concurrent publications is rejected.

use bowline_runtime::compute;
use bowline_store::StoreError;
use bowline_types::{EventId, TenantId};
use uuid::Uuid;

use super::{
    AppendedApprovalEvent, ApprovalService, UnsignedApprovalEvent, serialize_payload, write_contention_error,
};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::{Definition, Problem};
use crate::entity::{ApprovalStreamEntity as _, Workflow};
use crate::instance::Named;
use crate::metrics;
use crate::people::{Person, normalized};
use crate::record::{AnnotatedPublication, Publication};
use crate::tables::ApprovalListQuery;

/// The number of newest workflows that are searched for a name.
const COMPARED_NAMES_MAX: u64 = 1_000;
const PAGE_WORKFLOWS: usize = 50;

impl ApprovalService {
    /// Validates a workflow: its definition, whether the organization has enough people for it, and whether `onChain`
    /// is supported.
    pub(crate) async fn workflow_problems(
        &self,
        tenant_id: TenantId,
        definition: &Definition,
    ) -> Result<Vec<Problem>, StoreError> {
        let problems = definition.problems();
        if !problems.is_empty() {
            return Ok(problems);
        }
        let staff = self.active_people_roles(tenant_id, |_| true).await?;
        let with_wallets = self.active_people_roles(tenant_id, Person::has_wallet).await?;
        let mut problems = definition.problems_of_staff(&staff, &with_wallets);
        if definition.on_chain && !self.0.config.casper.can_register() {
            let message = "on-chain registration is not configured: `approvals.casper` needs a chain, a contract and a key";
            problems.push(Problem::new("onChain", message));
        }
        Ok(problems)
    }

    /// Publishes a new workflow, or the next version of the workflow `id`.
    ///
    /// # Errors
    /// The caller is not an administrator, the workflow is invalid, or the append fails.
    pub async fn publish(
        &self,
        caller: &Caller,
        id: Option<Uuid>,
        definition: Definition,
    ) -> Result<Workflow, ApprovalApiError> {
        caller.require_admin()?;
        let before = match id {
            Some(id) => Some(self.workflow(caller.tenant_id, id).await?),
            None => None,
        };
        self.publish_after(caller, before, definition).await
    }

    /// Publishes the version that follows `before`, unless another one has been published since.
    pub(crate) async fn publish_after(
        &self,
        caller: &Caller,
        before: Option<Workflow>,
        definition: Definition,
    ) -> Result<Workflow, ApprovalApiError> {
        caller.require_admin()?;
        ApprovalApiError::require_no_problems(&self.workflow_problems(caller.tenant_id, &definition).await?)?;
        let (id, version) =
            before.as_ref().map_or_else(|| (Uuid::new_v4(), 1), |known| (known.id, known.version + 1));
        let workflow = self.put_workflow(caller, id, before, version, Some(definition)).await?;
        // The workflow is already published, so a failure is only logged. Its first approved request plans the record
        // again.
        if workflow.definition.on_chain
            && let Err(refusal) =
                Box::pin(self.plan_template_recording(caller.tenant_id, id, &workflow.definition)).await
        {
            tracing::warn!(component = "approvals", workflow = %id, code = refusal.code(), "Template was not queued for the chain");
        }
        Ok(workflow)
    }

    /// A dry run of publishing: fails if publishing would, and changes nothing.
    pub(crate) async fn check_publication(
        &self,
        caller: &Caller,
        definition: Definition,
    ) -> Result<(), ApprovalApiError> {
        caller.require_admin()?;
        ApprovalApiError::require_no_problems(&self.workflow_problems(caller.tenant_id, &definition).await?)
    }

    /// The warnings for a template that is to become the next version of `id`, or a new workflow. An invalid one has none.
    pub(crate) async fn workflow_warnings(
        &self,
        tenant_id: TenantId,
        id: Option<Uuid>,
        definition: &Definition,
    ) -> Result<Vec<Problem>, StoreError> {
        if !definition.problems().is_empty() {
            return Ok(Vec::new());
        }
        let resolved = definition.clone().with_resolved_outcomes();
        let mut warnings = compute(move || resolved.warnings())
            .await
            .map_err(|error| StoreError::Internal(error.to_string()))?;
        let named = self.workflows_named(tenant_id, &definition.name).await?;
        if let Some((id, version)) = named.into_iter().find(|(other, _)| Some(*other) != id) {
            let message = format!(
                "workflow {id} already has this name; to publish its version {}, use PUT /api/v1/workflows/{id}",
                version + 1
            );
            warnings.push(Problem::new("name", message));
        }
        Ok(warnings)
    }

    /// The IDs and versions of the published workflows with this name, ignoring case.
    pub(super) async fn workflows_named(
        &self,
        tenant_id: TenantId,
        name: &str,
    ) -> Result<Vec<(Uuid, u32)>, StoreError> {
        let name = normalized(name);
        let mut found = Vec::new();
        for offset in (0..COMPARED_NAMES_MAX).step_by(PAGE_WORKFLOWS) {
            let listing = ApprovalListQuery {
                status: Some("PUBLISHED".to_owned()),
                limit: PAGE_WORKFLOWS,
                offset,
                ..ApprovalListQuery::default()
            };
            let (page, next) = self.workflows(tenant_id, listing).await?;
            let named = page.iter().filter(|workflow| normalized(&workflow.definition.name) == name);
            found.extend(named.map(|workflow| (workflow.id, workflow.version)));
            if next.is_none() {
                break;
            }
        }
        Ok(found)
    }

    /// Retires a workflow, so that its requests cannot be started, submitted or reopened. Submitted requests continue.
    ///
    /// # Errors
    /// The caller is not an administrator, the workflow does not exist, or the append fails.
    pub async fn retire(&self, caller: &Caller, id: Uuid) -> Result<Workflow, ApprovalApiError> {
        self.retire_at_version(caller, id, None).await
    }

    pub(crate) async fn retire_at_version(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
    ) -> Result<Workflow, ApprovalApiError> {
        let before = self.workflow_to_edit(caller, id, version).await?;
        let version = before.version;
        self.put_workflow(caller, id, Some(before), version, None).await
    }

    /// Loads a workflow for an administrator to change. If `version` is given, it must still be the published version.
    pub(crate) async fn workflow_to_edit(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
    ) -> Result<Workflow, ApprovalApiError> {
        caller.require_admin()?;
        let workflow = self.workflow(caller.tenant_id, id).await?;
        if version.is_some_and(|version| workflow.is_retired || version != u64::from(workflow.version)) {
            return Err(ApprovalApiError::stale_version("workflow", workflow.version.into()));
        }
        Ok(workflow)
    }

    pub(crate) async fn workflow(&self, tenant_id: TenantId, id: Uuid) -> Result<Workflow, ApprovalApiError> {
        self.load_current(tenant_id, id).await?.ok_or_else(|| ApprovalApiError::not_found("workflow"))
    }

    pub(super) async fn put_workflow(
        &self,
        caller: &Caller,
        id: Uuid,
        before: Option<Workflow>,
        version: u32,
        definition: Option<Definition>,
    ) -> Result<Workflow, ApprovalApiError> {
        let inferred_outcomes = definition.as_ref().map(Definition::inferred_outcomes).unwrap_or_default();
        let definition = definition.map(Definition::with_resolved_outcomes);
        self.require_same_access(caller, None).await?;
        let publication = Publication { actor: caller.actor.clone(), version, definition };
        let annotated = AnnotatedPublication { publication, inferred_outcomes };
        let payload = serialize_payload(&annotated);
        let AnnotatedPublication { publication, inferred_outcomes } = annotated;
        let statement = UnsignedApprovalEvent {
            entity_type: Workflow::TYPE,
            id,
            event_type: publication.event_type(),
            payload,
            base_version: Some(before.as_ref().map_or(0, |workflow| workflow.events)),
        };
        let AppendedApprovalEvent { number, at, .. } = self
            .sign_and_append(caller, EventId::random(), statement)
            .await?
            .ok_or_else(write_contention_error)?;
        metrics::count_event(publication.event_type());
        let retired = before.clone().map(|workflow| Workflow {
            is_retired: true,
            events: workflow.events + 1,
            number,
            ..workflow
        });
        let Some(definition) = publication.definition else {
            return retired.ok_or_else(write_contention_error);
        };
        Ok(Workflow {
            id,
            version,
            is_retired: false,
            hash: definition.hash(),
            definition,
            published_by: Named { id: caller.actor.id, name: caller.actor.name.clone() },
            published_at: at,
            events: before.as_ref().map_or(1, |workflow| workflow.events + 1),
            first_number: before.as_ref().map_or(number, |workflow| workflow.first_number),
            number,
            inferred_outcomes,
        })
    }
}
