//! Renders one frame of `bowline top` from two samples, for a terminal of 80 columns and 24 lines.
//!
//! The least urgent lines come last, and are dropped if the frame does not fit.

use bowline_event_log::checks::{HealthCheckMetrics, NodeFacts, StreamsFacts};
use bowline_runtime::{BreakerState, HistogramSnapshot};
use bowline_terminal::columns::truncate;
use bowline_terminal::output::{LINE_CHARS_MAX, pluralize, sanitize};
use bowline_terminal::response::{self, or_dash};

use super::{NodeMetricsSample, TopAnchorMetrics, TopChainMetrics, TopDeliveryMetrics};

/// The height of the smallest terminal, minus the cursor's line.
const LINES_MAX: usize = 23;
/// The maximum number of chains shown.
const CHAINS_MAX: usize = 4;

pub(super) fn render_frame(
    server: &str,
    earlier: &NodeMetricsSample,
    now: &NodeMetricsSample,
) -> Vec<String> {
    let secs = now.at.saturating_duration_since(earlier.at).as_secs_f64();
    let mut lines = vec![title(server, now), String::new()];
    lines.extend(metric_lines(&now.metrics.since(&earlier.metrics), secs));
    match &now.node {
        Some(node) => {
            lines.extend(node_lines(node));
            let before = earlier.node.as_ref().and_then(|node| node.streams.as_ref());
            lines.extend(
                node.streams.as_ref().into_iter().flat_map(|streams| stream_lines(streams, before, secs)),
            );
        }
        None => lines.push("streams     require an administrator's key for all tenants".to_owned()),
    }
    lines.extend(subsystem_lines(now));
    lines.truncate(LINES_MAX);
    lines.iter().map(|line| truncate(&sanitize(line, LINE_CHARS_MAX * 2), LINE_CHARS_MAX)).collect()
}

fn title(server: &str, now: &NodeMetricsSample) -> String {
    let state = now.node.as_ref().map_or("", |node| node.status.as_str());
    let process = &now.status.process;
    let up = format_duration(process.uptime_secs);
    format!("bowline {} on {server} ({}), up {up}  {state}", process.version, process.engine)
}

fn metric_lines(metrics: &HealthCheckMetrics, secs: f64) -> [String; 2] {
    let rejected = metrics.events_rejected.values().sum();
    [
        format!(
            "events      {} received, {} rejected, {} requests over a rate limit",
            format_rate(metrics.events_received, secs),
            format_rate(rejected, secs),
            format_rate(metrics.rate_limited, secs)
        ),
        format!(
            "latency     ingest {}, store {} (median, p99)",
            format_median_and_p99(&metrics.ingest_seconds),
            format_median_and_p99(&metrics.append_seconds)
        ),
    ]
}

fn node_lines(node: &NodeFacts) -> [String; 3] {
    let open: Vec<String> = node
        .circuit_breakers
        .iter()
        .filter(|breaker| breaker.state != BreakerState::Closed)
        .map(|breaker| breaker.name.clone())
        .collect();
    let breakers = match open.is_empty() {
        true => "all healthy".to_owned(),
        false => format!("NOT CLOSED: {}", open.join(", ")),
    };
    [
        format!(
            "queue       {} of {} events waiting; {} of {} store connections in use",
            node.queue.pending_events, node.queue.pending_events_max, node.pool.active, node.pool.max
        ),
        format!(
            "machine     {} of memory, {} of disk free, {}",
            format_bytes(node.process.resident_bytes),
            format_bytes(node.disk.free_bytes),
            pluralize(node.connections.open, "client", "clients")
        ),
        format!("breakers    {breakers}"),
    ]
}

