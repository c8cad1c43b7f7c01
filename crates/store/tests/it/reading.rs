//! Tests of pages, filters, heads and leaves: a reader gets each appended event exactly once.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{EntityFilter, EventLogStore, HeadsQuery, ReadQuery, StoreError, StoredEvent};
use bowline_types::{EventId, StreamId};
use bowline_ves::{Draft, Hash, leaf_hash};

use crate::support::TestDatabase;
use bowline_conformance::events::{
    append, append_at, append_new_events, at, draft, new_events, new_stream, read_all_pages,
    read_whole_stream, signed,
};

/// Creates a stream of twelve events with two entity types, two entities per type, and two event types.
async fn mixed_stream(store: &Arc<dyn EventLogStore>) -> StreamId {
    let stream = new_stream();
    let event = |index: usize| {
        let entity_type = ["order", "invoice", "order"][index % 3].to_owned();
        let entity_id = ["x", "y"][index % 2].to_owned();
        let event_type = ["rare", "common", "common", "common"][index % 4].to_owned();
        signed(Draft { entity_type, entity_id, event_type, ..draft(stream) })
    };
    append(store, (0..12).map(event).collect()).await;
    // Neighbouring streams, whose events no read of this stream may return.
    for _ in 0..4 {
        append(store, new_events(new_stream(), 5)).await;
    }
    stream
}

fn entity(entity_type: &str, entity_id: Option<&str>) -> Option<EntityFilter> {
    Some(EntityFilter { entity_type: entity_type.to_owned(), entity_id: entity_id.map(str::to_owned) })
}

fn numbers(events: &[StoredEvent]) -> Vec<u64> {
    events.iter().map(|event| event.receipt.sequence_number).collect()
}

pub(crate) async fn pagination_returns_each_matching_event_once(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = mixed_stream(&store).await;
    let all = read_whole_stream(&store, stream).await;
    let entities = [
        None,
        entity("order", None),
        entity("order", Some("y")),
        entity("invoice", Some("x")),
        entity("invoice", Some("z")),
    ];
    for entity in entities {
        for event_type in [None, Some("rare"), Some("common")] {
            for (from, to, limit) in [
                (0, None, 1),
                (1, None, 5),
                (1, Some(12), 12),
                (3, Some(9), 2),
                (9, Some(3), 2),
                (13, None, 1),
            ] {
                let entity = entity.clone();
                let event_type = event_type.map(str::to_owned);
                let matches = |event: &&StoredEvent| {
                    let number = event.receipt.sequence_number;
                    let sent = &event.envelope;
                    number >= from
                        && to.is_none_or(|to| number <= to)
                        && event_type.as_ref().is_none_or(|wanted| *wanted == sent.event_type)
                        && entity.as_ref().is_none_or(|wanted| {
                            wanted.entity_type == sent.entity_type
                                && wanted.entity_id.as_ref().is_none_or(|id| *id == sent.entity_id)
                        })
                };
                let expected: Vec<StoredEvent> = all.iter().filter(matches).cloned().collect();
                let query = ReadQuery { to, entity, event_type, ..ReadQuery::from(stream, from, limit) };
                assert_eq!(read_all_pages(&store, query.clone()).await, expected, "{query:?}");
            }
        }
    }
    let has = |parts: &[&str]| ReadQuery {
        payload_contains: parts.iter().map(|part| (*part).to_owned()).collect(),
        event_type: Some("common".to_owned()),
        ..ReadQuery::from(stream, 1, 2)
    };
    let payload = |event: &StoredEvent| event.envelope.payload.text().to_owned();
    let common: Vec<_> = all.iter().filter(|event| event.envelope.event_type == "common").cloned().collect();
    let begin = payload(&common[0])[..1].to_owned();
    let end = payload(&common[0])[1..].to_owned();
    let expected: Vec<_> = common
        .iter()
        .filter(|event| payload(event).contains(&begin) && payload(event).contains(&end))
        .cloned()
        .collect();
    assert_eq!(read_all_pages(&store, has(&[&begin, &end])).await, expected);
    assert_eq!(read_all_pages(&store, has(&[&begin, "no payload has this"])).await, []);
    let first = store.read(ReadQuery::from(stream, 1, 12)).await.unwrap();
    assert_eq!((first.events.len(), first.next), (12, None));
    let widest = ReadQuery { to: Some(u64::MAX), ..ReadQuery::from(stream, 0, usize::MAX) };
    assert_eq!(store.read(widest).await.unwrap().events.len(), 12);
    let beyond = store.read(ReadQuery::from(stream, u64::MAX, 5)).await.unwrap();
    assert_eq!((beyond.events.len(), beyond.next), (0, None));
    let nobody = store.read(ReadQuery::from(new_stream(), 1, 5)).await.unwrap();
    assert_eq!((nobody.events.len(), nobody.next), (0, None));
}

