//! A stream with a consumer, and readers of it.

use std::sync::Arc;

use bowline_consumers::tables::{ConsumerKey, ConsumerRecord, Selection};
use bowline_consumers::{Batch, BatchLimits, Config, Consumers, Start};
use bowline_runtime::{Shutdown, SystemClock};
use bowline_store::LineStore;
use bowline_types::StreamId;
use tokio::time::Instant;

/// Three events, for a minute.
pub(crate) const THREE: BatchLimits = BatchLimits { events_max: 3, bytes_max: 1 << 20, lease_secs: 60 };

/// The consumers of a store, as one process has them.
pub(crate) fn consumers(store: &Arc<dyn LineStore>) -> Consumers {
    Consumers::new(Arc::clone(store), Arc::new(SystemClock), Config::default(), Shutdown::new())
}

pub(crate) fn key(stream: StreamId, name: &str) -> ConsumerKey {
    ConsumerKey { tenant_id: stream.tenant_id, name: name.to_owned() }
}

pub(crate) fn everything(stream: StreamId) -> Selection {
    Selection { stream, event_types: Vec::new(), entity: None }
}

/// A new consumer of all events.
pub(crate) async fn create(consumers: &Consumers, stream: StreamId) -> ConsumerRecord {
    consumers.create(key(stream, "billing"), everything(stream), Start::Beginning).await.unwrap()
}

/// The batch that a reader gets at once, if there is one for it.
pub(crate) async fn take(
    consumers: &Consumers,
    record: &ConsumerRecord,
    limits: BatchLimits,
) -> Option<Batch> {
    let mut search = consumers.search(record.clone());
    if !search.wait(Instant::now()).await.unwrap() {
        return None;
    }
    search.take(limits).await.unwrap()
}

/// The numbers of a batch's events.
pub(crate) fn numbers(batch: &Batch) -> Vec<u64> {
    batch.events.iter().map(|event| event.receipt.sequence_number).collect()
}
