//! Tests of the group-commit sequencer: which requests share a commit, which ones a failure affects, and the
//! responses of a full queue and a stopping node.
//!
//! The tests block appends before they reach the store until the queue has the desired contents, so every
//! group is deterministic.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bowline_event_log::{AppendError, Config};
use bowline_store::{AppendOutcome, AppendReport, EventStore as _, StoreError};
use bowline_types::{Code, StreamId};
use bowline_ves::{Rejection, VerifiedEvent};
use tokio::task::JoinHandle;

use crate::events::{accepted, at, envelope, ids, new_events, new_stream, verified};
use crate::support::{
    TestEventLog, enqueue, freshly_verified, metric, record_metrics, wait_until_eq, within_deadline,
};

type PendingAppend = JoinHandle<Result<AppendReport, AppendError>>;

/// Blocks the store on an append of one event to `stream`, so that subsequent requests accumulate in the
/// queue.
async fn block_store(line: &TestEventLog, stream: StreamId) -> PendingAppend {
    let appends_before = line.store.append_sizes().len();
    line.store.hold_appends();
    let first = enqueue(&line.handle.appender, new_events(stream, 1)).await;
    line.store.wait_for_appends(appends_before + 1).await;
    first
}

async fn await_append(answer: PendingAppend) -> Result<AppendReport, AppendError> {
    within_deadline(answer).await.unwrap()
}

fn with_limits(pending_events_max: usize, group_events_max: usize) -> impl FnOnce(&mut Config) {
    move |config| {
        config.limits.pending_events_max = pending_events_max;
        config.limits.group_events_max = group_events_max;
    }
}

#[tokio::test]
async fn queued_batches_share_a_commit_with_separate_outcomes() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let other_stream = new_stream();
    let known = verified(envelope(stream));
    let mut other = known.clone();
    other.envelope.agent_signature = envelope(stream).agent_signature;
    let known_receipt = accepted(&line.append(vec![known.clone()]).await)[0].clone();

    let first = block_store(&line, stream).await;
    let batches: Vec<_> = (0..40).map(|_| new_events(stream, 3)).collect();
    let mut pending = Vec::new();
    for batch in &batches[..20] {
        pending.push(enqueue(&line.handle.appender, batch.clone()).await);
    }
    let fresh = verified(envelope(other_stream));
    let mixed = enqueue(&line.handle.appender, vec![known, fresh.clone(), other, fresh]).await;
    for batch in &batches[20..] {
        pending.push(enqueue(&line.handle.appender, batch.clone()).await);
    }
    line.store.release_appends();

    assert_eq!(accepted(&await_append(first).await.unwrap())[0].sequence_number, 2);
    let mut numbers = Vec::new();
    for (batch, report) in batches.iter().zip(pending) {
        let report = await_append(report).await.unwrap();
        let receipts = accepted(&report);
        assert!(receipts.iter().map(|receipt| receipt.event_id).eq(ids(batch)));
        numbers.extend(receipts.iter().map(|receipt| receipt.sequence_number));
        assert_eq!(report.heads, [(stream, 122)].into());
    }
    assert!(numbers.into_iter().eq(3..=122));
    let AppendReport { outcomes, heads } = await_append(mixed).await.unwrap();
    let [AppendOutcome::Replayed(old), AppendOutcome::Accepted(new), AppendOutcome::Rejected(why), last] =
        &outcomes[..]
    else {
        panic!("{outcomes:?}")
    };
    assert_eq!((old, why), (&known_receipt, &Rejection::DuplicateEventId));
    assert_eq!((new.stream, new.sequence_number), (other_stream, 1));
    assert_eq!(last, &AppendOutcome::Replayed(new.clone()));
    // The report contains only the heads of the batch's own streams.
    assert_eq!(heads, [(stream, 122), (other_stream, 1)].into());
    assert_eq!(line.store.append_sizes(), [1, 1, 124]);
}

