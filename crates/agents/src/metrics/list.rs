//! Lists the unlabeled metrics, each with its names, unit, help text and source value.
//!
//! Registration and publication use the same list, so every registered metric has a value, and aliases always
//! have the same value. The cluster metrics here describe an unclustered node. This module does not measure
//! anything.

use metrics::Unit;

use super::machine::MachineMetrics;

/// The values of all metrics at one point in time. The default describes a node that has just started.
#[derive(Debug, Default)]
pub(super) struct MetricsSnapshot {
    pub(super) agents: u64,
    pub(super) active: u64,
    pub(super) instances: u64,
    pub(super) starts: u64,
    pub(super) crashes: u64,
    pub(super) restarts: u64,
    pub(super) handled: u64,
    pub(super) failed: u64,
    pub(super) routed: u64,
    pub(super) rejected: u64,
    pub(super) conversations: u64,
    pub(super) waiting: u64,
    pub(super) waiting_bytes: u64,
    pub(super) waiting_bytes_max: u64,
    pub(super) routing_p99: f64,
    pub(super) handling_p99: f64,
    pub(super) busy_percent: f64,
    pub(super) task_success: f64,
    pub(super) agents_bytes: u64,
    pub(super) modules_bytes: u64,
    pub(super) admitted_percent: u64,
    pub(super) is_stopped: bool,
    pub(super) is_stuck: bool,
    pub(super) store_bytes: u64,
    pub(super) stored_messages: u64,
    pub(super) stored_dead_letters: u64,
    pub(super) dead_letters_evicted: u64,
    pub(super) stored_notices: u64,
    pub(super) damaged: u64,
    pub(super) machine: MachineMetrics,
    pub(super) requests: u64,
    pub(super) unauthorized: u64,
    pub(super) connections: f64,
    pub(super) open_files: f64,
}

/// An unlabeled metric, which is published under each of its names.
pub(super) struct UnlabeledMetric {
    pub(super) names: &'static [&'static str],
    pub(super) unit: Unit,
    pub(super) help: &'static str,
    pub(super) value: MetricValue,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum MetricValue {
    Count(u64),
    Level(f64),
}

const fn counter_metric(names: &'static [&'static str], help: &'static str, value: u64) -> UnlabeledMetric {
    UnlabeledMetric { names, unit: Unit::Count, help, value: MetricValue::Count(value) }
}

const fn gauge_metric(
    names: &'static [&'static str],
    unit: Unit,
    help: &'static str,
    value: f64,
) -> UnlabeledMetric {
    UnlabeledMetric { names, unit, help, value: MetricValue::Level(value) }
}

pub(super) fn metrics_of(snapshot: &MetricsSnapshot) -> impl Iterator<Item = UnlabeledMetric> {
    let parts = [
        Vec::from(runbook_metrics(snapshot)),
        Vec::from(agent_metrics(snapshot)),
        Vec::from(node_metrics(snapshot)),
        bowline_metrics(snapshot),
    ];
    parts.into_iter().flatten()
}

/// The eleven metrics that Caxton's runbook uses.
fn runbook_metrics(snapshot: &MetricsSnapshot) -> [UnlabeledMetric; 11] {
    use Unit::{Bytes, Count, Milliseconds, Percent, Seconds};
    let machine = &snapshot.machine;
    [
        gauge_metric(&["caxton_cluster_nodes_alive"], Count, "Reachable nodes", 1.0),
        gauge_metric(&["caxton_cluster_nodes_failed"], Count, "Unreachable nodes", 0.0),
        gauge_metric(&["caxton_cluster_nodes_total"], Count, "Nodes", 1.0),
        gauge_metric(
            &["caxton_cluster_agents_total"],
            Count,
            "Agents across all nodes",
            snapshot.agents as f64,
        ),
        gauge_metric(
            &["caxton_cluster_gossip_latency_ms"],
            Milliseconds,
            "Latency to another node; 0 without peers",
            0.0,
        ),
        gauge_metric(
            &["caxton_cluster_convergence_time_ms"],
            Milliseconds,
            "Time for a change to reach all nodes",
            0.0,
        ),
        gauge_metric(
            &["caxton_agent_message_latency_p99"],
            Seconds,
            "99th percentile of call duration",
            snapshot.handling_p99,
        ),
        counter_metric(&["caxton_agent_crashes_total"], "Agent calls that trapped", snapshot.crashes),
        gauge_metric(
            &["caxton_agent_memory_used_bytes"],
            Bytes,
            "Memory used by all agents",
            snapshot.agents_bytes as f64,
        ),
        gauge_metric(
            &["caxton_system_cpu_usage_percent"],
            Percent,
            "Total CPU utilization",
            machine.cpu_percent,
        ),
        gauge_metric(
            &["caxton_system_memory_available_bytes"],
            Bytes,
            "Free memory",
            machine.available_bytes as f64,
        ),
    ]
}

