//! `bowline agent deploy` and `bowline agent deployments`: deploys a module, and shows the progress.
//!
//! The manifest is checked here with the node's own rules, so that a faulty one costs no upload. The signature covers
//! exactly what is sent. This file refuses to judge the module; the node does.

use std::path::{Path, PathBuf};
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::{AgentName, Capability, Manifest, deployment_hash};
use bowline_client::answers;
use bowline_types::parse_foreign;
use bowline_ves::SecretKey;
use clap::Args;
use serde_json::{Value, json};

use super::api::{Api, PAGE, entries, get, post};
use super::strategy::StrategyArgs;
use super::units::text;
use crate::terminal::columns::short_time;
use crate::terminal::context::until_interrupted;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// The first bytes of a WASM module.
const MAGIC: &[u8] = b"\0asm";

/// Time between two questions about a deployment.
const LOOK_PAUSE: Duration = Duration::from_millis(100);

/// `bowline agent deploy`.
#[derive(Debug, Args)]
#[command(after_help = "\
A new name is a new agent; a known one gets its next version, and keeps its manifest unless an option here names
another. Without --strategy instances change one after another.

Example: 5 % of the conversations for 5 minutes, then 25 % for 10, then all:
  bowline agent deploy echo.wasm --canary-stages 5:5m,25:10m --rollback-on 'error_rate>1%,p99>100ms'")]
pub(super) struct Options {
    /// The WASM module
    #[arg(value_name = "FILE")]
    module: PathBuf,
    /// The agent's name; the file's name without its ending if left out
    #[arg(long, short, value_name = "NAME")]
    name: Option<AgentName>,
    #[command(flatten)]
    manifest: ManifestArgs,
    #[command(flatten)]
    strategy: StrategyArgs,
    /// Sign the deployment with the key in this file, 64 hex digits, for a node that requires signatures
    #[arg(long, value_name = "FILE", requires = "manifest")]
    signing_key: Option<PathBuf>,
    /// Do not wait until the version runs
    #[arg(long)]
    detach: bool,
}

/// The options for an agent's manifest.
#[derive(Debug, Args)]
struct ManifestArgs {
    /// The manifest, JSON, YAML or TOML by its ending
    #[arg(long, value_name = "FILE")]
    manifest: Option<PathBuf>,
    /// What it can do, for messages to a capability; several with commas
    #[arg(long, short, alias = "capability", value_name = "NAME", value_delimiter = ',')]
    capabilities: Vec<Capability>,
    /// How many instances there are
    #[arg(long, short, alias = "instances", value_name = "COUNT")]
    replicas: Option<u32>,
    /// Its memory, such as memory=16Mi
    #[arg(long, value_name = "LIMITS", value_parser = parse_limits)]
    resource_limits: Option<u64>,
    /// A file with NAME=VALUE lines, which the module may read
    #[arg(long, value_name = "FILE")]
    env_from: Option<PathBuf>,
}

/// `bowline agent deployments`.
#[derive(Debug, Args)]
pub(super) struct ListOptions {
    /// The deployment to show; all of them if left out
    #[arg(value_name = "DEPLOYMENT")]
    id: Option<String>,
    /// Go back to the version before that deployment
    #[arg(long, requires = "id")]
    rollback: bool,
}

/// MiB of `memory=16Mi`, and of the same in MB.
fn parse_limits(limits: &str) -> Result<u64, String> {
    let mib = limits.strip_prefix("memory=").and_then(|amount| {
        let digits = ["MiB", "Mi", "MB"].iter().find_map(|unit| amount.strip_suffix(*unit))?;
        digits.parse().ok()
    });
    mib.ok_or_else(|| {
        "expected memory=COUNTMi; the other limits are in the manifest's section `resources`".to_owned()
    })
}

