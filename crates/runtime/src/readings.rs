//! Metrics that are read back in the process: what `/metrics` shows as text, as values with their types.
//!
//! [`ReadBack`] wraps the recorder and keeps the values of the metrics that were named; all others pass
//! through. So a health page and `/metrics` tell the same, and nothing has to parse text. It refuses to judge a value.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};

use metrics::{
    Counter, CounterFn, Gauge, GaugeFn, Histogram, HistogramFn, Key, KeyName, Metadata, Recorder,
    SharedString, Unit,
};
use serde::{Deserialize, Serialize};

/// One value with its labels.
#[derive(Debug, Clone, PartialEq)]
pub struct Reading {
    /// Label names and values.
    pub labels: Vec<(String, String)>,
    /// The value.
    pub value: f64,
}

impl Reading {
    /// The value of a label.
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }
}

/// How many values lie up to each bound, from the smallest bound to the largest.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Distribution {
    /// Values that were recorded.
    pub count: u64,
    /// Bounds, each with the number of values that are not above it.
    pub up_to: Vec<(f64, u64)>,
}

impl Distribution {
    /// The value below which the share `quantile` lies: linear within a bucket, as Prometheus' `histogram_quantile` has
    /// it. None without values.
    pub fn quantile(&self, quantile: f64) -> Option<f64> {
        if self.count == 0 {
            return None;
        }
        let rank = quantile * self.count as f64;
        let (mut lower, mut below) = (0.0, 0.0);
        for (bound, count) in &self.up_to {
            let count = *count as f64;
            if count >= rank {
                let within = if count > below { (rank - below) / (count - below) } else { 1.0 };
                return Some(lower + (bound - lower) * within);
            }
            (lower, below) = (*bound, count);
        }
        // Beyond the last bound nothing is known but that bound.
        Some(lower)
    }

    /// What was recorded between `earlier` and this moment. Fewer values than before are those of a process that began
    /// anew, and count from 0.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        if self.count < earlier.count {
            return self.clone();
        }
        let before =
            |bound: f64| earlier.up_to.iter().find(|(known, _)| *known == bound).map_or(0, |(_, n)| *n);
        let up_to = self.up_to.iter().map(|(bound, count)| (*bound, count.saturating_sub(before(*bound))));
        Self { count: self.count - earlier.count, up_to: up_to.collect() }
    }
}

/// The values of all metrics that are read back, at one moment.
#[derive(Debug, Clone, Default)]
pub struct Readings {
    values: HashMap<&'static str, Vec<Reading>>,
    distributions: HashMap<&'static str, Distribution>,
}

impl Readings {
    /// Every series of a counter or a gauge.
    pub fn series(&self, name: &str) -> impl Iterator<Item = &Reading> {
        self.values.get(name).into_iter().flatten()
    }

    /// The sum over the series; none if there is no such metric, or it was not named as one that is read.
    pub fn sum(&self, name: &str) -> Option<f64> {
        self.series(name)
            .map(|reading| reading.value)
            .fold(None, |sum, value| Some(sum.unwrap_or(0.0) + value))
    }

    /// The value of the series with that label.
    pub fn labelled(&self, name: &str, label: &str, value: &str) -> Option<f64> {
        self.series(name).find(|reading| reading.label(label) == Some(value)).map(|reading| reading.value)
    }

    /// A histogram, over all of its series.
    pub fn distribution(&self, name: &str) -> Distribution {
        self.distributions.get(name).cloned().unwrap_or_default()
    }
}

/// A recorder before another one, which keeps the values of some metrics.
#[derive(Debug)]
pub(crate) struct ReadBack<R> {
    inner: R,
    kept: Arc<Kept>,
}

/// The values that are kept; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Reader(Arc<Kept>);

#[derive(Debug)]
struct Kept {
    families: HashMap<&'static str, RwLock<HashMap<Key, Series>>>,
    bounds: &'static [f64],
}

#[derive(Debug, Clone)]
enum Series {
    Counter(Arc<KeptCounter>),
    Gauge(Arc<KeptGauge>),
    Histogram(Arc<KeptHistogram>),
}

