//! Group commit: concurrent callers share one write, and therefore one fsync.
//!
//! There is no background task: an idle queue writes at once, and groups grow with the load.

use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_store::StoreError;
use tokio::sync::oneshot;

#[derive(Debug)]
pub(crate) struct GroupCommitQueue<T> {
    waiting: Mutex<Vec<(T, GroupCommitReplySender)>>,
    writer_lock: tokio::sync::Mutex<()>,
}

type GroupCommitReplySender = oneshot::Sender<Result<bool, StoreError>>;

impl<T: Clone> GroupCommitQueue<T> {
    pub(crate) fn new() -> Self {
        Self { waiting: Mutex::default(), writer_lock: tokio::sync::Mutex::default() }
    }

    /// Queues an item and waits for its write. One caller at a time writes all waiting items. If that caller
    /// is cancelled during the write, the other callers submit their items again.
    pub(crate) async fn submit<F>(&self, item: &T, write: impl Fn(Vec<T>) -> F) -> Result<bool, StoreError>
    where
        F: Future<Output = Result<Vec<bool>, StoreError>>,
    {
        loop {
            let (reply, mut response) = oneshot::channel();
            lock(&self.waiting).push((item.clone(), reply));
            let _guard = tokio::select! {
                biased;
                Ok(result) = &mut response => return result,
                guard = self.writer_lock.lock() => guard,
            };
            let waiting = std::mem::take(&mut *lock(&self.waiting));
            let (group, replies): (Vec<T>, Vec<GroupCommitReplySender>) =
                waiting.into_iter().filter(|(_, reply)| !reply.is_closed()).unzip();
            let written = write(group).await;
            for (index, reply) in replies.into_iter().enumerate() {
                reply.send(written.as_ref().map(|saved| saved[index]).map_err(Clone::clone)).ok();
            }
            if let Ok(result) = response.try_recv() {
                return result;
            }
        }
    }
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::{Context, Poll, Waker};

    use tokio::sync::Semaphore;

    use super::*;

    fn poll<F: Future>(future: &mut Pin<Box<F>>) -> Poll<F::Output> {
        future.as_mut().poll(&mut Context::from_waker(Waker::noop()))
    }

    #[test]
    fn queued_items_are_written_together_and_retried_if_the_write_is_cancelled() {
        let queue = GroupCommitQueue::new();
        let commits = Semaphore::new(0);
        let groups = Mutex::new(Vec::new());
        let write = |group: Vec<u8>| {
            lock(&groups).push(group.clone());
            let commits = &commits;
            async move {
                commits.acquire().await.unwrap().forget();
                match group.contains(&1) {
                    true => Err(StoreError::Unavailable("offline".to_owned())),
                    false => Ok(group.iter().map(|item| item % 2 == 0).collect()),
                }
            }
        };
        let items = [1, 2, 3, 4, 5];
        let [mut first, mut second, mut third, mut fourth, mut abandoned] =
            items.each_ref().map(|item| Box::pin(queue.submit(item, write)));
        for caller in [&mut first, &mut second, &mut third, &mut fourth, &mut abandoned] {
            assert!(poll(caller).is_pending());
        }
        drop(abandoned);
        commits.add_permits(1);
        assert!(matches!(poll(&mut first), Poll::Ready(Err(StoreError::Unavailable(_)))));
        assert!(poll(&mut second).is_pending());
        drop(second);

        commits.add_permits(10);
        assert!(poll(&mut third).is_pending());
        assert!(poll(&mut fourth).is_pending());
        assert!(matches!(poll(&mut third), Poll::Ready(Ok(false))));
        assert!(matches!(poll(&mut fourth), Poll::Ready(Ok(true))));
        lock(&groups).retain(|group| !group.is_empty());
        assert_eq!(*lock(&groups), [vec![1], vec![2, 3, 4], vec![3], vec![4]]);
    }
}
