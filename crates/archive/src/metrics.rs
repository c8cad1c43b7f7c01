//! The archive's metrics.

use metrics::{Unit, counter, describe_counter};

pub(crate) const EVENTS: &str = "bowline_archive_events_total";
pub(crate) const FAILURES: &str = "bowline_archive_failures_total";

pub(crate) fn declare() {
    describe_counter!(EVENTS, Unit::Count, "Events moved to the archive");
    describe_counter!(FAILURES, Unit::Count, "Automatic archival runs that failed");
    counter!(EVENTS).increment(0);
    counter!(FAILURES).increment(0);
}
