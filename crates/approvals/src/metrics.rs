//! The metrics of approvals, initialized to zero at startup. The Casper metrics keep the names that the
//! legacy backend used.
//!
//! Labels come from fixed lists and never identify an organization.

use metrics::{Unit, counter, describe_counter, describe_gauge, gauge};

/// The name prefixes of these metrics. The listener's `/metrics` route serves no others, because it is
/// unauthenticated.
pub(crate) const PREFIXES: [&str; 2] = ["bowline_approvals_", "cewce_"];

const EVENTS: &str = "bowline_approvals_events_total";
const SIGN_INS: &str = "bowline_approvals_sign_ins_total";
const MESSAGES: &str = "bowline_approvals_messages_total";

pub(crate) const SIDECAR_CALLS: &str = "cewce_sidecar_calls_total";
pub(crate) const SIDECAR_ERRORS: &str = "cewce_sidecar_errors_total";
pub(crate) const NODE_CALLS: &str = "cewce_node_calls_total";
pub(crate) const NODE_ERRORS: &str = "cewce_node_errors_total";
pub(crate) const FALLBACKS: &str = "cewce_fallback_count_total";
pub(crate) const SSE_RECEIVED: &str = "cewce_sse_events_received_total";
pub(crate) const SSE_PROCESSED: &str = "cewce_sse_events_processed_total";
pub(crate) const SSE_STATUS: &str = "cewce_sse_connection_status";

/// Counters of the Casper chain with their descriptions.
const CASPER_COUNTERS: [(&str, &str); 7] = [
    (SIDECAR_CALLS, "Calls to the Casper sidecar"),
    (SIDECAR_ERRORS, "Calls to the Casper sidecar that got no response"),
    (NODE_CALLS, "Calls to the fallback Casper node"),
    (NODE_ERRORS, "Calls to the fallback Casper node that got no response"),
    (FALLBACKS, "Calls that fell back to the Casper node because the sidecar failed"),
    (SSE_RECEIVED, "Events received from the Casper sidecar"),
    (SSE_PROCESSED, "Casper sidecar events that concluded an approval's registration"),
];

/// The types of events that are counted.
const COUNTED_EVENT_TYPES: [&str; 31] = [
    "approval.started",
    "approval.transition",
    "approval.withdrawn",
    "approval.commented",
    "approval.document",
    "approval.assigned",
    "approval.changed",
    "approval.resubmitted",
    "approval.breached",
    "approval.escalated",
    "approval.reassigned",
    "approval.rerouted",
    "approval.vote_voided",
    "approval.terminated",
    "approval.approved",
    "approval.rejected",
    "approval.cancelled",
    "approval.expired",
    "approval.undetermined",
    "approval.sent",
    "approval.settled",
    "person.added",
    "person.back",
    "person.changed",
    "person.delegated",
    "person.invited",
    "person.joined",
    "person.set_sender",
    "person.signed_in",
    "workflow.published",
    "workflow.retired",
];

/// Describes the metrics and initializes them to zero.
pub(crate) fn declare() {
    describe_counter!(
        EVENTS,
        Unit::Count,
        "Events of approvals and workflows that this process wrote, by type"
    );
    describe_counter!(SIGN_INS, Unit::Count, "Attempts to sign in, by how they ended");
    describe_counter!(
        MESSAGES,
        Unit::Count,
        "Messages to people about approvals that were given to deliveries"
    );
    counter!(MESSAGES).absolute(0);
    describe_gauge!(SSE_STATUS, Unit::Count, "Whether the Casper sidecar's event stream is open: 1, or 0");
    gauge!(SSE_STATUS).set(0.0);
    for (name, about) in CASPER_COUNTERS {
        describe_counter!(name, Unit::Count, about);
        counter!(name).absolute(0);
    }
    for event_type in COUNTED_EVENT_TYPES {
        counter!(EVENTS, "type" => event_type).absolute(0);
    }
    for result in ["done", "refused", "limited"] {
        counter!(SIGN_INS, "result" => result).absolute(0);
    }
}

pub(crate) fn count_event(event_type: &'static str) {
    counter!(EVENTS, "type" => event_type).increment(1);
}

pub(crate) fn count_message() {
    counter!(MESSAGES).increment(1);
}

pub(crate) fn count_sign_in(result: &'static str) {
    counter!(SIGN_INS, "result" => result).increment(1);
}