#[tokio::test]
async fn events_beyond_group_limit_start_the_next_group() {
    let line = TestEventLog::start_with(with_limits(1_000, 10)).await;
    let stream = new_stream();
    let first = block_store(&line, stream).await;
    let mut pending = vec![first];
    for count in [4, 5, 3, 12, 2, 8, 1] {
        pending.push(enqueue(&line.handle.appender, new_events(stream, count)).await);
    }
    line.store.release_appends();
    let mut numbers = Vec::new();
    for report in pending {
        let report = await_append(report).await.unwrap();
        numbers.extend(accepted(&report).iter().map(|receipt| receipt.sequence_number));
    }
    assert!(numbers.into_iter().eq(1..=36));
    // The batches of 4 and 5 leave capacity for only 1 event, so the batch of 3 waits. The first 10 events of
    // the batch of 12 form their own group, and the other 2 join the next batch of 2.
    assert_eq!(line.store.append_sizes(), [1, 9, 3, 10, 4, 9]);
}

/// One group with an unexpected outcome must not cause the outcomes of all later groups to be computed twice.
#[tokio::test]
async fn group_commit_outcomes_are_not_recomputed_after_an_earlier_replay() {
    let line = TestEventLog::start_with(with_limits(1_000, 40)).await;
    let stream = new_stream();
    // The outcomes of the first group are computed when it is written. The fourth group repeats an event of
    // the third.
    let mut pending = vec![block_store(&line, stream).await];
    let mut batches: Vec<_> = (0..8).map(|_| new_events(stream, 40)).collect();
    batches[2][7] = batches[1][7].clone();
    for batch in batches {
        pending.push(enqueue(&line.handle.appender, batch).await);
    }
    line.store.release_appends();
    let mut numbers = Vec::new();
    for report in pending {
        for outcome in await_append(report).await.unwrap().outcomes {
            match outcome {
                AppendOutcome::Accepted(receipt) => numbers.push(receipt.sequence_number),
                AppendOutcome::Replayed(receipt) => assert_eq!(receipt.sequence_number, 49),
                AppendOutcome::Rejected(why) => panic!("{why}"),
            }
        }
    }
    assert!(numbers.into_iter().eq(1..=320));
    assert_eq!(line.store.append_sizes(), [1, 40, 40, 40, 40, 40, 40, 40, 40]);
    assert_eq!(line.store.outdated_appends.load(Ordering::SeqCst), 0);
}

#[tokio::test]
async fn tenants_are_scheduled_round_robin() {
    let line = TestEventLog::start_with(with_limits(1_000, 10)).await;
    let greedy = new_stream();
    let other_stream = new_stream();
    let mut pending = vec![block_store(&line, greedy).await];
    for _ in 0..5 {
        pending.push(enqueue(&line.handle.appender, new_events(greedy, 12)).await);
    }
    pending.push(enqueue(&line.handle.appender, new_events(other_stream, 1)).await);
    line.store.release_appends();
    for report in pending {
        accepted(&await_append(report).await.unwrap());
    }
    // The other tenant's event waits for one group of 10, and shares the next group with the last 2 events
    // of that batch.
    assert_eq!(line.store.append_sizes(), [1, 10, 3, 10, 2, 10, 2, 10, 2, 10, 2]);
}

#[tokio::test]
async fn group_commits_are_larger_when_only_one_tenant_is_writing() {
    for (has_other_tenant, largest) in [(false, 600), (true, 201)] {
        let line = TestEventLog::start().await;
        let stream = new_stream();
        let mut batches: Vec<_> = (0..3).map(|_| new_events(stream, 200)).collect();
        batches.extend(has_other_tenant.then(|| new_events(new_stream(), 1)));
        let mut pending = vec![block_store(&line, stream).await];
        // No batch waits for capacity, so all are queued before the sequencer forms the next group.
        for batch in batches {
            pending.push(enqueue(&line.handle.appender, batch).await);
        }
        line.store.release_appends();
        for report in pending {
            accepted(&await_append(report).await.unwrap());
        }
        let sizes = line.store.append_sizes();
        assert_eq!(sizes.iter().max(), Some(&largest), "{sizes:?}");
    }
}

