//! The group-commit sequencer: one transaction writes the waiting requests, so that they share one `fsync`.
//!
//! While one batch is being written, the next one accumulates and its receipts are signed. Batches therefore
//! grow under load, and an idle node writes a single event immediately. The number of queued events is
//! bounded, and a tenant that exceeds its share gets a retryable error. This module guards invariant 1: no
//! caller sees a sequence number before it is durable.

use std::collections::HashSet;
use std::slice::from_ref;
use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::{Clock, ShutdownSignal};
use bowline_store::{AppendOutcome, AppendReport, EventLogStore, PreparedBatch, StoreError, VerifiedBatch};
use bowline_types::{Code, StreamId};
use bowline_ves::{Rejection, VerifiedEvent};
use metrics::{counter, histogram};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use crate::metrics::{
    APPEND_WAIT_SECONDS, EVENTS_REPLAYED, EVENTS_SEQUENCED, PENDING_REJECTED, count_rejection,
};
use crate::queue::{self, CommitEnqueueError, CommitQueueReceiver, CommitQueueSender, DequeuedRequest};
use crate::replays::{self, EventIdentity};
use crate::signer::SharedSigner;

/// How many events of a large batch are written at a time while another tenant is appending. With their
/// receipts, they take about a millisecond of the writer's time.
const SHARED_PART_EVENTS_MAX: usize = 16;

/// The maximum number of events in a group while another tenant is appending. It is also the backlog at which
/// the next group is prepared during a write. A tenant that has the writer to itself gets larger groups if
/// the writer falls behind, because their events share an `fsync` and index pages.
const SHARED_GROUP_EVENTS_MAX: usize = 256;

/// Why a batch was not appended.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AppendError {
    /// Too many events are waiting to be committed, for this tenant or in total. Nothing was written.
    #[error(
        "the tenant has used its share of the commit queue of {pending_max} events; try again in {retry_after_secs} s"
    )]
    Overloaded {
        /// The limit for all tenants.
        pending_max: usize,
        /// Seconds until the queue is likely to have free capacity.
        retry_after_secs: u64,
    },
    /// The node is shutting down. Nothing was written.
    #[error("the node is draining")]
    Draining,
    /// The store returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl AppendError {
    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::Overloaded { .. } | Self::Draining => Code::ServiceUnavailable,
            Self::Store(error) => error.code(),
        }
    }
}

/// Appends verified events; cheap to clone.
#[derive(Debug, Clone)]
pub struct EventAppender {
    queue: CommitQueueSender<AppendRequest>,
    store: Arc<dyn EventLogStore>,
    group_events_max: usize,
}

struct AppendRequest {
    events: Vec<VerifiedEvent>,
    keys_epoch: u64,
    /// The results for the parts of this batch that have already been written.
    written: Option<AppendReport>,
    reply: oneshot::Sender<Result<AppendReport, StoreError>>,
    queued_at: Instant,
}

impl EventAppender {
    /// The size of the largest batch that is always written atomically.
    pub fn atomic_events_max(&self) -> usize {
        self.group_events_max.min(SHARED_GROUP_EVENTS_MAX)
    }

    /// Appends a batch in order and returns once it is durable. A batch larger than
    /// [`Self::atomic_events_max`] may be written in several commits.
    ///
    /// # Errors
    /// See [`AppendError`]. Unless the outcome is unknown or the archive is unavailable, nothing was written.
    pub async fn append(&self, batch: VerifiedBatch) -> Result<AppendReport, AppendError> {
        let VerifiedBatch { events, keys_epoch } = batch;
        let Some(first) = events.first() else { return Ok(AppendReport::default()) };
        let tenant_id = first.envelope.stream.tenant_id;
        let count = events.len();
        let identities: Vec<_> = events.iter().map(EventIdentity::from_event).collect();
        let (reply, answer) = oneshot::channel();
        let request = AppendRequest { events, keys_epoch, written: None, reply, queued_at: Instant::now() };
        self.queue.push(tenant_id, count, request).map_err(|refused| match refused {
            CommitEnqueueError::Closed => AppendError::Draining,
            CommitEnqueueError::Full => {
                counter!(PENDING_REJECTED).increment(count as u64);
                AppendError::Overloaded { pending_max: self.queue.events_max(), retry_after_secs: 1 }
            }
        })?;
        let mut report = answer.await.map_err(|_| AppendError::Draining)??;
        replays::resolve_archived_replays(self.store.as_ref(), &identities, &mut report.outcomes).await?;
        Ok(report)
    }
}