impl ManifestArgs {
    /// The manifest of the options; `None` if no option is about it.
    fn read(&self) -> Result<Option<Manifest>, Failure> {
        let has_flags = self.replicas.is_some() || self.resource_limits.is_some() || self.env_from.is_some();
        if self.manifest.is_none() && self.capabilities.is_empty() && !has_flags {
            return Ok(None);
        }
        let mut manifest = self.manifest.as_deref().map(read_manifest).transpose()?.unwrap_or_default();
        manifest.capabilities.extend(self.capabilities.iter().cloned());
        manifest.scaling.instances = self.replicas.unwrap_or(manifest.scaling.instances);
        manifest.resources.memory_mib = self.resource_limits.unwrap_or(manifest.resources.memory_mib);
        if let Some(file) = &self.env_from {
            manifest.environment.extend(read_environment(file)?);
        }
        let problems: Vec<String> = manifest.problems().iter().map(ToString::to_string).collect();
        match problems.is_empty() {
            true => Ok(Some(manifest)),
            false => Err(Failure::usage(format!("the manifest can't be: {}", problems.join("; ")))
                .next("change what is named here")),
        }
    }
}

fn unreadable(file: &Path, problem: &dyn std::fmt::Display) -> Failure {
    Failure::usage(format!("cannot use {}: {problem}", file.display()))
}

fn read_manifest(file: &Path) -> Result<Manifest, Failure> {
    let tree: Value = match file.extension().is_some_and(|ending| ending == "json") {
        true => {
            let read = std::fs::read_to_string(file).map_err(|error| unreadable(file, &error))?;
            parse_foreign(read.as_bytes()).map_err(|error| unreadable(file, &error))?
        }
        false => bowline_node::read_tables(file).map_err(|error| Failure::usage(error.to_string()))?,
    };
    serde_json::from_value(tree).map_err(|error| unreadable(file, &error))
}

/// The variables of a file with `NAME=VALUE` lines.
fn read_environment(file: &Path) -> Result<Vec<(String, String)>, Failure> {
    let read = std::fs::read_to_string(file).map_err(|error| unreadable(file, &error))?;
    let lines = read.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    let pairs = lines.map(|line| {
        let pair =
            line.split_once('=').map(|(name, value)| (name.trim().to_owned(), value.trim().to_owned()));
        pair.ok_or_else(|| unreadable(file, &format!("`{line}` is not NAME=VALUE")))
    });
    pairs.collect()
}

fn read_module(file: &Path) -> Result<Vec<u8>, Failure> {
    let code = std::fs::read(file).map_err(|error| unreadable(file, &error))?;
    match code.starts_with(MAGIC) {
        true => Ok(code),
        false => Err(unreadable(file, &"it is no WASM module")
            .next("`bowline agent create NAME` makes a folder whose README says how one is built")),
    }
}

/// The name of the options, or of the file.
fn name_of(options: &Options) -> Result<AgentName, Failure> {
    if let Some(name) = &options.name {
        return Ok(name.clone());
    }
    let stem = options.module.file_stem().map(|stem| stem.to_string_lossy().into_owned()).unwrap_or_default();
    let named = stem.parse::<AgentName>();
    named.map_err(|error| Failure::usage(error.to_string()).next("name the agent with --name"))
}

/// The signature of a deployment, as hex.
fn sign(file: &Path, name: &AgentName, code: &[u8], manifest: &Manifest) -> Result<String, Failure> {
    let seed = std::fs::read_to_string(file).map_err(|error| unreadable(file, &error))?;
    let key = SecretKey::parse_hex(seed.trim()).map_err(|error| unreadable(file, &error))?;
    let hash = deployment_hash(name, code, manifest).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(key.sign(hash.as_bytes()).to_string())
}

pub(super) async fn run(api: &Api<'_>, options: Options) -> Outcome {
    let name = name_of(&options)?;
    let manifest = options.manifest.read()?;
    let code = read_module(&options.module)?;
    let mut body = json!({ "name": name, "module": STANDARD.encode(&code) });
    if let Some(strategy) = options.strategy.json()? {
        body["strategy"] = strategy;
    }
    if let Some(manifest) = &manifest {
        body["manifest"] = json!(manifest);
        if let Some(file) = &options.signing_key {
            body["signature"] = json!(sign(file, &name, &code, manifest)?);
        }
    }
    let Some(answer) = api.text(post(&["agents"], &body)?).await? else { return Ok(Exit::Done) };
    let deployment: Value = answers::parse(&answer)?;
    let deployment = match options.detach || options.strategy.takes_long() {
        true => deployment,
        false => until_interrupted(Box::pin(until_ended(api, deployment))).await?,
    };
    if api.context.is_json() {
        output::line(&deployment.to_string())?;
    } else {
        output::fields(fields(&deployment))?;
    }
    match deployment["state"].as_str() {
        Some("failed" | "rolled_back") => {
            Err(Failure::no(format!("{name}: {}", output::shown(&text(&deployment["problem"]), 400))).next(
                "the version before it runs on, if there was one; fix the module, then deploy it again",
            ))
        }
        _ => Ok(Exit::Done),
    }
}

