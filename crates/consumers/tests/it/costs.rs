//! Tests that the cost of a batch is independent of the stream's length and of the number of consumers.
//!
//! Metrics and health checks over all consumers are not covered, because no reader waits for them.

use std::sync::Arc;

use bowline_conformance::events::{append_new_events, new_stream};
use bowline_conformance::{FILLED_ROWS, TestDatabase};
use bowline_store::EventLogStore;
use bowline_types::StreamId;

use crate::rig::{THREE_EVENT_LIMITS, consumers, create, key, lease_next, numbers};

/// The cursor of every consumer, with thousands of events on both sides.
const MIDDLE: u64 = FILLED_ROWS as u64 / 2;

/// Creates a long stream with many consumers, plus as many other streams.
async fn populate_large_stream(database: &TestDatabase) -> StreamId {
    let store = database.open().await;
    let stream = new_stream();
    append_new_events(&store, stream, 1).await;
    create(&consumers(&store), stream).await;
    store.close().await;
    drop(store);
    let events = [
        ("position", "position + n"),
        ("sequence_number", "sequence_number + n"),
        ("event_id", "{id}"),
        ("entity_id", "'e-' || n"),
    ];
    database.fill("ves_events", &events).await;
    let advance_counters =
        format!("UPDATE sequence_counters SET current_sequence = current_sequence + {FILLED_ROWS}");
    database.execute(&advance_counters).await;
    for table in ["streams", "sequence_counters"] {
        database.fill(table, &[("stream_no", "stream_no + n"), ("store_id", "{id}")]).await;
    }
    database.execute(&format!("UPDATE consumers SET acknowledged = {MIDDLE}")).await;
    database.fill("consumers", &[("name", "name || n")]).await;
    stream
}

pub(crate) async fn batch_cost_is_independent_of_event_and_consumer_counts(database: Arc<TestDatabase>) {
    let stream = populate_large_stream(&database).await;
    let read = move |store: Arc<dyn EventLogStore>| async move {
        let consumers = consumers(&store);
        let key = key(stream, "billing");
        let record = consumers.find(&key).await.unwrap();
        let first = lease_next(&consumers, &record, THREE_EVENT_LIMITS).await.unwrap();
        assert!(!consumers.release_batch(&key, first.token).await.unwrap().is_leased());
        let batch = lease_next(&consumers, &record, THREE_EVENT_LIMITS).await.unwrap();
        assert_eq!(numbers(&batch), [MIDDLE + 1, MIDDLE + 2, MIDDLE + 3]);
        let moved = consumers.acknowledge(&key, batch.token, batch.last).await.unwrap();
        assert_eq!(moved.acknowledged, MIDDLE + 3);
    };
    database.assert_bounded_reads("a batch and its acknowledgement", read).await;
}