impl<R: Recorder> ReadBack<R> {
    /// Keeps the metrics of these names; histograms by these bounds, which ascend.
    pub(crate) fn new(inner: R, names: &[&'static str], bounds: &'static [f64]) -> (Self, Reader) {
        let families = names.iter().map(|name| (*name, RwLock::default())).collect();
        let kept = Arc::new(Kept { families, bounds });
        (Self { inner, kept: Arc::clone(&kept) }, Reader(kept))
    }

    /// The series of that key, made if it is kept and not there yet; none if it is not kept.
    fn series(&self, key: &Key, make: impl FnOnce() -> Series) -> Option<Series> {
        let family = self.kept.families.get(key.name())?;
        if let Some(series) = family.read().unwrap_or_else(PoisonError::into_inner).get(key) {
            return Some(series.clone());
        }
        let mut family = family.write().unwrap_or_else(PoisonError::into_inner);
        Some(family.entry(key.clone()).or_insert_with(make).clone())
    }
}

impl<R: Recorder> Recorder for ReadBack<R> {
    fn describe_counter(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.inner.describe_counter(key, unit, description);
    }

    fn describe_gauge(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.inner.describe_gauge(key, unit, description);
    }

    fn describe_histogram(&self, key: KeyName, unit: Option<Unit>, description: SharedString) {
        self.inner.describe_histogram(key, unit, description);
    }

    fn register_counter(&self, key: &Key, metadata: &Metadata<'_>) -> Counter {
        let make = || {
            let inner = self.inner.register_counter(key, metadata);
            Series::Counter(Arc::new(KeptCounter { inner, value: AtomicU64::new(0) }))
        };
        match self.series(key, make) {
            Some(Series::Counter(counter)) => Counter::from_arc(counter),
            Some(Series::Gauge(_) | Series::Histogram(_)) | None => {
                self.inner.register_counter(key, metadata)
            }
        }
    }

    fn register_gauge(&self, key: &Key, metadata: &Metadata<'_>) -> Gauge {
        let make = || {
            let inner = self.inner.register_gauge(key, metadata);
            Series::Gauge(Arc::new(KeptGauge { inner, bits: AtomicU64::new(0) }))
        };
        match self.series(key, make) {
            Some(Series::Gauge(gauge)) => Gauge::from_arc(gauge),
            Some(Series::Counter(_) | Series::Histogram(_)) | None => {
                self.inner.register_gauge(key, metadata)
            }
        }
    }

    fn register_histogram(&self, key: &Key, metadata: &Metadata<'_>) -> Histogram {
        let make = || {
            let inner = self.inner.register_histogram(key, metadata);
            // One bucket more than bounds: what lies beyond the last.
            let buckets = (0..=self.kept.bounds.len()).map(|_| AtomicU64::new(0)).collect();
            Series::Histogram(Arc::new(KeptHistogram { inner, bounds: self.kept.bounds, buckets }))
        };
        match self.series(key, make) {
            Some(Series::Histogram(histogram)) => Histogram::from_arc(histogram),
            Some(Series::Counter(_) | Series::Gauge(_)) | None => {
                self.inner.register_histogram(key, metadata)
            }
        }
    }
}

impl Reader {
    /// Every value that is kept, as it is now.
    pub(crate) fn read(&self) -> Readings {
        let mut readings = Readings::default();
        for (name, family) in &self.0.families {
            for (key, series) in family.read().unwrap_or_else(PoisonError::into_inner).iter() {
                let value = match series {
                    Series::Counter(counter) => counter.value.load(Ordering::Relaxed) as f64,
                    Series::Gauge(gauge) => f64::from_bits(gauge.bits.load(Ordering::Relaxed)),
                    Series::Histogram(histogram) => {
                        let all = readings.distributions.entry(name).or_default();
                        histogram.add_to(all);
                        continue;
                    }
                };
                let labels = key.labels().map(|label| (label.key().to_owned(), label.value().to_owned()));
                readings.values.entry(name).or_default().push(Reading { labels: labels.collect(), value });
            }
        }
        readings
    }
}

struct KeptCounter {
    inner: Counter,
    value: AtomicU64,
}

impl CounterFn for KeptCounter {
    fn increment(&self, value: u64) {
        self.inner.increment(value);
        self.value.fetch_add(value, Ordering::Relaxed);
    }

    fn absolute(&self, value: u64) {
        self.inner.absolute(value);
        self.value.fetch_max(value, Ordering::Relaxed);
    }
}

struct KeptGauge {
    inner: Gauge,
    bits: AtomicU64,
}

impl KeptGauge {
    fn change(&self, by: f64) {
        let changed = |bits| Some((f64::from_bits(bits) + by).to_bits());
        // The closure never refuses, so the change is made.
        let _ = self.bits.fetch_update(Ordering::Relaxed, Ordering::Relaxed, changed);
    }
}

impl GaugeFn for KeptGauge {
    fn increment(&self, value: f64) {
        self.inner.increment(value);
        self.change(value);
    }

