//! `bowline queue`: the number of pending deliveries, and waiting until there is none.
//! It uses the API only; nothing here touches the queue itself.

use std::time::Duration;

use bowline_client::{Call, Client};
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress, response};
use bowline_triggers::responses::{QueueBreaker, QueueStats, RedisQueueState};
use clap::{Args, Subcommand};
use serde_json::json;
use tokio::time::Instant;

use super::breakers::or_null;

const PATH: [&str; 4] = ["api", "v1", "queue", "stats"];

/// Time between two polls while the queue drains.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show the depth of the queue, and open breakers
    #[command(name = "status")]
    Stats,
    /// Wait until no delivery is pending or running; exit 1 after the time limit
    Drain(DrainOptions),
}

#[derive(Debug, Args)]
pub(crate) struct DrainOptions {
    /// The timeout, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 30)]
    timeout: u64,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Stats => stats(context).await,
        Command::Drain(options) => drain(context, options).await,
    }
}

async fn stats(context: &CommandContext) -> CommandResult {
    let Some(text) = context.call(&Call::get(&PATH)).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let stats: QueueStats = response::data(&text)?;
    let oldest = stats.oldest_due_secs.map(|secs| format!(", the oldest for {secs} s")).unwrap_or_default();
    let redis = match stats.redis {
        None => "not configured".to_owned(),
        Some(RedisQueueState::Unavailable { problem }) => problem,
        Some(RedisQueueState::Depth { waiting, dead }) => format!("{waiting} waiting, {dead} dead"),
    };
    output::fields([
        ("waiting", stats.waiting.to_string()),
        ("due", format!("{}{oldest}", stats.due)),
        ("in flight", stats.running.to_string()),
        ("dead", stats.dead.to_string()),
        ("in Redis", redis),
        ("breakers not closed", stats.breakers_open.to_string()),
    ])?;
    if !stats.breakers.is_empty() {
        output::line("")?;
        let rows = stats.breakers.iter().map(|breaker| {
            [
                breaker_subject(breaker),
                breaker.state.clone(),
                breaker.failure_count.to_string(),
                or_null(breaker.opened_at),
            ]
        });
        output::table(["breaker for", "state", "failures", "open since"], rows)?;
    }
    if stats.dead > 0 {
        output::print_message("next: `bowline deliveries list --state dead` shows why deliveries failed");
    }
    Ok(CommandExitCode::Done)
}

async fn drain(context: &CommandContext, options: DrainOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let PendingDeliveryCounts { pending: left, active } =
        until_interrupted(wait_until_drained(context, &client, Duration::from_secs(options.timeout))).await?;
    if context.is_json() {
        output::line(&json!({ "drained": left == 0, "left": left, "active": active }).to_string())?;
    }
    match left {
        0 if context.is_json() => Ok(CommandExitCode::Done),
        0 => output::line("no deliveries are waiting or in flight").map(|()| CommandExitCode::Done),
        left => {
            let failure = CommandError::negative_result(format!(
                "{} in flight after {} s",
                output::pluralize(left, "delivery is still waiting or", "deliveries are still waiting or"),
                options.timeout
            ));
            // If no delivery is due, more workers would not help, because the next retry may be ten hours
            // away.
            Err(failure.with_hint(match active {
                0 => "none is due: each is waiting for its next attempt, and stays in the store while workers are stopped",
                _ => "find the cause with `bowline queue status`; start more workers, or wait longer",
            }))
        }
    }
}

/// The deliveries still pending when a wait ends.
struct PendingDeliveryCounts {
    /// The total number of pending deliveries.
    pending: u64,
    /// The number that are due or in flight.
    active: u64,
}

/// Polls until no delivery is pending or `patience` has elapsed, and returns what is left.
async fn wait_until_drained(
    context: &CommandContext,
    client: &Client,
    patience: Duration,
) -> Result<PendingDeliveryCounts, CommandError> {
    let until = Instant::now() + patience;
    let call = Call::get(&PATH);
    let mut most = 0;
    let bar = progress::count(context.quiet(), Some(0));
    loop {
        let stats: QueueStats = response::data(&client.text(&call).await?)?;
        let left = stats.waiting + stats.running;
        most = left.max(most);
        bar.set_length(most);
        bar.set_position(most - left);
        bar.set_message(format!("{} waiting, {} in flight", stats.waiting, stats.running));
        if left == 0 || Instant::now() >= until {
            bar.finish_and_clear();
            return Ok(PendingDeliveryCounts { pending: left, active: stats.due + stats.running });
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What a breaker guards: a destination, or an owner, which the node sends as `<kind>_id`.
fn breaker_subject(breaker: &QueueBreaker) -> String {
    let owner =
        breaker.guarded.iter().find_map(|(name, id)| Some(format!("{} {id}", name.strip_suffix("_id")?)));
    or_null(breaker.guarded.get("destination").cloned().or(owner))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn circuit_breaker_is_labelled_with_its_trigger_person_or_destination() {
        for (member, expected) in
            [("trigger_id", "trigger a"), ("person_id", "person a"), ("destination", "a")]
        {
            let sent = json!({ "state": "open", "failure_count": 5, "added_later": 1, member: "a" });
            assert_eq!(breaker_subject(&response::read::<QueueBreaker>(&sent).unwrap()), expected);
        }
    }
}
