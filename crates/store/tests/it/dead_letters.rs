//! Tests that dead letters are deduplicated, filtered, bounded, retried and swept.
//!
//! Each test runs on both engines and uses only the store traits.

use std::sync::Arc;

use bowline_store::{
    DeadLetter, DeadLetterCursor, DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits,
    DeadLetterOrder, DeadLetterRetryOutcome, DeadLetterSweepCounts, DeadLetterSweepCutoffs, EventLogStore,
    LetterReason, LetterStatus, NewDeadLetter,
};
use bowline_types::{EventId, LetterId, StoreId, StreamId};

use crate::support::TestDatabase;
use bowline_conformance::events::{append, at, new_events, new_stream};

pub(crate) const LIMITS: DeadLetterLimits = DeadLetterLimits {
    stream_max: 100,
    tenant_max: 200,
    tenant_min: 0,
    total_max: 200,
    bytes_max: 1 << 20,
    retries_max: 3,
};

pub(crate) fn new_dead_letter(stream: StreamId, n: u64) -> NewDeadLetter {
    NewDeadLetter {
        event_id: EventId::random(),
        stream,
        event_type: "order.placed".to_owned(),
        reason: LetterReason::VersionConflict,
        error_message: format!("error {n}"),
        follower: String::new(),
        sequence_number: None,
        payload: format!(r#"{{"n": {n}, "text": "ä"}}"#),
        metadata: r#"{"agent_key_id": 1}"#.to_owned(),
    }
}

async fn insert(
    store: &Arc<dyn EventLogStore>,
    letters: &[NewDeadLetter],
    second: i64,
) -> DeadLetterInsertCounts {
    store.insert_dead_letters(letters.to_vec(), LIMITS, at(second)).await.unwrap()
}

async fn list_all(store: &Arc<dyn EventLogStore>) -> Vec<DeadLetter> {
    store.list_dead_letters(DeadLetterFilter::default(), DeadLetterOrder::Oldest(None), 1_000).await.unwrap()
}

async fn status(store: &Arc<dyn EventLogStore>, id: LetterId) -> Option<(LetterStatus, u32)> {
    store.dead_letter(id).await.unwrap().map(|letter| (letter.status, letter.retry_count))
}

pub(crate) async fn repeated_dead_letter_updates_the_existing_one(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let first = new_dead_letter(stream, 1);
    let kept =
        |kept, again, refused| DeadLetterInsertCounts { inserted: kept, repeated: again, dropped: refused };
    assert_eq!(insert(&store, std::slice::from_ref(&first), 1).await, kept(1, 0, 0));
    let mut changed = NewDeadLetter { error_message: "later".to_owned(), ..first.clone() };
    changed.reason = LetterReason::SchemaValidation;
    changed.payload = "{\"n\":2}".to_owned();
    // Duplicates within a batch are merged, and the last one wins.
    assert_eq!(insert(&store, &[first.clone(), changed.clone()], 2).await, kept(0, 1, 0));
    let of_a_follower =
        NewDeadLetter { follower: "notes".to_owned(), sequence_number: Some(7), ..first.clone() };
    let elsewhere = NewDeadLetter { stream: new_stream(), ..first.clone() };
    assert_eq!(insert(&store, &[of_a_follower.clone(), elsewhere.clone()], 3).await, kept(2, 0, 0));
    store.close().await;

    let store = database.open().await;
    let found = list_all(&store).await;
    assert_eq!(found.len(), 3);
    assert_eq!(found[0].letter, changed);
    assert_eq!((found[0].seen_count, found[0].created_at, found[0].last_seen_at), (3, at(1), at(2)));
    assert_eq!((found[0].status, found[0].retry_count, found[0].max_retries), (LetterStatus::Pending, 0, 3));
    let others: Vec<&NewDeadLetter> = found[1..].iter().map(|letter| &letter.letter).collect();
    assert!(others.contains(&&of_a_follower) && others.contains(&&elsewhere), "{others:?}");
    assert_eq!(store.dead_letter(found[0].id).await.unwrap().as_ref(), Some(&found[0]));
    assert_eq!(store.delete_dead_letters(vec![found[0].id, LetterId::random()]).await.unwrap(), 1);
    assert!(store.dead_letter(found[0].id).await.unwrap().is_none());
}

pub(crate) async fn dead_letters_are_filtered_and_paged(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let sibling = StreamId::new(stream.tenant_id, StoreId::random());
    let streams = [stream, sibling, new_stream()];
    for n in 0..30 {
        let mut one = new_dead_letter(streams[n as usize % 3], n);
        if n % 2 == 0 {
            one.reason = LetterReason::SchemaValidation;
        }
        // Groups of three share a timestamp.
        insert(&store, &[one], n as i64 / 3).await;
    }
    let query = async |filter: DeadLetterFilter| {
        let found =
            store.list_dead_letters(filter.clone(), DeadLetterOrder::Newest(None), 100).await.unwrap();
        assert_eq!(store.count_dead_letters(filter).await.unwrap(), found.len() as u64);
        found
    };
    let of = DeadLetterFilter { tenant_id: Some(stream.tenant_id), ..DeadLetterFilter::default() };
    assert_eq!(query(DeadLetterFilter::default()).await.len(), 30);
    assert_eq!(query(of.clone()).await.len(), 20);
    let only = DeadLetterFilter { store_ids: vec![sibling.store_id], ..of.clone() };
    assert!(query(only.clone()).await.iter().all(|letter| letter.letter.stream == sibling));
    assert_eq!(query(only.clone()).await.len(), 10);
    let both = DeadLetterFilter { store_ids: vec![sibling.store_id, stream.store_id], ..of };
    assert_eq!(query(both).await.len(), 20);
    let reason = DeadLetterFilter { reason: Some(LetterReason::SchemaValidation), ..only };
    assert_eq!(query(reason).await.len(), 5);
    let failed = DeadLetterFilter { status: Some(LetterStatus::Failed), ..DeadLetterFilter::default() };
    assert!(query(failed).await.is_empty());
    let ours = DeadLetterFilter { follower: Some(String::new()), ..DeadLetterFilter::default() };
    assert_eq!(query(ours).await.len(), 30);

    for newest in [true, false] {
        let mut seen = Vec::new();
        let mut mark = None;
        loop {
            let order = if newest { DeadLetterOrder::Newest(mark) } else { DeadLetterOrder::Oldest(mark) };
            let page = store.list_dead_letters(DeadLetterFilter::default(), order, 7).await.unwrap();
            mark = page.last().map(|last| DeadLetterCursor { created_at: last.created_at, id: last.id });
            seen.extend(page.iter().map(|letter| (letter.created_at, letter.id)));
            if page.len() < 7 {
                break;
            }
        }
        let mut sorted = seen.clone();
        sorted.sort();
        if newest {
            sorted.reverse();
        }
        sorted.dedup();
        assert_eq!((seen.len(), &seen), (30, &sorted));
    }
    let mut tally = store.dead_letter_counts_by_status().await.unwrap();
    tally.sort_by_key(|(_, reason, _)| reason.as_str());
    let pending = LetterStatus::Pending;
    assert_eq!(
        tally,
        [(pending, LetterReason::SchemaValidation, 15), (pending, LetterReason::VersionConflict, 15)]
    );
}

pub(crate) async fn dead_letters_respect_capacity_limits(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let other = new_stream();
    let limits = DeadLetterLimits { stream_max: 3, total_max: 5, ..LIMITS };
    let keep = async |limits: DeadLetterLimits, stream: StreamId, count: u64| {
        let letters: Vec<_> = (0..count).map(|n| new_dead_letter(stream, n)).collect();
        let kept = store.insert_dead_letters(letters, limits, at(5)).await.unwrap();
        (kept.inserted, kept.dropped)
    };
    assert_eq!(keep(limits, stream, 4).await, (3, 1));
    assert_eq!(keep(limits, other, 4).await, (2, 2));
    // An existing dead letter is updated even when there is no capacity for new ones.
    let known = list_all(&store).await.swap_remove(0);
    let again = store.insert_dead_letters(vec![known.letter.clone()], limits, at(6)).await.unwrap();
    assert_eq!((again.repeated, again.dropped), (1, 0));
    // Resolved dead letters are evicted to free capacity, but only as many as needed.
    database.execute("UPDATE dead_letter_events SET status = 'resolved'").await;
    assert_eq!(keep(limits, other, 1).await, (1, 0));
    assert_eq!(list_all(&store).await.len(), 5);
    let bytes = DeadLetterLimits { bytes_max: 60, ..LIMITS };
    let fresh = new_stream();
    database.execute("DELETE FROM dead_letter_events").await;
    let (kept, refused) = keep(bytes, fresh, 5).await;
    assert!(kept > 0 && refused > 0, "{kept} {refused}");
}

pub(crate) async fn one_tenant_cannot_exhaust_dead_letter_capacity(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let limits = DeadLetterLimits { stream_max: 10, tenant_max: 20, tenant_min: 2, total_max: 40, ..LIMITS };
    let keep = async |streams: &[StreamId], count: u64| {
        let letters = streams.iter().flat_map(|stream| (0..count).map(|n| new_dead_letter(*stream, n)));
        let kept = store.insert_dead_letters(letters.collect(), limits, at(5)).await.unwrap();
        (kept.inserted, kept.dropped)
    };
    let of_one = || {
        let tenant_id = new_stream().tenant_id;
        (0..9).map(|_| StreamId::new(tenant_id, StoreId::random())).collect::<Vec<_>>()
    };
    // One tenant cannot exceed its quota, however many streams it has. Two tenants reach the total limit.
    assert_eq!(keep(&of_one(), 9).await, (20, 61));
    let second = of_one();
    assert_eq!(keep(&second, 9).await, (20, 61));
    // A tenant with few dead letters still gets its guaranteed minimum, by count and by bytes.
    let modest = new_stream();
    assert_eq!(keep(&[modest], 3).await, (2, 1));
    let large = NewDeadLetter { payload: "x".repeat(60 << 10), ..new_dead_letter(new_stream(), 1) };
    assert_eq!(store.insert_dead_letters(vec![large], limits, at(5)).await.unwrap().dropped, 1);
    // A tenant's own resolved dead letters are evicted for its new ones.
    database
        .execute("UPDATE dead_letter_events SET status = 'resolved' WHERE event_type = 'order.placed'")
        .await;
    assert_eq!(keep(&second[..1], 5).await, (5, 0));
}

pub(crate) async fn retry_outcome_updates_dead_letter_status(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    insert(&store, &[new_dead_letter(stream, 1), new_dead_letter(stream, 2)], 1).await;
    let ids: Vec<LetterId> = list_all(&store).await.iter().map(|letter| letter.id).collect();
    let started = store.begin_retries(ids.clone(), at(2)).await.unwrap();
    assert_eq!(started.iter().map(|letter| letter.id).collect::<Vec<_>>(), ids);
    assert!(started.iter().all(|letter| letter.last_retry_at == Some(at(2))));
    // A second retry skips the dead letters that the first one holds.
    assert!(store.begin_retries(ids.clone(), at(3)).await.unwrap().is_empty());

    let refused = || DeadLetterRetryOutcome::Refused(LetterReason::SchemaValidation, "again".to_owned());
    store.end_retries(vec![(ids[0], DeadLetterRetryOutcome::Taken), (ids[1], refused())]).await.unwrap();
    assert_eq!(status(&store, ids[0]).await, None);
    assert_eq!(status(&store, ids[1]).await, Some((LetterStatus::Pending, 1)));
    let left = store.dead_letter(ids[1]).await.unwrap().unwrap().letter;
    assert_eq!((left.reason, left.error_message.as_str()), (LetterReason::SchemaValidation, "again"));

    for (end, expected) in [
        (DeadLetterRetryOutcome::Undone, (LetterStatus::Pending, 1)),
        (refused(), (LetterStatus::Pending, 2)),
        (refused(), (LetterStatus::Failed, 3)),
        (DeadLetterRetryOutcome::Undone, (LetterStatus::Failed, 3)),
    ] {
        assert_eq!(store.begin_retries(vec![ids[1]], at(4)).await.unwrap().len(), 1);
        assert_eq!(status(&store, ids[1]).await.unwrap().0, LetterStatus::Retrying);
        store.end_retries(vec![(ids[1], end)]).await.unwrap();
        assert_eq!(status(&store, ids[1]).await, Some(expected));
    }
}

pub(crate) async fn sweep_resolves_accepted_and_deletes_expired_dead_letters(database: Arc<TestDatabase>) {
    let store = database.open().await;
    let stream = new_stream();
    let events = new_events(stream, 3);
    let of = |n: usize| NewDeadLetter {
        event_id: events[n].envelope.event_id,
        ..new_dead_letter(stream, n as u64)
    };
    let aside = NewDeadLetter { follower: "notes".to_owned(), ..of(0) };
    let elsewhere = NewDeadLetter { stream: new_stream(), ..of(0) };
    insert(&store, &[of(0), aside, elsewhere, of(1), new_dead_letter(stream, 9)], 100).await;
    append(&store, vec![events[0].clone(), events[2].clone()]).await;
    let ages = |now, kept, resolved, retried| DeadLetterSweepCutoffs {
        now: at(now),
        expired_before: at(kept),
        resolved_expired_before: at(resolved),
        abandoned_before: at(retried),
    };
    let swept = store.sweep_dead_letters(ages(200, 0, 0, 0)).await.unwrap();
    assert_eq!(swept, DeadLetterSweepCounts { resolved: 1, expired: 0, interrupted: 0 });
    let resolved: Vec<DeadLetter> =
        list_all(&store).await.into_iter().filter(|letter| letter.status == LetterStatus::Resolved).collect();
    assert_eq!(resolved.len(), 1);
    assert_eq!((&resolved[0].letter, resolved[0].last_seen_at), (&of(0), at(200)));
    assert!(store.begin_retries(vec![resolved[0].id], at(200)).await.unwrap().is_empty());

    // An interrupted retry is reset, except a follower's, which may take a long time.
    let ids: Vec<LetterId> = list_all(&store).await.iter().map(|letter| letter.id).collect();
    assert_eq!(store.begin_retries(ids, at(210)).await.unwrap().len(), 4);
    let swept = store.sweep_dead_letters(ages(300, 0, 0, 211)).await.unwrap();
    assert_eq!(swept, DeadLetterSweepCounts { resolved: 0, expired: 0, interrupted: 3 });
    let retrying = DeadLetterFilter { status: Some(LetterStatus::Retrying), ..DeadLetterFilter::default() };
    assert_eq!(store.count_dead_letters(retrying).await.unwrap(), 1);

    let swept = store.sweep_dead_letters(ages(400, 0, 201, 0)).await.unwrap();
    assert_eq!((swept.expired, list_all(&store).await.len()), (1, 4));
    let swept = store.sweep_dead_letters(ages(500, 101, 0, 0)).await.unwrap();
    assert_eq!((swept.expired, list_all(&store).await.len()), (4, 0));
}