/// Message and agent metrics, under the names used in the rest of Caxton's documentation.
fn agent_metrics(snapshot: &MetricsSnapshot) -> [UnlabeledMetric; 16] {
    use Unit::{Bytes, Count, Percent, Seconds};
    let agents = snapshot.agents as f64;
    let active = snapshot.active as f64;
    let waiting = snapshot.waiting as f64;
    let p99 = "99th percentile of message routing time";
    [
        counter_metric(&["caxton_messages_processed_total"], "Messages handled by agents", snapshot.handled),
        counter_metric(
            &["caxton_messages_received_total"],
            "Messages received by agents",
            snapshot.handled + snapshot.failed,
        ),
        counter_metric(
            &["caxton_messages_routed_total", "caxton_messages_sent_total"],
            "Messages accepted",
            snapshot.routed,
        ),
        counter_metric(&["caxton_message_routing_errors_total"], "Messages rejected", snapshot.rejected),
        counter_metric(&["caxton_message_errors_total"], "Failed agent calls", snapshot.failed),
        counter_metric(
            &["caxton_errors_total"],
            "Rejected messages and failed calls",
            snapshot.rejected + snapshot.failed,
        ),
        counter_metric(&["caxton_agent_spawns_total"], "Instances started", snapshot.starts),
        gauge_metric(&["caxton_message_routing_duration_seconds_p99"], Seconds, p99, snapshot.routing_p99),
        gauge_metric(
            &["caxton_message_queue_size", "caxton_message_queue_depth"],
            Count,
            "Messages in mailboxes",
            waiting,
        ),
        gauge_metric(
            &["caxton_active_agents", "caxton_agents_active"],
            Count,
            "Agents that handle messages",
            active,
        ),
        gauge_metric(&["caxton_agents_total"], Count, "Agents", agents),
        gauge_metric(
            &["caxton_active_conversations"],
            Count,
            "Tracked conversations",
            snapshot.conversations as f64,
        ),
        gauge_metric(
            &["caxton_task_success_rate"],
            Count,
            "Share of finished tasks that succeeded",
            snapshot.task_success,
        ),
        gauge_metric(
            &["caxton_agent_cpu_usage_percent"],
            Percent,
            "Time spent in agent calls; 100 equals one CPU",
            snapshot.busy_percent,
        ),
        gauge_metric(
            &["caxton_agent_memory_bytes", "caxton_wasm_memory_usage_bytes"],
            Bytes,
            "Memory used by all agents",
            snapshot.agents_bytes as f64,
        ),
        gauge_metric(
            &["caxton_disk_usage_bytes"],
            Bytes,
            "Size of the file that stores messages, keys and state",
            snapshot.store_bytes as f64,
        ),
    ]
}

/// Node metrics, under the names used in the rest of Caxton's documentation.
fn node_metrics(snapshot: &MetricsSnapshot) -> [UnlabeledMetric; 8] {
    use Unit::{Bytes, Count};
    let machine = &snapshot.machine;
    let (received, sent) = machine.network_bytes;
    let used = &["caxton_memory_usage_bytes", "caxton_runtime_memory_usage_bytes"];
    [
        gauge_metric(used, Bytes, "Resident memory of this process", machine.used_bytes as f64),
        gauge_metric(
            &["caxton_memory_limit_bytes"],
            Bytes,
            "Memory limit of this process",
            machine.limit_bytes as f64,
        ),
        gauge_metric(
            &["caxton_runtime_cpu_usage_ratio"],
            Count,
            "Total CPU utilization, 0 to 1",
            machine.cpu_percent / 100.0,
        ),
        counter_metric(
            &["caxton_network_bytes_total"],
            "Bytes received and sent by the host",
            received.saturating_add(sent),
        ),
        gauge_metric(&["caxton_file_descriptors"], Count, "Open files and connections", snapshot.open_files),
        counter_metric(&["caxton_http_requests_total"], "Requests served", snapshot.requests),
        counter_metric(
            &["caxton_auth_failures_total"],
            "Requests without a valid credential",
            snapshot.unauthorized,
        ),
        gauge_metric(&["caxton_http_active_connections"], Count, "Open connections", snapshot.connections),
    ]
}

