//! Logs on stderr, one line an event, and the recorder behind `/metrics`.
//!
//! The binary installs both, once a process. Each crate names, describes and zeroes its own metrics.

use std::sync::{Mutex, PoisonError};

use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::util::TryInitError;

use crate::exposition;
use crate::json_lines::JsonLines;
use crate::readings::{ReadBack, Reader, Readings};

/// The format of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// Telemetry could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TelemetryError {
    /// `tracing` can't parse the filter.
    #[error("`{given}` is not a log filter: {cause}")]
    Filter {
        /// The given filter.
        given: String,
        /// The parser's reason.
        cause: String,
    },
    /// The buckets of histograms can't be taken.
    #[error("metrics can't be set up: {0}")]
    Metrics(#[from] BuildError),
    /// Another recorder is in place.
    #[error("metrics are installed already, by another recorder")]
    Installed,
}

/// Renders what `/metrics` answers, and reads back what health pages tell.
#[derive(Clone)]
pub struct MetricsHandle {
    text: PrometheusHandle,
    reader: Reader,
}

impl std::fmt::Debug for MetricsHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("MetricsHandle")
    }
}

impl MetricsHandle {
    /// Every metric in the Prometheus text format. Metrics that keep another program's name have the correct one, too.
    pub fn render(&self) -> String {
        exposition::consistent(&self.text.render())
    }

    /// The values of the metrics that were named when the recorder was installed.
    pub fn readings(&self) -> Readings {
        self.reader.read()
    }

    /// Folds the samples of histograms, so that they do not grow without bound between two scrapes.
    pub fn upkeep(&self) {
        self.text.run_upkeep();
    }
}

/// Sends logs to stderr; a second call in one process changes nothing. With JSON a panic is a line like the others.
///
/// # Errors
/// A filter that can't be parsed.
pub fn install_logs(filter: &str, format: LogFormat) -> Result<(), TelemetryError> {
    let refuse =
        |e: &dyn std::fmt::Display| TelemetryError::Filter { given: filter.to_owned(), cause: e.to_string() };
    // A filter with only modules, or with an unknown level, would hide the errors of all other modules.
    let has_level = filter.split(',').any(|part| part.trim().parse::<LevelFilter>().is_ok());
    let whole = if has_level { filter.to_owned() } else { format!("warn,{filter}") };
    let filter = EnvFilter::try_new(whole).map_err(|e| refuse(&e))?;
    let builder =
        tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr).with_target(false);
    let installed: Result<(), TryInitError> = match format {
        LogFormat::Text => {
            tracing_subscriber::util::SubscriberInitExt::try_init(builder.with_ansi(false).finish())
        }
        LogFormat::Json => {
            tracing_subscriber::util::SubscriberInitExt::try_init(builder.event_format(JsonLines).finish())
        }
    };
    // In tests several nodes share one process; the first one's subscriber serves all.
    if installed.is_ok() && format == LogFormat::Json {
        std::panic::set_hook(Box::new(|panic| {
            let place = panic.location().map(ToString::to_string);
            let payload = panic.payload();
            let text = payload.downcast_ref::<&str>().copied();
            let cause = text.or_else(|| payload.downcast_ref::<String>().map(String::as_str));
            tracing::error!(component = "runtime", place, cause, "A thread panicked");
        }));
    }
    Ok(())
}

/// Bounds of histograms of seconds. From 100 µs to 30 s: the span between one batch on an idle machine and the request time
/// limit.
const SECONDS: &[f64] = &[
    0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
    30.0,
];

/// Bounds of histograms of sizes.
const SIZES: &[f64] = &[1.0, 2.0, 5.0, 10.0, 25.0, 50.0, 100.0, 250.0, 500.0, 1_000.0, 2_500.0, 5_000.0];

/// Bounds of histograms of milliseconds and of bytes. Only metrics that keep another program's names are in these units.
const MILLISECONDS: &[f64] = &[1.0, 5.0, 10.0, 30.0, 50.0, 100.0, 200.0, 300.0, 1_000.0, 3_000.0];
const BYTES: &[f64] = &[5e2, 1e3, 2e3, 5e3, 5e4, 5e5, 5e6, 5e7];

/// Installs the process's metrics recorder, or returns the one that is there. The metrics named in `read_back` can be read in
/// this process ([`MetricsHandle::readings`]): counters, gauges, and histograms of seconds. The first call's names count.
///
/// # Errors
/// A foreign recorder is installed.
pub fn install_metrics(read_back: &[&'static str]) -> Result<MetricsHandle, TelemetryError> {
    static HANDLE: Mutex<Option<MetricsHandle>> = Mutex::new(None);
    let mut handle = HANDLE.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(handle) = &*handle {
        return Ok(handle.clone());
    }
    let mut builder = PrometheusBuilder::new();
    for (ending, bounds) in [
        ("_seconds", SECONDS),
        ("_events", SIZES),
        ("_time", MILLISECONDS),
        ("_times", MILLISECONDS),
        ("_bytes", BYTES),
        ("_size", BYTES),
        ("_sizes", BYTES),
    ] {
        builder = builder.set_buckets_for_metric(Matcher::Suffix(ending.to_owned()), bounds)?;
    }
    let recorder = builder.build_recorder();
    let text = recorder.handle();
    let (recorder, reader) = ReadBack::new(recorder, read_back, SECONDS);
    metrics::set_global_recorder(recorder).map_err(|_| TelemetryError::Installed)?;
    Ok(handle.insert(MetricsHandle { text, reader }).clone())
}
