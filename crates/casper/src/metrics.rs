//! The sidecar's metrics, initialized to zero at startup. Some have the names that the runbook searches for,
//! and the others have Bowline's own. Labels are nodes, methods and outcomes that come from the settings and
//! the code, never from a caller's input.

pub(crate) mod original;

use metrics::{Unit, counter, describe_counter, describe_gauge, describe_histogram, gauge, histogram};

use crate::config::CasperNodeConfig;
use crate::rpc::method_names;

pub(crate) const NODE_CONNECTION: &str = "node_connection_status";
pub(crate) const NODE_STATUSES: &str = "node_statuses";
pub(crate) const BLOCKS_PROCESSED: &str = "blocks_processed_total";
pub(crate) const SUBSCRIBERS: &str = "sse_subscriber_count";
pub(crate) const EMITTED: &str = "events_emitted_total";
pub(crate) const EVENTS: &str = "bowline_casper_events_total";
pub(crate) const DUPLICATE_EVENTS: &str = "bowline_casper_repeated_total";
pub(crate) const CONFLICTING_EVENTS: &str = "bowline_casper_different_total";
pub(crate) const REJECTED_EVENTS: &str = "bowline_casper_unusable_total";
pub(crate) const UNPARSED_EVENTS: &str = "bowline_casper_unread_total";

pub(crate) const BACKFILLED: &str = "bowline_casper_backfilled_blocks_total";
pub(crate) const PRUNED: &str = "bowline_casper_removed_payloads_total";
pub(crate) const PRUNED_BYTES: &str = "bowline_casper_removed_payload_bytes_total";
pub(crate) const PAYLOAD_BYTES: &str = "bowline_casper_payload_bytes";
pub(crate) const OLDEST_PAYLOAD: &str = "bowline_casper_oldest_payload_seconds";
pub(crate) const PORT_REQUESTS: &str = "bowline_casper_port_requests_total";
pub(crate) const RPC_CALLS: &str = "rpc_requests_total";
pub(crate) const RPC_SECONDS: &str = "rpc_request_duration_seconds";

/// The name prefixes of this crate's metrics and of the process metrics.
pub(crate) const OWN_PREFIXES: [&str; 11] = [
    "blocks_processed",
    "bowline_casper_",
    "db_raw_data_size",
    "error_counts",
    "events_emitted",
    "node_connection",
    "node_statuses",
    "process_",
    "rest_api_",
    "rpc_",
    "sse_",
];

/// The outcomes of a request to a binary port.
pub(crate) const OUTCOME_RESPONDED: &str = "answered";
pub(crate) const OUTCOME_REJECTED: &str = "refused";
pub(crate) const OUTCOME_NO_RESPONSE: &str = "unanswered";

/// The outcomes of a JSON-RPC call.
pub(crate) const OK: &str = "ok";
pub(crate) const ERROR: &str = "error";

/// Describes the metrics and initializes them to zero for these nodes.
pub(crate) fn declare(nodes: &[CasperNodeConfig]) {
    original::declare();
    describe_gauge!(NODE_CONNECTION, Unit::Count, "1 while the node's event stream is open, else 0");
    describe_gauge!(
        NODE_STATUSES,
        Unit::Count,
        "The node's event stream: 1 connecting, 2 connected, 3 reconnecting, -2 incompatible"
    );
    describe_counter!(BLOCKS_PROCESSED, Unit::Count, "Blocks that were written to the event log");
    describe_gauge!(SUBSCRIBERS, Unit::Count, "Open readers of the event stream");
    describe_counter!(EMITTED, Unit::Count, "Events that were sent to readers of the event stream");
    describe_counter!(EVENTS, Unit::Count, "Events that were written to the event log");
    describe_counter!(DUPLICATE_EVENTS, Unit::Count, "Events that were in the event log already");
    describe_counter!(
        CONFLICTING_EVENTS,
        Unit::Count,
        "Events of which the event log has another text, from another node; the first one stays"
    );
    describe_counter!(
        REJECTED_EVENTS,
        Unit::Count,
        "Rejected events: larger than casper.event_mib_max, or not valid UTF-8"
    );
    describe_counter!(
        UNPARSED_EVENTS,
        Unit::Count,
        "Events that could not be read, and were written as they came"
    );
    describe_counter!(
        BACKFILLED,
        Unit::Count,
        "Blocks that the nodes were asked for, since no process heard of them"
    );
    describe_counter!(PRUNED, Unit::Count, "Old events whose payloads were removed");
    describe_counter!(PRUNED_BYTES, Unit::Bytes, "Bytes of these payloads");
    describe_gauge!(
        PAYLOAD_BYTES,
        Unit::Bytes,
        "Bytes of the events' payloads, about; 0 where another process follows the network"
    );
    describe_gauge!(
        OLDEST_PAYLOAD,
        Unit::Seconds,
        "Age of the oldest event that has its payload, where it follows"
    );
    describe_counter!(PORT_REQUESTS, Unit::Count, "Requests to the nodes' binary ports, by outcome");
    describe_counter!(
        RPC_CALLS,
        Unit::Count,
        "JSON-RPC calls that the nodes were asked for, by method and outcome"
    );
    describe_histogram!(RPC_SECONDS, Unit::Seconds, "Time of these calls, by method");
    for node in nodes {
        gauge!(NODE_CONNECTION, "node" => node.name()).set(0.0);
        gauge!(NODE_STATUSES, "node" => node.name()).set(0.0);
        for outcome in [OUTCOME_RESPONDED, OUTCOME_REJECTED, OUTCOME_NO_RESPONSE] {
            counter!(PORT_REQUESTS, "node" => node.binary_port_address(), "outcome" => outcome).absolute(0);
        }
    }
    for method in method_names() {
        for outcome in [OK, ERROR] {
            counter!(RPC_CALLS, "method" => method.clone(), "outcome" => outcome).absolute(0);
        }
    }
    drop(histogram!(RPC_SECONDS, "method" => "info_get_status"));
    for name in [SUBSCRIBERS, PAYLOAD_BYTES, OLDEST_PAYLOAD] {
        gauge!(name).set(0.0);
    }
    for name in [
        BLOCKS_PROCESSED,
        EMITTED,
        EVENTS,
        DUPLICATE_EVENTS,
        CONFLICTING_EVENTS,
        REJECTED_EVENTS,
        UNPARSED_EVENTS,
        BACKFILLED,
        PRUNED,
        PRUNED_BYTES,
    ] {
        counter!(name).absolute(0);
    }
}
