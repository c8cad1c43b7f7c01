//! The claim that a process has under way beside its deliveries: one at a time, with its jobs made ready.
//!
//! A claim is never dropped while the workers run, since its jobs would be missing until their leases end.

use std::sync::Arc;

use bowline_runtime::Shutdown;
use bowline_types::TenantId;
use futures_util::future::BoxFuture;

use super::attempt::{AttemptRunner, PreparedJob, claim};
use super::claimer::Claimer;

/// A claimer, idle or at work.
pub(super) struct Claiming {
    runner: Arc<AttemptRunner>,
    idle: Option<Claimer>,
    under_way: Option<BoxFuture<'static, (Claimer, Vec<PreparedJob>)>>,
}

impl Claiming {
    pub(super) fn new(runner: Arc<AttemptRunner>, shutdown: Shutdown) -> Self {
        let claimer = Claimer::new(
            Arc::clone(&runner.context),
            Arc::clone(&runner.held_claims),
            Arc::clone(&runner.unable),
            shutdown,
        );
        Self { runner, idle: Some(claimer), under_way: None }
    }

    /// Begins to claim up to `limit` jobs, unless a claim is under way; with `overtaken`, only jobs of other tenants.
    pub(super) fn begin(&mut self, limit: usize, overtaken: Option<Vec<TenantId>>) {
        if let Some(claimer) = self.idle.take() {
            self.under_way = Some(Box::pin(claim(claimer, Arc::clone(&self.runner), limit, overtaken)));
        }
    }

    /// Waits for the jobs of the claim under way, or for ever without one. The claim goes on in the next call if this one
    /// is cancelled.
    pub(super) async fn jobs(&mut self) -> Vec<PreparedJob> {
        let Some(claim) = &mut self.under_way else { return std::future::pending().await };
        let (claimer, jobs) = claim.await;
        self.under_way = None;
        self.idle = Some(claimer);
        jobs
    }

    pub(super) fn is_idle(&self) -> bool {
        self.idle.is_some()
    }
}