#[tokio::test]
async fn large_batch_is_split_when_another_tenant_waits() {
    let line = TestEventLog::start_with(with_limits(1_000, 100)).await;
    let greedy = new_stream();
    let other_stream = new_stream();
    let large = new_events(greedy, 110);
    let atomic = new_events(greedy, 100);
    let mut pending = vec![block_store(&line, greedy).await];
    for batch in [large, atomic, new_events(other_stream, 1)] {
        pending.push(enqueue(&line.handle.appender, batch).await);
    }
    line.store.release_appends();
    for report in pending {
        accepted(&await_append(report).await.unwrap());
    }
    let sizes = line.store.append_sizes();
    assert_eq!((&sizes[..2], sizes.last()), (&[1, 16][..], Some(&100)), "{sizes:?}");
}

#[tokio::test]
async fn interrupted_large_batch_reports_written_events() {
    let line = TestEventLog::start_with(with_limits(1_000, 10)).await;
    let stream = new_stream();
    let batch = new_events(stream, 25);
    let last = batch[24].envelope.event_id;
    line.store.on_append(move |ids| ids.contains(&last).then(|| StoreError::Full("by design".to_owned())));
    let error =
        within_deadline(line.handle.appender.append(freshly_verified(batch.clone()))).await.unwrap_err();
    assert_eq!(error.code(), Code::OutcomeUnknown);
    assert!(error.to_string().contains("first 20 events are written"), "{error}");
    // Resending the batch reveals which events were written.
    line.store.on_append(|_| None);
    let report = line.append(batch).await;
    let replayed = report.outcomes.iter().filter(|outcome| matches!(outcome, AppendOutcome::Replayed(_)));
    assert_eq!((replayed.count(), report.outcomes.len(), report.heads[&stream]), (20, 25, 25));
}

#[tokio::test]
async fn poison_request_does_not_fail_its_group() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let poison = new_events(stream, 2);
    let poisonous = poison[1].envelope.event_id;
    line.store.on_append(move |ids| {
        ids.contains(&poisonous).then(|| StoreError::Internal("a poisonous event".to_owned()))
    });
    let first = block_store(&line, stream).await;
    let mut pending = Vec::new();
    for batch in [new_events(stream, 2), new_events(stream, 2), poison.clone(), new_events(stream, 2)] {
        pending.push(enqueue(&line.handle.appender, batch).await);
    }
    line.store.release_appends();
    await_append(first).await.unwrap();
    let mut numbers = Vec::new();
    for (index, report) in pending.into_iter().enumerate() {
        match await_append(report).await {
            Ok(report) => numbers.extend(accepted(&report).iter().map(|receipt| receipt.sequence_number)),
            Err(error) => {
                assert!(matches!(error, AppendError::Store(StoreError::Internal(_))), "{error}");
                assert_eq!(index, 2);
            }
        }
    }
    assert_eq!(numbers, [2, 3, 4, 5, 6, 7]);
    assert_eq!(line.store.append_sizes(), [1, 8, 2, 2, 2, 2]);
    // A request that fails in a group of its own is not retried.
    let refused = within_deadline(line.handle.appender.append(freshly_verified(poison))).await;
    assert!(matches!(refused, Err(AppendError::Store(StoreError::Internal(_)))), "{refused:?}");
    assert_eq!(line.store.append_sizes().len(), 7);
}

#[tokio::test]
async fn append_is_not_retried_if_store_is_unavailable_or_full_or_outcome_unknown() {
    let errors = [StoreError::Unavailable, StoreError::OutcomeUnknown, StoreError::Full]
        .map(|e| e("by design".into()));
    for error in errors {
        let line = TestEventLog::start().await;
        let stream = new_stream();
        let first = block_store(&line, stream).await;
        let batches: Vec<_> = (0..3).map(|_| new_events(stream, 1)).collect();
        let mut pending = Vec::new();
        for batch in &batches {
            pending.push(enqueue(&line.handle.appender, batch.clone()).await);
        }
        let given = error.clone();
        line.store.on_append(move |ids| (ids.len() == 3).then(|| given.clone()));
        line.store.release_appends();
        await_append(first).await.unwrap();
        for report in pending {
            let refused = await_append(report).await.unwrap_err();
            assert_eq!((refused.to_string(), refused.code()), (error.to_string(), error.code()));
        }
        assert_eq!(line.store.append_sizes(), [1, 3]);
        // The event log keeps running, and the same events can be resubmitted.
        for batch in batches {
            accepted(&line.append(batch).await);
        }
    }
}

