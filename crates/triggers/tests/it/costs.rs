//! Checks that the queries of matching and of tenant requests cost the same regardless of how many triggers
//! other tenants have.
//!
//! Listing the triggers of all tenants is excluded, because only operators do it and it returns their total
//! count.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use bowline_conformance::events::{append_new_events, at, new_stream};
use bowline_conformance::{FILLED_ROWS, TestDatabase, TestEngine};
use bowline_store::EventLogStore;
use bowline_triggers::tables::{
    ConditionStateKey, FollowUpEvent, FollowUpWatch, MatchCommit, ProcessedEvent, PutTriggerOutcome,
    TriggerFilter, TriggerRecord, WatchChanges,
};
use bowline_types::{EventId, StreamId};
use uuid::Uuid;

use crate::events::test_chain_stream;
use crate::tables::{TestTables, count_quota, put, step, trigger};
use crate::watches::{follow_up_event, watch};

fn processed_record(event_id: EventId, sequence_number: u64) -> ProcessedEvent {
    ProcessedEvent {
        event_id,
        sequence_number,
        processed_at: at(0),
        duration_us: 1,
        triggers_matched: 1,
        actions_enqueued: 0,
        problem: None,
    }
}

/// Builds a matching step from position `from` that stores condition state and a processed-event record.
fn step_with_state(stream: StreamId, from: u64, key: &ConditionStateKey, event_id: EventId) -> MatchCommit {
    MatchCommit {
        state: vec![(key.clone(), Some("{}".to_owned()))],
        processed: vec![processed_record(event_id, from + 1)],
        ..step(stream, from, from + 1)
    }
}

pub(crate) async fn match_commit_and_trigger_list_costs_are_independent_of_trigger_count(
    database: Arc<TestDatabase>,
) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    let mut record = trigger(new_stream().tenant_id);
    let events = append_new_events(&store.line, stream, 2).await;
    let first = events[0].event_id;
    let second = events[1].event_id;
    put(&store, &mut record).await;
    let key = ConditionStateKey {
        trigger_id: record.trigger_id,
        condition_id: record.conditions[0].condition_id,
        stream,
        subject: "398".to_owned(),
    };
    store.commit_matches(step_with_state(stream, 0, &key, first), at(0)).await.unwrap();
    store.line.close().await;
    drop(store);
    let triggers = [
        ("trigger_id", "{id}"),
        ("tenant_id", "{id}"),
        ("created_at", "created_at + {micros}"),
        ("revision", "revision + n"),
    ];
    database.fill("triggers", &triggers).await;
    database.fill("trigger_state", &[("trigger_id", "{id}")]).await;
    let marks = [
        ("sequence_number", "sequence_number + 1 + n"),
        ("event_id", "{id}"),
        ("processed_at", "processed_at + {micros}"),
    ];
    database.fill("processed_events", &marks).await;

    let mine = TriggerFilter { tenant_id: Some(record.tenant_id), limit: 50, ..TriggerFilter::default() };
    let request = move |line: Arc<dyn EventLogStore>| async move {
        let store = TestTables::new(line);
        assert_eq!(store.triggers(mine).await.unwrap().1, 1);
        let known = record.revision;
        let changed = TriggerRecord { name: "another".to_owned(), ..record };
        let put = store.put_trigger(changed, Some(known), count_quota(9)).await.unwrap();
        assert!(matches!(put, PutTriggerOutcome::Written(_)), "{put:?}");
        assert_eq!(store.trigger_changes(known, 50).await.unwrap().len(), 50);
    };
    database.assert_bounded_reads("a tenant's request", request).await;
    let matching = move |line: Arc<dyn EventLogStore>| async move {
        let store = TestTables::new(line);
        assert_eq!(store.trigger_state(vec![key.clone()]).await.unwrap().len(), 1);
        store.commit_matches(step_with_state(stream, 1, &key, second), at(1)).await.unwrap();
        assert!(store.processed_event(stream, second).await.unwrap().is_some());
        assert!(store.lagging_tenants(stream).await.unwrap().is_empty());
        assert_eq!(store.purge_processed(at(-1_000), 1_000).await.unwrap(), 0);
    };
    database.assert_bounded_reads("a step of matching", matching).await;
}