/// The task that writes queued requests to the store.
#[derive(Debug)]
pub(crate) struct GroupCommitSequencer {
    requests: CommitQueueReceiver<AppendRequest>,
    writer: GroupWriter,
    group_events_max: usize,
}

impl std::fmt::Debug for AppendRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Request").field("events", &self.events.len()).finish_non_exhaustive()
    }
}

pub(crate) fn build(
    store: Arc<dyn EventLogStore>,
    signer: SharedSigner,
    clock: Arc<dyn Clock>,
    pending_max: usize,
    group_events_max: usize,
) -> (EventAppender, GroupCommitSequencer) {
    let (queue, receiver) = queue::queue(pending_max, store.background().clone());
    let appender = EventAppender { queue, store: Arc::clone(&store), group_events_max };
    (
        appender,
        GroupCommitSequencer {
            requests: receiver,
            writer: GroupWriter { store, signer, clock },
            group_events_max,
        },
    )
}

impl GroupCommitSequencer {
    /// Serves requests until shutdown begins, then drains those already queued. The next group is assigned
    /// its sequence numbers and receipts while the previous one is being written.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), crate::Error> {
        let mut under_way = InFlightGroupWrite::default();
        while let Some(first) = self.next_group_leader(&mut under_way, &shutdown).await {
            if let Some(count) = self.next_part_size(&first) {
                self.write_part(first, count, &mut under_way).await;
                continue;
            }
            let mut group = self.writer.prepare_group(self.gather_group(first)).await;
            under_way.wait_until_written().await;
            group.prepared = self.writer.reprepare_if_outdated(group.prepared).await;
            let writer = self.writer.clone();
            under_way.0 = Some(bowline_runtime::spawn(async move { writer.commit(group).await }));
        }
        under_way.wait_until_written().await;
        Ok(())
    }

    /// Returns the first request of the next group, or `None` once the queue is closed and empty. While a
    /// write is in flight, the next group starts only if many events or requests are waiting. Otherwise
    /// requests accumulate, so that small ones share a commit.
    async fn next_group_leader(
        &self,
        under_way: &mut InFlightGroupWrite,
        shutdown: &ShutdownSignal,
    ) -> Option<DequeuedRequest<AppendRequest>> {
        loop {
            // Under load the queue is never empty, so the signal is checked before every group. Requests
            // queued before the signal are still served, and later ones fail with `Draining`.
            if shutdown.has_begun() {
                self.requests.close();
            }
            tokio::select! {
                biased;
                () = under_way.wait_until_written() => {}
                () = self.requests.wait_for_threshold(self.shared_events_max()) => {}
            }
            tokio::select! {
                biased;
                queued = self.requests.next() => return queued,
                () = shutdown.begun(), if !self.requests.is_closed() => {}
            }
        }
    }

    fn shared_events_max(&self) -> usize {
        self.group_events_max.min(SHARED_GROUP_EVENTS_MAX)
    }

    /// Builds a group from `first` and the requests scheduled after it, up to the group size limit.
    fn gather_group(&self, first: DequeuedRequest<AppendRequest>) -> Vec<DequeuedRequest<AppendRequest>> {
        let mut events = first.request.events.len();
        let events_max = match self.requests.has_other_active_tenant(&first) {
            true => self.shared_events_max(),
            false => self.group_events_max,
        };
        let mut group = vec![first];
        // The remainder of a partly written request joins the group only if it fits in one small part.
        let joins =
            |next: &AppendRequest| next.written.is_none() || next.events.len() <= SHARED_PART_EVENTS_MAX;
        while let Some(next) = self.requests.next_if(events_max.saturating_sub(events), joins) {
            events += next.request.events.len();
            group.push(next);
        }
        group
    }

    /// Returns the size of the next part of a request that is written in parts, or `None` if all its
    /// remaining events can be written at once.
    fn next_part_size(&self, dequeued: &DequeuedRequest<AppendRequest>) -> Option<usize> {
        let count = dequeued.request.events.len();
        let is_large = count > self.shared_events_max() || dequeued.request.written.is_some();
        let part = match is_large && self.requests.has_other_active_tenant(dequeued) {
            true => self.group_events_max.min(SHARED_PART_EVENTS_MAX),
            false => self.group_events_max,
        };
        (count > part).then_some(part)
    }

    /// Writes the first events of a large request and requeues the rest until the tenant is scheduled again,
    /// so that no event of another tenant waits for more than one group.
    async fn write_part(
        &self,
        mut dequeued: DequeuedRequest<AppendRequest>,
        count_max: usize,
        under_way: &mut InFlightGroupWrite,
    ) {
        let events = dequeued.request.events.drain(..count_max).collect();
        let prepared = self.writer.prepare(events, dequeued.request.keys_epoch).await;
        under_way.wait_until_written().await;
        let prepared = self.writer.reprepare_if_outdated(prepared).await;
        match self.writer.write(prepared, from_ref(&dequeued)).await {
            Ok(report) => {
                record_outcome_metrics(&report);
                let written = dequeued.request.written.get_or_insert_default();
                written.outcomes.extend(report.outcomes);
                written.heads.extend(report.heads);
                let events_left = dequeued.request.events.len();
                self.requests.requeue(dequeued, events_left);
            }
            Err(error) => {
                if !error.is_known_outage() {
                    tracing::warn!(component = "line", %error, "Commit of a part of a batch failed");
                }
                respond(dequeued, Err(error));
            }
        }
    }
}

