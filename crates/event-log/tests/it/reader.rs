//! Tests that a tail reader delivers stored and live events as one sequence without gaps or duplicates,
//! however it is woken.
//!
//! The poll interval is one minute in all tests except the one about lost wake-ups.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bowline_event_log::TailReader;
use bowline_store::StoreError;
use bowline_types::StreamId;

use crate::events::{ids, new_events, new_stream};
use crate::support::{TestEventLog, poll_once, within_deadline};

/// The time limit for a wake-up on a busy machine. It is shorter than the poll interval.
const WAKE_UP_SECS_MAX: u64 = 30;

async fn within_wakeup_deadline<T>(what: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(WAKE_UP_SECS_MAX), what).await.expect("it was not woken")
}

/// Returns the sequence numbers of the next `count` events.
async fn take(mut tail: TailReader, count: usize) -> Vec<u64> {
    let mut numbers = Vec::new();
    while numbers.len() < count {
        numbers.push(within_wakeup_deadline(tail.next()).await.unwrap().receipt.sequence_number);
    }
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_joins_history_and_live_events_without_gaps() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let other_stream = new_stream();
    line.append_new_events(stream, 300).await;
    let tails: Vec<_> = [0, 1, 299, 300, 301, 400]
        .map(|from| (from.max(1), line.handle.reader.tail(stream, from)))
        .map(|(from, tail)| (from, tokio::spawn(take(tail, usize::try_from(901 - from).unwrap()))))
        .into();
    for page in 0..40 {
        line.append_new_events(stream, 1 + page % 29).await;
        line.append_new_events(other_stream, 1).await;
    }
    let head = line.handle.reader.head(stream).await.unwrap().unwrap().head;
    line.append_new_events(stream, usize::try_from(900 - head).unwrap()).await;
    for (from, numbers) in tails {
        assert!(numbers.await.unwrap().into_iter().eq(from..=900), "from {from}");
    }
}

#[tokio::test]
async fn a_waiting_tail_is_woken_by_the_write() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let mut tail = line.handle.reader.tail(stream, 1);
    for number in 1..=3 {
        let reads = line.store.reads.load(Ordering::SeqCst);
        let mut next = pin!(tail.next());
        // Poll until the reader has queried the store, found nothing, and is waiting.
        while line.store.reads.load(Ordering::SeqCst) == reads {
            assert!(poll_once(next.as_mut()).await.is_none());
            tokio::task::yield_now().await;
        }
        let events = new_events(stream, 1);
        line.append(events.clone()).await;
        let event = within_wakeup_deadline(next).await.unwrap();
        assert_eq!((event.receipt.sequence_number, event.envelope.event_id), (number, ids(&events)[0]));
    }
}

#[tokio::test]
async fn polling_recovers_from_a_lost_wake_up() {
    let line = TestEventLog::start_with(|config| config.poll_ms = 50).await;
    let stream = new_stream();
    line.store.drops_notifications.store(true, Ordering::SeqCst);
    let mut tail = line.handle.reader.tail(stream, 1);
    let waiting = tokio::spawn(async move { (tail.next().await, tail) });
    let has_read = || line.store.reads.load(Ordering::SeqCst) > 0;
    crate::support::wait_until_eq(true, async || has_read()).await;
    line.append_new_events(stream, 1).await;
    let (first, mut tail) = within_wakeup_deadline(waiting).await.unwrap();
    assert_eq!(first.unwrap().receipt.sequence_number, 1);
    line.append_new_events(stream, 1).await;
    assert_eq!(within_wakeup_deadline(tail.next()).await.unwrap().receipt.sequence_number, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tail_next_is_cancel_safe() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    let mut tail = line.handle.reader.tail(stream, 1);
    let reader = tokio::spawn(async move {
        let mut numbers = Vec::new();
        let mut dropped = 0;
        while numbers.len() < 600 {
            // Cancel at varying points: before, during and after the read.
            match poll_at_most(tail.next(), 1 << (dropped % 12)).await {
                Some(event) => numbers.push(event.unwrap().receipt.sequence_number),
                None => dropped += 1,
            }
        }
        (numbers, dropped)
    });
    grow_slowly(&line, stream).await;
    let (numbers, dropped) = within_deadline(reader).await.unwrap();
    assert!(numbers.into_iter().eq(1..=600));
    assert!(dropped > 0);
}

/// Polls the future at most `polls` times, and drops it if it is still pending.
async fn poll_at_most<T>(future: impl Future<Output = T>, polls: u32) -> Option<T> {
    let mut future = pin!(future);
    for _ in 0..polls {
        if let Some(output) = poll_once(future.as_mut()).await {
            return Some(output);
        }
        tokio::task::yield_now().await;
    }
    None
}

async fn grow_slowly(line: &TestEventLog, stream: StreamId) {
    for _ in 0..120 {
        line.append_new_events(stream, 5).await;
    }
}

#[tokio::test]
async fn failed_read_does_not_advance_the_tail() {
    let line = TestEventLog::start().await;
    let stream = new_stream();
    line.append_new_events(stream, 300).await;
    let mut tail = line.handle.reader.tail(stream, 1);
    let mut failed = false;
    line.store.on_read(move |from| {
        let fail = from > 1 && !std::mem::replace(&mut failed, from > 1);
        fail.then(|| StoreError::Unavailable("for the test".to_owned()))
    });
    let mut numbers = Vec::new();
    let mut errors = 0;
    while numbers.len() < 300 {
        match within_wakeup_deadline(tail.next()).await {
            Ok(event) => numbers.push(event.receipt.sequence_number),
            Err(_) => errors += 1,
        }
    }
    assert!(numbers.into_iter().eq(1..=300));
    assert_eq!(errors, 1);
}
