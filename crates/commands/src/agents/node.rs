//! `bowline agent node|breaker|drain|collect|emergency-stop`: operate the node that hosts the agents.
//!
//! These commands affect all organizations, so the node accepts them only from its own administrators. A
//! drain loses no messages.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use bowline_agents::responses::{
    self, AffectedCountResponse, AgentDrainResponse, AgentNodeResponse, MemoryCollectionResponse,
};
use bowline_client::answers;
use bowline_terminal::confirm::prompt_yes_no;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, ValueEnum};
use serde_json::json;
use tokio::time::Instant;

use super::api::{AgentApiClient, get, post};
use super::units::{MISSING_PLACEHOLDER, format_bytes, format_cell, format_latency, parse_duration};

/// The timeout of one drain request, in seconds. Requests must finish quickly, so a long drain sends several.
const DRAIN_STEP_SECS: u64 = 5;

#[derive(Debug, Args)]
pub(super) struct BreakerOptions {
    /// While open, messages are queued and not processed; closing resumes processing
    #[arg(value_enum)]
    state: BreakerStateArg,
    /// When closing, ramp up message processing over this period
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ramp: Option<Duration>,
}

/// The desired circuit breaker state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum BreakerStateArg {
    Open,
    Closed,
}

#[derive(Debug, Args)]
pub struct DrainOptions {
    /// The maximum time to wait
    #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
    timeout: Duration,
}

#[derive(Debug, Args)]
pub struct MemoryCollectionOptions {
    /// Also unload every agent that can save its state to the disk
    #[arg(long)]
    aggressive: bool,
}

#[derive(Debug, Args)]
pub(super) struct StopOptions {
    /// End the emergency stop and resume message processing
    #[arg(long)]
    lift: bool,
    /// Do not ask before stopping
    #[arg(long, short)]
    yes: bool,
}

pub async fn show(api: &AgentApiClient<'_>) -> CommandResult {
    let Some(answer) = api.request_text(get(&["agent-node"])).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let node: AgentNodeResponse = answers::parse(&answer)?;
    output::fields(fields(&node))?;
    Ok(CommandExitCode::Done)
}

fn fields(node: &AgentNodeResponse) -> Vec<(&'static str, String)> {
    let agents = &node.agents;
    let mailboxes = &node.mailboxes;
    let memory = &node.memory;
    let by_state = format_state_counts(agents.by_state.clone().into_iter().collect());
    let times = [&node.latencies.routing, &node.latencies.handling, &node.latencies.start];
    let [routing, handling, start] = times.map(|times| {
        let [p50, p99] = [times.p50_us, times.p99_us].map(|us| format_latency(us as f64 / 1e3));
        format!("{p50} median, {p99} p99")
    });
    let mut fields = vec![
        ("node", format_cell(&node.node)),
        ("agents", format!("{} of {}", agents.total, node.agents_max)),
        ("states", if by_state.is_empty() { MISSING_PLACEHOLDER.to_owned() } else { by_state }),
        ("waiting", format!("{} messages, {}", mailboxes.messages, format_bytes(mailboxes.bytes))),
        ("dead letters", format_cell(&node.letters)),
        ("memory", format!("{} of {}", format_bytes(memory.used_bytes), format_bytes(memory.limit_bytes))),
        ("breaker", format_cell(&node.breaker.state)),
        ("routing", routing),
        ("handling", handling),
        ("start", start),
    ];
    if let Some(problem) = blocking_problem(node) {
        fields.push(("trouble", problem));
    }
    fields
}

/// Formats agent counts by state, most frequent first, such as `2 running, 1 failed`.
pub fn format_state_counts(mut agents: Vec<(String, u64)>) -> String {
    agents.retain(|(_, count)| *count > 0);
    agents.sort_by(|one, other| other.1.cmp(&one.1).then_with(|| one.0.cmp(&other.0)));
    agents.iter().map(|(state, count)| format!("{count} {state}")).collect::<Vec<_>>().join(", ")
}

/// Returns the reason why a node is not processing messages, or `None` if it is.
pub(super) fn blocking_problem(node: &AgentNodeResponse) -> Option<String> {
    if let Some(stuck) = &node.store.stuck {
        return Some(format!("writes are failing: {stuck}"));
    }
    match (node.is_stopped, node.is_draining, node.breaker.state.as_str()) {
        (true, ..) => Some("emergency stop: all agents are stopped".to_owned()),
        (_, true, _) => Some("mailboxes are draining".to_owned()),
        (_, _, "open") => Some("the circuit breaker is open".to_owned()),
        _ => None,
    }
}

pub(super) async fn breaker(api: &AgentApiClient<'_>, options: BreakerOptions) -> CommandResult {
    set_breaker(api, options.state, options.ramp).await
}

