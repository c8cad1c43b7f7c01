//! `bowline agent deploy` and `bowline agent deployments`: deploy a module and show the progress.
//!
//! The manifest is validated locally with the node's own rules, so an invalid one fails before the upload.
//! The signature covers exactly what is sent. Validating the module is left to the node.

pub(super) mod manifest;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::responses::{Deployment, DeploymentState};
use bowline_agents::{AgentName, MODULE_BYTES_MAX, Manifest, deployment_hash};
use bowline_client::answers;
use bowline_terminal::columns::short_time;
use bowline_terminal::context::until_interrupted;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, VerbatimJson};
use bowline_ves::SecretKey;
use clap::Args;
use serde_json::json;

use self::manifest::{ManifestArgs, unreadable_file_error};
use super::api::{AgentApiClient, PAGE_SIZE, get, post};
use super::strategy::StrategyArgs;
use super::units::format_cell;

/// The first bytes of a WASM module.
const WASM_MAGIC: &[u8] = b"\0asm";

/// The polling interval while waiting for a deployment.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
#[command(after_help = "\
A new name creates an agent; an existing name deploys its next version. --manifest replaces the whole manifest;
other options change only their own fields. Without --strategy, instances are replaced one at a time.

Example: 5% of conversations for 5 minutes, then 25% for 10, then all:
  bowline agent deploy echo.wasm --canary-stages 5:5m,25:10m --rollback-on 'error_rate>1%,p99>100ms'")]
pub struct Options {
    /// The WASM module
    #[arg(value_name = "FILE")]
    module: PathBuf,
    /// The agent's name [default: the file name without its extension]
    #[arg(long, short, value_name = "NAME")]
    name: Option<AgentName>,
    #[command(flatten)]
    manifest: ManifestArgs,
    #[command(flatten)]
    strategy: StrategyArgs,
    /// Sign the deployment with the key in this file, 64 hex digits, for a node that requires signatures
    #[arg(long, value_name = "FILE", requires = "manifest")]
    signing_key: Option<PathBuf>,
    /// Do not wait until the new version is running
    #[arg(long)]
    detach: bool,
    /// Proceed even if state cannot be carried over, or removed instances hold data
    #[arg(long)]
    allow_state_loss: bool,
    /// The cluster member on which a new agent starts [default: the least loaded]
    #[arg(long, value_name = "NODE")]
    pub target_node: Option<String>,
}

#[derive(Debug, Args)]
pub struct ListOptions {
    /// The deployment to show [default: all]
    #[arg(value_name = "DEPLOYMENT")]
    id: Option<String>,
    /// Roll back to the version before this deployment
    #[arg(long, requires = "id")]
    rollback: bool,
}

fn read_module(file: &Path) -> Result<Vec<u8>, CommandError> {
    let code = std::fs::read(file).map_err(|error| unreadable_file_error(file, &error))?;
    match code.starts_with(WASM_MAGIC) {
        true if code.len() > MODULE_BYTES_MAX => Err(unreadable_file_error(
            file,
            &format!("a module is limited to {} MiB", MODULE_BYTES_MAX >> 20),
        )),
        true => Ok(code),
        false => Err(unreadable_file_error(file, &"not a WASM module").with_hint(
            "`bowline agent create NAME` creates a project whose README explains how to build one",
        )),
    }
}

/// Returns the agent's name: `--name`, or else the module's file stem.
fn agent_name(options: &Options) -> Result<AgentName, CommandError> {
    if let Some(name) = &options.name {
        return Ok(name.clone());
    }
    let stem = options.module.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    let named = stem.parse::<AgentName>();
    named.map_err(|error| CommandError::usage(error.to_string()).with_hint("name the agent with --name"))
}

/// Signs a deployment, and returns the signature as hex.
fn sign(file: &Path, name: &AgentName, code: &[u8], manifest: &Manifest) -> Result<String, CommandError> {
    let seed = bowline_files::read_text(file).map_err(|error| unreadable_file_error(file, &error))?;
    let key = SecretKey::parse_hex(seed.trim()).map_err(|error| unreadable_file_error(file, &error))?;
    let hash =
        deployment_hash(name, code, manifest).map_err(|error| CommandError::usage(error.to_string()))?;
    Ok(key.sign(hash.as_bytes()).to_string())
}

