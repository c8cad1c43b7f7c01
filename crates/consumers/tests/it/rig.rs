//! Test helpers that create consumers and read their batches.

use std::sync::Arc;

use bowline_consumers::tables::{ConsumerKey, ConsumerRecord, ConsumerSelection};
use bowline_consumers::{BatchLimits, Config, ConsumerService, ConsumerStartPosition, LeasedBatch};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::EventLogStore;
use bowline_types::StreamId;
use tokio::time::Instant;

/// A batch of up to three events, leased for one minute.
pub(crate) const THREE_EVENT_LIMITS: BatchLimits =
    BatchLimits { events_max: 3, bytes_max: 1 << 20, lease_secs: 60 };

/// Creates the consumer service for a store, as one process would.
pub(crate) fn consumers(store: &Arc<dyn EventLogStore>) -> ConsumerService {
    ConsumerService::new(Arc::clone(store), Arc::new(SystemClock), Config::default(), ShutdownSignal::new())
}

pub(crate) fn key(stream: StreamId, name: &str) -> ConsumerKey {
    ConsumerKey { tenant_id: stream.tenant_id, name: name.to_owned() }
}

pub(crate) fn unfiltered(stream: StreamId) -> ConsumerSelection {
    ConsumerSelection { stream, event_types: Vec::new(), entity: None }
}

/// Creates a consumer without filters.
pub(crate) async fn create(consumers: &ConsumerService, stream: StreamId) -> ConsumerRecord {
    consumers
        .create(key(stream, "billing"), unfiltered(stream), ConsumerStartPosition::Beginning)
        .await
        .unwrap()
}

/// Leases the next batch without waiting, if one is available.
pub(crate) async fn lease_next(
    consumers: &ConsumerService,
    record: &ConsumerRecord,
    limits: BatchLimits,
) -> Option<LeasedBatch> {
    let mut search = consumers.search(record.clone());
    if !search.wait(Instant::now()).await.unwrap() {
        return None;
    }
    search.lease_batch(limits).await.unwrap()
}

/// Returns the sequence numbers of a batch's events.
pub(crate) fn numbers(batch: &LeasedBatch) -> Vec<u64> {
    batch.events.iter().map(|event| event.receipt.sequence_number).collect()
}
