//! Plans and publishes approval workflows.
//!
//! Definitions are compared with their defaults and inferred outcomes filled in, so an equal one publishes no version.

use std::time::Instant;

use bowline_approvals::responses::{Published, Verdict};
use bowline_approvals::{Definition, Outcome, Problem};
use bowline_client::Call;
use serde_json::{Value, json};

use super::Plan;
use super::api::{Api, next_poll};
use super::file::{Kind, Resource};
use crate::terminal::exit::Failure;
use crate::terminal::response;

/// The members of a published workflow that are not part of its definition.
const METADATA: [&str; 8] =
    ["id", "version", "status", "hash", "inferredOutcomes", "warnings", "publishedBy", "publishedAt"];

pub(super) async fn plan(api: &Api, resource: &Resource) -> Result<Plan, Failure> {
    let definition: Definition = resource.parse()?;
    let checked = api
        .data::<Verdict>(Call::post(&["approvals", "api", "v1", "workflows", "check"], &resource.definition)?)
        .await;
    let verdict = checked.map_err(|error| match error.status() {
        Some(404) => Failure::no("the node does not serve approvals").next("set `approvals.enabled: true`"),
        _ => error.into(),
    })?;
    if !verdict.is_valid {
        let problems: Vec<_> = verdict.problems.iter().map(finding).collect();
        return Err(Failure::usage(problems.join("; ")));
    }
    // The check warns that the name is taken, which is how a workflow is found here.
    let warnings = verdict.warnings.iter().filter(|warning| warning.path != "name");
    let stored = api.find(Kind::Workflow, &resource.name).await?;
    let plan = Plan::new(stored, resource.definition.clone(), &comparable(definition), |stored| {
        let mut members = stored.as_object().cloned().unwrap_or_default();
        members.retain(|name, _| !METADATA.contains(&name.as_str()));
        serde_json::from_value(Value::Object(members.clone())).map_or(Value::Object(members), comparable)
    });
    Ok(Plan { warnings: warnings.map(finding).collect(), ..plan })
}

pub(super) async fn write(api: &Api, plan: &Plan) -> Result<(), Failure> {
    let call = match &plan.stored {
        Some(stored) => {
            let Published { id, version, .. } = response::read(stored)?;
            Call::put(&["approvals", "api", "v1", "workflows", &id.to_string()], &plan.body)?
                .header("if-match", format!("\"{version}\""))
        }
        None => Call::post(&["approvals", "api", "v1", "workflows"], &plan.body)?,
    };
    let (published, started) = (api.data::<Published>(call).await?, Instant::now());
    // The list is a projection. Until it has caught up, another run would publish the workflow again.
    loop {
        api.invalidate(Kind::Workflow);
        let listed = api.find(Kind::Workflow, &published.id.to_string()).await?;
        let listed = listed.as_ref().map(response::read::<Published>).transpose()?;
        if listed.is_some_and(|listed| listed.version >= published.version) {
            return Ok(());
        }
        next_poll(started, "the published workflow to be listed").await?;
    }
}

fn finding(problem: &Problem) -> String {
    format!("{}: {}", problem.path, problem.message)
}

fn comparable(mut definition: Definition) -> Value {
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
