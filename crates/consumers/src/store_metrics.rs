//! Metrics for all consumers, read from the store. Every process exposes the same values.

use std::sync::Arc;

use bowline_runtime::{Clock, async_trait};
use bowline_store::{EventLogStore, StoreError};
use bowline_subsystem::StoreMetricsCollector;
use bowline_types::Timestamp;
use metrics::gauge;

use crate::metrics::{CONSUMERS, LAG, LAG_SECONDS};
use crate::tables;

/// Reads the consumer metrics from the store.
#[derive(Debug)]
pub(crate) struct ConsumerStoreMetrics {
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) clock: Arc<dyn Clock>,
}

#[async_trait]
impl StoreMetricsCollector for ConsumerStoreMetrics {
    async fn refresh(&self) -> Result<(), StoreError> {
        let statistics = tables::statistics(&self.store.engine()).await?;
        gauge!(CONSUMERS).set(statistics.consumers as f64);
        gauge!(LAG).set(statistics.lag_max as f64);
        gauge!(LAG_SECONDS).set(secs_since(statistics.waiting_since, self.clock.now()) as f64);
        Ok(())
    }
}

/// Returns the whole seconds elapsed since a time, or 0 if the time is absent or in the future.
pub(crate) fn secs_since(since: Option<Timestamp>, now: Timestamp) -> u64 {
    let micros = since.map_or(0, |since| now.micros().saturating_sub(since.micros()));
    u64::try_from(micros / 1_000_000).unwrap_or(0)
}