pub async fn run(api: &AgentApiClient<'_>, options: Options) -> CommandResult {
    let name = agent_name(&options)?;
    let manifest = options.manifest.read()?;
    let code = read_module(&options.module)?;
    let mut body = json!({ "name": name, "module": STANDARD.encode(&code) });
    if options.allow_state_loss {
        body["allow_state_loss"] = json!(true);
    }
    if let Some(strategy) = options.strategy.json()? {
        body["strategy"] = strategy;
    }
    if let Some(patch) = manifest.as_ref().and_then(|manifest| options.manifest.patch(manifest)) {
        body["manifest_patch"] = patch;
    } else if let Some(manifest) = &manifest {
        body["manifest"] = json!(manifest);
        if let Some(file) = &options.signing_key {
            body["signature"] = json!(sign(file, &name, &code, manifest)?);
        }
    }
    let mut call = post(&["agents"], &body)?
        .query("node", options.target_node.as_ref())
        .header("Prefer", "respond-async");
    if let Some(manifest) =
        manifest.filter(|manifest| api.context.is_curl_mode() && manifest.masked() != *manifest)
    {
        body["manifest"] = json!(manifest.masked());
        call = call.shown_as(&body)?;
    }
    let answer = api.request_text(call).await;
    if answer.as_ref().is_err_and(|failure| failure.exit == CommandExitCode::Unreachable) {
        // A node that rejects the key closes the connection during the upload, so send a small request to
        // learn the actual error.
        api.request_text(get(&["agents"]).query("limit", Some(1))).await?;
    }
    let Some(answer) = answer? else { return Ok(CommandExitCode::Done) };
    let deployment: VerbatimJson<Deployment> = answers::parse(&answer)?;
    let deployment = match options.detach {
        true => deployment,
        false => {
            until_interrupted(Box::pin(wait_for_deployment(
                api,
                deployment,
                !options.strategy.is_long_running(),
            )))
            .await?
        }
    };
    if api.context.is_json() {
        output::line(&deployment.document.to_string())?;
    } else {
        output::fields(fields(&deployment))?;
    }
    match deployment.state {
        DeploymentState::Failed | DeploymentState::RolledBack => Err(CommandError::negative_result(format!(
            "{name}: {}",
            output::sanitize(&format_cell(&deployment.problem), 400)
        ))
        .with_hint("any previous version still runs; resolve the problem above, then deploy again")),
        _ => Ok(CommandExitCode::Done),
    }
}

/// Polls the deployment until its module is compiled or, with `until_end`, until it has ended.
async fn wait_for_deployment(
    api: &AgentApiClient<'_>,
    mut deployment: VerbatimJson<Deployment>,
    until_end: bool,
) -> Result<VerbatimJson<Deployment>, CommandError> {
    let id = format_cell(&deployment.deployment_id);
    let started = Instant::now();
    let mut next_report = PROGRESS_INTERVAL;
    while deployment.state == DeploymentState::Validating
        || (until_end && deployment.state == DeploymentState::Running)
    {
        if deployment.state == DeploymentState::Validating
            && started.elapsed() >= next_report
            && !api.context.quiet()
        {
            output::print_message(&format!(
                "compiling in the background (deployment {id}, {} s)",
                next_report.as_secs()
            ));
            next_report += PROGRESS_INTERVAL;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
        deployment = api.request_json(get(&["agent-deployments", &id])).await?;
    }
    Ok(deployment)
}

fn fields(deployment: &Deployment) -> Vec<(&'static str, String)> {
    let mut fields = vec![
        ("agent", format_cell(&deployment.agent)),
        ("version", format_cell(&deployment.version)),
        ("deployment", format_cell(&deployment.deployment_id)),
        ("strategy", format_cell(&deployment.strategy)),
        ("state", format_state(deployment)),
    ];
    if deployment.problem.is_some() {
        fields.push(("problem", format_cell(&deployment.problem)));
    }
    fields
}

/// Formats the state. A running deployment also shows the share of conversations that it has taken over.
fn format_state(deployment: &Deployment) -> String {
    let state = format_cell(&deployment.state);
    match deployment.state {
        DeploymentState::Running => format!("{state}, {} % of the conversations", deployment.percent),
        _ => state,
    }
}

pub async fn list(api: &AgentApiClient<'_>, options: ListOptions) -> CommandResult {
    let call = match &options.id {
        Some(id) if options.rollback => post(&["agent-deployments", id, "rollback"], &json!({}))?,
        Some(id) => get(&["agent-deployments", id]),
        None => get(&["agent-deployments"]).query("limit", Some(PAGE_SIZE)),
    };
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    if options.id.is_some() {
        output::fields(fields(&answers::parse::<Deployment>(&answer)?))?;
        return Ok(CommandExitCode::Done);
    }
    let row = |deployment: &Deployment| {
        let began = short_time(&format_cell(&deployment.began_at));
        let [id, agent, version, strategy] = [
            format_cell(&deployment.deployment_id),
            format_cell(&deployment.agent),
            format_cell(&deployment.version),
            format_cell(&deployment.strategy),
        ];
        [id, agent, version, strategy, format_state(deployment), began]
    };
    let deployments: Vec<Deployment> = response::data(&answer)?;
    output::table(["id", "agent", "version", "strategy", "state", "began"], deployments.iter().map(row))?;
    Ok(CommandExitCode::Done)
}
