//! Scheduling of bulk work: large request bodies, subsequent chunks of streamed responses, and test
//! renderings. While another tenant is active, a tenant's bulk work leaves one core free and its requests run
//! in the background, so the other tenant's short requests do not queue behind them.
//!
//! If only one tenant is active, it may use all cores. Operators are never throttled, and their requests
//! never cause a tenant to be throttled.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_runtime::{BackgroundRuntime, FairSemaphore, RecentTenants, background};
use bowline_types::TenantId;
use tokio::sync::oneshot;

use crate::shares::FairShareAccount;

/// The body size from which a request counts as bulk work.
pub(crate) const BODY_BYTES_MIN: usize = 64 << 10;

/// The time after which a permit is released even though its request has not finished. Such a request is
/// waiting for a receiver, an agent or a disk.
const PERMIT_HOLD_TIME_MAX: Duration = Duration::from_millis(500);

/// Issues bulk work permits to all tenants.
#[derive(Debug)]
pub(crate) struct BulkScheduler {
    permits: FairSemaphore<TenantId>,
    recent: Mutex<RecentTenants>,
    background: BackgroundRuntime,
}

/// A permit for bulk work, held until it is dropped or for at most half a second.
#[derive(Debug, Default)]
pub struct BulkPermit {
    /// None if the work is not limited.
    _end: Option<oneshot::Sender<()>>,
}

impl BulkScheduler {
    pub(crate) fn new(cores: usize, background: BackgroundRuntime) -> Self {
        Self {
            permits: FairSemaphore::per_key(cores.saturating_sub(1).max(1)),
            recent: Mutex::default(),
            background,
        }
    }

    /// Records a request from the account and returns whether it must yield to other tenants.
    pub(crate) fn record_request(&self, account: FairShareAccount) -> bool {
        let FairShareAccount::Tenant(tenant_id) = account else { return false };
        let mut recent = self.lock();
        recent.record_request(tenant_id);
        recent.has_other_active_tenant(tenant_id) && self.background.is_noisy_tenant(tenant_id)
    }

    /// Records bulk work for the account. If another tenant is active, moves the calling task to the
    /// background.
    pub(crate) async fn yield_to_other_tenants(&self, account: FairShareAccount) {
        background::move_task(self.limited_tenant(account).is_some()).await;
    }

    /// Like `yield_to_other_tenants`, but also waits for the account's next permit, in arrival order. The permit is granted
    /// only after any current backoff for bulk writes has ended.
    pub(crate) async fn acquire(&self, account: FairShareAccount) -> BulkPermit {
        let limited = self.limited_tenant(account);
        background::move_task(limited.is_some()).await;
        let Some(tenant_id) = limited else { return BulkPermit::default() };
        let permit = self.permits.acquire(tenant_id).await;
        if let Some(end) = self.background.bulk_write_delay_end() {
            tokio::time::sleep_until(end).await;
        }
        let (end, ended) = oneshot::channel();
        bowline_runtime::spawn(async move {
            drop(tokio::time::timeout(PERMIT_HOLD_TIME_MAX, ended).await);
            drop(permit);
        });
        BulkPermit { _end: Some(end) }
    }

    /// Records bulk work, and returns the account's tenant if it must yield to another one.
    fn limited_tenant(&self, account: FairShareAccount) -> Option<TenantId> {
        let FairShareAccount::Tenant(tenant_id) = account else { return None };
        if !self.lock().has_other_active_tenant(tenant_id) {
            return None;
        }
        self.background.record_bulk_work(tenant_id);
        Some(tenant_id)
    }

    fn lock(&self) -> MutexGuard<'_, RecentTenants> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn bulk_tenant_yields_only_while_another_is_active() {
        let scheduler = BulkScheduler::new(2, BackgroundRuntime::default());
        let [busy, other] = [(); 2].map(|()| FairShareAccount::Tenant(TenantId::random()));
        assert!(!scheduler.record_request(busy) && scheduler.limited_tenant(busy).is_none(), "it is alone");
        assert!(
            !scheduler.record_request(other) && !scheduler.record_request(busy),
            "neither has done bulk work beside the other"
        );
        assert!(scheduler.limited_tenant(busy).is_some() && scheduler.record_request(busy));
        assert!(!scheduler.record_request(other) && !scheduler.record_request(FairShareAccount::Operators));

        tokio::time::advance(Duration::from_secs(5)).await;
        assert!(!scheduler.record_request(busy), "the other one has gone");
        assert!(!scheduler.record_request(other) && scheduler.record_request(busy));
        tokio::time::advance(Duration::from_secs(5)).await;
        assert!(
            !scheduler.record_request(other) && !scheduler.record_request(busy),
            "its bulk work is long ago"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn bulk_work_leaves_one_core_for_other_tenants() {
        let scheduler = BulkScheduler::new(2, BackgroundRuntime::default());
        let [busy, other] = [(); 2].map(|()| FairShareAccount::Tenant(TenantId::random()));
        scheduler.record_request(busy);
        scheduler.record_request(FairShareAccount::Operators);
        let alone = [(); 3].map(|()| scheduler.acquire(busy).now_or_never());
        assert!(alone.iter().all(Option::is_some));

        scheduler.record_request(other);
        let began = Instant::now();
        let first = scheduler.acquire(busy).await;
        assert!(scheduler.acquire(busy).now_or_never().is_none());
        assert!(scheduler.acquire(other).now_or_never().is_some());
        drop(first);
        let _stuck = scheduler.acquire(busy).await;
        assert_eq!(began.elapsed(), Duration::ZERO);
        // A request that is blocked on something else keeps its permit only for a limited time.
        let _next = scheduler.acquire(busy).await;
        assert!(began.elapsed() >= PERMIT_HOLD_TIME_MAX);
    }
}
