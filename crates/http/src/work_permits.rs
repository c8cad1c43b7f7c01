//! Permits for long-running work, so that one tenant's CPU-heavy or store-heavy requests leave capacity for
//! other tenants.
//!
//! A handler acquires a permit for its tenant after it has received the whole request, and holds it until the
//! work is done. Short requests need no permit.

use std::time::Duration;

use bowline_runtime::{FairPermit, FairSemaphore, PermitUsage, fits_share};
use bowline_store::StoreError;
use bowline_types::{Code, TenantId};
use metrics::counter;

use crate::access::AccessControl;
use crate::bulk::BulkPermit;
use crate::error::ApiError;
use crate::metrics::SHARE_REJECTIONS;
use crate::shares::{FairShareAccount, OPERATOR_RESERVE_DIVISOR};

/// The kind of work. Each kind has its own permits, so slow receivers do not block computation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LongWorkKind {
    /// CPU-bound work.
    Computes,
    /// Work that also waits for an external response.
    Sends,
}

/// The number of permits per core. A single tenant without competition gets more than half of them.
pub(crate) const PERMITS_PER_CORE: usize = 4;

/// The timeout for acquiring a permit.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A permit for long-running work, released on drop.
#[derive(Debug)]
pub struct LongWorkPermit {
    _permit: FairPermit<FairShareAccount>,
}

impl LongWorkPermit {
    /// Runs work that must not be interrupted. The work holds the permit until it completes, even if its
    /// request is cancelled.
    ///
    /// # Errors
    /// `INTERNAL_ERROR` if the work panicked.
    pub async fn run_to_completion<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let task = bowline_runtime::spawn(async move {
            let _permit = self;
            work.await
        });
        task.await.map_err(|error| StoreError::Internal(error.to_string()).into())
    }
}

impl AccessControl {
    /// Acquires a bulk work permit for a small but CPU-heavy request. A request with a large body already
    /// holds one.
    pub async fn acquire_bulk_permit(&self, tenant_id: TenantId) -> BulkPermit {
        self.bulk().acquire(FairShareAccount::of_tenant(tenant_id)).await
    }

    /// Acquires a permit for the tenant for the given kind of work.
    ///
    /// # Errors
    /// `SERVICE_UNAVAILABLE` if the tenant's other requests held all of its permits for ten seconds.
    pub async fn acquire_work_permit(
        &self,
        work: LongWorkKind,
        tenant_id: TenantId,
    ) -> Result<LongWorkPermit, ApiError> {
        let acquiring = self.work_permits(work).acquire(FairShareAccount::of_tenant(tenant_id));
        match tokio::time::timeout(WAIT_MAX, acquiring).await {
            Ok(permit) => Ok(LongWorkPermit { _permit: permit }),
            Err(_) => {
                counter!(SHARE_REJECTIONS, "of" => "turns").increment(1);
                let message = "this tenant has too many requests of this kind in progress: send fewer at a time; nothing was done";
                Err(ApiError::new(Code::ServiceUnavailable, message))
            }
        }
    }
}

/// Creates a semaphore in which each tenant leaves permits for other tenants, and some are reserved for
/// operators.
pub(crate) fn fair_work_semaphore(total: usize) -> FairSemaphore<FairShareAccount> {
    let reserved = total as u64 / OPERATOR_RESERVE_DIVISOR;
    FairSemaphore::with_policy(total, move |account, PermitUsage { held, free }| {
        account == FairShareAccount::Operators
            || fits_share(held as u64, (free as u64).saturating_sub(reserved), 1)
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_holds_permit_after_request_is_cancelled() {
        let semaphore = fair_work_semaphore(1);
        let account = FairShareAccount::Tenant(TenantId::random());
        let (end, ended) = oneshot::channel::<()>();
        let permit = LongWorkPermit { _permit: semaphore.acquire(account).await };
        assert!(permit.run_to_completion(ended).now_or_never().is_none());
        tokio::task::yield_now().await;
        assert!(semaphore.acquire(account).now_or_never().is_none());
        drop(end);
        semaphore.acquire(account).await;
    }
}
