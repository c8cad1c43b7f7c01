//! Tests that a projector commits its effects and cursor atomically, wherever a crash occurs. Each test
//! inspects the table and the cursor instead of trusting what the projector reports.

use std::sync::Arc;
use std::time::Duration;

use bowline_conformance::events::{append_new_events, at, new_stream};
use bowline_conformance::{TestDatabase, TestEngine, wait_until_true};
use bowline_projection::{Projection, ProjectionKind, Projector, RebuildError};
use bowline_store::{CursorAdvance, DeadLetterFilter, DeadLetterOrder, EventLogStore, StoreError};
use bowline_types::StreamId;
use uuid::Uuid;

use crate::tally::{
    NAME, RunningProjector, TallyProjection, cursor, open_store, poison_policy, projector, stored_count,
};

pub(crate) async fn effects_and_cursor_commit_atomically(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 1_200).await;
    // Each run is killed after the projection has received a page, either before or after that page commits.
    // A transaction in progress may still commit after the kill, so the values are read once the store has
    // settled. Nothing is running then, so a mismatch between the cursor and the effects would persist.
    let mut reached = 0;
    while reached < 1_200 {
        let tally = TallyProjection::default();
        let run = RunningProjector::start(&store, &tally);
        wait_until_true(async || {
            let has_page = !tally.projected_streams.lock().unwrap().is_empty();
            has_page || cursor(&store, stream).await.unwrap() == 1_200
        })
        .await;
        run.kill().await;
        let moved = wait_until_consistent(&store, stream).await;
        if moved == reached {
            // The kill preceded the commit. Let one run commit a page so that the loop makes progress.
            let run = RunningProjector::start(&store, &TallyProjection::default());
            wait_until_true(async || cursor(&store, stream).await.unwrap() > reached).await;
            run.kill().await;
        }
        reached = wait_until_consistent(&store, stream).await;
    }
    // A new event wakes the projector.
    let run = RunningProjector::start(&store, &TallyProjection::default());
    append_new_events(&store, stream, 3).await;
    wait_until_true(async || stored_count(&store, stream).await == 1_203).await;
    run.stop().await;
    assert_eq!(cursor(&store, stream).await.unwrap(), 1_203);
}

/// Waits until the table's count equals the cursor, then returns the cursor.
async fn wait_until_consistent(store: &Arc<dyn EventLogStore>, stream: StreamId) -> u64 {
    wait_until_true(async || stored_count(store, stream).await == cursor(store, stream).await.unwrap()).await;
    cursor(store, stream).await.unwrap()
}

pub(crate) async fn failing_stream_does_not_block_other_streams(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let good = new_stream();
    let bad = new_stream();
    append_new_events(&store, good, 2).await;
    append_new_events(&store, bad, 2).await;
    let tally = TallyProjection::default();
    tally.failing_streams.lock().unwrap().insert(bad);
    let run = RunningProjector::start(&store, &tally);
    wait_until_true(async || stored_count(&store, good).await == 2).await;
    append_new_events(&store, good, 2).await;
    wait_until_true(async || stored_count(&store, good).await == 4).await;
    assert_eq!((stored_count(&store, bad).await, cursor(&store, bad).await.unwrap()), (0, 0));
    tally.failing_streams.lock().unwrap().clear();
    wait_until_true(async || stored_count(&store, bad).await == 2).await;
    run.stop().await;
}

pub(crate) async fn poison_event_blocks_unless_dead_lettering_is_enabled(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 5).await;
    let tally = TallyProjection::default();
    tally.poison.lock().unwrap().insert(3);
    let run = RunningProjector::start(&store, &tally);
    wait_until_true(async || tally.projected_streams.lock().unwrap().len() > 5).await;
    run.stop().await;
    assert_eq!(cursor(&store, stream).await.unwrap(), 0);

    let run = RunningProjector::spawn(projector(&store, &tally).with_poison_policy(poison_policy()));
    wait_until_true(async || cursor(&store, stream).await.unwrap() == 5).await;
    run.stop().await;
    assert_eq!(stored_count(&store, stream).await, 4);
    let letters =
        store.list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 9).await.unwrap();
    let [letter] = &letters[..] else { panic!("{letters:?}") };
    assert_eq!((letter.letter.follower.as_str(), letter.letter.sequence_number), (NAME, Some(3)));
}