pub(crate) async fn page_ends_at_the_byte_limit(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let hundred_bytes = format!("\"{}\"", "ż".repeat(49));
    let event = || signed(Draft { payload: hundred_bytes.as_str().into(), ..draft(stream) });
    append(&store, (0..7).map(|_| event()).collect()).await;
    // The page includes the event that exceeds the byte limit, so even an oversized event can be read.
    for (bytes_max, expected) in [(0, 1), (99, 1), (100, 2), (250, 3), (599, 6), (600, 7), (usize::MAX, 7)] {
        let query = ReadQuery { bytes_max, ..ReadQuery::from(stream, 1, 100) };
        let page = store.read(query.clone()).await.unwrap();
        let next = (expected < 7).then_some(expected + 1);
        assert_eq!((numbers(&page.events), page.next), ((1..=expected).collect(), next), "{bytes_max} bytes");
        assert_eq!(read_all_pages(&store, query).await.len(), 7);
    }
    let query = ReadQuery { bytes_max: 250, ..ReadQuery::from(stream, 1, 2) };
    assert_eq!(store.read(query).await.unwrap().next, Some(3));
}

pub(crate) async fn an_event_is_found_by_its_id_in_its_stream(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = mixed_stream(&store).await;
    for event in read_whole_stream(&store, stream).await {
        let id = event.envelope.event_id;
        assert_eq!(store.event(stream, id).await.unwrap().as_ref(), Some(&event));
        assert!(store.event(new_stream(), id).await.unwrap().is_none());
    }
    assert!(store.event(stream, EventId::random()).await.unwrap().is_none());
}

pub(crate) async fn heads_report_each_streams_position(database: Arc<TestDatabase>) {
    let store = database.open().await;
    assert!(store.streams().await.unwrap().is_empty());
    assert!(store.head(new_stream()).await.unwrap().is_none());
    let mut streams: Vec<StreamId> = (0..6).map(|_| new_stream()).collect();
    streams.push(StreamId::new(streams[0].tenant_id, new_stream().store_id));
    for (index, stream) in streams.iter().enumerate() {
        append_at(&store, new_events(*stream, index + 1), at(index as i64)).await;
    }
    let heads = store.streams().await.unwrap();
    assert!(heads.is_sorted_by_key(|head| head.stream));
    assert_eq!(heads.len(), streams.len());
    for (index, stream) in streams.into_iter().enumerate() {
        let head = store.head(stream).await.unwrap().unwrap();
        assert_eq!((head.stream, head.head, head.committed), (stream, index as u64 + 1, 0));
        assert_eq!(head.updated_at, at(index as i64));
        assert!(heads.contains(&head));
    }
    let listed = async |tenant_id| {
        let mut listed = Vec::new();
        let mut after = None;
        loop {
            let page = store.heads(HeadsQuery { tenant_id, after, limit: 2 }).await.unwrap();
            after = page.last().map(|head| head.stream);
            let is_last = page.len() < 2;
            listed.extend(page);
            if is_last {
                return listed;
            }
        }
    };
    assert_eq!(listed(None).await, heads);
    let tenant_id = heads[3].stream.tenant_id;
    let own: Vec<_> = heads.iter().filter(|head| head.stream.tenant_id == tenant_id).copied().collect();
    assert_eq!(listed(Some(tenant_id)).await, own);
}

pub(crate) async fn stored_leaves_match_recomputed_hashes(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = mixed_stream(&store).await;
    let recomputed: Vec<Hash> = read_whole_stream(&store, stream)
        .await
        .iter()
        .map(|e| leaf_hash(stream, e.receipt.sequence_number, &e.signing_hash, &e.envelope.agent_signature))
        .collect();
    for (start, end) in [(1, 12), (1, 1), (12, 12), (5, 9)] {
        let leaves = store.leaves(stream, start, end).await.unwrap();
        assert_eq!(leaves, recomputed[start as usize - 1..end as usize]);
    }
    let other = new_stream();
    for (of, start, end) in
        [(stream, 0, 3), (stream, 12, 13), (stream, 13, 13), (stream, 1, u64::MAX), (other, 1, 1)]
    {
        let error = store.leaves(of, start, end).await.unwrap_err();
        assert!(
            matches!(&error, StoreError::Internal(text) if text.contains("leaves")),
            "{start}..={end}: {error}"
        );
    }
    append_new_events(&store, stream, 1).await;
    assert_eq!(store.leaves(stream, 12, 13).await.unwrap()[0], recomputed[11]);
}
