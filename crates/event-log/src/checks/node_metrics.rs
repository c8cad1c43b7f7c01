//! The metrics that health checks need from a running node. The node serves them at `/health/counters`, and
//! they are evaluated outside it.
//!
//! Values count from startup, and subtracting two responses gives the values for an interval. Each value
//! comes from a metric that `/metrics` also exposes, under the name given here. A value that a node of
//! another version does not report is 0.

use std::collections::BTreeMap;

use bowline_runtime::{HistogramSnapshot, MetricsSnapshot};
use serde::{Deserialize, Serialize};

use crate::metrics::{COMMIT_SECONDS, EVENTS_REJECTED};

/// Names of metrics that other crates record.
const INGEST_SECONDS: &str = "sequencer_ingest_latency_seconds";
const APPEND_SECONDS: &str = "bowline_store_append_seconds";
const STORE_ERRORS: &str = "bowline_store_errors_total";
const EVENTS_RECEIVED: &str = "sequencer_ves_events_received";
const REQUESTS: &str = "sequencer_http_requests_total";

/// The metrics that [`HealthCheckMetrics`] are read from.
pub const METRICS_READ: [&str; 7] = [
    INGEST_SECONDS,
    APPEND_SECONDS,
    COMMIT_SECONDS,
    STORE_ERRORS,
    EVENTS_RECEIVED,
    EVENTS_REJECTED,
    REQUESTS,
];

/// The counters of a node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthCheckMetrics {
    /// The duration of ingest requests, in seconds.
    pub ingest_seconds: HistogramSnapshot,
    /// The duration of the store's commits, in seconds.
    pub append_seconds: HistogramSnapshot,
    /// The time taken to create commitments, in seconds.
    pub commitment_seconds: HistogramSnapshot,
    /// Requests that got a 429 response, whichever limit caused it.
    pub rate_limited: u64,
    /// Events that arrived.
    pub events_received: u64,
    /// Events that were rejected, by reason.
    pub events_rejected: BTreeMap<String, u64>,
    /// Store errors, by kind.
    pub store_errors: BTreeMap<String, u64>,
}

impl HealthCheckMetrics {
    /// Extracts the values from this process's metrics.
    pub fn read(readings: &MetricsSnapshot) -> Self {
        let limited = readings.series(REQUESTS).filter(|reading| reading.label("status") == Some("429"));
        Self {
            ingest_seconds: readings.distribution(INGEST_SECONDS),
            append_seconds: readings.distribution(APPEND_SECONDS),
            commitment_seconds: readings.distribution(COMMIT_SECONDS),
            rate_limited: limited.map(|reading| reading.value as u64).sum(),
            events_received: readings.sum(EVENTS_RECEIVED).unwrap_or(0.0) as u64,
            events_rejected: by_label(readings, EVENTS_REJECTED, "reason"),
            store_errors: by_label(readings, STORE_ERRORS, "kind"),
        }
    }

    /// Returns the increase since `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            ingest_seconds: self.ingest_seconds.since(&earlier.ingest_seconds),
            append_seconds: self.append_seconds.since(&earlier.append_seconds),
            commitment_seconds: self.commitment_seconds.since(&earlier.commitment_seconds),
            rate_limited: counter_increase(self.rate_limited, earlier.rate_limited),
            events_received: counter_increase(self.events_received, earlier.events_received),
            events_rejected: increase_by_label(&self.events_rejected, &earlier.events_rejected),
            store_errors: increase_by_label(&self.store_errors, &earlier.store_errors),
        }
    }
}

fn by_label(readings: &MetricsSnapshot, metric: &str, label: &str) -> BTreeMap<String, u64> {
    let mut counts = BTreeMap::new();
    for reading in readings.series(metric) {
        if let Some(value) = reading.label(label) {
            *counts.entry(value.to_owned()).or_default() += reading.value as u64;
        }
    }
    counts
}

/// Returns a counter's increase. A counter that has decreased was reset, so it counts from 0.
fn counter_increase(now: u64, before: u64) -> u64 {
    now.checked_sub(before).unwrap_or(now)
}

fn increase_by_label(now: &BTreeMap<String, u64>, before: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let increase = |(label, count): (&String, &u64)| {
        (label.clone(), counter_increase(*count, before.get(label).copied().unwrap_or(0)))
    };
    now.iter().map(increase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metrics_delta_subtracts_counters_and_restarts_from_zero_after_reset() {
        let of = |received, full| HealthCheckMetrics {
            events_received: received,
            store_errors: BTreeMap::from([("full".to_owned(), full)]),
            ..HealthCheckMetrics::default()
        };
        let span = of(8, 4).since(&of(5, 1));
        assert_eq!((span.events_received, span.store_errors["full"]), (3, 3));
        // The node was restarted in between.
        let span = of(2, 1).since(&of(5, 3));
        assert_eq!((span.events_received, span.store_errors["full"]), (2, 1));
    }

    #[test]
    fn unreported_metrics_default_to_zero() {
        let reported: HealthCheckMetrics =
            serde_json::from_str(r#"{"events_received":3,"newer":{}}"#).unwrap();
        assert_eq!(reported, HealthCheckMetrics { events_received: 3, ..HealthCheckMetrics::default() });
    }
}
