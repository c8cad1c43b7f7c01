//! Claims jobs for the workers: from the store, or by ids that Redis hands out.
//! It delivers nothing. Redis only suggests: a worker has a job when the store has written its claim.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::Shutdown;
use bowline_store::StoreError;
use bowline_types::TenantId;
use tokio::sync::watch;
use tokio::time::Instant;
use uuid::Uuid;

use super::claims::HeldClaims;
use super::unable::UnableActions;
use crate::QueueWaiter;
use crate::service::DeliveryContext;
use crate::tables::{Claim, ClaimedJob, JOBS};

/// Pause after a claim that failed.
const PAUSE: Duration = Duration::from_secs(1);

/// Batches of ids that are taken from Redis in a row although none of their jobs waits any more: the jobs were cancelled
/// or given up, or another worker has them.
const TAKES_MAX: u32 = 100;

/// Claims jobs; one a process.
pub(crate) struct Claimer {
    context: Arc<DeliveryContext>,
    held_claims: Arc<HeldClaims>,
    unable: Arc<UnableActions>,
    shutdown: Shutdown,
    changes: watch::Receiver<u64>,
    waiter: Option<QueueWaiter>,
    /// The epoch of jobs at the last claim.
    heard: u64,
    /// Whether the last claim left no job in the store, so that the next one waits for news first.
    took_all: bool,
    is_away: bool,
}

impl Claimer {
    pub(crate) fn new(
        context: Arc<DeliveryContext>,
        held_claims: Arc<HeldClaims>,
        unable: Arc<UnableActions>,
        shutdown: Shutdown,
    ) -> Self {
        let changes = context.jobs.changes().watch();
        let waiter = context.queue.as_ref().map(|queue| queue.waiter());
        Self {
            context,
            held_claims,
            unable,
            shutdown,
            changes,
            waiter,
            heard: 0,
            took_all: false,
            is_away: false,
        }
    }

    /// Waits for jobs and claims up to `limit`; none once the shutdown has begun.
    pub(crate) async fn next(&mut self, limit: usize) -> Vec<ClaimedJob> {
        if std::mem::take(&mut self.took_all) {
            self.wait().await;
        }
        while !self.shutdown.has_begun() {
            // Read before the claim: a job that comes meanwhile raises it again.
            self.heard = self.context.jobs.changes().epoch(JOBS);
            match self.claim(limit).await {
                Ok(jobs) if !jobs.is_empty() => {
                    self.is_away = false;
                    self.took_all = self.waiter.is_none() && jobs.len() < limit;
                    return jobs;
                }
                Ok(_) => {
                    self.is_away = false;
                    self.wait().await;
                }
                Err(error) => {
                    if !std::mem::replace(&mut self.is_away, true) {
                        tracing::warn!(component = "triggers", %error, "Jobs can't be claimed, retrying");
                    }
                    self.pause(PAUSE).await;
                }
            }
        }
        Vec::new()
    }

    /// Claims up to `limit` jobs of other tenants than these, without waiting for any. They come from the store: Redis knows no tenants.
    pub(crate) async fn overtaking(&mut self, limit: usize, tenants: Vec<TenantId>) -> Vec<ClaimedJob> {
        if self.context.hosted_types.get().is_some() || !self.unable.all(Instant::now()).is_empty() {
            return Vec::new();
        }
        // The next ordinary claim finds the same jobs, and reports a failure.
        self.claim_from_store(Claim::Overtaking { limit, tenants }).await.unwrap_or_default()
    }

    async fn claim(&mut self, limit: usize) -> Result<Vec<ClaimedJob>, StoreError> {
        let DeliveryContext { queue, instance, .. } = &*self.context;
        let actions = self.unable.all(Instant::now());
        if let Some(types) = self.context.hosted_types.get().cloned() {
            return self.claim_from_store(Claim::OfTypes { limit, types, excluded: actions }).await;
        }
        if !actions.is_empty() {
            // Redis knows no actions: it would hand this worker the jobs that it has just left.
            return self.claim_from_store(Claim::NextBut { limit, actions }).await;
        }
        let Some(queue) = queue else { return self.claim_from_store(Claim::Next { limit }).await };
        for _ in 0..TAKES_MAX {
            let ids = match queue.take(instance, limit).await {
                Ok(ids) => ids,
                Err(error) => {
                    if !error.is_known_absence() {
                        tracing::warn!(component = "triggers", %error, "Redis is unavailable, jobs come from the store");
                    }
                    return self.claim_from_store(Claim::Next { limit }).await;
                }
            };
            if ids.is_empty() {
                break;
            }
            let claimed = self.claim_from_store(Claim::These(ids.clone())).await;
            if claimed.is_err() {
                // While this process lives, no relay returns what it took.
                drop(queue.give_back(instance).await);
            }
            let jobs = claimed?;
            // If this fails, the next claim settles them.
            drop(queue.settle(instance).await);
            self.hand_over_again(ids, &jobs).await;
            if !jobs.is_empty() || self.shutdown.has_begun() {
                return Ok(jobs);
            }
        }
        Ok(Vec::new())
    }

    /// Hands jobs over again that Redis named, that wait, and that the claim passed over: another process, such as a late
    /// relay, had locked their rows for a moment. The relay would find them only seconds later.
    async fn hand_over_again(&self, ids: Vec<Uuid>, claimed: &[ClaimedJob]) {
        let is_claimed = |id: &Uuid| claimed.iter().any(|claimed| claimed.job_id == *id);
        let missing: Vec<Uuid> = ids.into_iter().filter(|id| !is_claimed(id)).collect();
        if missing.is_empty() {
            return;
        }
        let store = &self.context.jobs;
        // If this fails, the relay finds them later.
        if let Ok(waiting) = store.still_handed(missing).await
            && !waiting.is_empty()
        {
            drop(store.take_back(Some(waiting)).await);
        }
    }

    async fn claim_from_store(&self, claim: Claim) -> Result<Vec<ClaimedJob>, StoreError> {
        let DeliveryContext { jobs, clock, config, instance, .. } = &*self.context;
        let until = Instant::now() + config.lease();
        let claimed = jobs.claim_jobs(claim, instance, config.lease(), clock.now()).await?;
        for job in &claimed {
            self.held_claims.take(job.job_id, job.claim, until);
        }
        Ok(claimed)
    }

    /// Waits until there may be jobs to claim.
    async fn wait(&mut self) {
        let poll = self.context.config.poll();
        if self.context.hosted_types.get().is_some() {
            // This claim scans the queue, so it must not run for every new job of another type.
            return self.pause(poll).await;
        }
        if let Some(waiter) = &mut self.waiter {
            tokio::select! {
                () = waiter.wait(poll) => {}
                () = self.shutdown.begun() => {}
            }
            return;
        }
        let until = Instant::now() + poll;
        loop {
            if self.context.jobs.changes().epoch(JOBS) != self.heard {
                return;
            }
            tokio::select! {
                changed = tokio::time::timeout_at(until, self.changes.changed()) => {
                    if !matches!(changed, Ok(Ok(()))) {
                        return;
                    }
                }
                () = self.shutdown.begun() => return,
            }
        }
    }

    async fn pause(&self, time: Duration) {
        tokio::select! {
            () = tokio::time::sleep(time) => {}
            () = self.shutdown.begun() => {}
        }
    }
}
