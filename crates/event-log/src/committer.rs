//! Creates automatic commitments when a stream has a given number of uncommitted events, or when the oldest
//! of them reaches a given age. It works as a reconciler: on every wake-up and on a timer, it creates the
//! commitments that are due.
//!
//! Between full listings, it tracks the streams that have uncommitted events and queries the store only for
//! other streams that have grown. The cost of a pass therefore depends on the pending work, not on the number
//! of streams. Each pass handles only a few streams per tenant, so a tenant with thousands of due streams
//! delays another tenant's commitment by no more than those few.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, FailureStreak, ShutdownSignal, background};
use bowline_store::{
    CommitmentFilter, CommitmentOrigin, EventLogStore, ReadQuery, StoreError, StreamGrowthBuffer, StreamHead,
};
use bowline_types::{StreamId, TenantId, Timestamp};
use metrics::{counter, gauge};
use tokio::time::Instant;

use crate::commitments::{CommitError, CommitRange, CommitmentService};
use crate::config::{AutoCommit, CommitmentPolicy};
use crate::metrics::{FOLLOWER_ERRORS, FOLLOWER_LAG};

/// The committer's name among the followers in the metrics.
pub(crate) const FOLLOWER: &str = "commitments";

/// The minimum pause between passes. Every append causes a wake-up, so this lets appends accumulate.
const PASS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Time between two measurements of the lag when automatic commitments are off.
const LAG_PERIOD: Duration = Duration::from_secs(5);

/// The number of poll intervals between full listings of the streams. A listing picks up missed wake-ups and
/// commitments that clients have created.
const POLLS_PER_LISTING: u32 = 30;

/// The maximum number of heads that a pass reads individually. Beyond that, one listing is cheaper.
const HEADS_READ_MAX: usize = 256;

/// The maximum number of streams per tenant for which a pass queries the store. If more remain, the next pass
/// starts immediately.
const STREAMS_PER_TENANT_PER_PASS: usize = 16;

/// A stream with uncommitted events, as far as the committer knows.
#[derive(Debug, Clone, Copy)]
struct UncommittedStream {
    head: StreamHead,
    /// When the oldest uncommitted event was sequenced, or `None` if that has not been read yet.
    oldest_uncommitted_at: Option<Timestamp>,
    /// Whether the stream is left to its client to commit. The next listing resets this.
    is_client_committed: bool,
}

impl UncommittedStream {
    fn new(head: StreamHead) -> Self {
        Self { head, oldest_uncommitted_at: None, is_client_committed: false }
    }

    fn uncommitted(&self) -> u64 {
        self.head.head.saturating_sub(self.head.committed)
    }

    /// Updates the head. If there has been a commitment, clears `since`, because the oldest uncommitted event
    /// has changed.
    fn update_head(&mut self, head: StreamHead) {
        let since = if self.head.committed == head.committed { self.oldest_uncommitted_at } else { None };
        *self = Self { head, oldest_uncommitted_at: since, ..*self };
    }
}

/// The streams with uncommitted events.
#[derive(Debug)]
struct UncommittedStreams {
    grown: StreamGrowthBuffer,
    /// When all streams were last listed, or `None` if a new listing is needed.
    listed_at: Option<Instant>,
    /// An ordered map, so that identical runs make identical store calls.
    streams: BTreeMap<StreamId, UncommittedStream>,
    /// For each tenant that the last pass did not finish, the stream at which the next pass resumes.
    unfinished: BTreeMap<TenantId, StreamId>,
}

/// The outcome of a pass.
#[derive(Debug, Default)]
struct CommitterPassOutcome {
    /// Whether at least one stream was reconciled without an error.
    has_progressed: bool,
    /// The last error of the pass.
    failure: Option<CommitError>,
}

/// The automatic committer.
#[derive(Debug)]
pub(crate) struct AutoCommitter {
    pub(crate) policy: CommitmentPolicy,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) commitments: CommitmentService,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) poll: Duration,
}

