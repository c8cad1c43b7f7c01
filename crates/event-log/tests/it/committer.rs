//! Tests of automatic commitments: when they are created, and which streams never get them.
//!
//! Before asserting that nothing happened, a test waits for two committer passes that list all streams,
//! because a pass's effects are complete only when the next one begins.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bowline_event_log::AutoCommit;
use bowline_store::CommitmentOrigin::{self, Automatic, Client};
use bowline_types::{StoreId, StreamId};

use crate::events::{at, new_stream, two_streams};
use crate::support::{TestEventLog, wait_until_eq};

/// The minimum interval between listings of all streams, which is thirty polls.
const LISTING_PERIOD: Duration = Duration::from_millis(600);

/// Starts an event log whose committer polls every 20 ms.
async fn start(auto: AutoCommit, events: u64, age_secs: u64) -> TestEventLog {
    TestEventLog::start_with(|config| {
        config.poll_ms = 20;
        config.commitments.auto = auto;
        config.commitments.events = events;
        config.commitments.age_secs = age_secs;
    })
    .await
}

async fn wait_for_two_passes(line: &TestEventLog) {
    let passes = line.store.listings.load(Ordering::SeqCst);
    wait_until_eq(true, async || line.store.listings.load(Ordering::SeqCst) >= passes + 2).await;
}

/// Returns the committed ranges with their origins.
async fn chain(line: &TestEventLog, stream: StreamId) -> Vec<(u64, u64, CommitmentOrigin)> {
    let chain = line.chain(stream).await;
    chain.iter().map(|r| (r.commitment.sequence_start, r.commitment.sequence_end, r.origin)).collect()
}

#[tokio::test]
async fn reaching_event_threshold_triggers_a_commitment() {
    let line = start(AutoCommit::Unclaimed, 5, 3_600).await;
    let stream = new_stream();
    line.append_new_events(stream, 4).await;
    wait_for_two_passes(&line).await;
    assert_eq!(chain(&line, stream).await, []);
    line.append_new_events(stream, 2).await;
    wait_until_eq(vec![(1, 6, Automatic)], async || chain(&line, stream).await).await;
    line.append_new_events(stream, 4).await;
    wait_for_two_passes(&line).await;
    assert_eq!(chain(&line, stream).await.len(), 1);
    line.append_new_events(stream, 1).await;
    wait_until_eq(vec![(1, 6, Automatic), (7, 11, Automatic)], async || chain(&line, stream).await).await;
}

#[tokio::test]
async fn oldest_event_is_committed_at_the_age_limit() {
    let line = start(AutoCommit::Unclaimed, 1_000, 60).await;
    let stream = new_stream();
    line.append_new_events(stream, 1).await;
    // A newer event must not delay the commitment of an older one.
    line.clock.set(at(59));
    line.append_new_events(stream, 1).await;
    wait_for_two_passes(&line).await;
    assert_eq!(chain(&line, stream).await, []);
    line.clock.set(at(60));
    wait_until_eq(vec![(1, 2, Automatic)], async || chain(&line, stream).await).await;

    // Elapsed time has no effect while nothing is uncommitted. The next event's age counts from its own
    // timestamp.
    line.clock.set(at(1_000));
    wait_for_two_passes(&line).await;
    line.append_new_events(stream, 1).await;
    line.clock.set(at(1_059));
    wait_for_two_passes(&line).await;
    assert_eq!(chain(&line, stream).await.len(), 1);
    line.clock.set(at(1_060));
    wait_until_eq(vec![(1, 2, Automatic), (3, 3, Automatic)], async || chain(&line, stream).await).await;
}

#[tokio::test]
async fn disabled_committer_creates_no_commitments() {
    let line = start(AutoCommit::Off, 1, 0).await;
    let stream = new_stream();
    line.append_new_events(stream, 5).await;
    line.stop().await;
    assert_eq!(chain(&line, stream).await, []);
}