pub(crate) async fn retried_dead_letter_is_projected(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 3).await;
    let tally = TallyProjection::default();
    tally.poison.lock().unwrap().insert(2);
    let run = RunningProjector::spawn(projector(&store, &tally).with_poison_policy(poison_policy()));
    wait_until_true(async || cursor(&store, stream).await.unwrap() == 3).await;
    // The projection may reject the event again.
    let retry = async || {
        let letters = store
            .list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 9)
            .await
            .unwrap();
        let ids = letters.iter().map(|letter| letter.id).collect();
        assert_eq!(store.begin_retries(ids, at(0)).await.unwrap().len(), 1);
    };
    retry().await;
    wait_until_true(async || {
        let letters = store
            .list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 9)
            .await
            .unwrap();
        letters.first().is_some_and(|letter| letter.retry_count == 1)
    })
    .await;
    assert_eq!(stored_count(&store, stream).await, 2);
    tally.poison.lock().unwrap().clear();
    retry().await;
    wait_until_true(async || stored_count(&store, stream).await == 3).await;
    wait_until_true(async || {
        store
            .list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 9)
            .await
            .unwrap()
            .is_empty()
    })
    .await;
    run.stop().await;
}

pub(crate) async fn projector_without_the_lease_cannot_write(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 2).await;
    let ttl = Duration::from_secs(60);
    let lease =
        store.acquire_lease("projection/tally", Uuid::from_u128(1), ttl, at(0)).await.unwrap().unwrap();
    store.release_lease(&lease).await.unwrap();
    let mut tally = TallyProjection::default();
    let events = store.read(bowline_store::ReadQuery::from(stream, 1, 9)).await.unwrap().events;
    let effects = tally.project(stream, &events).await.unwrap();
    let engine = store.engine();
    let late = engine.transact(move |tx| {
        Box::pin(async move {
            tx.hold_lease(&lease).await?;
            tx.move_cursor(&CursorAdvance { follower: NAME, stream, from: 0, to: 2 }).await?;
            effects(tx).await
        })
    });
    assert!(matches!(late.await, Err(StoreError::LeaseLost(_))));
    assert_eq!((stored_count(&store, stream).await, cursor(&store, stream).await.unwrap()), (0, 0));
}

pub(crate) async fn projection_writes_roll_back_if_cursor_is_not_at_the_expected_position(
    database: Arc<TestDatabase>,
) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 3).await;
    let step = |from, to, write: bool| {
        let store = Arc::clone(&store);
        let mut tally = TallyProjection::default();
        async move {
            let events =
                store.read(bowline_store::ReadQuery::from(stream, from + 1, 9)).await.unwrap().events;
            let effects = tally.project(stream, &events).await.unwrap();
            let engine = store.engine();
            let moved = engine.transact(move |tx| {
                Box::pin(async move {
                    // The effects are written first here, so a rejected cursor move must roll them back.
                    effects(tx).await?;
                    tx.move_cursor(&CursorAdvance { follower: NAME, stream, from, to }).await?;
                    if write { Ok(()) } else { Err(StoreError::Internal("by design".to_owned()).into()) }
                })
            });
            moved.await
        }
    };
    assert!(matches!(step(1, 3, true).await, Err(StoreError::CursorMoved { at: 0, expected: 1 })));
    assert!(matches!(step(0, 3, false).await, Err(StoreError::Internal(_))));
    assert_eq!((stored_count(&store, stream).await, cursor(&store, stream).await.unwrap()), (0, 0));
    step(0, 3, true).await.unwrap();
    assert!(matches!(step(0, 3, true).await, Err(StoreError::CursorMoved { at: 3, expected: 0 })));
    assert_eq!((stored_count(&store, stream).await, cursor(&store, stream).await.unwrap()), (3, 3));
}

