//! Drives one projection over all streams, one page and one transaction at a time.
//!
//! The cursor advances in the same transaction as the effects, only from the start of the page, and only
//! under the lease. If two processes project the same page, one of the transactions is rejected. Streams are
//! processed round-robin, one page each, and a failing stream does not delay the others. Between polls, only
//! streams with new events are examined. When a single stream lags by several pages, its next page is
//! projected while the previous one commits.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use ::metrics::{counter, gauge};
use bowline_runtime::{Clock, FailureStreak, ShutdownSignal, async_trait};
use bowline_store::{
    CursorAdvance, CursorLag, DeadLetter, DeadLetterRetryOutcome, EventLogStore, Lease, LetterReason,
    ReadQuery, StoreError, StoredEvent,
};
use bowline_types::StreamId;
use tokio::time::Instant;
use uuid::Uuid;

use crate::contract::{Projection, ProjectionEffects, ProjectionError, ProjectionKind, effects};
use crate::dead_letters::{self, PoisonEventPolicy};
use crate::leader::{LeaderElection, LeaderTask};
use crate::metrics::{ERRORS, LAG, declare};

/// The maximum number of events in a page.
const PAGE_EVENTS: usize = 500;

/// The payload limit of a page, in bytes. The event that exceeds it is the last one included.
const PAGE_BYTES: usize = 4 << 20;

/// The maximum number of streams returned by one lag query.
const STREAMS_MAX: usize = 1_000;

/// The maximum number of changed streams to query individually. Above this, one query for all streams is
/// cheaper.
const INDIVIDUAL_QUERIES_MAX: usize = 256;

/// The poll interval and lease duration of a projector.
#[derive(Debug, Clone, Copy)]
pub struct ProjectorSettings {
    /// How often the event log is polled when no notification arrives.
    pub poll: Duration,
    /// How long the lease lasts without a renewal.
    pub lease_ttl: Duration,
}