#[tokio::test]
async fn client_committed_stream_is_not_committed_automatically() {
    let line = start(AutoCommit::Unclaimed, 5, 60).await;
    let claimed = new_stream();
    let unclaimed = new_stream();
    let taken_over = new_stream();
    for stream in [claimed, taken_over] {
        line.append_new_events(stream, 2).await;
    }
    line.commit(claimed, 1, 2).await;
    for stream in [unclaimed, taken_over] {
        line.append_new_events(stream, 5).await;
    }
    wait_until_eq(vec![(1, 5, Automatic)], async || chain(&line, unclaimed).await).await;
    wait_until_eq(vec![(1, 7, Automatic)], async || chain(&line, taken_over).await).await;
    line.append_new_events(taken_over, 1).await;
    line.commit(taken_over, 8, 8).await;
    for stream in [claimed, taken_over] {
        line.append_new_events(stream, 9).await;
    }
    line.clock.set(at(3_600));
    wait_for_two_passes(&line).await;
    assert_eq!(chain(&line, claimed).await, [(1, 2, Client)]);
    assert_eq!(chain(&line, taken_over).await, [(1, 7, Automatic), (8, 8, Client)]);
}

#[tokio::test]
async fn mode_all_also_commits_client_committed_streams() {
    let line = start(AutoCommit::All, 5, 3_600).await;
    let stream = new_stream();
    line.append_new_events(stream, 3).await;
    line.commit(stream, 1, 2).await;
    line.append_new_events(stream, 4).await;
    wait_until_eq(vec![(1, 2, Client), (3, 7, Automatic)], async || chain(&line, stream).await).await;
}

#[tokio::test]
async fn failing_stream_does_not_block_other_streams() {
    let line = start(AutoCommit::Unclaimed, 1, 3_600).await;
    // Streams are visited in order, so the failing one comes first.
    let [bad, good] = two_streams();
    *line.store.unreadable_leaves_stream.lock().unwrap() = Some(bad);
    line.append_new_events(bad, 3).await;
    line.append_new_events(good, 2).await;
    wait_until_eq(vec![(1, 2, Automatic)], async || chain(&line, good).await).await;
    assert_eq!(chain(&line, bad).await, []);
    *line.store.unreadable_leaves_stream.lock().unwrap() = None;
    wait_until_eq(vec![(1, 3, Automatic)], async || chain(&line, bad).await).await;
}

#[tokio::test]
async fn new_event_does_not_list_all_streams() {
    let began = Instant::now();
    let line = start(AutoCommit::Unclaimed, 1, 3_600).await;
    let stream = new_stream();
    for commitments in 1..=20 {
        line.append_new_events(stream, 1).await;
        wait_until_eq(commitments, async || chain(&line, stream).await.len()).await;
    }
    let listings = line.store.listings.load(Ordering::SeqCst) as u128;
    let listings_max = 1 + began.elapsed().as_millis() / LISTING_PERIOD.as_millis();
    assert!(listings <= listings_max, "{listings} listings, {listings_max} at most");
}

#[tokio::test]
async fn tenant_with_many_streams_does_not_starve_others() {
    const STREAMS: usize = 100;
    let line = start(AutoCommit::Unclaimed, 1_000, 60).await;
    let [first, other] = two_streams();
    for _ in 0..STREAMS {
        line.append_new_events(StreamId::new(first.tenant_id, StoreId::random()), 1).await;
    }
    line.append_new_events(other, 1).await;
    // Wait until the committer knows each stream's age, and then make all of them due at once.
    wait_until_eq(true, async || line.store.reads.load(Ordering::SeqCst) > STREAMS).await;
    line.clock.set(at(60));
    wait_until_eq(STREAMS + 1, async || line.store.leaves_read.lock().unwrap().len()).await;
    let before = line.store.leaves_read.lock().unwrap().iter().position(|stream| *stream == other).unwrap();
    assert!(before <= 16, "{before}");
}
