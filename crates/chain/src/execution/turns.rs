//! Turns of queries and simulations: one asker has at most half of the threads that answer, and others are served meanwhile.
//!
//! A question that waits for its turn holds no thread. The API handlers take turns for their callers; the
//! executor knows no askers. This file never sees a question's content.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_types::TenantId;
use bowline_ves::Hash;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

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
pub(crate) struct Turns(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    /// Turns of one asker at a time.
    each_max: usize,
    /// Questions that may wait or be answered at once; one asker has half of them.
    questions_max: usize,
    askers: Mutex<HashMap<Asker, Questions>>,
}

/// The questions of one asker.
#[derive(Debug)]
struct Questions {
    turns: Arc<Semaphore>,
    /// Those that wait or are answered.
    count: usize,
}

/// The right of one question to be answered, until this is dropped.
#[derive(Debug)]
pub(crate) struct Turn {
    /// There is always one: the semaphore is never closed.
    _permit: Option<OwnedSemaphorePermit>,
    _question: Question,
}

/// A question that is counted until this is dropped.
#[derive(Debug)]
struct Question {
    of: Turns,
    asker: Asker,
}

impl Turns {
    /// Turns for a pool of `threads` threads.
    pub(super) fn new(threads: usize, questions_max: usize) -> Self {
        let each_max = (threads / 2).max(1);
        Self(Arc::new(Inner { each_max, questions_max, askers: Mutex::default() }))
    }

    /// Waits for the asker's next turn. Hold it until the work ends, even if the asker disconnects.
    ///
    /// # Errors
    /// `Busy`: too many questions wait, of this asker or of all.
    pub(crate) async fn next(&self, asker: Asker) -> Result<Turn, ExecutionFault> {
        let (question, turns) = self.enter(asker)?;
        Ok(Turn { _permit: turns.acquire_owned().await.ok(), _question: question })
    }

    /// Questions that wait for their asker's turn, and for no thread yet.
    pub(super) fn waiting(&self) -> usize {
        let each_max = self.0.each_max;
        self.lock().values().map(|questions| questions.count.saturating_sub(each_max)).sum()
    }

    fn enter(&self, asker: Asker) -> Result<(Question, Arc<Semaphore>), ExecutionFault> {
        let Inner { each_max, questions_max, .. } = *self.0;
        let mut askers = self.lock();
        let own = askers.get(&asker).map_or(0, |questions| questions.count);
        let all: usize = askers.values().map(|questions| questions.count).sum();
        for (count, max) in [(own, questions_max.div_ceil(2)), (all, questions_max)] {
            if count >= max {
                return Err(ExecutionFault::Busy(max));
            }
        }
        let first = || Questions { turns: Arc::new(Semaphore::new(each_max)), count: 0 };
        let questions = askers.entry(asker).or_insert_with(first);
        questions.count += 1;
        Ok((Question { of: self.clone(), asker }, Arc::clone(&questions.turns)))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Asker, Questions>> {
        self.0.askers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for Question {
    fn drop(&mut self) {
        if let Entry::Occupied(mut questions) = self.of.lock().entry(self.asker) {
            questions.get_mut().count -= 1;
            if questions.get().count == 0 {
                questions.remove();
            }
        }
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
        assert!(turns.lock().is_empty());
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
