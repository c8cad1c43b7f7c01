//! Tests that the cost of each event, request and follower step is independent of table size.
//!
//! Listings of all streams are excluded, because they happen only occasionally and when wake-ups may have
//! been lost.

use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::events::{
    append, append_new_events, at, draft, freshly_verified, new_events, new_stream, signed, signer,
    summarize_outcomes,
};
use bowline_conformance::{FILLED_ROWS, TestDatabase, TestEngine};
use bowline_store::{
    ApiKeyRecord, BrowserSessionRecord, CommitmentChainQuery, CommitmentFilter, CursorRecord,
    DeadLetterFilter, DeadLetterOrder, DiagnosisScope, EntityFilter, EventLogStore, HeadsQuery, LetterStatus,
    ReadQuery, SessionLimits, SourceCheckpointAdvance, SourceWatermarkUpdate, TenantSchemaQuota, source_time,
};
use bowline_types::{AgentId, CommandId, EventId, StreamId, chain_source};
use bowline_ves::{Draft, Hash};
use uuid::Uuid;

use crate::backlogs::try_advance_cursors;
use crate::budgets::budget;
use crate::commitments::{build_commitment, insert};
use crate::dead_letters::{LIMITS, new_dead_letter};
use crate::keys::{agent_key, api_key};
use crate::schemas::schema;

/// A sequence number near the end of the stream.
const NEAR_END: u64 = FILLED_ROWS as u64 - 100;

/// The columns that differ between copies of a commitment, so that each covers the next event.
const COMMITMENTS: [(&str, &str); 4] = [
    ("batch_id", "{id}"),
    ("chain_position", "chain_position + n"),
    ("sequence_start", "sequence_start + n"),
    ("sequence_end", "sequence_end + n"),
];

/// Creates a stream with many events across 100 entities, and equally many commitments, sibling streams and
/// dead letters.
async fn populate_large_stream(database: &TestDatabase) -> StreamId {
    let store = database.open().await;
    let stream = new_stream();
    append_new_events(&store, stream, 1).await;
    insert(&store, &build_commitment(&store, stream, 1, 1, Hash::ZERO).await.0).await;
    store.insert_dead_letters(vec![new_dead_letter(stream, 1)], LIMITS, at(0)).await.unwrap();
    store.close().await;
    let events = [
        ("position", "position + n"),
        ("sequence_number", "sequence_number + n"),
        ("event_id", "{id}"),
        ("command_id", "{id}"),
        ("entity_type", "CASE n WHEN 9000 THEN 'rare' ELSE entity_type END"),
        ("entity_id", "'e-' || (n % 100)"),
        ("entity_version", "1 + n / 100"),
    ];
    database.fill("ves_events", &events).await;
    if database.engine() == TestEngine::Sqlite {
        let ids = "INSERT INTO ves_id_entries SELECT position % 3, event_id, stream_no, sequence_number FROM ves_events
                   WHERE sequence_number > 1";
        database.execute(ids).await;
        database.fill("ves_leaves", &[("position", "position + n")]).await;
    }
    database.fill("ves_commitments", &COMMITMENTS).await;
    let advance_counters =
        format!("UPDATE sequence_counters SET current_sequence = current_sequence + {FILLED_ROWS}");
    database.execute(&advance_counters).await;
    for table in ["streams", "sequence_counters"] {
        database.fill(table, &[("stream_no", "stream_no + n"), ("store_id", "{id}")]).await;
    }
    let letters = [("id", "{id}"), ("event_id", "{id}"), ("created_at", "created_at + {micros}")];
    database.fill("dead_letter_events", &letters).await;
    stream
}

pub(crate) async fn event_page_cost_is_independent_of_stream_length(database: Arc<TestDatabase>) {
    let stream = populate_large_stream(&database).await;
    let all = ReadQuery::from(stream, NEAR_END, 50);
    let entity = |entity_id: Option<&str>| {
        Some(EntityFilter { entity_type: "order".to_owned(), entity_id: entity_id.map(str::to_owned) })
    };
    let event_type = Some("order.placed".to_owned());
    for (call, query) in [
        ("all events", all.clone()),
        ("an entity's events", ReadQuery { entity: entity(Some("e-1")), from: 1, ..all.clone() }),
        ("an entity type's events", ReadQuery { entity: entity(None), ..all.clone() }),
        ("an event type's events", ReadQuery { event_type: event_type.clone(), ..all.clone() }),
        (
            "an entity's events of a type",
            ReadQuery { entity: entity(Some("e-1")), event_type, from: 1, ..all },
        ),
    ] {
        let read = move |store: Arc<dyn EventLogStore>| async move {
            assert_eq!(store.read(query).await.unwrap().events.len(), 50, "{call}");
        };
        database.assert_bounded_reads(call, read).await;
    }
    let by_ids = move |store: Arc<dyn EventLogStore>| async move {
        let ids = EventId::from_bytes([0x80; 16])..EventId::from_bytes([0x90; 16]);
        assert_eq!(store.events_between(stream, ids, 50).await.unwrap().len(), 50);
    };
    database.assert_bounded_reads("events of a range of ids", by_ids).await;
    // An event of a rare type is found even after many others.
    let entity = Some(EntityFilter { entity_type: "rare".to_owned(), entity_id: None });
    let rare = ReadQuery { entity, ..ReadQuery::from(stream, 1, 50) };
    let page = database.open().await.read(rare).await.unwrap();
    let numbers: Vec<u64> = page.events.iter().map(|event| event.receipt.sequence_number).collect();
    assert_eq!((numbers, page.next), (vec![9_001], None));
}

