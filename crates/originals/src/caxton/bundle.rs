//! `caxton debug dump`: writes a node's state to one archive for later troubleshooting.
//!
//! The archive contains settings with secrets masked, metrics, agents, deployments, dead letters, messages
//! and logs, but never keys or message contents. If a section cannot be fetched, its file contains the reason
//! instead.

use std::fs::OpenOptions;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use bowline_agents::AgentState;
use bowline_agents::responses::HostedAgentResponse;
use bowline_client::Call;
use bowline_commands::agents::api::{PAGE_SIZE, entries, get};
use bowline_commands::agents::units::{format_cell, parse_duration};
use bowline_coordinator::responses::{DiagnosticsList, UnresponsiveNode};
use bowline_runtime::{Clock as _, SystemClock};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use bowline_types::json_value;
use clap::{Args, Subcommand};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde_json::{Value, json};

use super::{CaxtonGlobalArgs, CommandSession};

/// The default output file.
const DEFAULT_OUTPUT_FILE: &str = "caxton-debug.tar.gz";

/// The maximum number of agents whose logs are included. Those with the most failures are chosen.
const LOGS_MAX: usize = 50;

/// The number of characters of a node name that fit in an archive path.
const NAME_CHARS_MAX: usize = 78;

/// `caxton debug`.
#[derive(Debug, Subcommand)]
pub(super) enum Command {
    /// Write the node's state to a file (--output)
    #[command(alias = "bundle")]
    Dump(DumpOptions),
}

/// Options accepted for compatibility; the file always includes every section.
#[derive(Debug, Args)]
pub(super) struct DumpOptions {
    /// Include logs (always on)
    #[arg(long = "include-logs", hide = true)]
    _logs: bool,
    /// Include metrics (always on)
    #[arg(long = "include-metrics", hide = true)]
    _metrics: bool,
    /// Include settings (always on)
    #[arg(long = "include-config", hide = true)]
    _config: bool,
    /// Include messages (always on)
    #[arg(long = "include-traces", hide = true)]
    _traces: bool,
    /// How far back to search for cascading failures
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = parse_duration)]
    duration: Duration,
}

pub(super) async fn run(
    session: &CommandSession<'_>,
    common: &CaxtonGlobalArgs,
    command: Command,
) -> CommandResult {
    let Command::Dump(options) = command;
    let file = common.output_path(DEFAULT_OUTPUT_FILE);
    let mut files = Vec::new();
    for (name, call) in section_requests(options.duration) {
        files.push((name.to_owned(), fetch_section(session, call).await));
    }
    for agent in most_failed(session.api.list_all_agents(&get(&["agents"])).await.unwrap_or_default()) {
        let call = get(&["agents", &format_cell(&agent.agent_id), "logs"]).query("limit", Some(PAGE_SIZE));
        files.push((format!("logs/{}.json", format_cell(&agent.name)), fetch_section(session, call).await));
    }
    if matches!(session.api.cluster_status().await, Ok(Some(_))) {
        files.extend(cluster_files(session).await);
    }
    let archive = build_tar(&files, SystemClock.now().micros().max(0).unsigned_abs() / 1_000_000);
    let to_failure = |error: std::io::Error| {
        CommandError::usage(format!("cannot write {}: {error}", file.display()))
            .with_hint("specify another file with --output")
    };
    let archive = archive.map_err(to_failure)?;
    let opened = OpenOptions::new().create(true).truncate(true).write(true).mode(0o600).open(&file);
    let mut packed = GzEncoder::new(opened.map_err(to_failure)?, Compression::default());
    packed.write_all(&archive).and_then(|()| packed.finish()?.sync_all()).map_err(to_failure)?;
    output::line(&format!("{} has {} files", file.display(), files.len()))?;
    Ok(CommandExitCode::Done)
}

/// A folder for each member that responds, and a list of those that do not.
async fn cluster_files(session: &CommandSession<'_>) -> Vec<(String, String)> {
    let mut files = vec![("nodes.json".to_owned(), fetch_section(session, get(&["agent-nodes"])).await)];
    let response: VerbatimJson<DiagnosticsList> =
        match session.api.request_json(get(&["cluster", "diagnostics"])).await {
            Ok(response) => response,
            Err(failure) => {
                let silent = [UnresponsiveNode { node: "all nodes".to_owned(), problem: failure.cause }];
                super::cluster::warn_about_unresponsive(session, &silent);
                files.push(("silent-nodes.json".to_owned(), format!("{:#}", json!(silent))));
                return files;
            }
        };
    super::cluster::warn_about_unresponsive(session, &response.silent);
    files.push(("silent-nodes.json".to_owned(), format!("{:#}", response.document["silent"])));
    for (node, document) in response.data.iter().zip(entries(&response.document["data"])) {
        let name: String = node.status.node.chars().take(NAME_CHARS_MAX).collect();
        files.extend([
            (format!("nodes/{name}/cluster.json"), format!("{:#}", document["status"])),
            (format!("nodes/{name}/events.json"), format!("{:#}", document["events"])),
            (format!("nodes/{name}/settings.json"), format_cell(&node.settings)),
            (format!("nodes/{name}/metrics.txt"), format_cell(&node.metrics)),
        ]);
    }
    files
}