    fn decrement(&self, value: f64) {
        self.inner.decrement(value);
        self.change(-value);
    }

    fn set(&self, value: f64) {
        self.inner.set(value);
        self.bits.store(value.to_bits(), Ordering::Relaxed);
    }
}

struct KeptHistogram {
    inner: Histogram,
    bounds: &'static [f64],
    buckets: Box<[AtomicU64]>,
}

impl KeptHistogram {
    /// Adds its values to those of its siblings.
    fn add_to(&self, all: &mut Distribution) {
        if all.up_to.is_empty() {
            all.up_to = self.bounds.iter().map(|bound| (*bound, 0)).collect();
        }
        let mut count = 0;
        for (index, bucket) in self.buckets.iter().enumerate() {
            count += bucket.load(Ordering::Relaxed);
            if let Some((_, up_to)) = all.up_to.get_mut(index) {
                *up_to += count;
            }
        }
        all.count += count;
    }
}

impl HistogramFn for KeptHistogram {
    fn record(&self, value: f64) {
        self.inner.record(value);
        let bucket = self.bounds.partition_point(|bound| *bound < value);
        self.buckets[bucket].fetch_add(1, Ordering::Relaxed);
    }
}

macro_rules! shown_by_name {
    ($($kept:ident),*) => {
        $(impl std::fmt::Debug for $kept {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(stringify!($kept))
            }
        })*
    };
}

shown_by_name!(KeptCounter, KeptGauge, KeptHistogram);

#[cfg(test)]
mod tests {
    use metrics::{NoopRecorder, counter, gauge, histogram};

    use super::*;

    const BOUNDS: &[f64] = &[0.1, 1.0];

    fn recorded(work: impl FnOnce()) -> Readings {
        let names = ["refused_total", "open", "latency_seconds"];
        let (recorder, reader) = ReadBack::new(NoopRecorder, &names, BOUNDS);
        metrics::with_local_recorder(&recorder, work);
        reader.read()
    }

    #[test]
    fn values_are_kept_with_their_labels_and_what_nobody_reads_is_not() {
        let readings = recorded(|| {
            counter!("refused_total", "kind" => "full").absolute(3);
            counter!("refused_total", "kind" => "full").absolute(0);
            counter!("refused_total", "kind" => "away").increment(4);
            gauge!("open").set(9.0);
            gauge!("open").decrement(3.0);
            gauge!("open").increment(1.0);
            counter!("other_total").increment(1);
        });
        assert_eq!((readings.sum("refused_total"), readings.sum("open")), (Some(7.0), Some(7.0)));
        assert_eq!(readings.labelled("refused_total", "kind", "away"), Some(4.0));
        assert_eq!((readings.sum("other_total"), readings.sum("absent")), (None, None));
    }

    #[test]
    fn a_quantile_is_that_of_all_series_together() {
        let readings = recorded(|| {
            for _ in 0..90 {
                histogram!("latency_seconds", "path" => "/a").record(0.1);
            }
            for _ in 0..8 {
                histogram!("latency_seconds", "path" => "/a").record(0.5);
            }
            for _ in 0..102 {
                histogram!("latency_seconds", "path" => "/b").record(7.0);
            }
        });
        let latency = readings.distribution("latency_seconds");
        assert_eq!((latency.count, &latency.up_to[..]), (200, &[(0.1, 90), (1.0, 98)][..]));
        assert!((latency.quantile(0.45).unwrap() - 0.1).abs() < 1e-9);
        // Half of the values lie beyond the last bound: at least that much is known.
        assert_eq!(latency.quantile(0.99), Some(1.0));
        assert_eq!(readings.distribution("absent").quantile(0.5), None);
    }

    #[test]
    fn a_span_counts_what_happened_in_it_and_a_restart_counts_from_zero() {
        let of = |count, up_to: u64| Distribution { count, up_to: vec![(1.0, up_to)] };
        assert_eq!(of(8, 6).since(&of(5, 4)), of(3, 2));
        assert_eq!(of(2, 1).since(&of(9, 9)), of(2, 1));
    }
}
