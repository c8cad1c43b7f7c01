//! Plans and publishes approval workflows.
//!
//! Definitions are compared with their defaults and inferred outcomes filled in, so an equal one publishes no version.

use std::time::Instant;

use bowline_approvals::responses::{WorkflowResponse, WorkflowValidationResponse};
use bowline_approvals::{Definition, Outcome, Problem};
use bowline_client::Call;
use bowline_terminal::exit::CommandError;
use bowline_terminal::response;
use serde::Deserialize;
use serde_json::{Value, json};

use super::api::{ApplyApiClient, ListedResourceIdentity, sleep_before_next_poll};
use super::file::{ApplyResourceKind, DeclaredResource};
use super::orphans::OrphanedResource;
use super::{ApprovalRule, ResourcePlan};

/// The members of a published workflow that are not part of its definition.
const METADATA_FIELDS: [&str; 8] =
    ["id", "version", "status", "hash", "inferredOutcomes", "warnings", "publishedBy", "publishedAt"];

/// The part of a named action that refers to a workflow. Builds without the `triggers` feature lack the full type.
#[derive(Deserialize)]
struct ActionWorkflowReference {
    name: String,
    approval: Option<ApprovalRule>,
}

pub(super) async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
    pruned: &[&OrphanedResource],
) -> Result<ResourcePlan, CommandError> {
    let mut definition = resource.parse::<Definition>()?.with_parsed_roles();
    let verdict = validate(api, &resource.definition).await?;
    if !verdict.is_valid {
        let problems: Vec<_> = verdict.problems.iter().map(format_problem).collect();
        return Err(CommandError::usage(problems.join("; ")));
    }
    // Ignore the warning that the name is taken, because `apply` finds existing workflows by name.
    let warnings = verdict.warnings.iter().filter(|warning| warning.path != "name");
    let stored = api
        .find::<ListedResourceIdentity>(ApplyResourceKind::Workflow, &resource.name)
        .await?
        .map(|stored| stored.document);
    // The default applies to the next version that is published, and is no reason to publish one.
    let stored_choice = stored.as_ref().and_then(|stored| stored["distinctApprovers"].as_bool());
    definition.distinct_approvers = definition.distinct_approvers.or(stored_choice);
    let plan =
        ResourcePlan::new(stored, resource.definition.clone(), &normalize_definition(definition), |stored| {
            let template = template_of(stored);
            serde_json::from_value(template.clone()).map_or(template, normalize_definition)
        });
    if let (Some(problem), Some(stored)) = (&verdict.call_problem, &plan.stored)
        && !plan.differences.is_empty()
        && let Some(action) = find_remaining_action(api, &response::read(stored)?, file, pruned).await?
    {
        return Err(CommandError::usage(format!("the action {action} could no longer use it: {problem}")));
    }
    let plan = ResourcePlan { warnings: warnings.map(format_problem).collect(), ..plan };
    plan.validated_by_node(api, &["approvals", "api", "v1", "workflows", "check-publication"]).await
}

/// Fails if a named action could not use the workflow with this name or ID once the file is applied.
#[cfg(feature = "triggers")]
pub(super) async fn check_callable(
    api: &ApplyApiClient,
    workflow: &str,
    file: &[DeclaredResource],
) -> Result<(), CommandError> {
    let stored = api.find::<ListedResourceIdentity>(ApplyResourceKind::Workflow, workflow).await?;
    let name = stored.as_ref().map_or(workflow, |stored| stored.name.as_str());
    let declared = file.iter().find(|declared| declared.matches(ApplyResourceKind::Workflow, name));
    let template = declared
        .map(|declared| declared.definition.clone())
        .or_else(|| stored.as_ref().map(|stored| template_of(&stored.document)));
    let Some(template) = template else { return Ok(()) };
    match validate(api, &template).await?.call_problem {
        Some(problem) => Err(CommandError::usage(format!("it cannot use the workflow {name}: {problem}"))),
        None => Ok(()),
    }
}

pub(super) async fn write(api: &ApplyApiClient, plan: &ResourcePlan) -> Result<(), CommandError> {
    let call = match &plan.stored {
        Some(stored) => {
            let WorkflowResponse { id, version, .. } = response::read(stored)?;
            Call::put(&["approvals", "api", "v1", "workflows", &id.to_string()], &plan.body)?
                .header("if-match", format!("\"{version}\""))
        }
        None => Call::post(&["approvals", "api", "v1", "workflows"], &plan.body)?,
    };
    let published = api.request_data::<WorkflowResponse>(call).await?;
    let started = Instant::now();
    // The list is a projection. Until it has caught up, another run would publish the workflow again.
    loop {
        api.invalidate(ApplyResourceKind::Workflow);
        let listed =
            api.find::<WorkflowResponse>(ApplyResourceKind::Workflow, &published.id.to_string()).await?;
        if listed.is_some_and(|listed| listed.version >= published.version) {
            return Ok(());
        }
        sleep_before_next_poll(started, "the published workflow to be listed").await?;
    }
}

async fn validate(
    api: &ApplyApiClient,
    template: &Value,
) -> Result<WorkflowValidationResponse, CommandError> {
    let checked = api
        .request_data::<WorkflowValidationResponse>(Call::post(
            &["approvals", "api", "v1", "workflows", "check"],
            template,
        )?)
        .await;
    checked.map_err(|error| match error.status() {
        Some(404) => CommandError::negative_result("the node does not serve approvals")
            .with_hint("set `approvals.enabled: true`"),
        _ => error.into(),
    })
}

/// A stored action that uses the workflow, and that the file neither redefines nor prunes.
async fn find_remaining_action(
    api: &ApplyApiClient,
    workflow: &ListedResourceIdentity,
    file: &[DeclaredResource],
    pruned: &[&OrphanedResource],
) -> Result<Option<String>, CommandError> {
    let actions: Vec<ActionWorkflowReference> =
        match api.request_data(Call::get(&["api", "v1", "actions"])).await {
            // The node was built without named actions.
            Err(error) if matches!(error.status(), Some(404 | 501)) => return Ok(None),
            actions => actions?,
        };
    let is_meant = |rule: &ApprovalRule| {
        rule.workflow.as_ref().is_some_and(|name| workflow.has_name_or_id(ApplyResourceKind::Workflow, name))
    };
    let users = actions.into_iter().filter(|action| action.approval.as_ref().is_some_and(is_meant));
    Ok(users.map(|action| action.name).find(|name| {
        !file.iter().any(|declared| declared.matches(ApplyResourceKind::Action, name))
            && !pruned.iter().any(|orphan| orphan.kind == ApplyResourceKind::Action && orphan.name == *name)
    }))
}

fn template_of(published: &Value) -> Value {
    let mut members = published.as_object().cloned().unwrap_or_default();
    members.retain(|name, _| !METADATA_FIELDS.contains(&name.as_str()));
    Value::Object(members)
}

fn format_problem(problem: &Problem) -> String {
    format!("{}: {}", problem.path, problem.message)
}

fn normalize_definition(mut definition: Definition) -> Value {
    let inferred = definition.inferred_outcomes();
    for state in &mut definition.states {
        if !state.is_terminal {
            state.outcome = Outcome::Undetermined;
        } else if let Some(inferred) = inferred.iter().find(|inferred| inferred.state == state.id) {
            state.outcome = inferred.outcome;
        }
    }
    json!(Definition { explicit_outcomes: false, ..definition })
}