/// The task of the group write that is in flight, if any.
#[derive(Debug, Default)]
struct InFlightGroupWrite(Option<JoinHandle<()>>);

impl InFlightGroupWrite {
    /// Waits until the group has been written and its callers have been sent their results.
    async fn wait_until_written(&mut self) {
        let Some(writing) = &mut self.0 else { return };
        let ended = writing.await;
        self.0 = None;
        // Propagate a panic, so that it stops the sequencer as if the write had run inline.
        if let Err(error) = ended
            && let Ok(panic) = error.try_into_panic()
        {
            std::panic::resume_unwind(panic);
        }
    }
}

/// Requests that share a commit.
struct CommitGroup {
    requests: Vec<DequeuedRequest<AppendRequest>>,
    shares: Vec<RequestAppendReportScope>,
    prepared: PreparedBatch,
}

/// Prepares groups and writes them; cheap to clone.
#[derive(Debug, Clone)]
struct GroupWriter {
    store: Arc<dyn EventLogStore>,
    signer: SharedSigner,
    clock: Arc<dyn Clock>,
}

impl GroupWriter {
    async fn prepare(&self, events: Vec<VerifiedEvent>, keys_epoch: u64) -> PreparedBatch {
        let batch = VerifiedBatch { events, keys_epoch };
        self.store.prepare(batch, self.signer.current(), self.clock.now()).await
    }

    /// Prepares the batch again if earlier batches did not have the expected outcome. The next batch is
    /// prepared while this one is being written, and depends on its result.
    async fn reprepare_if_outdated(&self, prepared: PreparedBatch) -> PreparedBatch {
        if !prepared.is_outdated() {
            return prepared;
        }
        let VerifiedBatch { events, keys_epoch } = prepared.into_batch();
        self.prepare(events, keys_epoch).await
    }

    async fn prepare_group(&self, mut requests: Vec<DequeuedRequest<AppendRequest>>) -> CommitGroup {
        let shares = requests
            .iter()
            .map(|dequeued| RequestAppendReportScope::for_events(&dequeued.request.events))
            .collect();
        let mut events =
            Vec::with_capacity(requests.iter().map(|dequeued| dequeued.request.events.len()).sum());
        requests.iter_mut().for_each(|dequeued| events.extend(std::mem::take(&mut dequeued.request.events)));
        // The group uses the oldest key epoch among its requests.
        let keys_epoch =
            requests.iter().map(|dequeued| dequeued.request.keys_epoch).min().unwrap_or_default();
        CommitGroup { prepared: self.prepare(events, keys_epoch).await, requests, shares }
    }

    /// Writes the batch for these requests and records the duration, which is used to throttle tenants that
    /// write in bulk.
    async fn write(
        &self,
        prepared: PreparedBatch,
        requests: &[DequeuedRequest<AppendRequest>],
    ) -> Result<AppendReport, StoreError> {
        let began = Instant::now();
        let is_small = prepared.events().len() <= SHARED_PART_EVENTS_MAX;
        let written = self.store.write(prepared).await;
        let bulk_count = requests.iter().filter(|dequeued| dequeued.is_bulk_writer()).count();
        // Only small groups count as small writes. Otherwise a flood of requests just below the bulk
        // threshold could monopolize the writer.
        if is_small && bulk_count < requests.len() {
            self.store.background().record_small_write(began.elapsed());
        }
        if bulk_count > 0 {
            self.store.background().record_bulk_write(began.elapsed());
        }
        written
    }

