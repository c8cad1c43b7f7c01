//! Plans and deploys agents.
//!
//! The node validates a new version and starts it with a copy of the agent's state. If the node cannot run
//! that check, the module is compiled in this process with the same sandbox that the node uses.

use std::path::PathBuf;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::responses::{AgentDetails, Deployment, DeploymentCheck, DeploymentState};
use bowline_agents::{AgentName, Manifest, Workbench};
use bowline_client::{Call, answers};
use bowline_gateway::responses::WriteCheck;
use bowline_terminal::exit::CommandError;
use bowline_terminal::response;
use bowline_ves::Hash;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::ResourcePlan;
use super::api::{ApplyApiClient, json_to_string, sleep_before_next_poll};
use super::file::{ApplyResourceKind, DeclaredResource, read_module};

/// The maximum number of dry runs. Each waits for compilation until the node's request timeout.
const DRY_RUNS_MAX: usize = 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AgentResourceSpec {
    name: AgentName,
    module: PathBuf,
    #[serde(default)]
    manifest: Manifest,
    signature: Option<String>,
}

pub(super) async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
) -> Result<ResourcePlan, CommandError> {
    let AgentResourceSpec { name, module, manifest, signature } = resource.parse()?;
    for other in file.iter().filter(|other| other.kind == ApplyResourceKind::Agent) {
        let number = other.name.strip_prefix(&format!("{name}-")).filter(|number| !number.starts_with('0'));
        if number
            .and_then(|number| number.parse::<u32>().ok())
            .is_some_and(|number| (2..=manifest.scaling.instances).contains(&number))
        {
            return Err(CommandError::usage(format!(
                "scaling.instances: another agent is named {}",
                other.name
            )));
        }
    }
    let code = read_module(&module)?;
    let hash = Hash::new(Sha256::digest(&code).into());
    let desired = json!({ "module": hash.to_string(), "manifest": manifest.masked() });
    let body = json!({ "name": name, "module": STANDARD.encode(&code), "manifest": manifest, "signature": signature });
    let stored = api.agent(&resource.name).await?;
    let mut current = Value::Null;
    if let Some(stored) = &stored {
        let agent: AgentDetails = response::read(stored)?;
        let version = agent.versions.iter().find(|version| version.is_current);
        let manifest: Value = answers::parse(agent.manifest.get())?;
        current = json!({ "module": version.map(|version| &version.code_hash), "manifest": manifest });
        // The node chooses these defaults by the kind of module.
        for limit in ["memory_mib", "gas"] {
            if resource.definition["manifest"]["resources"][limit].is_null() {
                current["manifest"]["resources"][limit] = desired["manifest"]["resources"][limit].clone();
            }
        }
    }
    let mut plan = ResourcePlan::new(stored, body, &desired, |_| current.clone());
    plan.has_secrets = manifest.masked() != manifest;
    let is_new = plan.stored.is_none();
    if !plan.needs_check() {
        return Ok(plan);
    }
    let DeploymentCheck { started, quotas, changes_tools } = dry_run(api, &plan.body).await?;
    plan.accept_check(api, WriteCheck { quotas, changes_settings: changes_tools });
    if !plan.is_needed(api.updates_secrets) {
        return Ok(plan);
    }
    #[cfg(feature = "triggers")]
    plan.quotas.extend(
        subscription_quotas(api, &resource.name, [&current["manifest"], &desired["manifest"]]).await?,
    );
    if !started {
        if !is_new {
            plan.warnings.push("the node did not try this version with the agent's state".to_owned());
        }
        let check = move || match Workbench::new(name, &code, manifest) {
            Err(error) => Some(error.to_string()),
            // Start only a new agent, because a later version may need the agent's stored keys to start.
            Ok(mut workbench) => is_new.then(|| workbench.restart().problem).flatten(),
        };
        let problem =
            bowline_runtime::spawn_blocking(check).await.unwrap_or_else(|error| Some(error.to_string()));
        if let Some(problem) = problem {
            return Err(CommandError::usage(problem));
        }
    }
    Ok(plan)
}

pub(super) async fn write(api: &ApplyApiClient, plan: &ResourcePlan) -> Result<(), CommandError> {
    if plan.needs_resume {
        let name = json_to_string(&plan.body["name"]);
        api.send(Call::post(&["api", "v1", "agents", &name, "resume"], &json!({}))?).await?;
        if !plan.is_needed(api.updates_secrets) {
            return Ok(());
        }
    }
    let call = Call::post(&["api", "v1", "agents"], &plan.body)?.header("Prefer", "respond-async");
    let mut deployment: Deployment = response::read(&api.send(call).await?)?;
    let id = deployment.deployment_id.to_string();
    let started = Instant::now();
    loop {
        match deployment.state {
            DeploymentState::Completed => return Ok(()),
            DeploymentState::Validating | DeploymentState::Running => {
                sleep_before_next_poll(started, &format!("deployment {id}")).await?
            }
            DeploymentState::Failed | DeploymentState::RolledBack => {
                let problem = deployment.problem.as_deref().unwrap_or("null");
                return Err(CommandError::negative_result(format!("deployment {id} failed: {problem}")));
            }
        }
        let call = Call::get(&["api", "v1", "agent-deployments", &id]);
        deployment = response::read(&api.send(call).await?)?;
    }
}

async fn dry_run(api: &ApplyApiClient, body: &Value) -> Result<DeploymentCheck, CommandError> {
    let call = Call::post(&["api", "v1", "agent-deployments", "check"], body)?;
    let mut check = DeploymentCheck::default();
    for _ in 0..DRY_RUNS_MAX {
        check = response::read(&api.send(call.clone()).await?)?;
        if check.started {
            break;
        }
    }
    Ok(check)
}

/// Computes the quota change for a manifest's `events`. They are implemented as a trigger, so a change frees
/// the current trigger's quotas and requires those of the new one.
#[cfg(feature = "triggers")]
async fn subscription_quotas(
    api: &ApplyApiClient,
    agent: &str,
    manifests: [&Value; 2],
) -> Result<Vec<super::QuotaDemand>, CommandError> {
    use super::api::items;

    let [current, next] = manifests.map(|manifest| {
        let patterns: Vec<_> = items(&manifest["events"]).iter().map(json_to_string).collect();
        let trigger =
            bowline_triggers::subscription_trigger(agent, &patterns, !manifest["signed_by"].is_null());
        (!patterns.is_empty()).then(|| json!(trigger))
    });
    let mut quotas = Vec::new();
    if current == next {
        return Ok(quotas);
    }
    let path = ["api", "v1", "triggers", "check"];
    if let Some(trigger) = current {
        quotas = api.check(&path, &trigger).await?.quotas;
        quotas.iter_mut().for_each(|quota| (quota.required, quota.consumed) = (0, -quota.consumed));
    }
    if let Some(trigger) = next {
        quotas.extend(api.check(&path, &trigger).await?.quotas);
    }
    Ok(quotas)
}
