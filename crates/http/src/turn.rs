//! Turns of long work: requests of one tenant that keep cores and the store busy leave room for the other tenants'.
//!
//! A handler waits for its tenant's turn once it has the whole request, and holds it until the work is done. Short requests need
//! none.

use std::time::Duration;

use bowline_runtime::{FairPermit, FairSemaphore, PermitUsage, fits_share};
use bowline_store::StoreError;
use bowline_types::{Code, TenantId};
use metrics::counter;

use crate::access::Access;
use crate::bulk::BulkTurn;
use crate::error::ApiError;
use crate::metrics::SHARE_REFUSALS;
use crate::shares::{Account, OPERATORS_PART};

/// The kind of work. Each has turns of its own, so that slow receivers hold up no computation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Work {
    /// It keeps a core busy.
    Computes,
    /// It also waits for an answer from outside.
    Sends,
}

/// Turns at a time for each core. A tenant that is alone gets more than half of them.
pub(crate) const TURNS_PER_CORE: usize = 4;

/// Time that a request waits for its turn.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// A turn, held until it is dropped.
#[derive(Debug)]
pub struct Turn {
    _permit: FairPermit<Account>,
}

impl Turn {
    /// Runs work that can't be interrupted. It keeps the turn to its end, also if its request is given up.
    ///
    /// # Errors
    /// `INTERNAL_ERROR`: the work panicked.
    pub async fn spend<T: Send + 'static>(
        self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, ApiError> {
        let task = tokio::spawn(async move {
            let _turn = self;
            work.await
        });
        task.await.map_err(|error| StoreError::Internal(error.to_string()).into())
    }
}

impl Access {
    /// The tenant's next turn of bulk work, for a small request that keeps a core busy. A request with a large body has one already.
    pub async fn bulk_turn(&self, tenant_id: TenantId) -> BulkTurn {
        self.bulk().next(Account::of_tenant(tenant_id)).await
    }

    /// The tenant's next turn for that kind of work.
    ///
    /// # Errors
    /// `SERVICE_UNAVAILABLE`: the tenant's other requests held all of its turns for ten seconds.
    pub async fn turn(&self, work: Work, tenant_id: TenantId) -> Result<Turn, ApiError> {
        let turn = self.turns(work).acquire(Account::of_tenant(tenant_id));
        match tokio::time::timeout(WAIT_MAX, turn).await {
            Ok(permit) => Ok(Turn { _permit: permit }),
            Err(_) => {
                counter!(SHARE_REFUSALS, "of" => "turns").increment(1);
                let message = "this tenant has too many requests of this kind in progress: send fewer at a time; nothing was done";
                Err(ApiError::new(Code::ServiceUnavailable, message))
            }
        }
    }
}

/// Permits of which each tenant leaves some to the next one, and all tenants leave some to operators.
pub(crate) fn permits(total: usize) -> FairSemaphore<Account> {
    let reserved = total as u64 / OPERATORS_PART;
    FairSemaphore::with_policy(total, move |account, PermitUsage { held, free }| {
        account == Account::Operators || fits_share(held as u64, (free as u64).saturating_sub(reserved), 1)
    })
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn work_keeps_its_turn_after_its_request_is_given_up() {
        let (turns, account) = (permits(1), Account::Tenant(TenantId::random()));
        let (end, ended) = oneshot::channel::<()>();
        let turn = Turn { _permit: turns.acquire(account).await };
        assert!(turn.spend(ended).now_or_never().is_none());
        tokio::task::yield_now().await;
        assert!(turns.acquire(account).now_or_never().is_none());
        drop(end);
        turns.acquire(account).await;
    }
}