pub(crate) async fn stream_operation_cost_is_independent_of_table_size(database: Arc<TestDatabase>) {
    let stream = populate_large_stream(&database).await;
    let run_operations = move |store: Arc<dyn EventLogStore>| async move {
        let head = store.head(stream).await.unwrap().unwrap();
        assert_eq!((head.head, head.committed), (NEAR_END + 101, NEAR_END + 101));
        let heads = HeadsQuery { tenant_id: Some(stream.tenant_id), after: None, limit: 50 };
        let first = store.heads(heads).await.unwrap();
        let next = HeadsQuery { after: first.last().map(|head| head.stream), ..heads };
        assert_eq!(store.heads(next).await.unwrap().len(), 50);
        assert_eq!(store.leaves(stream, NEAR_END, NEAR_END + 50).await.unwrap().len(), 51);
        let first = store.lagging_streams("notes", None, 50).await.unwrap();
        let after = first.last().map(|lag| lag.stream);
        assert_eq!(store.lagging_streams("notes", after, 50).await.unwrap().len(), 50);
    };
    database.assert_bounded_reads("heads, leaves and lags", run_operations).await;
    let together = move |store: Arc<dyn EventLogStore>| async move {
        let backlogs = store.engine().backlogs(vec![(stream, 0), (stream, NEAR_END + 99)]).await.unwrap();
        assert_eq!((backlogs[0].events.len(), backlogs[1].events.len()), (0, 2));
        assert_eq!(store.engine().first_heads(vec![stream.tenant_id], 8).await.unwrap().len(), 8);
    };
    database.assert_bounded_reads("backlogs and first heads", together).await;
    let commitments = move |store: Arc<dyn EventLogStore>| async move {
        assert!(store.last_commitment(stream).await.unwrap().is_some());
        assert!(store.commitment_covering(stream, NEAR_END).await.unwrap().is_some());
        for unanchored_only in [false, true] {
            let page = CommitmentFilter { stream, from: NEAR_END, after: 0, unanchored_only, limit: 50 };
            assert_eq!(store.commitments(page).await.unwrap().len(), 50);
        }
    };
    database.assert_bounded_reads("commitments", commitments).await;
    let corrections = move |store: Arc<dyn EventLogStore>| async move {
        let chain = CommitmentChainQuery { stream, after: 0, corrections_only: true, limit: 50 };
        assert!(store.chain(chain).await.unwrap().is_empty());
    };
    database.assert_bounded_reads("corrections", corrections).await;
    let write = move |store: Arc<dyn EventLogStore>| async move {
        append(&store, vec![signed(Draft { entity_id: "e-1".to_owned(), ..draft(stream) })]).await;
    };
    database.assert_bounded_reads("an append", write).await;
    let commit = move |store: Arc<dyn EventLogStore>| async move {
        let last = store.last_commitment(stream).await.unwrap().unwrap().commitment;
        let next = last.sequence_end + 1;
        let (commitment, _) = build_commitment(&store, stream, next, next, last.new_state_root).await;
        insert(&store, &commitment).await;
        assert!(store.commitment(commitment.batch_id).await.unwrap().is_some());
        assert!(store.commitment_upper_levels(commitment.batch_id).await.unwrap().is_some());
        let chain = CommitmentChainQuery { stream, after: NEAR_END, corrections_only: false, limit: 50 };
        assert_eq!(store.chain(chain).await.unwrap().len(), 50);
    };
    database.assert_bounded_reads("a new commitment, and what a proof reads of it", commit).await;
    let repeat = move |store: Arc<dyn EventLogStore>| async move {
        let command = Draft { command_id: Some(CommandId::random()), ..draft(stream) };
        let event_id = command.event_id;
        let event = signed(command);
        for outcome in ["accepted", "replayed"] {
            assert!(summarize_outcomes(&append(&store, vec![event.clone()]).await)[0].starts_with(outcome));
        }
        assert!(store.event(stream, event_id).await.unwrap().is_some());
    };
    database.assert_bounded_reads("a command, its replay and its event", repeat).await;
    let letters = move |store: Arc<dyn EventLogStore>| async move {
        let of_tenant = DeadLetterFilter { tenant_id: Some(stream.tenant_id), ..DeadLetterFilter::default() };
        let newest = store.list_dead_letters(of_tenant, DeadLetterOrder::Newest(None), 50).await.unwrap();
        assert_eq!(newest.len(), 50);
        let follower = Some("notes".to_owned());
        let status = Some(LetterStatus::Retrying);
        let retried = DeadLetterFilter { follower, status, ..DeadLetterFilter::default() };
        assert!(
            store.list_dead_letters(retried, DeadLetterOrder::Oldest(None), 50).await.unwrap().is_empty()
        );
        let of_another =
            DeadLetterFilter { tenant_id: Some(new_stream().tenant_id), ..DeadLetterFilter::default() };
        assert!(
            store.list_dead_letters(of_another, DeadLetterOrder::Newest(None), 50).await.unwrap().is_empty()
        );
    };
    database.assert_bounded_reads("dead letters", letters).await;
}

