//! A bounded ring buffer of the last hour's rates and latencies, so that the console can show plots without
//! Prometheus.
//!
//! Each sample is the difference between two readings of the metrics that `/health/counters` serves. The
//! buffer is in this process's memory, so it starts empty, and it never holds more than an hour.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use bowline_event_log::checks::HealthCheckMetrics;
use bowline_runtime::{HistogramSnapshot, ShutdownSignal};
use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use crate::state::GatewayState;

/// The sampling interval.
pub(crate) const SAMPLE_SECS: u64 = 10;

/// The number of samples kept, which covers one hour.
const SAMPLES_MAX: usize = 360;

/// The latency quantile that is reported.
const LATENCY_QUANTILE: f64 = 0.95;

/// Rates and latencies over one sampling interval.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
#[schema(as = HistorySample)]
pub(crate) struct MetricsSample {
    /// The end of the interval.
    #[schema(value_type = String, format = "date-time")]
    pub(crate) at: Timestamp,
    /// Events received per second.
    received_per_sec: f64,
    /// Events rejected per second.
    rejected_per_sec: f64,
    /// The p95 ingest latency in milliseconds; null if there were no requests.
    ingest_ms: Option<f64>,
    /// The p95 store commit latency in milliseconds; null if there were no commits.
    append_ms: Option<f64>,
}

impl MetricsSample {
    /// Builds a sample from what was counted in the `seconds` before `at`.
    fn from_interval(at: Timestamp, seconds: f64, counted: &HealthCheckMetrics) -> Self {
        let per_sec = |count: u64| if seconds > 0.0 { count as f64 / seconds } else { 0.0 };
        let within =
            |times: &HistogramSnapshot| times.quantile(LATENCY_QUANTILE).map(|seconds| seconds * 1_000.0);
        Self {
            at,
            received_per_sec: per_sec(counted.events_received),
            rejected_per_sec: per_sec(counted.events_rejected.values().sum()),
            ingest_ms: within(&counted.ingest_seconds),
            append_ms: within(&counted.append_seconds),
        }
    }
}

/// The samples of the last hour, the oldest first.
#[derive(Debug, Default)]
pub(crate) struct MetricsHistory(Mutex<VecDeque<MetricsSample>>);

impl MetricsHistory {
    fn add(&self, sample: MetricsSample) {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if samples.len() >= SAMPLES_MAX {
            samples.pop_front();
        }
        samples.push_back(sample);
    }

    /// Returns the samples taken after `after`, or all samples if it is `None`.
    pub(crate) fn since(&self, after: Option<Timestamp>) -> Vec<MetricsSample> {
        let samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        samples.iter().filter(|sample| after.is_none_or(|after| sample.at > after)).cloned().collect()
    }
}

/// Adds a sample every few seconds until the shutdown begins.
pub(crate) async fn record(api: &GatewayState, shutdown: &ShutdownSignal) {
    let mut last = (Instant::now(), HealthCheckMetrics::read(&api.metrics.readings()));
    loop {
        tokio::select! {
            () = tokio::time::sleep(Duration::from_secs(SAMPLE_SECS)) => {}
            () = shutdown.begun() => return,
        }
        let now = (Instant::now(), HealthCheckMetrics::read(&api.metrics.readings()));
        let seconds = now.0.duration_since(last.0).as_secs_f64();
        api.history.add(MetricsSample::from_interval(api.line.clock.now(), seconds, &now.1.since(&last.1)));
        last = now;
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn sample_reports_rates_and_omits_empty_latencies() {
        let counted = HealthCheckMetrics {
            events_received: 50,
            events_rejected: BTreeMap::from([("signature".to_owned(), 3), ("schema".to_owned(), 2)]),
            ingest_seconds: HistogramSnapshot { count: 4, up_to: vec![(0.1, 4)] },
            ..HealthCheckMetrics::default()
        };
        let sample = MetricsSample::from_interval(Timestamp::from_micros(1), 10.0, &counted);
        assert_eq!((sample.received_per_sec, sample.rejected_per_sec), (5.0, 0.5));
        assert!(sample.ingest_ms.is_some_and(|ms| (94.0..=100.0).contains(&ms)), "{sample:?}");
        assert_eq!(sample.append_ms, None);
        assert_eq!(
            MetricsSample::from_interval(Timestamp::from_micros(1), 0.0, &counted).received_per_sec,
            0.0
        );
    }

    #[test]
    fn history_keeps_one_hour_and_filters_by_time() {
        let history = MetricsHistory::default();
        let moment = |second: usize| Timestamp::from_micros(second as i64 * 1_000_000);
        for second in 1..=SAMPLES_MAX + 5 {
            history.add(MetricsSample::from_interval(moment(second), 1.0, &HealthCheckMetrics::default()));
        }
        let all = history.since(None);
        assert_eq!((all.len(), all[0].at), (SAMPLES_MAX, moment(6)));
        assert_eq!(history.since(Some(moment(SAMPLES_MAX + 3))).len(), 2);
    }
}
