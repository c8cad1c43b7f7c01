//! Figures of the whole system on `/metrics` of every process: read from the store every few seconds, never by a scrape.
//!
//! What they are is the parts' business. When they were read last is a metric of its own, so that old figures are not taken for
//! new ones.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use bowline_part::StoreFigures;
use bowline_runtime::{Shutdown, TaskError};
use bowline_store::{Engine, StoreError};
use metrics::gauge;

use crate::metrics::{FIGURES_READ, OLDEST_STATEMENT};

/// Between two readings.
const PERIOD: Duration = Duration::from_secs(3);

/// The maximum time for one reading: a locked table must not delay the start of a node.
const TIME_MAX: Duration = Duration::from_secs(5);

/// Reads the figures of all parts, and one of the database itself.
#[derive(Debug)]
pub(crate) struct FiguresReader {
    engine: Engine,
    sources: Vec<Arc<dyn StoreFigures>>,
    is_away: bool,
}

impl FiguresReader {
    /// Reads them for the first time: the first scrape already has them, and no counter seems to have leapt.
    pub(crate) async fn start(engine: Engine, sources: Vec<Arc<dyn StoreFigures>>) -> Self {
        let mut reader = Self { engine, sources, is_away: false };
        reader.read().await;
        reader
    }

    /// Reads them until the shutdown begins.
    pub(crate) async fn run(mut self, shutdown: Shutdown) -> Result<(), TaskError> {
        while !shutdown.has_begun() {
            tokio::select! {
                () = tokio::time::sleep(PERIOD) => {}
                () = shutdown.begun() => break,
            }
            tokio::select! {
                () = self.read() => {}
                () = shutdown.begun() => break,
            }
        }
        Ok(())
    }

    async fn read(&mut self) {
        match tokio::time::timeout(TIME_MAX, self.refresh()).await {
            Ok(Ok(())) => {
                self.is_away = false;
                gauge!(FIGURES_READ).set(UNIX_EPOCH.elapsed().map_or(0.0, |since| since.as_secs_f64()));
            }
            // The store tells of its own absence.
            Ok(Err(error)) if error.is_known_absence() => self.is_away = true,
            Ok(Err(error)) => self.failed(&error.to_string()),
            Err(_) => self.failed("timed out"),
        }
    }

    async fn refresh(&self) -> Result<(), StoreError> {
        // First, since it needs no table: it is also told while the others wait for a lock.
        match self.engine.oldest_statement_secs().await {
            Ok(secs) => gauge!(OLDEST_STATEMENT).set(secs),
            Err(error) => {
                // An unavailable database works on nothing.
                if error.is_known_absence() {
                    gauge!(OLDEST_STATEMENT).set(0.0);
                }
                return Err(error);
            }
        }
        for source in &self.sources {
            source.refresh().await?;
        }
        Ok(())
    }

    /// Logs the first failure in a row.
    fn failed(&mut self, error: &str) {
        if !std::mem::replace(&mut self.is_away, true) {
            tracing::warn!(
                component = "node",
                error,
                "Failed to refresh system-wide metrics; they keep their last values"
            );
        }
    }
}
