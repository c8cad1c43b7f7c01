//! Global matching metrics read from the store: matched events and waiting jobs. Every process reports the
//! same values.
//!
//! The process that runs matching reports the queue depth and its own lag directly, with less delay.

use std::sync::Arc;

use bowline_deliveries::DeliveryService;
use bowline_runtime::async_trait;
use bowline_store::{EventLogStore, StoreError};
use bowline_subsystem::StoreMetricsCollector;
use metrics::{counter, gauge};

use crate::metrics::{ENQUEUED, EVENTS, LAG, MATCHES, QUEUE_DEPTH};
use crate::tables::{match_totals, matched_events, unmatched_events};

/// Refreshes the matching metrics from the store.
#[derive(Debug)]
pub(crate) struct MatchingStoreMetrics {
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) deliveries: DeliveryService,
    /// Whether this process runs matching.
    pub(crate) runs_matching: bool,
}

#[async_trait]
impl StoreMetricsCollector for MatchingStoreMetrics {
    async fn refresh(&self) -> Result<(), StoreError> {
        let depth = self.deliveries.refresh_store_metrics().await?;
        if !self.runs_matching {
            QUEUE_DEPTH.into_iter().for_each(|name| gauge!(name).set(depth.waiting as f64));
            gauge!(LAG).set(unmatched_events(&*self.store).await? as f64);
        }
        let matched = matched_events(&*self.store).await?;
        EVENTS.into_iter().for_each(|name| counter!(name).absolute(matched));
        let [matches, enqueued] = match_totals(&*self.store).await?;
        MATCHES.into_iter().for_each(|name| counter!(name).absolute(matches));
        counter!(ENQUEUED).absolute(enqueued);
        Ok(())
    }
}