pub(crate) async fn rebuild_replays_the_event_log(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 4).await;
    let tally = TallyProjection::default();
    let run = RunningProjector::start(&store, &tally);
    wait_until_true(async || stored_count(&store, stream).await == 4).await;
    database.execute("UPDATE tally SET events = 99").await;
    Projector::rebuild(store.as_ref(), &tally).await.unwrap();
    wait_until_true(async || stored_count(&store, stream).await == 4).await;
    run.stop().await;
    assert_eq!(cursor(&store, stream).await.unwrap(), 4);
}

pub(crate) async fn non_rebuildable_projection_rejects_a_rebuild(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let original = TallyProjection { is_original: true, ..TallyProjection::default() };
    assert!(matches!(original.kind(), ProjectionKind::Original));
    let refused = Projector::rebuild(store.as_ref(), &original).await.unwrap_err();
    assert!(matches!(refused, RebuildError::Original(_)) && refused.to_string().contains("`tally`"));
}

pub(crate) async fn streams_are_projected_round_robin(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let long = new_stream();
    let short = new_stream();
    append_new_events(&store, long, 1_700).await;
    append_new_events(&store, short, 1).await;
    let tally = TallyProjection::default();
    let run = RunningProjector::start(&store, &tally);
    wait_until_true(async || {
        stored_count(&store, long).await == 1_700 && stored_count(&store, short).await == 1
    })
    .await;
    run.stop().await;
    let projected_streams = tally.projected_streams.lock().unwrap().clone();
    let database = projected_streams.iter().position(|stream| *stream == short).unwrap();
    assert!(database <= 1, "the short stream waited for {database} pages of the long one");
}

pub(crate) async fn prefetched_page_commits_once_and_rebuild_discards_it(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 1_200).await;
    let tally = TallyProjection { supports_prefetch: true, ..TallyProjection::default() };
    let mut projector = projector(&store, &tally);
    let lease = store.acquire_lease("ahead", Uuid::from_u128(1), Duration::from_secs(60), at(0));
    let lease = lease.await.unwrap().unwrap();
    let pages = || tally.projected_streams.lock().unwrap().len();
    assert_eq!((projector.run_pass(&lease).await.unwrap(), pages()), (700, 2));
    Projector::rebuild(store.as_ref(), &tally).await.unwrap();
    for (left, projected) in [(700, 4), (200, 5), (0, 5)] {
        assert_eq!((projector.run_pass(&lease).await.unwrap(), pages()), (left, projected));
        assert_eq!(stored_count(&store, stream).await, 1_200 - left);
    }
    assert_eq!(*tally.resets.lock().unwrap(), [0, 2]);
}

pub(crate) async fn sequence_gap_fails_without_advancing_the_cursor(database: Arc<TestDatabase>) {
    let store = open_store(&database).await;
    let stream = new_stream();
    append_new_events(&store, stream, 3).await;
    database
        .execute(match database.engine() {
            TestEngine::Sqlite => "DELETE FROM ves_events WHERE position & ((1 << 40) - 1) = 2",
            TestEngine::Postgres => "DELETE FROM ves_events WHERE sequence_number = 2",
        })
        .await;
    let tally = TallyProjection::default();
    let mut projector = projector(&store, &tally);
    let lease = store
        .acquire_lease("gap", Uuid::from_u128(1), Duration::from_secs(60), at(0))
        .await
        .unwrap()
        .unwrap();
    let failed = projector.run_pass(&lease).await.unwrap_err().to_string();
    assert!(failed.contains("gap after 1: the next event is 3"), "{failed}");
    assert_eq!((stored_count(&store, stream).await, cursor(&store, stream).await.unwrap()), (0, 0));
}
