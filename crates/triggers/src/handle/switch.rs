//! Parks a trigger's jobs when it is disabled and resumes them when it is enabled.
//!
//! The trigger is written first, and both steps are idempotent. If a process dies between them, the matching
//! process resumes the jobs. Workers never deliver a disabled trigger's job, even one that arrives too late
//! to be parked.

use bowline_deliveries::JobOwner;
use bowline_deliveries::tables::{JobFilter, JobState, JobStore};
use bowline_runtime::Clock;
use bowline_store::StoreError;
use uuid::Uuid;

use super::Handle;
use crate::trigger_owner;

/// The number of jobs resumed per transaction.
const RESUMED_MAX: usize = 1_000;

/// The cap on the count of waiting jobs reported after a change.
const WAITING_MAX: usize = 1_000;

impl Handle {
    /// Parks a disabled trigger's jobs or resumes an enabled trigger's. Returns the number of parked jobs.
    pub(super) async fn park_or_resume_jobs(
        &self,
        trigger_id: Uuid,
        is_enabled: bool,
    ) -> Result<u64, StoreError> {
        if is_enabled {
            return self.resume(trigger_id).await.map(|()| 0);
        }
        let parked = self.0.jobs.park_jobs(trigger_owner(trigger_id)).await?;
        // A concurrent call may have enabled the trigger before these jobs were parked.
        if self.0.tables.trigger(trigger_id).await?.is_some_and(|record| record.delivers()) {
            return self.resume(trigger_id).await.map(|()| 0);
        }
        if parked > 0 {
            tracing::info!(component = "triggers", %trigger_id, parked, "Parked the jobs of a disabled trigger");
        }
        Ok(parked)
    }

    /// Counts up to 1,000 of a trigger's waiting deliveries, including those awaiting a retry. They will be
    /// sent with the trigger's current settings.
    pub(crate) async fn waiting_deliveries(&self, trigger_id: Uuid) -> Result<u64, StoreError> {
        let filter = JobFilter {
            state: Some(JobState::Waiting),
            owner: Some(trigger_owner(trigger_id)),
            limit: WAITING_MAX,
            without_events: true,
            ..JobFilter::default()
        };
        Ok(self.0.jobs.jobs(filter).await?.len() as u64)
    }

    async fn resume(&self, trigger_id: Uuid) -> Result<(), StoreError> {
        resume_jobs(self.jobs(), trigger_owner(trigger_id), &*self.0.dependencies.clock).await
    }
}

/// Returns an owner's parked jobs to the queue.
pub(crate) async fn resume_jobs(
    jobs: &dyn JobStore,
    owner: JobOwner,
    clock: &dyn Clock,
) -> Result<(), StoreError> {
    let filter = JobFilter {
        state: Some(JobState::Parked),
        owner: Some(owner),
        limit: RESUMED_MAX,
        ..JobFilter::default()
    };
    while jobs.redeliver(filter.clone(), clock.now()).await?.len() == RESUMED_MAX {}
    Ok(())
}