/// The deployment once it has ended.
async fn until_ended(api: &Api<'_>, mut deployment: Value) -> Result<Value, Failure> {
    let id = text(&deployment["deployment_id"]);
    while matches!(deployment["state"].as_str(), Some("validating" | "running")) {
        tokio::time::sleep(LOOK_PAUSE).await;
        deployment = api.ask(get(&["agent-deployments", &id])).await?;
    }
    Ok(deployment)
}

fn fields(deployment: &Value) -> Vec<(&'static str, String)> {
    let mut fields = vec![
        ("agent", text(&deployment["agent"])),
        ("version", text(&deployment["version"])),
        ("deployment", text(&deployment["deployment_id"])),
        ("strategy", text(&deployment["strategy"])),
        ("state", state(deployment)),
    ];
    if !deployment["problem"].is_null() {
        fields.push(("problem", text(&deployment["problem"])));
    }
    fields
}

/// The state, with the share of conversations while that grows.
fn state(deployment: &Value) -> String {
    let state = text(&deployment["state"]);
    match deployment["percent"].as_u64().filter(|_| state == "running") {
        Some(percent) => format!("{state}, {percent} % of the conversations"),
        None => state,
    }
}

pub(super) async fn list(api: &Api<'_>, options: ListOptions) -> Outcome {
    let call = match &options.id {
        Some(id) if options.rollback => post(&["agent-deployments", id, "rollback"], &json!({}))?,
        Some(id) => get(&["agent-deployments", id]),
        None => get(&["agent-deployments"]).query("limit", Some(PAGE)),
    };
    let Some(answer) = api.text(call).await? else { return Ok(Exit::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(Exit::Done);
    }
    let answer: Value = answers::parse(&answer)?;
    if options.id.is_some() {
        output::fields(fields(&answer))?;
        return Ok(Exit::Done);
    }
    let row = |deployment: &Value| {
        let began = short_time(&text(&deployment["began_at"]));
        let [id, agent, version, strategy] =
            ["deployment_id", "agent", "version", "strategy"].map(|member| text(&deployment[member]));
        [id, agent, version, strategy, state(deployment), began]
    };
    let deployments = entries(&answer["data"]);
    output::table(["id", "agent", "version", "strategy", "state", "began"], deployments.iter().map(row))?;
    Ok(Exit::Done)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_is_made_of_a_file_and_options_and_checked() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, content: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, content).unwrap();
            path
        };
        let args = |manifest: Option<PathBuf>, replicas| ManifestArgs {
            manifest,
            capabilities: vec!["translate:v2".parse().unwrap()],
            replicas,
            resource_limits: Some(16),
            env_from: Some(file("env", "# of the service\nMODE=fast\n")),
        };
        for name in ["agent.json", "agent.toml"] {
            let content = if name.ends_with("json") { r#"{"audit":true}"# } else { "audit = true" };
            let manifest = args(Some(file(name, content)), Some(3)).read().unwrap().unwrap();
            assert!(manifest.audit && manifest.environment["MODE"] == "fast", "{name}");
            assert_eq!((manifest.scaling.instances, manifest.resources.memory_mib), (3, 16));
        }
        let refused = args(None, Some(0)).read().unwrap_err().cause;
        assert!(refused.contains("scaling.instances"), "{refused}");
        let odd = args(Some(file("odd.toml", "audits = true")), None).read().unwrap_err().cause;
        assert!(odd.contains("odd.toml") && odd.contains("audits"), "{odd}");
        assert_eq!((parse_limits("memory=100Mi"), parse_limits("cpu=1000m").is_err()), (Ok(100), true));
    }
}
