//! Flat combining: one of the waiting callers executes all queued calls as a group.
//!
//! One group runs at a time, in arrival order, and a lone call runs immediately. Groups therefore grow with the load,
//! and use one connection regardless of the number of lanes.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::oneshot;

/// Maximum number of calls in a group.
const GROUP_CALLS_MAX: usize = 64;

/// A queue of pending calls, one per caller.
#[derive(Debug)]
pub(super) struct Combiner<Call, Answer> {
    waiting: Mutex<VecDeque<(Call, oneshot::Sender<Answer>)>>,
    executor_lock: tokio::sync::Mutex<()>,
}

impl<Call, Answer> Default for Combiner<Call, Answer> {
    fn default() -> Self {
        Self { waiting: Mutex::default(), executor_lock: tokio::sync::Mutex::default() }
    }
}

impl<Call, Answer> Combiner<Call, Answer> {
    /// Queues `call` and returns its result from a group that starts afterwards.
    ///
    /// `serve` returns a group's results in call order, and must be the same for all callers. Returns `None` if `serve`
    /// produced no result for the call, or if the caller that ran the group was cancelled.
    pub(super) async fn call<F>(&self, call: Call, serve: impl Fn(Vec<Call>) -> F) -> Option<Answer>
    where
        F: Future<Output = Vec<Answer>>,
    {
        let (reply, mut answer) = oneshot::channel();
        self.lock_waiting().push_back((call, reply));
        loop {
            let _guard = tokio::select! {
                biased;
                answer = &mut answer => return answer.ok(),
                guard = self.executor_lock.lock() => guard,
            };
            let (calls, replies) = self.next_group();
            if !calls.is_empty() {
                let answers = serve(calls).await;
                replies.into_iter().zip(answers).for_each(|(reply, answer)| drop(reply.send(answer)));
            }
        }
    }

    fn next_group(&self) -> (Vec<Call>, Vec<oneshot::Sender<Answer>>) {
        let mut waiting = self.lock_waiting();
        let wanted = std::iter::from_fn(|| waiting.pop_front()).filter(|(_, reply)| !reply.is_closed());
        wanted.take(GROUP_CALLS_MAX).unzip()
    }

    fn lock_waiting(&self) -> MutexGuard<'_, VecDeque<(Call, oneshot::Sender<Answer>)>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use tokio::task::JoinHandle;
    use tokio::time::sleep;

    use super::*;

    /// Spawns `count` calls whose groups take one second each. Each call returns its own number and the size of its
    /// group.
    fn spawn_calls(count: usize) -> Vec<JoinHandle<Option<(usize, usize)>>> {
        let combiner = Arc::new(Combiner::default());
        let serve = |calls: Vec<usize>| async move {
            sleep(Duration::from_secs(1)).await;
            calls.iter().map(|call| (*call, calls.len())).collect::<Vec<_>>()
        };
        let call = |number| {
            let combiner = Arc::clone(&combiner);
            tokio::spawn(async move { combiner.call(number, serve).await })
        };
        (0..count).map(call).collect()
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_wait_form_groups_of_a_limited_size() {
        let sizes = [1].into_iter().chain([GROUP_CALLS_MAX; GROUP_CALLS_MAX]).chain([2, 2]);
        for (call, expected) in spawn_calls(GROUP_CALLS_MAX + 3).into_iter().zip(sizes.enumerate()) {
            assert_eq!(call.await.unwrap(), Some(expected));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_call_is_excluded_from_its_group() {
        let mut calls = spawn_calls(3);
        sleep(Duration::from_millis(500)).await;
        calls[1].abort();
        assert_eq!(calls.remove(2).await.unwrap(), Some((2, 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_group_returns_none_to_its_callers() {
        let mut calls = spawn_calls(GROUP_CALLS_MAX + 2);
        sleep(Duration::from_millis(1_500)).await;
        calls[1].abort();
        assert_eq!(calls.pop().unwrap().await.unwrap(), Some((GROUP_CALLS_MAX + 1, 1)));
        assert_eq!(calls.pop().unwrap().await.unwrap(), None);
    }
}