pub(crate) async fn match_commit_cost_is_independent_of_other_triggers_watches(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = new_stream();
    let trigger_id = Uuid::new_v4();
    append_new_events(&store.line, stream, 2).await;
    let watch = move || watch(stream, trigger_id, "s-");
    let watching = WatchChanges { opened: vec![watch()], ..WatchChanges::default() };
    store.commit_matches(MatchCommit { watch_changes: watching, ..step(stream, 0, 1) }, at(0)).await.unwrap();
    store.line.close().await;
    drop(store);
    let watches = [
        ("trigger_id", "CASE WHEN n < 200 THEN trigger_id ELSE {id} END"),
        ("occurrence", "{id}"),
        ("subject", "subject || n"),
        ("ends_at", "ends_at + n"),
    ];
    database.fill("event_watches", &watches).await;

    let matching = move |line: Arc<dyn EventLogStore>| async move {
        let store = TestTables::new(line);
        assert_eq!(store.next_watch_deadline(stream).await.unwrap(), Some(600));
        let over = store.expired_watches(stream, 100_000, Vec::new(), 50).await.unwrap();
        assert_eq!(over.len(), 50);
        let watching = WatchChanges {
            opened: (0..20).map(|_| watch()).collect(),
            follow_ups: vec![follow_up_event(stream, trigger_id, "s-1")],
            expired: vec![(trigger_id, over[0].occurrence)],
        };
        let step =
            MatchCommit { watch_changes: watching, retracted: vec![Uuid::new_v4()], ..step(stream, 1, 2) };
        store.commit_matches(step, at(1)).await.unwrap();
        assert_eq!(store.purge_watches(0, 1_000).await.unwrap(), 0);
    };
    database.assert_bounded_reads("a step with watches", matching).await;
}

/// The query planner has no statistics for these watches. On a chain, a watch is kept after its follow-up
/// arrives, because the follow-up may be retracted.
pub(crate) async fn match_commit_cost_is_independent_of_the_triggers_own_watch_count(
    database: Arc<TestDatabase>,
) {
    for stream in [new_stream(), test_chain_stream()] {
        let store = TestTables::open(&database).await;
        let trigger_id = Uuid::new_v4();
        append_new_events(&store.line, stream, 3).await;
        let opened: Vec<_> = (0..FILLED_ROWS).map(|n| watch(stream, trigger_id, &n.to_string())).collect();
        let follows =
            vec![follow_up_event(stream, trigger_id, "7"), follow_up_event(stream, trigger_id, "8")];
        let retracted = vec![follows[0].occurrence, opened[9].occurrence];
        let ended = vec![(trigger_id, opened[10].occurrence), (trigger_id, Uuid::nil())];
        let watching = WatchChanges { opened, ..WatchChanges::default() };
        store
            .commit_matches(MatchCommit { watch_changes: watching, ..step(stream, 0, 1) }, at(0))
            .await
            .unwrap();
        store.line.close().await;
        drop(store);

        let watching = WatchChanges {
            opened: vec![watch(stream, trigger_id, "new")],
            follow_ups: follows,
            expired: ended,
        };
        let matching = move |line: Arc<dyn EventLogStore>| async move {
            let store = TestTables::new(line);
            store
                .commit_matches(MatchCommit { watch_changes: watching, ..step(stream, 1, 2) }, at(1))
                .await
                .unwrap();
            store.commit_matches(MatchCommit { retracted, ..step(stream, 2, 3) }, at(2)).await.unwrap();
        };
        database.assert_bounded_reads("steps with watches", matching).await;

        let store = TestTables::open(&database).await;
        let open = store.expired_watches(stream, 601, Vec::new(), 2 * FILLED_ROWS as usize).await.unwrap();
        let open: HashSet<String> = open.into_iter().map(|watch| watch.subject).collect();
        let gone: Vec<u32> = (0..FILLED_ROWS).filter(|n| !open.contains(&n.to_string())).collect();
        assert_eq!(gone, if stream == test_chain_stream() { vec![8, 9, 10] } else { vec![7, 8, 9, 10] });
        assert!(open.contains("new"));
        store.line.close().await;
    }
}