#[tokio::test]
async fn full_queue_rejects_immediately_and_recovers_capacity() {
    let (metrics, _recording) = record_metrics();
    let pending = || metric(&metrics, "bowline_pending_events").unwrap();
    let line = TestEventLog::start_with(with_limits(10, 4)).await;
    let stream = new_stream();
    let appender = &line.handle.appender;
    for round in 0..3 {
        let first = block_store(&line, stream).await;
        let waiting = enqueue(appender, new_events(stream, 4)).await;
        let given_up = enqueue(appender, new_events(stream, 5)).await;
        assert_eq!(pending(), 10.0);
        let refused =
            within_deadline(appender.append(freshly_verified(new_events(stream, 1)))).await.unwrap_err();
        assert!(matches!(refused, AppendError::Overloaded { pending_max: 10, .. }), "{refused}");
        assert_eq!(refused.code(), Code::ServiceUnavailable);
        // A cancelled caller leaks no capacity, either in the queue or in the metric.
        given_up.abort();
        assert!(given_up.await.unwrap_err().is_cancelled());
        line.store.release_appends();
        await_append(first).await.unwrap();
        await_append(waiting).await.unwrap();
        wait_until_eq(0.0, async || pending()).await;
        // A queued request is written, whether or not its caller waits.
        let head = line.handle.reader.head(stream).await.unwrap().unwrap().head;
        assert_eq!(head, 20 * round + 10);
        // The full capacity is available again, even immediately after a response.
        accepted(&line.append(new_events(stream, 10)).await);
    }
    assert_eq!(metric(&metrics, "bowline_pending_refused_total"), Some(3.0));
}

#[tokio::test]
async fn requests_queued_before_shutdown_are_completed() {
    let line = TestEventLog::start_with(with_limits(1_000, 4)).await;
    let stream = new_stream();
    let first = block_store(&line, stream).await;
    let mut pending = vec![first];
    for _ in 0..5 {
        pending.push(enqueue(&line.handle.appender, new_events(stream, 3)).await);
    }
    line.tasks.shutdown().begin();
    line.store.release_appends();
    for report in pending {
        accepted(&await_append(report).await.unwrap());
    }
    line.stop().await;
    let refused = within_deadline(line.handle.appender.append(freshly_verified(new_events(stream, 1))))
        .await
        .unwrap_err();
    assert!(matches!(refused, AppendError::Draining), "{refused}");
    assert_eq!(refused.code(), Code::ServiceUnavailable);
    assert_eq!(line.store.head(stream).await.unwrap().unwrap().head, 16);
}

#[tokio::test]
async fn shutdown_completes_under_continuous_requests() {
    let line = TestEventLog::start_with(with_limits(1_000, 2)).await;
    let stream = new_stream();
    let appender = line.handle.appender.clone();
    let refused = Arc::new(AtomicBool::new(false));
    let seen = Arc::clone(&refused);
    let first = block_store(&line, stream).await;
    // Queue new requests during every group's write, so that the queue is never empty.
    line.store.on_append(move |_| {
        for _ in 0..2 {
            let mut append = Box::pin(appender.append(freshly_verified(new_events(stream, 2))));
            if let Poll::Ready(Err(AppendError::Draining)) = poll_detached(append.as_mut()) {
                seen.store(true, Ordering::SeqCst);
            }
        }
        None
    });
    line.tasks.shutdown().begin();
    line.store.release_appends();
    await_append(first).await.unwrap();
    line.stop().await;
    assert!(refused.load(Ordering::SeqCst));
}

fn poll_detached<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[tokio::test]
async fn sequencing_time_is_monotonic_within_a_stream() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let mut times = Vec::new();
    for seconds in [0, 10, 5, -3_600, 10, 11] {
        line.clock.set(at(seconds));
        let events: Vec<VerifiedEvent> = new_events(stream, 2);
        times.extend(accepted(&line.append(events).await).iter().map(|receipt| receipt.sequenced_at));
    }
    assert_eq!(times, [0, 0, 10, 10, 10, 10, 10, 10, 10, 10, 11, 11].map(at));
}
