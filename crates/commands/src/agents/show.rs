//! `bowline agent list|show|logs|slow|profile`: show a node's agents with their state and metrics.
//!
//! All metrics come from the node. Only the list of slow agents is filtered and sorted here.

use std::time::Duration;

use bowline_agents::Capability;
use bowline_agents::responses::{
    AgentCallProfile, AgentDetails, AgentLogLineResponse, AgentVersionResponse, CallStats,
    HostedAgentResponse,
};
use bowline_client::{Call, answers};
use bowline_terminal::columns::short_time;
use bowline_terminal::context::until_interrupted;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{ApiResponseEnvelope, VerbatimJson};
use clap::Args;
use serde_json::json;

use super::api::{AgentApiClient, PAGE_SIZE, get};
use super::lifecycle::AgentArg;
use super::units::{
    MISSING_PLACEHOLDER, format_bytes, format_cell, format_duration, format_millis, parse_duration,
};

/// How long the node waits for new log lines before returning an empty page, in seconds.
const FOLLOW_SECS: u64 = 10;

type LogPage = ApiResponseEnvelope<Vec<VerbatimJson<AgentLogLineResponse>>>;

#[derive(Debug, Args)]
pub struct ListOptions {
    /// Only agents in this state: loaded, running, draining, suspended, stopped or failed
    #[arg(long, alias = "status", value_name = "STATE")]
    #[arg(value_parser = ["loaded", "running", "draining", "suspended", "stopped", "failed"])]
    state: Option<String>,
    /// Only agents with this capability
    #[arg(long, value_name = "CAPABILITY")]
    capability: Option<Capability>,
}

#[derive(Debug, Args)]
pub struct LogsOptions {
    #[command(flatten)]
    one: AgentArg,
    /// Follow the log until Ctrl-C
    #[arg(long, short)]
    follow: bool,
    /// Maximum number of past lines; the node keeps 1,000
    #[arg(long, alias = "tail", value_name = "COUNT", default_value_t = 100)]
    lines: usize,
}

#[derive(Debug, Args)]
pub struct SlowOptions {
    /// Only agents whose average or p99 call time exceeds this
    #[arg(long, value_name = "DURATION", default_value = "100ms", value_parser = parse_duration)]
    pub threshold: Duration,
}

#[derive(Debug, Args)]
pub struct ProfileOptions {
    #[command(flatten)]
    pub one: AgentArg,
    /// How far to look back
    #[arg(long, alias = "last", value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    pub duration: Duration,
}

impl ListOptions {
    pub fn call(&self) -> Call {
        get(&["agents"]).query("state", self.state.as_ref()).query("capability", self.capability.as_ref())
    }
}

