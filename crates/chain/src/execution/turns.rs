//! Turns of queries and simulations: one asker has at most half of the threads that answer, and others are served meanwhile.
//!
//! A question that waits for its turn holds no thread. The API handlers take turns for their callers; the
//! executor knows no askers. This file never sees a question's content.

use std::net::IpAddr;

use bowline_runtime::{FairPermit, FairSemaphore, Quota, QuotaPermit};
use bowline_types::TenantId;
use bowline_ves::Hash;

use super::ExecutionFault;

/// The account that a question counts for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Asker {
    /// All credentials of a tenant.
    Tenant(TenantId),
    /// A key of the chain's own addresses, by its hash.
    Key(Hash),
    /// An address without a credential of its own; of IPv6 a whole network.
    Address(IpAddr),
}

/// The turns of all askers.
#[derive(Debug, Clone)]
pub(crate) struct Turns {
    running: FairSemaphore<Asker>,
    /// Queries that wait or run. One asker may have half of `questions_max`.
    pending: Quota<Asker>,
    questions_max: usize,
}

/// The right of one question to be answered, until this is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    _running: FairPermit<Asker>,
    _pending: QuotaPermit<Asker>,
}

impl Turns {
    /// Turns for a pool of `threads` threads.
    pub(super) fn new(threads: usize, questions_max: usize) -> Self {
        let pending = Quota::new(questions_max as u64).with_account_max(questions_max.div_ceil(2) as u64);
        Self { running: FairSemaphore::per_key((threads / 2).max(1)), pending, questions_max }
    }

    /// Waits for the asker's next turn. Hold it until the work ends, even if the asker disconnects.
    ///
    /// # Errors
    /// `Busy`: too many questions wait, of this asker or of all.
    pub(crate) async fn next(&self, asker: Asker) -> Result<Turn, ExecutionFault> {
        let Some(pending) = self.pending.permit(asker) else {
            let own_max = self.questions_max.div_ceil(2);
            let is_own_limit = self.pending.held(asker) >= own_max as u64;
            return Err(ExecutionFault::Busy(if is_own_limit { own_max } else { self.questions_max }));
        };
        Ok(Turn { _running: self.running.acquire(asker).await, _pending: pending })
    }

    /// Questions that wait for their asker's turn, and for no thread yet.
    pub(super) fn waiting(&self) -> usize {
        self.running.waiting()
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_util::FutureExt as _;

    use super::*;

    fn askers() -> [Asker; 2] {
        [Asker::Address([192, 0, 2, 1].into()), Asker::Tenant(TenantId::random())]
    }

    #[tokio::test]
    async fn an_asker_leaves_half_of_the_threads_to_others() {
        let (turns, [greedy, other]) = (Turns::new(4, 100), askers());
        let held = [turns.next(greedy).await.unwrap(), turns.next(greedy).await.unwrap()];
        let mut third = pin!(turns.next(greedy));
        assert!(third.as_mut().now_or_never().is_none());
        assert_eq!(turns.waiting(), 1);
        assert!(turns.next(other).now_or_never().is_some_and(|turn| turn.is_ok()));
        drop(held);
        drop(third.await.unwrap());
        assert_eq!((turns.pending.held(greedy), turns.waiting()), (0, 0));
    }

    #[tokio::test]
    async fn an_asker_leaves_half_of_the_queue_to_others() {
        let (turns, [greedy, other]) = (Turns::new(1, 4), askers());
        let held = turns.next(greedy).await.unwrap();
        let mut second = pin!(turns.next(greedy));
        assert!(second.as_mut().now_or_never().is_none());
        assert_eq!(turns.next(greedy).await.unwrap_err(), ExecutionFault::Busy(2));
        assert!(turns.next(other).await.is_ok());
        drop(held);
        assert!(second.await.is_ok());
    }
}