/// Metrics that have no equivalent in Caxton.
fn bowline_metrics(snapshot: &MetricsSnapshot) -> Vec<UnlabeledMetric> {
    use Unit::{Bytes, Count, Percent};
    let flag = |is_so: bool| f64::from(u8::from(is_so));
    let waiting = snapshot.waiting_bytes as f64;
    let most = snapshot.waiting_bytes_max as f64;
    vec![
        gauge_metric(
            &["bowline_agents_instances"],
            Count,
            "Agents loaded in memory",
            snapshot.instances as f64,
        ),
        counter_metric(
            &["bowline_agents_restarts_total", "caxton_recovery_attempts"],
            "Instances restarted after a failure",
            snapshot.restarts,
        ),
        gauge_metric(&["bowline_agents_mailboxes_bytes"], Bytes, "Memory used by all mailboxes", waiting),
        gauge_metric(&["bowline_agents_mailboxes_max_bytes"], Bytes, "Mailbox memory limit", most),
        gauge_metric(
            &["bowline_agents_modules_bytes"],
            Bytes,
            "Compiled modules in memory",
            snapshot.modules_bytes as f64,
        ),
        gauge_metric(
            &["bowline_agents_admitted_percent"],
            Percent,
            "Share of messages admitted by the circuit breaker",
            snapshot.admitted_percent as f64,
        ),
        gauge_metric(
            &["bowline_agents_stopped"],
            Count,
            "1 while an emergency stop is in force",
            flag(snapshot.is_stopped),
        ),
        gauge_metric(
            &["bowline_agents_store_stuck"],
            Count,
            "1 while writes are failing",
            flag(snapshot.is_stuck),
        ),
        gauge_metric(
            &["bowline_agents_stored_messages"],
            Count,
            "Pending durable messages",
            snapshot.stored_messages as f64,
        ),
        gauge_metric(
            &["bowline_agents_stored_letters"],
            Count,
            "Retained dead letters",
            snapshot.stored_dead_letters as f64,
        ),
        gauge_metric(
            &["bowline_agents_stored_notices"],
            Count,
            "Events waiting to be appended to the event log",
            snapshot.stored_notices as f64,
        ),
        counter_metric(
            &["bowline_agents_damaged_records_total", "caxton_data_loss_events"],
            "Stored records that could not be read",
            snapshot.damaged,
        ),
        counter_metric(
            &["bowline_agents_letters_evicted_total"],
            "Dead letters evicted at the limit",
            snapshot.dead_letters_evicted,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::metrics::PUBLIC_METRIC_PREFIXES;

    #[test]
    fn metric_names_are_unique_and_cover_the_runbook() {
        let all: Vec<&str> =
            metrics_of(&MetricsSnapshot::default()).flat_map(|metric| metric.names).copied().collect();
        assert_eq!(all.iter().collect::<HashSet<_>>().len(), all.len());
        for name in [
            "caxton_cluster_nodes_alive",
            "caxton_cluster_nodes_failed",
            "caxton_cluster_gossip_latency_ms",
            "caxton_agent_message_latency_p99",
            "caxton_agent_crashes_total",
            "caxton_agent_memory_used_bytes",
            "caxton_system_cpu_usage_percent",
            "caxton_system_memory_available_bytes",
        ] {
            assert!(all.contains(&name), "{name}");
        }
        assert!(all.iter().all(|name| PUBLIC_METRIC_PREFIXES.iter().any(|own| name.starts_with(own))));
    }
}