pub(crate) async fn diagnosis_cost_is_independent_of_commitment_count(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    append_new_events(&store, stream, 1).await;
    insert(&store, &build_commitment(&store, stream, 1, 1, Hash::ZERO).await.0).await;
    store.close().await;
    drop(store);
    database.fill("ves_commitments", &COMMITMENTS).await;
    let diagnose = |store: Arc<dyn EventLogStore>| async move {
        let streams = store.diagnose(DiagnosisScope::default()).await.unwrap().streams.unwrap();
        assert_eq!(streams[0].committed, u64::from(FILLED_ROWS) + 1);
    };
    database.assert_bounded_reads("a diagnosis", diagnose).await;
}

pub(crate) async fn request_and_follower_costs_ignore_table_size(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let tenant_id = stream.tenant_id;
    let agent_id = AgentId::random();
    let holder = Uuid::new_v4();
    let key_hash = Hash::new([4; 32]);
    let ttl = Duration::from_secs(60);
    let cursor =
        move |sequence_number| CursorRecord { follower: "notes".to_owned(), stream, sequence_number };
    append_new_events(&store, stream, 2).await;
    store.register_agent_key(agent_key(tenant_id, agent_id, 1)).await.unwrap();
    store.put_api_key(ApiKeyRecord { key_hash, ..api_key() }).await.unwrap();
    let quota = TenantSchemaQuota { schemas_max: 1, bytes_max: 10_000 };
    store.insert_schema(schema(tenant_id, "order.placed", 1), quota).await.unwrap();
    store.swap_budget(budget("tenant:a", 1), None, at(0)).await.unwrap();
    store.acquire_lease("notes", holder, ttl, at(0)).await.unwrap();
    store.advance_cursor(cursor(1)).await.unwrap();
    store.close().await;
    drop(store);
    database.fill("api_keys", &[("key_hash", "{hash}")]).await;
    database.fill("agent_keys", &[("agent_id", "{id}")]).await;
    database.fill("event_schemas", &[("id", "{id}"), ("event_type", "event_type || n")]).await;
    database.fill("rate_budgets", &[("name", "name || n")]).await;
    database.fill("leases", &[("name", "name || n")]).await;
    database.fill("follower_cursors", &[("follower", "follower || n")]).await;

    let request = move |store: Arc<dyn EventLogStore>| async move {
        assert!(store.api_key(key_hash).await.unwrap().is_some());
        assert!(store.agent_key(tenant_id, agent_id, 1).await.unwrap().is_some());
        assert!(store.active_schema(tenant_id, "order.placed").await.unwrap().is_some());
        assert!(store.budget("tenant:a").await.unwrap().is_some());
        assert!(store.swap_budget(budget("tenant:a", 2), Some(1), at(1)).await.unwrap());
        assert!(store.swap_budget(budget("tenant:b", 1), None, at(1)).await.unwrap());
    };
    database.assert_bounded_reads("keys, schema and budget of a request", request).await;
    let follow = move |store: Arc<dyn EventLogStore>| async move {
        assert!(store.acquire_lease("notes", holder, ttl, at(1)).await.unwrap().is_some());
        store.advance_cursor(cursor(2)).await.unwrap();
        assert_eq!(store.cursor("notes", stream).await.unwrap(), 2);
        assert_eq!(try_advance_cursors(&store, &[stream]).await, [true]);
    };
    database.assert_bounded_reads("lease and cursor of a follower", follow).await;
}

