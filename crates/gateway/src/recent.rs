//! A cache for an expensive value that unauthenticated clients may request. It is recomputed at most once per
//! interval, by a single caller.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// The timeout for one computation, after which another may start.
const COMPUTE_TIME_MAX: Duration = Duration::from_secs(10);

/// The maximum age of a stale value that is returned while a computation is slow.
const STALE_MAX: Duration = Duration::from_secs(60);

/// A cached value and the time at which it was computed.
#[derive(Debug)]
pub(crate) struct SingleFlightCache<T> {
    age_max: Duration,
    stale_max: Duration,
    compute_time_max: Duration,
    last: Arc<Mutex<Option<(Instant, T)>>>,
    compute_lock: Arc<tokio::sync::Mutex<()>>,
}

impl<T: Clone + Send + 'static> SingleFlightCache<T> {
    /// Creates an empty cache whose values stay fresh for `age_max`.
    pub(crate) fn new(age_max: Duration) -> Self {
        Self {
            age_max,
            stale_max: STALE_MAX,
            compute_time_max: COMPUTE_TIME_MAX,
            last: Arc::default(),
            compute_lock: Arc::default(),
        }
    }

    /// Returns the cached value if it is fresh, and otherwise computes a new one. If that takes longer than
    /// `time_max`, the computation continues in the background and the previous value is returned unless it
    /// is too old.
    pub(crate) async fn get<F>(&self, time_max: Duration, compute: impl FnOnce() -> F) -> Option<T>
    where
        F: Future<Output = T> + Send + 'static,
    {
        if let Some(found) = self.cached(self.age_max) {
            return Some(found);
        }
        let found = async {
            match Arc::clone(&self.compute_lock).try_lock_owned() {
                Ok(guard) => {
                    let last = Arc::clone(&self.last);
                    let compute = compute();
                    let time_max = self.compute_time_max;
                    // Spawn a task, so that the computation survives a caller that stops waiting.
                    let task = bowline_runtime::spawn(async move {
                        if let Ok(found) = timeout(time_max, compute).await {
                            *last.lock().unwrap_or_else(PoisonError::into_inner) =
                                Some((Instant::now(), found));
                        }
                        drop(guard);
                    });
                    // If it panicked there is no new value.
                    drop(task.await);
                }
                // Another caller is already computing. Wait for its result, which will be fresh enough.
                Err(_) => drop(self.compute_lock.lock().await),
            }
        };
        // If the computation is late, every caller gets the older value.
        drop(timeout(time_max, found).await);
        self.cached(self.stale_max.max(self.age_max))
    }

    fn cached(&self, age_max: Duration) -> Option<T> {
        let last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        last.as_ref().filter(|(at, _)| at.elapsed() < age_max).map(|(_, found)| found.clone())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);
    const SOON: Duration = Duration::from_millis(20);

    #[tokio::test]
    async fn concurrent_callers_share_one_computation() {
        let computations = Arc::new(AtomicUsize::new(0));
        let compute = || {
            let computations = Arc::clone(&computations);
            async move {
                tokio::task::yield_now().await;
                computations.fetch_add(1, Ordering::SeqCst)
            }
        };
        let recent = SingleFlightCache::new(HOUR);
        let answers = futures_util::future::join_all((0..100).map(|_| recent.get(HOUR, compute))).await;
        assert!(answers.iter().all(|answer| *answer == Some(0)), "{answers:?}");
        assert_eq!((recent.get(HOUR, compute).await, computations.load(Ordering::SeqCst)), (Some(0), 1));
        // With a zero lifetime, every call recomputes.
        let recent = SingleFlightCache::new(Duration::ZERO);
        assert_eq!((recent.get(HOUR, compute).await, recent.get(HOUR, compute).await), (Some(1), Some(2)));
    }

    #[tokio::test]
    async fn late_result_is_cached_for_next_caller() {
        let recent = SingleFlightCache::new(HOUR);
        let (sender, receiver) = tokio::sync::oneshot::channel();
        assert_eq!(recent.get(SOON, || async { receiver.await.unwrap() }).await, None);
        assert_eq!(recent.get(SOON, || async { 8 }).await, None, "one looks at a time");
        sender.send(7).unwrap();
        assert_eq!(recent.get(HOUR, || async { 9 }).await, Some(7));
    }

    #[tokio::test]
    async fn hung_computation_times_out_and_serves_stale_value() {
        let recent = SingleFlightCache { compute_time_max: SOON, ..SingleFlightCache::new(Duration::ZERO) };
        assert_eq!(recent.get(HOUR, || async { 1 }).await, Some(1));
        assert_eq!(recent.get(SOON / 2, std::future::pending).await, Some(1));
        // This call waits for the hung computation to time out. The next call starts a new one.
        assert_eq!(recent.get(HOUR, || async { 2 }).await, Some(1));
        assert_eq!(recent.get(HOUR, || async { 2 }).await, Some(2));
        let recent = SingleFlightCache { stale_max: Duration::ZERO, ..recent };
        assert_eq!(recent.get(SOON, std::future::pending).await, None);
    }
}