impl AutoCommitter {
    /// Makes the commitments that are due and reports the uncommitted events, until the shutdown begins.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), crate::Error> {
        let idle = !self.policy.auto.is_on();
        let (pause, wait) =
            if idle { (LAG_PERIOD, Duration::ZERO) } else { (self.poll.min(PASS_INTERVAL_MIN), self.poll) };
        let mut grown = self.store.tail().watch_any();
        let mut pending = UncommittedStreams {
            grown: self.store.tail().grown_streams(),
            listed_at: None,
            streams: BTreeMap::new(),
            unfinished: BTreeMap::new(),
        };
        gauge!(FOLLOWER_LAG, "follower" => FOLLOWER).set(0.0);
        counter!(FOLLOWER_ERRORS, "follower" => FOLLOWER).absolute(0);
        let mut failures = FailureStreak::new(FOLLOWER);
        while !shutdown.has_begun() {
            grown.borrow_and_update();
            let CommitterPassOutcome { has_progressed, failure } = self.activate(&mut pending).await;
            counter!(FOLLOWER_ERRORS, "follower" => FOLLOWER).increment(u64::from(failure.is_some()));
            failures.record(failure.is_some());
            if has_progressed && !pending.unfinished.is_empty() {
                continue;
            }
            if let Some(error) = failure {
                tracing::warn!(component = "line", %error, "Automatic commitment failed; retrying");
            }
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                () = shutdown.begun() => break,
            }
            tokio::select! {
                _ = tokio::time::timeout(wait, grown.changed()) => {}
                () = shutdown.begun() => {}
            }
        }
        Ok(())
    }

    async fn activate(&self, pending: &mut UncommittedStreams) -> CommitterPassOutcome {
        if let Err(error) = self.refresh_streams(pending).await {
            // The set of grown streams has been consumed, so force a full listing.
            pending.listed_at = None;
            return CommitterPassOutcome { has_progressed: false, failure: Some(error.into()) };
        }
        let mut pass = CommitterPassOutcome::default();
        let begin = std::mem::take(&mut pending.unfinished);
        let mut streams_per_tenant = BTreeMap::<TenantId, usize>::new();
        for (id, stream) in &mut pending.streams {
            if begin.get(&id.tenant_id).is_some_and(|first| id < first) || !self.may_be_due(stream) {
                continue;
            }
            let streams = streams_per_tenant.entry(id.tenant_id).or_default();
            if *streams == STREAMS_PER_TENANT_PER_PASS {
                pending.unfinished.entry(id.tenant_id).or_insert(*id);
                continue;
            }
            *streams += 1;
            // One stream's failure must not delay the others.
            match self.reconcile(stream).await {
                Ok(()) => pass.has_progressed = true,
                Err(error) => pass.failure = Some(error),
            }
        }
        pending.streams.retain(|_, stream| stream.uncommitted() > 0);
        let lag: u64 = pending.streams.values().map(UncommittedStream::uncommitted).sum();
        gauge!(FOLLOWER_LAG, "follower" => FOLLOWER).set(lag as f64);
        pass
    }

    /// Updates the set of streams that have uncommitted events.
    async fn refresh_streams(&self, pending: &mut UncommittedStreams) -> Result<(), StoreError> {
        let is_fresh = pending.listed_at.is_some_and(|at| at.elapsed() < self.poll * POLLS_PER_LISTING);
        let grown = match pending.grown.take() {
            Some(grown) if is_fresh => grown,
            _ => return self.relist_streams(pending).await,
        };
        let mut unknown = Vec::new();
        for (stream, head) in grown {
            match pending.streams.get_mut(&stream) {
                Some(known) => known.head.head = known.head.head.max(head),
                None => unknown.push(stream),
            }
        }
        if unknown.len() > HEADS_READ_MAX {
            return self.relist_streams(pending).await;
        }
        for stream in unknown {
            if let Some(head) = self.store.head(stream).await? {
                pending.streams.insert(stream, UncommittedStream::new(head));
            }
        }
        Ok(())
    }

    async fn relist_streams(&self, pending: &mut UncommittedStreams) -> Result<(), StoreError> {
        // A noisy neighbour can make the listing very long, so the listing runs as background work while
        // there is one. Creating commitments serves all tenants and does not yield.
        background::move_task(self.store.background().has_noisy_tenant()).await;
        let listed = self.read_all_heads(pending).await;
        background::move_task(false).await;
        listed
    }

    async fn read_all_heads(&self, pending: &mut UncommittedStreams) -> Result<(), StoreError> {
        let heads = self.store.streams().await?;
        pending.listed_at = Some(Instant::now());
        let known = std::mem::take(&mut pending.streams);
        for head in heads.into_iter().filter(|head| head.head > head.committed) {
            let mut stream = UncommittedStream::new(head);
            if let Some(before) = known.get(&head.stream) {
                stream.oldest_uncommitted_at =
                    if before.head.committed == head.committed { before.oldest_uncommitted_at } else { None };
            }
            pending.streams.insert(head.stream, stream);
        }
        Ok(())
    }

    /// Commits the stream if it is due, and records what remains uncommitted.
    async fn reconcile(&self, pending: &mut UncommittedStream) -> Result<(), CommitError> {
        if !self.is_due(pending).await? {
            return Ok(());
        }
        // A client or another process may have committed it meanwhile.
        let stream = pending.head.stream;
        if let Some(head) = self.store.head(stream).await? {
            pending.update_head(head);
        }
        if !self.is_due(pending).await? {
            return Ok(());
        }
        if !self.is_auto_committed(stream).await? {
            pending.is_client_committed = true;
            return Ok(());
        }
        match self.commitments.commit(stream, CommitRange::default(), CommitmentOrigin::Automatic).await {
            Ok(record) => {
                pending.update_head(StreamHead { committed: record.commitment.sequence_end, ..pending.head });
                Ok(())
            }
            // Another process committed first, and its commitment is just as good.
            Err(CommitError::NothingToCommit { .. } | CommitError::Raced) => {
                if let Some(head) = self.store.head(stream).await? {
                    pending.update_head(head);
                }
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    async fn is_due(&self, pending: &mut UncommittedStream) -> Result<bool, CommitError> {
        let uncommitted = pending.uncommitted();
        if uncommitted == 0 || uncommitted >= self.policy.events.max(1) {
            return Ok(uncommitted > 0);
        }
        let since = match pending.oldest_uncommitted_at {
            Some(since) => since,
            None => {
                let head = &pending.head;
                let oldest = self.store.read(ReadQuery::from(head.stream, head.committed + 1, 1)).await?;
                let since = oldest.events.first().map_or(head.updated_at, |event| event.receipt.sequenced_at);
                *pending.oldest_uncommitted_at.insert(since)
            }
        };
        Ok(self.is_old(since))
    }

    /// Whether the stream is due, or a store read is needed to find out.
    fn may_be_due(&self, pending: &UncommittedStream) -> bool {
        let is_ripe = pending.uncommitted() >= self.policy.events
            || pending.oldest_uncommitted_at.is_none_or(|since| self.is_old(since));
        self.policy.auto.is_on() && !pending.is_client_committed && is_ripe
    }

    fn is_old(&self, since: Timestamp) -> bool {
        let age_micros = i64::try_from(self.policy.age_secs.saturating_mul(1_000_000)).unwrap_or(i64::MAX);
        self.clock.now().micros().saturating_sub(since.micros()) >= age_micros
    }

    /// Whether this node commits the stream automatically. Unless the policy is `AutoCommit::All`, a stream
    /// whose first or last commitment was created by a client is left to that client.
    async fn is_auto_committed(&self, stream: StreamId) -> Result<bool, CommitError> {
        if self.policy.auto == AutoCommit::All {
            return Ok(true);
        }
        let last = self.store.last_commitment(stream).await?;
        let first = self
            .store
            .commitments(CommitmentFilter { stream, from: 0, after: 0, unanchored_only: false, limit: 1 })
            .await?;
        Ok(last.iter().chain(&first).all(|record| record.origin != CommitmentOrigin::Client))
    }
}