pub(crate) async fn source_checkpoint_advance_cost_is_independent_of_stream_length(
    database: Arc<TestDatabase>,
) {
    let stream = populate_large_stream(&database).await;
    let advance = move |from: Option<u64>, height: u64, events: u64| SourceCheckpointAdvance {
        source: chain_source(1),
        stream,
        expected: (0, from.map(|from| (from, Hash::ZERO))),
        generation: 0,
        delete_above: None,
        blocks: vec![(height, Hash::ZERO, events)],
        time: SourceWatermarkUpdate::ReadTo(60),
    };
    let store = database.open().await;
    store
        .append_from_source(advance(None, NEAR_END, 0), freshly_verified(Vec::new()), signer(), at(0))
        .await
        .unwrap();
    store.close().await;
    drop(store);
    database.fill("sources", &[("name", "name || n")]).await;
    // A source keeps 1,024 blocks, so the rest belong to other sources.
    let blocks = [
        ("name", "CASE WHEN n < 1024 THEN name ELSE name || n END"),
        ("height", "CASE WHEN n < 1024 THEN height - n ELSE height END"),
    ];
    database.fill("source_blocks", &blocks).await;
    database.fill("source_times", &[("store_id", "{id}")]).await;

    let step = move |store: Arc<dyn EventLogStore>| async move {
        assert!(store.source_checkpoint(&chain_source(1)).await.unwrap().is_some());
        let next = advance(Some(NEAR_END), NEAR_END + 1, 2);
        let batch = freshly_verified(new_events(stream, 2));
        let head = store.append_from_source(next, batch, signer(), at(1)).await.unwrap();
        assert_eq!(head, u64::from(FILLED_ROWS) + 3);
        assert_eq!(source_time(&store.engine(), stream).await.unwrap(), Some(60));
        assert_eq!(store.payloads_removed_through(stream).await.unwrap(), 0);
    };
    database.assert_bounded_reads("a step of a source, and its readers", step).await;
}

pub(crate) async fn session_cost_is_independent_of_session_count(database: Arc<TestDatabase>) {
    let session = |cookie_hash: Hash, seconds: i64| BrowserSessionRecord {
        cookie_hash,
        credential_hash: Hash::ZERO,
        started_at: at(seconds),
        last_used_at: at(seconds),
    };
    let limits = |seconds: i64| SessionLimits { idle_cutoff: at(seconds), sessions_max: 3 };
    let store = database.open().await;
    store.create_browser_session(session(Hash::ZERO, 1), limits(0)).await.unwrap();
    store.close().await;
    drop(store);
    let copies =
        [("cookie_hash", "{hash}"), ("credential_hash", "{hash}"), ("used_at", "used_at + {micros}")];
    database.fill("page_sessions", &copies).await;

    let new_session = session(Hash::new([1; 32]), 60);
    for (call, limits) in
        [("a session among live ones", limits(0)), ("a session among unused ones", limits(30))]
    {
        let visit = move |store: Arc<dyn EventLogStore>| async move {
            store.create_browser_session(new_session, limits).await.unwrap();
            assert_eq!(store.browser_session(new_session.cookie_hash).await.unwrap(), Some(new_session));
            store.touch_browser_session(new_session.cookie_hash, at(120)).await.unwrap();
            store.delete_browser_session(new_session.cookie_hash).await.unwrap();
        };
        database.assert_bounded_reads(call, visit).await;
    }
}

/// PostgreSQL chooses an index based on its estimate of a stream's size.
#[test]
fn append_avoids_stream_scan_with_many_tenants() {
    crate::support::run(TestEngine::Postgres, |database: Arc<TestDatabase>| async move {
        let store = database.open().await;
        let stream = new_stream();
        append_new_events(&store, stream, 1).await;
        store.close().await;
        drop(store);
        let events = [
            ("tenant_id", "CASE n % 200 WHEN 0 THEN tenant_id ELSE md5((n % 200)::text)::uuid END"),
            ("store_id", "CASE n % 200 WHEN 0 THEN store_id ELSE md5((n % 200)::text)::uuid END"),
            ("sequence_number", "sequence_number + n / 200"),
            ("event_id", "{id}"),
            ("entity_id", "{id}::text"),
        ];
        database.fill("ves_events", &events).await;
        let advance_counters =
            format!("UPDATE sequence_counters SET current_sequence = 1 + {FILLED_ROWS} / 200");
        database.execute(&advance_counters).await;
        let appends = move |store: Arc<dyn EventLogStore>| async move {
            let event = |number| signed(Draft { entity_id: format!("new-{number}"), ..draft(stream) });
            let report = append(&store, (0..100).map(event).collect()).await;
            assert_eq!(summarize_outcomes(&report)[99], "accepted 151");
        };
        database.assert_bounded_reads("an append", appends).await;
    });
}