pub(super) async fn list(api: &AgentApiClient<'_>, options: ListOptions) -> CommandResult {
    if api.context.is_curl_mode() {
        api.request_text(options.call().query("limit", Some(PAGE_SIZE))).await?;
        return Ok(CommandExitCode::Done);
    }
    let agents = api.list_all_agents(&options.call()).await?;
    if api.context.is_json() {
        output::line(&json!({ "data": agents }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    if agents.is_empty() {
        output::print_message("no agents found; deploy one with `bowline agent deploy`");
        return Ok(CommandExitCode::Done);
    }
    let row = |agent: &VerbatimJson<HostedAgentResponse>| {
        let waiting = format_cell(&agent.mailbox.messages);
        let [handled, failed] = [format_cell(&agent.messages_handled), format_cell(&agent.messages_failed)];
        let p99 = format_millis(agent.latency_ms.p99);
        [format_cell(&agent.name), format_cell(&agent.state), uptime(agent), handled, failed, waiting, p99]
    };
    if has_several_nodes(api, &agents).await {
        let with_node = |agent: &VerbatimJson<HostedAgentResponse>| {
            let [name, state, up, handled, failed, waiting, p99] = row(agent);
            [name, state, up, handled, failed, waiting, p99, format_cell(&agent.node)]
        };
        output::table(
            ["name", "state", "up", "handled", "failed", "waiting", "p99", "node"],
            agents.iter().map(with_node),
        )?;
        return Ok(CommandExitCode::Done);
    }
    output::table(["name", "state", "up", "handled", "failed", "waiting", "p99"], agents.iter().map(row))?;
    Ok(CommandExitCode::Done)
}

/// Whether a list needs a node column. The agents' nodes are compared first, because only administrators may
/// request the cluster's status.
pub async fn has_several_nodes(
    api: &AgentApiClient<'_>,
    agents: &[VerbatimJson<HostedAgentResponse>],
) -> bool {
    agents.windows(2).any(|pair| pair[0].node != pair[1].node)
        || matches!(api.cluster_status().await, Ok(Some(_)))
}

/// The time since an agent started.
pub fn uptime(agent: &HostedAgentResponse) -> String {
    agent.uptime_secs.map_or_else(|| MISSING_PLACEHOLDER.to_owned(), format_duration)
}

pub async fn show(api: &AgentApiClient<'_>, AgentArg { agent }: AgentArg) -> CommandResult {
    let Some(answer) = api.request_text(get(&["agents", &agent])).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let AgentDetails { agent, versions, .. } = answers::parse(&answer)?;
    output::fields(fields(&agent))?;
    if !versions.is_empty() {
        output::line("")?;
        let row = |version: &AgentVersionResponse| {
            let mark = if version.is_current { "runs" } else { "" };
            let by = format_cell(&version.deployed_by);
            let bytes = format_bytes(version.code_bytes);
            [
                format_cell(&version.version),
                mark.to_owned(),
                bytes,
                short_time(&format_cell(&version.deployed_at)),
                by,
            ]
        };
        output::table(["version", "", "code", "deployed at", "by"], versions.iter().map(row))?;
    }
    Ok(CommandExitCode::Done)
}

fn fields(agent: &HostedAgentResponse) -> Vec<(&'static str, String)> {
    let mailbox = &agent.mailbox;
    let latency = &agent.latency_ms;
    let mut fields = vec![
        ("agent", format_cell(&agent.name)),
        ("id", format_cell(&agent.agent_id)),
        ("state", format_cell(&agent.state)),
        ("up", uptime(agent)),
        ("priority", format_cell(&agent.priority)),
        ("capabilities", format_cell(&agent.capabilities)),
        ("waiting", format!("{} of {}", format_cell(&mailbox.messages), format_cell(&mailbox.messages_max))),
        ("messages", format!("{} handled, {} failed", agent.messages_handled, agent.messages_failed)),
        (
            "latency",
            format!(
                "{} on average, {} median, {} p99",
                format_millis(latency.average),
                format_millis(latency.p50),
                format_millis(latency.p99)
            ),
        ),
        ("crashes", format!("{}, {} restarts", agent.crashes, agent.restarts)),
        ("memory", format_bytes(agent.memory_bytes)),
        ("storage", format_bytes(agent.storage_bytes)),
    ];
    if agent.reason.is_some() {
        fields.insert(3, ("reason", format_cell(&agent.reason)));
    }
    fields
}

fn log_call(agent: &str, cursor: Option<u64>, limit: usize, wait: Option<u64>) -> Call {
    get(&["agents", agent, "logs"])
        .query("cursor", cursor)
        .query("limit", Some(limit.clamp(1, PAGE_SIZE)))
        .query("follow_secs", wait)
}

pub async fn logs(api: &AgentApiClient<'_>, options: LogsOptions) -> CommandResult {
    let LogsOptions { one: AgentArg { agent }, follow, lines } = options;
    if api.context.is_curl_mode() {
        api.request_text(log_call(&agent, None, lines, None)).await?;
        return Ok(CommandExitCode::Done);
    }
    until_interrupted(Box::pin(read_log(api, &agent, follow, lines))).await
}

async fn read_log(api: &AgentApiClient<'_>, agent: &str, follow: bool, lines: usize) -> CommandResult {
    // The node returns one page at a time: the latest lines without a cursor, or else the lines after the
    // cursor.
    let mut past = Vec::new();
    let mut cursor = (lines > PAGE_SIZE).then_some(0);
    loop {
        let page: LogPage = api.request_json(log_call(agent, cursor, lines, None)).await?;
        let is_last = cursor.is_none() || page.data.len() < PAGE_SIZE;
        past.extend(page.data);
        cursor = page.next;
        if is_last {
            break;
        }
    }
    for line in past.iter().skip(past.len().saturating_sub(lines)) {
        print_line(api, line)?;
    }
    if !follow {
        return Ok(CommandExitCode::Done);
    }
    loop {
        output::flush()?;
        let page: LogPage = api.request_json(log_call(agent, cursor, PAGE_SIZE, Some(FOLLOW_SECS))).await?;
        for line in &page.data {
            print_line(api, line)?;
        }
        cursor = page.next;
    }
}

fn print_line(
    api: &AgentApiClient<'_>,
    line: &VerbatimJson<AgentLogLineResponse>,
) -> Result<(), CommandError> {
    if api.context.is_json() {
        return output::line(&line.document.to_string());
    }
    let [at, level] = [format_cell(&line.at), format_cell(&line.level)];
    let printable = output::sanitize(&line.text, usize::MAX);
    output::line(&format!("{} {:<5} {printable}", short_time(&at), level.to_uppercase()))
}

/// Returns the agents whose latency exceeds `threshold`, slowest first.
pub async fn slow_agents(
    api: &AgentApiClient<'_>,
    threshold: Duration,
) -> Result<Vec<VerbatimJson<HostedAgentResponse>>, CommandError> {
    let mut agents = api.list_all_agents(&get(&["agents"])).await?;
    let threshold_ms = threshold.as_secs_f64() * 1_000.0;
    agents.retain(|agent| worst_latency_ms(agent) > threshold_ms);
    agents.sort_by(|one, other| worst_latency_ms(other).total_cmp(&worst_latency_ms(one)));
    Ok(agents)
}

/// Returns the larger of an agent's average and p99 latency, in milliseconds.
fn worst_latency_ms(agent: &HostedAgentResponse) -> f64 {
    agent.latency_ms.average.max(agent.latency_ms.p99)
}

pub(super) async fn slow(api: &AgentApiClient<'_>, options: SlowOptions) -> CommandResult {
    api.context.reject_curl()?;
    let agents = slow_agents(api, options.threshold).await?;
    if api.context.is_json() {
        output::line(&json!({ "data": agents }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    if agents.is_empty() {
        output::print_message("no agent exceeds the threshold");
        return Ok(CommandExitCode::Done);
    }
    output::table(["agent", "average", "p99"], agents.iter().map(slow_row))?;
    Ok(CommandExitCode::Done)
}

/// Formats an agent's name, average latency and p99 latency.
pub fn slow_row(agent: &VerbatimJson<HostedAgentResponse>) -> [String; 3] {
    let latency = &agent.latency_ms;
    [format_cell(&agent.name), format_millis(latency.average), format_millis(latency.p99)]
}

pub async fn profile(api: &AgentApiClient<'_>, options: ProfileOptions) -> CommandResult {
    let call = get(&["agents", &options.one.agent, "profile"]);
    let Some(answer) = api.request_text(call.query("secs", Some(options.duration.as_secs()))).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let profile: AgentCallProfile = answers::parse(&answer)?;
    let memory = [profile.memory_bytes, profile.memory_peak_bytes].map(format_bytes);
    output::fields([
        ("agent", format_cell(&profile.agent)),
        ("calls", format!("{}, {} failed", profile.all.calls, profile.all.failed)),
        (
            "time",
            format!(
                "{}, {} queued on average",
                format_millis(profile.all.total_ms),
                format_millis(profile.all.queued_ms)
            ),
        ),
        ("memory", format!("{}, {} peak", memory[0], memory[1])),
    ])?;
    let kinds = &profile.by_performative;
    if !kinds.is_empty() {
        output::line("")?;
        let title = ["purpose", "calls", "failed", "average", "p99", "gas", "host calls"];
        output::table(title, kinds.iter().map(|(purpose, work)| call_stats_row(purpose, work)))?;
    }
    Ok(CommandExitCode::Done)
}

/// Formats the call statistics for one performative.
fn call_stats_row(purpose: &str, work: &CallStats) -> [String; 7] {
    let [calls, failed, gas, host_calls] = [
        format_cell(&work.calls),
        format_cell(&work.failed),
        format_cell(&work.gas_used),
        format_cell(&work.host_calls),
    ];
    let [average, p99] = [work.average_ms, work.p99_ms].map(format_millis);
    [purpose.to_owned(), calls, failed, average, p99, gas, host_calls]
}