/// Builds heartbeats of one subject on a chain, one per second. Each is a follow-up for the watches of the
/// last 20 seconds, and opens its own watch.
fn heartbeats(trigger_id: Uuid, seconds: Range<u32>) -> WatchChanges {
    let beat = |second: u32| {
        let sequence_number = second.into();
        let happened_at = i64::from(second);
        let follow = FollowUpEvent {
            sequence_number,
            happened_at,
            ..follow_up_event(test_chain_stream(), trigger_id, "s")
        };
        let occurrence = follow.occurrence;
        let ends_at = happened_at + 20;
        (
            FollowUpWatch {
                occurrence,
                sequence_number,
                happened_at,
                ends_at,
                ..watch(test_chain_stream(), trigger_id, "s")
            },
            follow,
        )
    };
    let (opened, follows) = seconds.map(beat).unzip();
    WatchChanges { opened, follow_ups: follows, expired: Vec::new() }
}

/// The subject's 1,500 watches may be read once, but not once per follow-up or per watch.
pub(crate) async fn subject_watches_are_not_reread_per_follow_up(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    let stream = test_chain_stream();
    let trigger_id = Uuid::new_v4();
    append_new_events(&store.line, stream, 3).await;
    let watching = heartbeats(trigger_id, 1..1_500);
    store.commit_matches(MatchCommit { watch_changes: watching, ..step(stream, 0, 1) }, at(0)).await.unwrap();
    store.line.close().await;
    drop(store);
    // Otherwise PostgreSQL would also count the index entries of dead rows.
    database.execute("VACUUM").await;

    let watching = heartbeats(trigger_id, 1_500..1_510);
    let retracted = watching.follow_ups[5..].iter().map(|follow| follow.occurrence).collect();
    for (call, step, open) in [
        ("answers", MatchCommit { watch_changes: watching, ..step(stream, 1, 2) }, 1_509),
        ("their retraction", MatchCommit { retracted, ..step(stream, 2, 3) }, 1_504),
    ] {
        let matching = move |line: Arc<dyn EventLogStore>| async move {
            let store = TestTables::new(line);
            assert!(store.triggers_at_watch_limit(vec![trigger_id; 2]).await.unwrap().is_empty());
            store.commit_matches(step, at(1)).await.unwrap();
            assert_eq!(store.next_watch_deadline(stream).await.unwrap(), Some(open + 20));
        };
        database.assert_bounded_reads(call, matching).await;
    }
}

/// A deliberately failing step reveals how much work was left for its last transaction.
pub(crate) async fn many_satisfied_watches_end_in_separate_write_transactions(database: Arc<TestDatabase>) {
    let store = TestTables::open(&database).await;
    for stream in [new_stream(), test_chain_stream()] {
        append_new_events(&store.line, stream, 2).await;
        let triggers = [(); 5].map(|()| Uuid::new_v4());
        let opened = triggers.repeat(700).into_iter().map(|id| watch(stream, id, "s")).collect();
        let watching = WatchChanges { opened, ..WatchChanges::default() };
        store
            .commit_matches(MatchCommit { watch_changes: watching, ..step(stream, 0, 1) }, at(0))
            .await
            .unwrap();
        let follows: Vec<FollowUpEvent> =
            triggers[1..].iter().map(|id| follow_up_event(stream, *id, "s")).collect();
        let is_batched = database.engine() == TestEngine::Sqlite && stream != test_chain_stream();
        for (from, left) in [(0, if is_batched { 1_500 } else { 3_500 }), (1, 700)] {
            let watching = WatchChanges { follow_ups: follows.clone(), ..WatchChanges::default() };
            let committed = store
                .commit_matches(MatchCommit { watch_changes: watching, ..step(stream, from, 2) }, at(1))
                .await;
            assert_eq!(committed.is_ok(), from == 1);
            assert_eq!(store.expired_watches(stream, 601, Vec::new(), 9_999).await.unwrap().len(), left);
        }
    }
}

bowline_conformance::conformance! {
    crate::tables::schema();
    costs {
        match_commit_and_trigger_list_costs_are_independent_of_trigger_count,
        match_commit_cost_is_independent_of_other_triggers_watches,
        match_commit_cost_is_independent_of_the_triggers_own_watch_count,
        subject_watches_are_not_reread_per_follow_up,
        many_satisfied_watches_end_in_separate_write_transactions,
    }
}