/// The error returned for a projection that cannot be rebuilt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the projection `{0}` contains data that is not in the event log, so it can't be rebuilt; restore it from a backup"
)]
pub struct NotRebuildableError(pub &'static str);

/// The reason that a rebuild could not start.
#[derive(Debug, thiserror::Error)]
pub enum RebuildError {
    /// The tables hold data that is not in the event log.
    #[error(transparent)]
    Original(#[from] NotRebuildableError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// The effects of the events after `from`, up to `to`.
struct ProjectedPage {
    stream: StreamId,
    from: u64,
    to: u64,
    /// Never locked. The mutex only makes the projector `Sync`, which the effects are not.
    effects: Mutex<ProjectionEffects>,
}

impl fmt::Debug for ProjectedPage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ProjectedPage({}, {}..={})", self.stream, self.from + 1, self.to)
    }
}

/// Drives one projection.
#[derive(Debug)]
pub struct Projector<P> {
    projection: P,
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    settings: ProjectorSettings,
    poison_policy: Option<PoisonEventPolicy>,
    /// Streams with events that the last pass did not reach.
    unfinished: BTreeSet<StreamId>,
    /// The next page, which was projected while the previous one was committing.
    prefetched: Option<ProjectedPage>,
}

impl<P: Projection> Projector<P> {
    /// Creates a projector over all events in `store`.
    pub fn new(
        projection: P,
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        settings: ProjectorSettings,
    ) -> Self {
        declare(projection.name());
        Self {
            projection,
            store,
            clock,
            settings,
            poison_policy: None,
            unfinished: BTreeSet::new(),
            prefetched: None,
        }
    }

    /// Dead-letters events that the projection permanently rejects, instead of blocking on them.
    #[must_use]
    pub fn with_poison_policy(self, policy: PoisonEventPolicy) -> Self {
        Self { poison_policy: Some(policy), ..self }
    }

    /// Resets the projection's cursors (see [`ProjectionKind::Rebuildable`]). The running projector then replays the
    /// event log from the beginning.
    ///
    /// # Errors
    /// Fails without changing anything if the tables are not rebuildable or the store fails.
    pub async fn rebuild(store: &dyn EventLogStore, projection: &P) -> Result<(), RebuildError> {
        let name = projection.name();
        let ProjectionKind::Rebuildable(clear) = projection.kind() else {
            return Err(NotRebuildableError(name).into());
        };
        let clear = clear();
        let engine = store.engine();
        let forget = engine.transact(move |tx| {
            Box::pin(async move {
                tx.delete_cursors(name).await?;
                clear(tx).await
            })
        });
        Ok(forget.await?)
    }

    /// Projects until the shutdown begins.
    pub async fn run(mut self, shutdown: ShutdownSignal) {
        let lease = format!("projection/{}", self.projection.name());
        let store = Arc::clone(&self.store);
        let clock = Arc::clone(&self.clock);
        LeaderElection::new(store, clock, lease, Uuid::new_v4(), self.settings.lease_ttl)
            .run(&mut self, &shutdown)
            .await;
    }

    /// Projects one page of each stream that has new events, under a lease that the caller holds. Returns the
    /// number of remaining events.
    ///
    /// # Errors
    /// Returns the last failure. The other streams have still been processed.
    pub async fn run_pass(&mut self, lease: &Lease) -> Result<u64, ProjectionError> {
        self.run_pass_over(None, lease).await
    }

    /// Like `pass`, but limited to the `grown` streams and those left unfinished. `None` means all streams.
    async fn run_pass_over(
        &mut self,
        grown: Option<BTreeSet<StreamId>>,
        lease: &Lease,
    ) -> Result<u64, ProjectionError> {
        let name = self.projection.name();
        let mut failure = self.retry_dead_letters(lease).await.err();
        let unfinished = std::mem::take(&mut self.unfinished);
        let listed = match self.projection.stream() {
            Some(stream) => Some(BTreeSet::from([stream])),
            None => grown.map(|grown| &grown | &unfinished),
        };
        let mut lag = 0;
        let mut after = None;
        loop {
            let page = match &listed {
                Some(streams) => lags_of(self.store.as_ref(), name, streams).await?,
                None => self.store.lagging_streams(name, after, STREAMS_MAX).await?,
            };
            for stream in &page {
                let left = match self.project_page(lease, *stream, page.len() == 1).await {
                    Ok(reached) => stream.head.saturating_sub(reached),
                    Err(error) => {
                        failure = Some(error);
                        stream.head.saturating_sub(stream.cursor)
                    }
                };
                if left > 0 {
                    self.unfinished.insert(stream.stream);
                }
                lag += left;
            }
            match page.last() {
                Some(last) if listed.is_none() && page.len() == STREAMS_MAX => after = Some(last.stream),
                _ => break,
            }
        }
        gauge!(LAG, "follower" => name).set(lag as f64);
        failure.map_or(Ok(lag), Err)
    }

    /// Reprojects the dead-lettered events for which a retry was requested.
    async fn retry_dead_letters(&mut self, lease: &Lease) -> Result<(), ProjectionError> {
        if self.poison_policy.is_none() {
            return Ok(());
        }
        for letter in dead_letters::pending_retries(self.projection.name(), self.store.as_ref()).await? {
            let end = self.reproject_dead_letter(lease, &letter).await?;
            self.store.end_retries(vec![(letter.id, end)]).await?;
        }
        Ok(())
    }

    async fn reproject_dead_letter(
        &mut self,
        lease: &Lease,
        letter: &DeadLetter,
    ) -> Result<DeadLetterRetryOutcome, ProjectionError> {
        // The prefetched page was projected without this event's effects.
        self.prefetched = None;
        let stream = letter.letter.stream;
        let event_id = letter.letter.event_id;
        let Some(event) = self.store.event(stream, event_id).await? else {
            let problem = format!("stream {stream} has no event {event_id}");
            return Ok(DeadLetterRetryOutcome::Refused(LetterReason::HandlerError, problem));
        };
        let effects = match self.projection.project(stream, &[event]).await {
            Ok(effects) => effects,
            Err(ProjectionError::Poison { problem, .. }) => {
                let problem = problem.replace('\0', "\u{fffd}");
                return Ok(DeadLetterRetryOutcome::Refused(LetterReason::HandlerError, problem));
            }
            Err(error @ ProjectionError::Retry(_)) => return Err(error),
        };
        let lease = lease.clone();
        let engine = self.store.engine();
        let written = engine.transact(move |tx| {
            Box::pin(async move {
                tx.hold_lease(&lease).await?;
                effects(tx).await
            })
        });
        written.await?;
        Ok(DeadLetterRetryOutcome::Taken)
    }

    /// Projects a stream's next page and returns the new cursor. If `is_alone` is set, the following page is
    /// also projected in advance.
    async fn project_page(
        &mut self,
        lease: &Lease,
        lag: CursorLag,
        is_alone: bool,
    ) -> Result<u64, ProjectionError> {
        let CursorLag { stream, cursor, head } = lag;
        let ahead = self.prefetched.take().filter(|page| (page.stream, page.from) == (stream, cursor));
        let (to, effects) = match ahead {
            Some(page) => (page.to, page.effects.into_inner().unwrap_or_else(PoisonError::into_inner)),
            None => {
                if cursor == 0 {
                    self.projection.reset(self.store.as_ref()).await?;
                }
                let events = self.read(stream, cursor, None).await?;
                let Some(last) = events.last().map(|event| event.receipt.sequence_number) else {
                    let problem = format!("stream {stream} has a head beyond {cursor} and no event after it");
                    return Err(ProjectionError::Retry(problem));
                };
                match self.projection.project(stream, &events).await {
                    Ok(effects) => (last, effects),
                    Err(error) => return self.dead_letter_poison_event(lease, lag, error).await,
                }
            }
        };
        let writing = self.write(lease, lag, to, effects);
        if !(is_alone && to < head && self.projection.supports_prefetch()) {
            return writing.await;
        }
        let (written, ahead) = tokio::join!(biased; writing, self.prefetch_page(stream, to));
        self.prefetched = if written.is_ok() { ahead } else { None };
        written
    }

    /// Projects the page after `from` in advance. Returns `None` on failure, which is reported when the page
    /// is processed normally.
    async fn prefetch_page(&mut self, stream: StreamId, from: u64) -> Option<ProjectedPage> {
        let events = self.read(stream, from, None).await.ok()?;
        let to = events.last()?.receipt.sequence_number;
        let effects = self.projection.project_next(stream, &events).await.ok()?;
        Some(ProjectedPage { stream, from, to, effects: Mutex::new(effects) })
    }

    async fn read(
        &mut self,
        stream: StreamId,
        cursor: u64,
        to: Option<u64>,
    ) -> Result<Vec<StoredEvent>, ProjectionError> {
        let mut query = ReadQuery::from(stream, cursor + 1, PAGE_EVENTS);
        query.to = to;
        query.bytes_max = PAGE_BYTES;
        let events = self.store.read(query).await?.events;
        let numbers = events.iter().map(|event| event.receipt.sequence_number);
        match (cursor..).zip(numbers).find(|(before, found)| *found != before + 1) {
            Some((before, found)) => Err(ProjectionError::Retry(format!(
                "stream {stream} has a gap after {before}: the next event is {found}"
            ))),
            None => Ok(events),
        }
    }

    /// Commits effects and cursor in one transaction.
    fn write(
        &self,
        lease: &Lease,
        lag: CursorLag,
        to: u64,
        effects: ProjectionEffects,
    ) -> impl Future<Output = Result<u64, ProjectionError>> + use<P> {
        let step =
            CursorAdvance { follower: self.projection.name(), stream: lag.stream, from: lag.cursor, to };
        let lease = lease.clone();
        let engine = self.store.engine();
        async move {
            #[cfg(debug_assertions)]
            if bowline_store::defects::is_planted(bowline_store::defects::Defect::MoveCursorBeforeEffects) {
                let moved = engine.transact(move |tx| Box::pin(async move { tx.move_cursor(&step).await }));
                moved.await?;
                return Ok(engine.transact(effects).await.map(|()| to)?);
            }
            let written = engine.transact(move |tx| {
                Box::pin(async move {
                    tx.hold_lease(&lease).await?;
                    tx.move_cursor(&step).await?;
                    effects(tx).await
                })
            });
            written.await?;
            Ok(to)
        }
    }

    /// Dead-letters the event on which a page failed, if that is enabled and the event has used up its
    /// attempts. Otherwise returns the error. The preceding events are projected first.
    async fn dead_letter_poison_event(
        &mut self,
        lease: &Lease,
        lag: CursorLag,
        error: ProjectionError,
    ) -> Result<u64, ProjectionError> {
        let ProjectionError::Poison { sequence_number, problem } = &error else { return Err(error) };
        let number = *sequence_number;
        let due = self.poison_policy.as_mut().is_some_and(|aside| aside.record_failure(lag.stream, number));
        if !due || number <= lag.cursor {
            return Err(error);
        }
        let mut events = self.read(lag.stream, lag.cursor, Some(number)).await?;
        // The projection never saw events outside the page, so an error that names one does not cause a dead
        // letter.
        let Some(poison) = events.pop_if(|event| event.receipt.sequence_number == number) else {
            return Err(error);
        };
        let mut lag = lag;
        if let Some(last) = events.last().map(|event| event.receipt.sequence_number) {
            let effects = self.projection.project(lag.stream, &events).await?;
            lag.cursor = self.write(lease, lag, last, effects).await?;
        }
        if let Some(aside) = &mut self.poison_policy {
            aside
                .store_dead_letter(
                    self.projection.name(),
                    &poison,
                    problem,
                    self.store.as_ref(),
                    self.clock.now(),
                )
                .await?;
        }
        // The cursor advances only after the dead letter is durable.
        self.write(lease, lag, number, effects(|_| Box::pin(async { Ok(()) }))).await
    }
}

/// Returns the follower's lag for each of `streams` in which its cursor has not reached the head.
async fn lags_of(
    store: &dyn EventLogStore,
    follower: &str,
    streams: &BTreeSet<StreamId>,
) -> Result<Vec<CursorLag>, StoreError> {
    let mut lags = Vec::new();
    for &stream in streams {
        let Some(head) = store.head(stream).await?.map(|head| head.head) else { continue };
        let cursor = store.cursor(follower, stream).await?;
        if cursor < head {
            lags.push(CursorLag { stream, cursor, head });
        }
    }
    Ok(lags)
}

#[async_trait]
impl<P: Projection> LeaderTask for Projector<P> {
    async fn lead(&mut self, lease: &Lease) {
        let name = self.projection.name();
        self.prefetched = None;
        let mut wake_ups = self.store.tail().watch_any();
        let grown = self.store.tail().grown_streams();
        let mut listed_at: Option<Instant> = None;
        let mut failures = FailureStreak::new(name);
        loop {
            wake_ups.borrow_and_update();
            // Each poll queries all streams, which catches missed notifications and cursors reset by a
            // rebuild.
            let is_fresh = listed_at.is_some_and(|at| at.elapsed() < self.settings.poll);
            let streams = grown.take().filter(|streams| is_fresh && streams.len() <= INDIVIDUAL_QUERIES_MAX);
            if streams.is_none() {
                listed_at = Some(Instant::now());
            }
            let passed =
                self.run_pass_over(streams.map(|streams| streams.into_keys().collect()), lease).await;
            failures.record(passed.is_err());
            match passed {
                Ok(lag) if lag > 0 => {}
                Ok(_) => {
                    drop(tokio::time::timeout(self.settings.poll, wake_ups.changed()).await);
                }
                Err(error) => {
                    // The set of changed streams was consumed, so the next pass must query all streams.
                    listed_at = None;
                    counter!(ERRORS, "follower" => name).increment(1);
                    tracing::warn!(component = "projection", follower = name, %error, "Follower fell back, retrying");
                    // The failing page is available immediately, so a delay prevents a tight retry loop.
                    tokio::time::sleep(self.settings.poll).await;
                }
            }
        }
    }

    fn on_lease_error(&mut self, error: &StoreError) {
        if !error.is_known_outage() {
            let name = self.projection.name();
            tracing::warn!(component = "projection", follower = name, %error, "Failed to acquire the lease");
        }
    }
}
