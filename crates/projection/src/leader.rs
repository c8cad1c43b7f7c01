//! Lease-based leader election: one of several processes does the work, and another takes over if it dies.
//!
//! A term begins when the lease is acquired. It ends when the lease is lost, when no renewal succeeds within
//! the lease's time to live, or when the work returns. Work that writes checks its lease in each transaction
//! ([`bowline_store::Tx::hold_lease`]), so a process that was suspended past the end of its term cannot write when
//! it resumes.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, ShutdownSignal, async_trait};
use bowline_store::{EventLogStore, Lease, StoreError};
use tokio::time::Instant;
use uuid::Uuid;

/// The work of the process that holds a lease.
#[async_trait]
pub trait LeaderTask: Send {
    /// Runs while the lease is held. The future is dropped when the lease is lost or shutdown begins, so it
    /// MUST be cancel-safe.
    async fn lead(&mut self, lease: &Lease);

    /// Called when an attempt finds that another process holds the lease.
    async fn on_standby(&mut self) {}

    /// Called when the term ends. Another process may lead from then on.
    fn on_term_end(&mut self, _lease: &Lease) {}

    /// Called when acquiring or renewing the lease fails. The loop then retries.
    fn on_lease_error(&mut self, error: &StoreError);
}

/// Repeatedly tries to acquire a lease, and runs the work while it holds the lease.
#[derive(Debug)]
pub struct LeaderElection {
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    name: String,
    holder: Uuid,
    ttl: Duration,
}

impl LeaderElection {
    /// Creates a leader for the lease `name`, which expires after `ttl` without a renewal. The lease is
    /// renewed every `ttl / 3`.
    pub fn new(
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        name: impl Into<String>,
        holder: Uuid,
        ttl: Duration,
    ) -> Self {
        Self { store, clock, name: name.into(), holder, ttl }
    }

    /// Leads whenever the lease is available until shutdown begins, then releases the lease.
    pub async fn run(&self, term: &mut dyn LeaderTask, shutdown: &ShutdownSignal) {
        let mut held = None;
        while !shutdown.has_begun() {
            tokio::select! {
                () = self.try_lead(term, &mut held) => {}
                () = shutdown.begun() => break,
            }
            tokio::select! {
                () = tokio::time::sleep(self.ttl / 3) => {}
                () = shutdown.begun() => {}
            }
        }
        if let Some(lease) = held {
            // If the release fails, the lease expires after its time to live.
            self.store.release_lease(&lease).await.ok();
        }
    }

    /// Tries once to acquire the lease, and runs the work for as long as it is held.
    async fn try_lead(&self, term: &mut dyn LeaderTask, held: &mut Option<Lease>) {
        let lease = match self.acquire().await {
            Ok(Some(lease)) => lease,
            Ok(None) => return term.on_standby().await,
            Err(error) => return term.on_lease_error(&error),
        };
        *held = Some(lease.clone());
        let failure = tokio::select! {
            failure = self.keep_renewing(&lease) => failure,
            () = term.lead(&lease) => None,
        };
        *held = None;
        if let Some(error) = failure {
            term.on_lease_error(&error);
        }
        term.on_term_end(&lease);
    }

    async fn acquire(&self) -> Result<Option<Lease>, StoreError> {
        self.store.acquire_lease(&self.name, self.holder, self.ttl, self.clock.now()).await
    }

    /// Keeps renewing the lease. Returns `None` if the lease is lost, or the last error if no renewal
    /// succeeds within its time to live.
    async fn keep_renewing(&self, lease: &Lease) -> Option<StoreError> {
        let mut renewed = Instant::now();
        loop {
            tokio::time::sleep(self.ttl / 3).await;
            match self.acquire().await {
                Ok(Some(now)) if now.epoch == lease.epoch => renewed = Instant::now(),
                Ok(_) => return None,
                Err(error) if renewed.elapsed() > self.ttl => return Some(error),
                Err(error) if error.is_known_outage() => {}
                Err(error) => {
                    tracing::warn!(component = "projection", lease = self.name, %error, "Lease could not be renewed");
                }
            }
        }
    }
}
