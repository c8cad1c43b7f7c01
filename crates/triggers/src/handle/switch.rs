//! The jobs of a trigger that is disabled or enabled: they are parked, or wait again.
//!
//! The trigger is written first, and both steps may be repeated. If a process ends between them, the one that matches lets the
//! jobs wait again. Workers deliver no job of a disabled trigger that comes too late to be parked.

use bowline_deliveries::JobOwner;
use bowline_deliveries::tables::{JobFilter, JobState, JobStore};
use bowline_runtime::Clock;
use bowline_store::StoreError;
use uuid::Uuid;

use super::Handle;
use crate::trigger_owner;

/// Jobs that wait again in one transaction.
const RESUMED_MAX: usize = 1_000;

/// Waiting jobs that are counted after a change.
const WAITING_MAX: usize = 1_000;

impl Handle {
    /// Parks the jobs of a trigger that is disabled, or lets them wait again; returns how many are parked.
    pub(super) async fn switch_jobs(&self, trigger_id: Uuid, is_enabled: bool) -> Result<u64, StoreError> {
        if is_enabled {
            return self.resume(trigger_id).await.map(|()| 0);
        }
        let parked = self.0.jobs.park_jobs(trigger_owner(trigger_id)).await?;
        // Another call may have enabled it before these were parked.
        if self.0.tables.trigger(trigger_id).await?.is_some_and(|record| record.enabled) {
            return self.resume(trigger_id).await.map(|()| 0);
        }
        if parked > 0 {
            tracing::info!(component = "triggers", %trigger_id, parked, "Jobs of a disabled trigger are parked");
        }
        Ok(parked)
    }

    /// Deliveries of a trigger that wait, also those that are tried again later: 1,000 at most. The trigger as it is now sends them.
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

/// Lets the parked jobs of an owner wait again.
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