fn stream_lines(streams: &StreamsFacts, before: Option<&StreamsFacts>, secs: f64) -> Vec<String> {
    let mut lines = vec![
        String::new(),
        format!(
            "streams     {}, {}, {} without a commitment",
            streams.count,
            pluralize(streams.events, "event", "events"),
            streams.uncommitted
        ),
    ];
    if !streams.most_behind.is_empty() {
        lines.push(format!("{:<36}  {:>12}  {:>10}  {:>12}", "STORE", "HEAD", "EVENTS", "UNCOMMITTED"));
    }
    lines.extend(streams.most_behind.iter().map(|one| {
        let known =
            before.and_then(|before| before.most_behind.iter().find(|known| known.stream == one.stream));
        let growth = known
            .map_or_else(|| "-".to_owned(), |known| format_rate(one.head.saturating_sub(known.head), secs));
        let store = one.stream.store_id.to_string();
        format!("{store:<36}  {:>12}  {growth:>10}  {:>12}", one.head, one.uncommitted)
    }));
    lines
}

/// Renders chains, deliveries and anchors, if this node runs those subsystems.
fn subsystem_lines(now: &NodeMetricsSample) -> Vec<String> {
    let mut lines = vec![String::new()];
    for chain in now.status.chains.iter().flatten().take(CHAINS_MAX) {
        let TopChainMetrics { name, state, block, lag_blocks, stopped } = chain;
        let block = or_dash(block);
        let lag = or_dash(lag_blocks);
        let stopped = stopped.as_deref().unwrap_or_default();
        lines.push(format!("chain       {name} {state}, block {block}, {lag} behind {stopped}"));
    }
    if let Some(TopDeliveryMetrics { waiting, running, dead, breakers_open: open }) = &now.status.deliveries {
        lines.push(format!(
            "deliveries  {waiting} waiting, {running} in flight, {dead} dead; breakers not closed: {open}"
        ));
    }
    let anchors = now.node.as_ref().and_then(|node| node.parts.get("anchors"));
    if let Some(Ok(TopAnchorMetrics { configured: true, pending, under_way, trouble })) =
        anchors.map(response::read)
    {
        let trouble = trouble.unwrap_or_default();
        lines.push(format!("anchors     {pending} pending, {under_way} in flight {trouble}"));
    }
    lines
}

/// Formats a per-second rate, or a dash before the second sample.
fn format_rate(count: u64, secs: f64) -> String {
    if secs > 0.0 { format!("{:.1}/s", count as f64 / secs) } else { "-".to_owned() }
}

fn format_median_and_p99(seconds: &HistogramSnapshot) -> String {
    match (seconds.quantile(0.5), seconds.quantile(0.99)) {
        (Some(median), Some(most)) => format!("{:.1} and {:.1} ms", median * 1_000.0, most * 1_000.0),
        _ => "-".to_owned(),
    }
}

fn format_duration(secs: u64) -> String {
    let precision = if secs < 3_600 { 1 } else { 60 };
    humantime::format_duration(std::time::Duration::from_secs(secs - secs % precision)).to_string()
}

fn format_bytes(count: u64) -> String {
    bytesize::ByteSize(count).to_string()
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use serde_json::json;

    use super::*;

    #[test]
    fn a_frame_fits_a_small_terminal_and_shows_rates() {
        let at = Instant::now();
        let chain = json!({ "name": "base-sepolia", "state": "follows", "block": 7, "lag_blocks": 2, "stopped": null });
        let status = json!({
            "service": "bowline", "roles": [], "subsystems": [], "draining": false,
            "version": "0.1.1", "engine": "sqlite", "uptime_secs": 3_700, "chains": vec![chain; 9],
            "deliveries": { "waiting": 3, "running": 1, "dead": 0, "breakers_open": 0 },
        });
        let sample = |secs, events_received| NodeMetricsSample {
            at: at + Duration::from_secs(secs),
            status: bowline_terminal::response::read(&status).unwrap(),
            metrics: HealthCheckMetrics { events_received, ..HealthCheckMetrics::default() },
            node: None,
        };
        let lines = render_frame("http://127.0.0.1:8080", &sample(0, 10), &sample(2, 31));
        assert!(lines.len() <= LINES_MAX && lines.iter().all(|line| line.chars().count() <= LINE_CHARS_MAX));
        let text = lines.join("\n");
        for part in ["up 1h 1m", "10.5/s received", "block 7, 2 behind", "deliveries  3 waiting"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
