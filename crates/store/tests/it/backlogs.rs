//! Tests of calls that cover many streams at once: backlogs, first heads and cursors.
//!
//! Each stream's result is independent of the other streams in the call.

use std::sync::Arc;

use bowline_conformance::TestDatabase;
use bowline_conformance::events::{append, append_new_events, draft, new_stream, signed};
use bowline_store::{CursorAdvance, CursorRecord, EventLogStore, StreamBacklog};
use bowline_types::{StoreId, StreamId};
use bowline_ves::Draft;

pub(crate) async fn backlog_exceeding_limits_returns_no_events(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let [long, large, missing] = [(); 3].map(|()| new_stream());
    append_new_events(&store, long, StreamBacklog::EVENTS_MAX + 1).await;
    let payload = format!(r#"{{"note": "{}"}}"#, "n".repeat(StreamBacklog::PAYLOAD_BYTES_MAX)).into();
    append(&store, vec![signed(Draft { payload, ..draft(large) }), signed(draft(large))]).await;
    let end = StreamBacklog::EVENTS_MAX as u64 + 1;
    let cases = [
        (missing, 0, 0, vec![]),
        (long, 0, end, vec![]),
        (long, 1, end, (2..=end).collect()),
        (long, end, end, vec![]),
        (long, end + 1, end, vec![]),
        (large, 0, 2, vec![]),
        (large, 1, 2, vec![2]),
    ];
    let cursors = cases.iter().map(|(stream, cursor, ..)| (*stream, *cursor)).collect();
    let backlogs = store.engine().backlogs(cursors).await.unwrap();
    assert_eq!(backlogs.len(), cases.len());
    for (backlog, (stream, cursor, head, numbers)) in backlogs.into_iter().zip(cases) {
        let found: Vec<u64> = backlog.events.iter().map(|event| event.receipt.sequence_number).collect();
        assert_eq!((backlog.head, found), (head, numbers), "behind {cursor}");
        for event in backlog.events {
            assert!(store.event(stream, event.envelope.event_id).await.unwrap().is_some());
        }
    }
}

pub(crate) async fn stream_head_query_returns_a_limited_number_of_streams_per_tenant(
    database: Arc<TestDatabase>,
) {
    let store = database.open().await;
    let [single, unasked, missing, crowded] = [(); 4].map(|()| new_stream());
    let mut many = [(); 3].map(|()| StreamId::new(crowded.tenant_id, StoreId::random()));
    for stream in many.into_iter().chain([single, unasked]) {
        append_new_events(&store, stream, 1).await;
    }
    many.sort();
    let tenants = [crowded, missing, single].map(|stream| stream.tenant_id);
    let heads = store.engine().first_heads(tenants.into(), 2).await.unwrap();
    assert_eq!(heads.iter().map(|head| head.stream).collect::<Vec<_>>(), [many[0], many[1], single]);
}

/// Tries to advance the `notes` follower's cursor of each stream from 2 to 3.
pub(crate) async fn try_advance_cursors(store: &Arc<dyn EventLogStore>, streams: &[StreamId]) -> Vec<bool> {
    let steps: Vec<_> = streams
        .iter()
        .map(|stream| CursorAdvance { follower: "notes", stream: *stream, from: 2, to: 3 })
        .collect();
    store
        .engine()
        .transact(move |tx| Box::pin(async move { tx.try_move_cursors(&steps).await }))
        .await
        .unwrap()
}

pub(crate) async fn only_cursors_at_the_expected_position_advance(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let streams = [(); 4].map(|()| new_stream());
    for (stream, sequence_number) in streams.into_iter().zip([1, 2, 4, 2]) {
        append_new_events(&store, stream, 4).await;
        store
            .advance_cursor(CursorRecord { follower: "notes".to_owned(), stream, sequence_number })
            .await
            .unwrap();
    }
    assert_eq!(try_advance_cursors(&store, &streams).await, [false, true, false, true]);
    for (stream, expected) in streams.into_iter().zip([1, 3, 4, 3]) {
        assert_eq!(store.cursor("notes", stream).await.unwrap(), expected);
    }
}
