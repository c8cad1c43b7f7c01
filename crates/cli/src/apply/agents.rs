//! Plans and deploys agents.
//!
//! The node checks the manifest and the signature. A new version is compiled in this process with the node's own sandbox.

use std::path::PathBuf;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::responses::{AgentDetails, Deployment, DeploymentState};
use bowline_agents::{AgentName, Manifest, Workbench};
use bowline_client::{Call, answers};
use bowline_ves::Hash;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use super::Plan;
use super::api::{Api, next_poll};
use super::file::{Resource, read_module};
use crate::terminal::exit::Failure;
use crate::terminal::response;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Definition {
    name: AgentName,
    module: PathBuf,
    #[serde(default)]
    manifest: Manifest,
    signature: Option<String>,
}

pub(super) async fn plan(api: &Api, resource: &Resource) -> Result<Plan, Failure> {
    let Definition { name, module, manifest, signature } = resource.parse()?;
    let code = read_module(&module)?;
    let hash = Hash::new(Sha256::digest(&code).into());
    let desired = json!({ "module": hash.to_string(), "manifest": manifest.masked() });
    let body = json!({ "name": name, "module": STANDARD.encode(&code), "manifest": manifest, "signature": signature });
    let (stored, mut current) = (api.agent(&resource.name).await?, Value::Null);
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
    let mut plan = Plan::new(stored, body, &desired, |_| current);
    plan.has_secrets = manifest.masked() != manifest;
    let is_new = plan.stored.is_none();
    if is_new || !plan.differences.is_empty() || (plan.has_secrets && api.updates_secrets) {
        match api.text(Call::post(&["api", "v1", "agent-deployments", "check"], &plan.body)?).await {
            // Earlier releases have no such route.
            Err(error) if !matches!(error.status(), Some(404 | 405)) => return Err(error.into()),
            _ => {}
        }
    }
    if is_new || !plan.differences.is_empty() {
        let check = move || match Workbench::new(name, &code, manifest) {
            Err(error) => Some(error.to_string()),
            // A later version may need the agent's stored keys to start.
            Ok(mut workbench) => is_new.then(|| workbench.restart().problem).flatten(),
        };
        let problem =
            tokio::task::spawn_blocking(check).await.unwrap_or_else(|error| Some(error.to_string()));
        if let Some(problem) = problem {
            return Err(Failure::usage(problem));
        }
    }
    Ok(plan)
}

pub(super) async fn write(api: &Api, plan: &Plan) -> Result<(), Failure> {
    let call = Call::post(&["api", "v1", "agents"], &plan.body)?.header("Prefer", "respond-async");
    let mut deployment: Deployment = response::read(&api.send(call).await?)?;
    let (id, started) = (deployment.deployment_id.to_string(), Instant::now());
    loop {
        match deployment.state {
            DeploymentState::Completed => return Ok(()),
            DeploymentState::Validating | DeploymentState::Running => {
                next_poll(started, &format!("deployment {id}")).await?
            }
            DeploymentState::Failed | DeploymentState::RolledBack => {
                let problem = deployment.problem.as_deref().unwrap_or("null");
                return Err(Failure::no(format!("deployment {id} failed: {problem}")));
            }
        }
        let call = Call::get(&["api", "v1", "agent-deployments", &id]);
        deployment = response::read(&api.send(call).await?)?;
    }
}