pub async fn set_breaker(
    api: &AgentApiClient<'_>,
    state: BreakerStateArg,
    ramp: Option<Duration>,
) -> CommandResult {
    let mut body = json!({ "state": if state == BreakerStateArg::Open { "open" } else { "closed" } });
    match ramp {
        Some(_) if state == BreakerStateArg::Open => {
            return Err(CommandError::usage("a circuit breaker cannot be opened gradually")
                .with_hint("omit the duration"));
        }
        Some(ramp) => body["ramp_secs"] = json!(ramp.as_secs()),
        None => {}
    }
    let Some(answer) = api.request_text(post(&["agent-node", "breaker"], &body)?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let breaker: responses::NodeBreakerStatus = answers::parse(&answer)?;
    let state = format_cell(&breaker.state);
    let percent = format_cell(&breaker.admitted_percent);
    let state = if state == "ramp" { "closing" } else { state.as_str() };
    output::line(&format!("the circuit breaker is {state}: {percent} % of the messages are handled"))?;
    Ok(CommandExitCode::Done)
}

pub async fn drain(api: &AgentApiClient<'_>, options: DrainOptions) -> CommandResult {
    api.context.reject_curl()?;
    let began = Instant::now();
    let remaining = loop {
        let left = options.timeout.saturating_sub(began.elapsed());
        let body = json!({ "timeout_secs": left.as_secs().clamp(1, DRAIN_STEP_SECS) });
        let drained: AgentDrainResponse = api.request_json(post(&["agent-node", "drain"], &body)?).await?;
        let remaining = drained.remaining;
        if remaining == 0 || began.elapsed() >= options.timeout {
            break remaining + drained.held;
        }
    };
    if api.context.is_json() {
        output::line(&json!({ "drained": remaining == 0, "remaining": remaining }).to_string())?;
        return Ok(if remaining == 0 { CommandExitCode::Done } else { CommandExitCode::No });
    }
    if remaining == 0 {
        output::line("no messages are queued")?;
        return Ok(CommandExitCode::Done);
    }
    let messages = output::pluralize(remaining, "message is still queued", "messages are still queued");
    Err(CommandError::negative_result(format!("{messages}; none is lost"))
        .with_hint("find the cause with `bowline agent slow` and `bowline agent list`, or wait longer"))
}

pub async fn collect(api: &AgentApiClient<'_>, options: MemoryCollectionOptions) -> CommandResult {
    let body = json!({ "aggressive": options.aggressive });
    let Some(answer) = api.request_text(post(&["agent-node", "collect"], &body)?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    output::line(&format_freed_memory(&answers::parse(&answer)?))?;
    Ok(CommandExitCode::Done)
}

/// Summarizes the result of a memory collection.
fn format_freed_memory(collected: &MemoryCollectionResponse) -> String {
    let [before, after] = [collected.bytes_before, collected.bytes_after];
    let agents = output::pluralize(collected.unloaded, "agent", "agents");
    format!(
        "freed {} of {}; {agents} unloaded",
        format_bytes(before.saturating_sub(after)),
        format_bytes(before)
    )
}

/// Asks for confirmation on a terminal. Without a terminal it proceeds, because an emergency cannot wait.
pub async fn confirm_if_terminal(question: &str, yes: bool) -> Result<(), CommandError> {
    if yes || !io::stdin().is_terminal() {
        return Ok(());
    }
    prompt_yes_no(question, "nothing was changed").await
}

pub(super) async fn emergency_stop(api: &AgentApiClient<'_>, options: StopOptions) -> CommandResult {
    if !options.lift && !api.context.is_curl_mode() {
        confirm_if_terminal("stop all agents immediately?", options.yes).await?;
    }
    stop_or_start_all(api, options.lift).await
}

/// Stops all agents at once, or starts them again.
pub async fn stop_or_start_all(api: &AgentApiClient<'_>, start: bool) -> CommandResult {
    let verb = if start { "start" } else { "stop" };
    let Some(answer) = api.request_text(post(&["agent-node", verb], &json!({}))?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let answer: AffectedCountResponse = answers::parse(&answer)?;
    let agents = output::pluralize(answer.count, "agent", "agents");
    match start {
        true => output::line(&format!("{agents} started again"))?,
        false => output::line(&format!("{agents} stopped; their messages stay queued"))?,
    }
    Ok(CommandExitCode::Done)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agents::fixtures;

    #[test]
    fn node_status_reports_what_blocks_processing() {
        let node = fixtures::node;
        let well = fields(&node(json!({})));
        let shown =
            |name: &str| well.iter().find(|(field, _)| *field == name).map(|(_, value)| value.as_str());
        assert_eq!(shown("states"), Some("2 running, 1 failed"));
        assert_eq!(shown("memory"), Some("1MB of 4MB"));
        assert_eq!(shown("routing"), Some("12μs median, 1.5ms p99"));
        assert_eq!(shown("trouble"), None);
        assert!(blocking_problem(&node(json!({ "is_stopped": true }))).unwrap().contains("emergency"));
        assert!(
            blocking_problem(&node(json!({ "store": { "file_bytes": 0, "stuck": "the disk is full" } })))
                .unwrap()
                .contains("full")
        );
    }

    #[test]
    fn garbage_collection_summary_shows_freed_memory_and_unloaded_agents() {
        let freed = format_freed_memory(&MemoryCollectionResponse {
            bytes_before: 3_145_728,
            bytes_after: 1_048_576,
            unloaded: 1,
        });
        assert_eq!(freed, "freed 2MB of 3MB; 1 agent unloaded");
    }
}