fn section_requests(last: Duration) -> Vec<(&'static str, Call)> {
    let page = |path: &[&str]| get(path).query("limit", Some(PAGE_SIZE));
    vec![
        ("status.json", Call::get(&["status"])),
        ("health.json", Call::get(&["health", "detailed"])),
        ("settings.json", Call::get(&["health", "settings"])),
        ("metrics.txt", Call::get(&["metrics"])),
        ("node.json", get(&["agent-node"])),
        ("agents.json", page(&["agents"])),
        ("deployments.json", page(&["agent-deployments"])),
        ("dead-letters.json", page(&["agent-dead-letters"])),
        ("conversations.json", page(&["conversations"])),
        ("messages.json", page(&["messages"])),
        ("tasks.json", page(&["agent-tasks"])),
        ("cascades.json", get(&["agent-traces", "cascades"]).query("last_secs", Some(last.as_secs()))),
    ]
}

/// Returns the response with message contents removed, or the reason why the request failed.
async fn fetch_section(session: &CommandSession<'_>, call: Call) -> String {
    match session.api.request_text(call).await {
        Ok(answer) => {
            let answer = answer.unwrap_or_default();
            match json_value(&answer) {
                Ok(mut value) => {
                    strip_sensitive(&mut value);
                    serde_json::to_string_pretty(&value).unwrap_or_default()
                }
                Err(_) => answer,
            }
        }
        Err(failure) => format!("unavailable: {}", failure.cause),
    }
}

/// Removes text supplied by clients and agents, and the values of environment variables.
fn strip_sensitive(value: &mut Value) {
    match value {
        Value::Object(members) => {
            for member in ["content", "environment", "answer"] {
                if let Some(found) = members.get_mut(member) {
                    *found = Value::from("(omitted)");
                }
            }
            members.values_mut().for_each(strip_sensitive);
        }
        Value::Array(entries) => entries.iter_mut().for_each(strip_sensitive),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
    }
}

/// Returns the agents that have failed, most failures first.
fn most_failed(
    mut agents: Vec<VerbatimJson<HostedAgentResponse>>,
) -> impl Iterator<Item = VerbatimJson<HostedAgentResponse>> {
    let failed = |agent: &VerbatimJson<HostedAgentResponse>| agent.messages_failed + agent.crashes;
    agents.retain(|agent| failed(agent) > 0 || agent.state == AgentState::Failed);
    agents.sort_by_key(|agent| std::cmp::Reverse(failed(agent)));
    agents.into_iter().take(LOGS_MAX)
}

/// Packs the files into a tar archive (POSIX ustar). The paths are short, because an agent name has at most
/// 64 characters.
fn build_tar(files: &[(String, String)], now_secs: u64) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(Vec::new());
    for (name, content) in files {
        let mut header = tar::Header::new_ustar();
        header.set_entry_type(tar::EntryType::Regular);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_size(content.len() as u64);
        header.set_mtime(now_secs);
        archive.append_data(&mut header, name, content.as_bytes())?;
    }
    archive.into_inner()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn message_contents_and_environment_variables_are_omitted() {
        let manifest = json!({ "environment": { "KEY": "4711" } });
        let mut answer = json!({ "data": [{ "content": { "card": "4711" }, "manifest": manifest }] });
        strip_sensitive(&mut answer);
        assert!(!answer.to_string().contains("4711"), "{answer}");
    }

    #[test]
    fn the_systems_tar_reads_the_archive() {
        let files = [("a.json".to_owned(), "{}".to_owned()), ("logs/echo.json".to_owned(), "x".repeat(600))];
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("a.tar");
        std::fs::write(&file, build_tar(&files, 1_700_000_000).unwrap()).unwrap();
        let unpacked =
            std::process::Command::new("tar").arg("-xf").arg(&file).arg("-C").arg(folder.path()).output();
        assert!(unpacked.unwrap().status.success());
        assert_eq!(std::fs::read_to_string(folder.path().join("logs/echo.json")).unwrap().len(), 600);
    }
}
