//! Tests that a source has one rescan at a time, and that the events to compare can be found by ID range.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{EventLogStore, SourceRescan};
use bowline_types::{EventId, StreamId, chain_source};
use uuid::Uuid;

use crate::support::TestDatabase;
use bowline_conformance::events::{append_new_events, at, new_stream, read_whole_stream};

fn rescan(chain_id: u64, from: u64, to: u64) -> SourceRescan {
    SourceRescan {
        rescan_id: Uuid::new_v4(),
        source: chain_source(chain_id),
        from,
        to,
        next: from,
        added: 0,
        retracted: 0,
        problem: None,
        requested_at: at(5),
    }
}

pub(crate) async fn new_rescan_replaces_the_previous_one(database: Arc<TestDatabase>) {
    let store = database.open().await;
    assert_eq!(store.rescans().await.unwrap(), []);
    let first = rescan(1, 5, 9);
    let other = rescan(2, 0, 0);
    for requested in [&other, &first] {
        store.request_rescan(requested.clone()).await.unwrap();
    }
    assert_eq!(store.rescans().await.unwrap(), [first.clone(), other.clone()]);
    let further =
        SourceRescan { next: 10, added: 3, retracted: 1, problem: Some("é".to_owned()), ..first.clone() };
    store.advance_rescan(further.clone()).await.unwrap();
    assert_eq!(store.rescans().await.unwrap(), [further.clone(), other.clone()]);
    assert!(further.is_done() && !first.is_done());
    // Progress reported for the old rescan does not affect the new one.
    let second = rescan(1, 1, 7);
    store.request_rescan(second.clone()).await.unwrap();
    store.advance_rescan(further).await.unwrap();
    assert_eq!(store.rescans().await.unwrap(), [second, other]);
}

pub(crate) async fn events_are_found_by_a_range_of_ids(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let other = new_stream();
    for _ in 0..3 {
        append_new_events(&store, stream, 10).await;
        append_new_events(&store, other, 10).await;
    }
    let mut all = read_whole_stream(&store, stream).await;
    all.sort_by_key(|event| event.envelope.event_id);
    let id = |index: usize| all[index].envelope.event_id;
    let first = EventId::new(Uuid::nil());
    let last = EventId::new(Uuid::max());
    let found = |store: Arc<dyn EventLogStore>, of: StreamId, ids, limit| async move {
        store.events_between(of, ids, limit).await.unwrap()
    };
    assert_eq!(found(Arc::clone(&store), stream, first..last, 100).await, all);
    assert_eq!(found(Arc::clone(&store), stream, first..last, 7).await, all[..7]);
    assert_eq!(found(Arc::clone(&store), stream, id(4)..id(9), 100).await, all[4..9]);
    assert_eq!(found(Arc::clone(&store), new_stream(), first..last, 100).await, []);
}
