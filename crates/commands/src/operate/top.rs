//! `bowline top`: a live view of a node's activity, redrawn in place.
//!
//! It only reads `/status`, `/health/counters` and `/health/detailed`. Rates and latencies are computed
//! between two consecutive samples. Without a terminal, or with `--once`, it prints one frame.

mod frame;

use std::io::{self, IsTerminal as _};
use std::time::{Duration, Instant};

use bowline_client::{Call, Client};
use bowline_event_log::checks::{HealthCheckMetrics, NodeFacts};
use bowline_gateway::responses::ProcessStatus;
use bowline_terminal::context::{CommandContext, interrupt, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use clap::Args;
use frame::render_frame;
use serde::Deserialize;
use serde_json::{Value, json};

#[derive(Debug, Args)]
#[command(after_help = "\
Press Ctrl-C to exit. Streams, queue and breakers need an all-tenant administrator's key.

Example: one sample for a script:
  bowline top --once --output json")]
pub(crate) struct Options {
    /// Seconds between samples
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    interval: u64,
    /// Print one sample after one interval, then exit
    #[arg(long)]
    once: bool,
}

/// A node's metrics at one point in time.
#[derive(Debug)]
struct NodeMetricsSample {
    at: Instant,
    status: VerbatimJson<TopStatusResponse>,
    metrics: HealthCheckMetrics,
    /// The `/health/detailed` response, or `None` if the key may not read it.
    node: Option<NodeFacts>,
}

/// The `/status` response. A subsystem's metrics are absent if it does not run, and null while the store
/// is unavailable.
#[derive(Debug, Deserialize)]
struct TopStatusResponse {
    #[serde(flatten)]
    process: ProcessStatus,
    chains: Option<Vec<TopChainMetrics>>,
    deliveries: Option<TopDeliveryMetrics>,
}

#[derive(Debug, Deserialize)]
struct TopChainMetrics {
    name: String,
    state: String,
    block: Option<u64>,
    lag_blocks: Option<u64>,
    stopped: Option<String>,
}

#[derive(Debug, Deserialize)]
struct TopDeliveryMetrics {
    waiting: u64,
    running: u64,
    dead: u64,
    breakers_open: u64,
}

/// The `anchors` member of `/health/detailed`.
#[derive(Deserialize)]
struct TopAnchorMetrics {
    configured: bool,
    pending: u64,
    under_way: u64,
    trouble: Option<String>,
}

impl NodeMetricsSample {
    async fn fetch(client: &Client) -> Result<Self, CommandError> {
        let at = Instant::now();
        let calls = ["status", "health/counters", "health/detailed"]
            .map(|path| Call::get(&path.split('/').collect::<Vec<_>>()));
        let (status, metrics, node) = tokio::join!(
            client.json::<VerbatimJson<TopStatusResponse>>(&calls[0]),
            client.json::<HealthCheckMetrics>(&calls[1]),
            client.json::<NodeFacts>(&calls[2])
        );
        let node = match node {
            Ok(node) => Some(node),
            Err(error) if matches!(error.status(), Some(401 | 403)) => None,
            Err(error) => return Err(error.into()),
        };
        Ok(Self { at, status: status?, metrics: metrics?, node })
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let interval = Duration::from_secs(options.interval);
    let first = NodeMetricsSample::fetch(&client).await?;
    if !options.once && !context.is_json() && io::stdout().is_terminal() {
        return follow(context, &client, interval, first).await;
    }
    let second = until_interrupted(async {
        tokio::time::sleep(interval).await;
        NodeMetricsSample::fetch(&client).await
    });
    let second = second.await?;
    if context.is_json() {
        output::line(&to_json(&first, &second).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    for line in render_frame(context.server(), &first, &second) {
        output::line(&line)?;
    }
    Ok(CommandExitCode::Done)
}

fn to_json(first: &NodeMetricsSample, second: &NodeMetricsSample) -> Value {
    json!({
        "window_secs": (second.at - first.at).as_secs_f64(),
        "counted": second.metrics.since(&first.metrics),
        "status": second.status,
        "node": second.node,
    })
}

/// Redraws the screen until interrupted.
async fn follow(
    context: &CommandContext,
    client: &Client,
    interval: Duration,
    first: NodeMetricsSample,
) -> CommandResult {
    let _screen = AlternateScreenGuard::open()?;
    tokio::select! {
        failed = redraw(context, client, interval, first) => failed,
        () = interrupt() => Ok(CommandExitCode::Interrupted),
    }
}

/// Redraws at each interval, and keeps retrying if the node does not respond. Returns only if writing to the
/// terminal fails.
async fn redraw(
    context: &CommandContext,
    client: &Client,
    interval: Duration,
    first: NodeMetricsSample,
) -> CommandResult {
    draw(&render_frame(context.server(), &first, &first))?;
    let mut earlier = first;
    loop {
        tokio::time::sleep(interval).await;
        match NodeMetricsSample::fetch(client).await {
            Ok(now) => {
                draw(&render_frame(context.server(), &earlier, &now))?;
                earlier = now;
            }
            Err(failure) => draw(&[failure.cause, "trying again".to_owned()])?,
        }
    }
}

/// Draws the lines over the previous frame.
fn draw(lines: &[String]) -> Result<(), CommandError> {
    // Start at the top left corner, and clear the rest of each line and of the screen after the new text.
    let mut text = "\u{1b}[H".to_owned();
    for line in lines {
        text.push_str(line);
        text.push_str("\u{1b}[K\r\n");
    }
    text.push_str("\u{1b}[J");
    output::raw(text.as_bytes())?;
    output::flush()
}

/// A guard that switches to the terminal's alternate screen and hides the cursor, and restores both when
/// dropped.
struct AlternateScreenGuard;

impl AlternateScreenGuard {
    fn open() -> Result<Self, CommandError> {
        output::raw(b"\x1b[?1049h\x1b[?25l")?;
        Ok(Self)
    }
}

impl Drop for AlternateScreenGuard {
    fn drop(&mut self) {
        // Ignore errors, because a closed terminal needs no restoring.
        let _ = output::raw(b"\x1b[?25h\x1b[?1049l").and_then(|()| output::flush());
    }
}