    async fn commit(&self, CommitGroup { requests: group_requests, shares, prepared }: CommitGroup) {
        let events = Arc::clone(prepared.events());
        let error = match self.write(prepared, &group_requests).await {
            Ok(report) => return respond_to_each(group_requests, shares, report),
            Err(error) => error,
        };
        let may_be_of_one = matches!(error, StoreError::Internal(_) | StoreError::KeysChanged { .. });
        if may_be_of_one && group_requests.len() > 1 {
            if let StoreError::Internal(problem) = &error {
                tracing::error!(component = "line", %problem, requests = group_requests.len(), "Group commit failed, trying each request alone");
            }
            return self.commit_each(group_requests, shares, &events).await;
        }
        if !error.is_known_outage() && !matches!(error, StoreError::KeysChanged { .. }) {
            tracing::warn!(component = "line", %error, requests = group_requests.len(), "Group commit failed");
        }
        group_requests.into_iter().for_each(|dequeued| respond(dequeued, Err(error.clone())));
    }

    /// Writes each request separately, so that none fails because of another request in its group.
    async fn commit_each(
        &self,
        requests: Vec<DequeuedRequest<AppendRequest>>,
        shares: Vec<RequestAppendReportScope>,
        events: &[VerifiedEvent],
    ) {
        let mut next = 0;
        for (dequeued, share) in requests.into_iter().zip(shares) {
            let own = events[next..next + share.events].to_vec();
            next += share.events;
            let prepared = self.prepare(own, dequeued.request.keys_epoch).await;
            let alone = self.write(prepared, from_ref(&dequeued)).await;
            respond(dequeued, alone);
        }
    }
}

/// One request's part of its group's report.
struct RequestAppendReportScope {
    events: usize,
    streams: HashSet<StreamId>,
}

impl RequestAppendReportScope {
    fn for_events(events: &[VerifiedEvent]) -> Self {
        Self { events: events.len(), streams: events.iter().map(|event| event.envelope.stream).collect() }
    }
}

fn respond_to_each(
    group: Vec<DequeuedRequest<AppendRequest>>,
    shares: Vec<RequestAppendReportScope>,
    report: AppendReport,
) {
    let AppendReport { outcomes, heads } = report;
    let mut outcomes = outcomes.into_iter();
    for (dequeued, share) in group.into_iter().zip(shares) {
        let outcomes: Vec<AppendOutcome> = outcomes.by_ref().take(share.events).collect();
        let named = share.streams.into_iter();
        let heads = named.filter_map(|stream| heads.get(&stream).map(|head| (stream, *head))).collect();
        respond(dequeued, Ok(AppendReport { outcomes, heads }));
    }
}

fn respond(dequeued: DequeuedRequest<AppendRequest>, result: Result<AppendReport, StoreError>) {
    let DequeuedRequest { request, reservation } = dequeued;
    if let Ok(report) = &result {
        record_outcome_metrics(report);
        histogram!(APPEND_WAIT_SECONDS).record(request.queued_at.elapsed());
    }
    let result = match request.written {
        None => result,
        Some(written) => merge_partial_results(written, result),
    };
    // Release the queue capacity before replying, because the caller may send again as soon as it has the
    // response.
    drop(reservation);
    // The client may have disconnected, which does not affect the commit.
    drop(request.reply.send(result));
}

/// Combines the results of a batch's earlier parts with the result of the remainder. If the remainder failed,
/// the batch is partly written and the error is `OutcomeUnknown`.
fn merge_partial_results(
    mut written: AppendReport,
    remainder: Result<AppendReport, StoreError>,
) -> Result<AppendReport, StoreError> {
    match remainder {
        Ok(report) => {
            written.outcomes.extend(report.outcomes);
            written.heads.extend(report.heads);
            Ok(written)
        }
        Err(error) => {
            let count = written.outcomes.len();
            let problem =
                format!("the batch's first {count} events are written, and the others are not: {error}");
            Err(StoreError::OutcomeUnknown(problem))
        }
    }
}

fn record_outcome_metrics(report: &AppendReport) {
    let mut accepted = 0;
    let mut replayed = 0;
    for outcome in &report.outcomes {
        match outcome {
            AppendOutcome::Accepted(_) => accepted += 1,
            AppendOutcome::Replayed(_) => replayed += 1,
            // The `replays` module counts these, once it has determined whether each is a replay of an
            // archived event.
            AppendOutcome::Rejected(Rejection::DuplicateEventId) => {}
            AppendOutcome::Rejected(rejection) => count_rejection(rejection),
        }
    }
    counter!(EVENTS_SEQUENCED).increment(accepted);
    if replayed > 0 {
        counter!(EVENTS_REPLAYED).increment(replayed);
    }
}
