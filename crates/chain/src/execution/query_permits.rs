//! Permits for queries and simulations. One client can use at most half of the query threads, so that others
//! are still served.
//!
//! A query that is waiting for a permit does not occupy a thread. The API handlers acquire permits on behalf
//! of their callers; the executor knows nothing about clients. This file never sees a query's content.

use std::net::IpAddr;

use bowline_runtime::{FairPermit, FairSemaphore, Quota, QuotaPermit};
use bowline_types::TenantId;
use bowline_ves::Hash;

use super::ExecutionFault;

/// The client against whose limits a query is counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum QueryClient {
    /// All credentials of a tenant.
    Tenant(TenantId),
    /// An API key for the chain's own listeners, identified by its hash.
    Key(Hash),
    /// The IP address of a client without its own credential. For IPv6, this is a whole network.
    Address(IpAddr),
}

/// Issues query permits to all clients.
#[derive(Debug, Clone)]
pub(crate) struct QueryLimiter {
    running: FairSemaphore<QueryClient>,
    /// Queries that are queued or running. One client may use half of `pending_max`.
    pending: Quota<QueryClient>,
    pending_max: usize,
}

/// Permission to run one query, released on drop.
#[derive(Debug)]
pub(crate) struct QueryPermit {
    _running: FairPermit<QueryClient>,
    _pending: QuotaPermit<QueryClient>,
}

impl QueryLimiter {
    /// Creates the limiter for a pool of `threads` threads.
    pub(super) fn new(threads: usize, pending_max: usize) -> Self {
        let pending = Quota::new(pending_max as u64).with_account_max(pending_max.div_ceil(2) as u64);
        Self { running: FairSemaphore::per_key((threads / 2).max(1)), pending, pending_max }
    }

    /// Waits for a permit for this client. Hold it until the work ends, even if the client disconnects.
    ///
    /// # Errors
    /// `Busy`: too many queries are pending, either from this client or in total.
    pub(crate) async fn acquire(&self, client: QueryClient) -> Result<QueryPermit, ExecutionFault> {
        let Some(pending) = self.pending.permit(client) else {
            let own_max = self.pending_max.div_ceil(2);
            let is_own_limit = self.pending.held(client) >= own_max as u64;
            return Err(ExecutionFault::Busy(if is_own_limit { own_max } else { self.pending_max }));
        };
        Ok(QueryPermit { _running: self.running.acquire(client).await, _pending: pending })
    }

    /// The number of queries that are waiting for a permit and have not yet been queued for a thread.
    pub(super) fn waiting(&self) -> usize {
        self.running.waiting()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    fn clients() -> [QueryClient; 2] {
        [QueryClient::Address([192, 0, 2, 1].into()), QueryClient::Tenant(TenantId::random())]
    }

    #[tokio::test]
    async fn one_client_uses_at_most_half_the_threads() {
        let limiter = QueryLimiter::new(4, 100);
        let [greedy, other] = clients();
        let held = [limiter.acquire(greedy).await.unwrap(), limiter.acquire(greedy).await.unwrap()];
        let mut third = pin!(limiter.acquire(greedy));
        assert!(third.as_mut().now_or_never().is_none());
        assert_eq!(limiter.waiting(), 1);
        assert!(limiter.acquire(other).now_or_never().is_some_and(|permit| permit.is_ok()));
        drop(held);
        drop(third.await.unwrap());
        assert_eq!((limiter.pending.held(greedy), limiter.waiting()), (0, 0));
    }

    #[tokio::test]
    async fn one_client_uses_at_most_half_the_queue() {
        let limiter = QueryLimiter::new(1, 4);
        let [greedy, other] = clients();
        let held = limiter.acquire(greedy).await.unwrap();
        let mut second = pin!(limiter.acquire(greedy));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!(limiter.acquire(greedy).await.unwrap_err(), ExecutionFault::Busy(2));
        assert!(limiter.acquire(other).await.is_ok());
        drop(held);
        assert!(second.await.is_ok());
    }
}
