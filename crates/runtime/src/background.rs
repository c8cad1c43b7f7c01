//! A second runtime for the work of noisy tenants, which yields to other work. Its threads have a lower
//! priority, and are preempted as soon as another thread wakes.
//!
//! Only a [movable](BackgroundRuntime::movable) task can migrate to it. The tasks that it spawns there, and its
//! blocking calls, stay there. Until the background runtime is started, everything runs in one runtime, as in
//! a simulation.

mod rest;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bowline_types::TenantId;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::rest::BulkWriteThrottle;

/// How long a tenant stays deprioritized after its last bulk work. A request's headers may not reveal the
/// size of its body, and a batch is matched only after its response has been sent.
const DEPRIORITIZATION_PERIOD: Duration = Duration::from_secs(10);

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
    /// While movable work is being polled, whether its next poll should run in the background runtime.
    static DESTINATION: Cell<Option<bool>> = const { Cell::new(None) };
}

/// One node's background runtime, and the tenants whose work belongs there. Clones share the state.
#[derive(Debug, Clone, Default)]
pub struct BackgroundRuntime(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    started: OnceLock<BackgroundRuntimeState>,
    /// When each tenant last did bulk work while another tenant was active.
    noisy_tenants: Mutex<BTreeMap<TenantId, Instant>>,
}

#[derive(Debug)]
struct BackgroundRuntimeState {
    runtime: Runtime,
    foreground: Handle,
    throttle: Mutex<BulkWriteThrottle>,
}

impl Drop for Inner {
    /// Shuts down without blocking, because the last clone may be dropped in a task, where a runtime must not
    /// wait for its threads.
    fn drop(&mut self) {
        if let Some(started) = self.started.take() {
            started.runtime.shutdown_background();
        }
    }
}

impl BackgroundRuntime {
    /// Starts the second runtime alongside the calling task's runtime. A second call has no effect. The
    /// function argument lowers the calling thread's priority. Tenants doing bulk work get `share_percent` of
    /// the writer's time while others keep it busy with small writes.
    ///
    /// # Errors
    /// Fails if the system cannot create a thread or open a file.
    pub fn start(&self, lower_priority: fn(), share_percent: u32) -> io::Result<()> {
        let foreground = Handle::current();
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads(foreground.metrics().num_workers().saturating_sub(1).max(1));
        // A pooled connection that was opened here also serves the foreground, so sockets are polled after
        // every task poll.
        builder.event_interval(1);
        builder.enable_all().thread_name("background").on_thread_start(move || {
            IS_BACKGROUND.set(true);
            lower_priority();
        });
        let write_throttle = Mutex::new(BulkWriteThrottle::new(share_percent));
        if let Err(second) = self.0.started.set(BackgroundRuntimeState {
            runtime: builder.build()?,
            foreground,
            throttle: write_throttle,
        }) {
            second.runtime.shutdown_background();
        }
        Ok(())
    }

    /// Records that a tenant is doing bulk work while another tenant is active.
    pub fn record_bulk_work(&self, tenant_id: TenantId) {
        let mut tenants = self.lock_noisy_tenants();
        if tenants.insert(tenant_id, Instant::now()).is_none() {
            tenants.retain(|_, at| at.elapsed() < DEPRIORITIZATION_PERIOD);
        }
    }

    /// Whether the tenant has done bulk work within the last ten seconds while another tenant was active.
    pub fn is_noisy_tenant(&self, tenant_id: TenantId) -> bool {
        self.lock_noisy_tenants().get(&tenant_id).is_some_and(|at| at.elapsed() < DEPRIORITIZATION_PERIOD)
    }

    /// Whether any tenant has recently done such bulk work.
    pub fn has_noisy_tenant(&self) -> bool {
        self.lock_noisy_tenants().values().any(|at| at.elapsed() < DEPRIORITIZATION_PERIOD)
    }

    /// Records a bulk write that has just finished. Subsequent bulk writes are delayed by a multiple of its
    /// duration.
    pub fn record_bulk_write(&self, taken: Duration) {
        if let Some(mut write_throttle) = self.lock_throttle() {
            write_throttle.record_bulk_write(taken);
        }
    }

    /// Records another tenant's small append that has just finished. Bulk writes are delayed only while such
    /// appends continue.
    pub fn record_small_write(&self, taken: Duration) {
        if let Some(mut write_throttle) = self.lock_throttle() {
            write_throttle.record_small_write(taken);
        }
    }

    /// Returns the time until which bulk writes are delayed, which further small writes may extend. `None` if
    /// they may start now.
    pub fn bulk_write_delay_end(&self) -> Option<Instant> {
        self.lock_throttle()?.delay_end()
    }

    /// Waits until bulk writes may start.
    pub async fn wait_for_bulk_write_delay(&self) {
        while let Some(end) = self.bulk_write_delay_end() {
            tokio::time::sleep_until(end).await;
        }
    }

    /// Runs work that starts in the foreground and can move with [`move_task`]. Dropping the future cancels the work, and a
    /// panic in the work propagates to it.
    pub fn movable<F>(&self, work: F) -> impl Future<Output = F::Output> + Send + use<F>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let inner = Arc::clone(&self.0);
        let mut work = Box::pin(work);
        async move {
            // Work may be spawned before the background runtime has started, while the node is being
            // assembled. Poll it here until then.
            let early = poll_fn(|context| match inner.started.get() {
                Some(started) => Poll::Ready(Err(started)),
                None => work.as_mut().poll(context).map(Ok),
            });
            let BackgroundRuntimeState { runtime, foreground, .. } = match early.await {
                Ok(output) => return output,
                Err(started) => started,
            };
            let mut is_background = false;
            loop {
                let ended = if is_background == is_current() {
                    poll_until_moved(work.as_mut()).await
                } else {
                    // Sockets and timers stay with the runtime that created them, and wake whichever task
                    // polled them last.
                    let in_background = async move { (poll_until_moved(work.as_mut()).await, work) };
                    let there = if is_background { runtime.handle() } else { foreground };
                    let ended;
                    (ended, work) = match AbortOnDropHandle::new(there.spawn(in_background))
                        .await
                        .map_err(|e| e.try_into_panic())
                    {
                        Ok(back) => back,
                        Err(Ok(panic)) => std::panic::resume_unwind(panic),
                        // The foreground is being shut down.
                        Err(Err(_)) => return std::future::pending().await,
                    };
                    ended
                };
                match ended {
                    Some(output) => return output,
                    None => is_background = !is_background,
                }
            }
        }
    }

    fn lock_noisy_tenants(&self) -> MutexGuard<'_, BTreeMap<TenantId, Instant>> {
        self.0.noisy_tenants.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_throttle(&self) -> Option<MutexGuard<'_, BulkWriteThrottle>> {
        Some(self.0.started.get()?.throttle.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Whether the calling thread belongs to a background runtime.
pub fn is_current() -> bool {
    IS_BACKGROUND.get()
}

/// Moves the calling work to the background runtime, or back, and resolves there. Work that is not movable
/// stays where it is.
pub async fn move_task(to_background: bool) {
    poll_fn(|context| {
        if DESTINATION.get().is_none() || is_current() == to_background {
            return Poll::Ready(());
        }
        DESTINATION.set(Some(to_background));
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// Polls the work until it completes, or returns `None` if it asks to continue in the other runtime.
async fn poll_until_moved<F: Future>(mut work: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| {
        let _step = OffloadableTaskPollGuard::begin();
        match work.as_mut().poll(context) {
            Poll::Pending if DESTINATION.get() != Some(is_current()) => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

/// A guard that marks one poll of movable work.
struct OffloadableTaskPollGuard {
    /// The destination of the enclosing movable work, which is restored on drop.
    outer: Option<bool>,
}

impl OffloadableTaskPollGuard {
    fn begin() -> Self {
        Self { outer: DESTINATION.replace(Some(is_current())) }
    }
}

impl Drop for OffloadableTaskPollGuard {
    fn drop(&mut self) {
        DESTINATION.set(self.outer);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    fn runtime() -> Runtime {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap()
    }

    fn started() -> (Runtime, BackgroundRuntime) {
        let foreground = runtime();
        let background = BackgroundRuntime::default();
        foreground.block_on(async { background.start(|| {}, 5).unwrap() });
        (foreground, background)
    }

    #[test]
    fn task_migrates_to_background_runtime_only_after_that_runtime_starts() {
        let _other_node = started();
        let foreground = runtime();
        let background = BackgroundRuntime::default();
        let own = background.clone();
        let work = background.movable(async move {
            move_task(true).await;
            let before = is_current();
            own.start(|| {}, 5).unwrap();
            tokio::task::yield_now().await;
            move_task(true).await;
            [before, is_current()]
        });
        assert_eq!(foreground.block_on(work), [false, true]);
    }

    #[test]
    fn migrated_task_keeps_its_timers_and_runs_blocking_calls_on_new_runtime() {
        let (foreground, background) = started();
        let (sender, receiver) = channel();
        let work = async move {
            let begun_in_the_foreground = tokio::time::sleep(Duration::from_millis(20));
            let mut places = vec![is_current()];
            move_task(true).await;
            begun_in_the_foreground.await;
            places.extend([is_current(), crate::compute(is_current).await.unwrap()]);
            move_task(false).await;
            places.extend([is_current(), crate::compute(is_current).await.unwrap()]);
            sender.send(places).unwrap();
        };
        foreground.spawn(background.movable(work));
        assert_eq!(receiver.recv().unwrap(), [false, true, true, false, false]);
    }

    #[test]
    fn blocking_background_work_does_not_delay_foreground() {
        let (foreground, background) = started();
        let (begun, has_begun) = channel();
        let (sender, receiver) = channel();
        let (ended, has_ended) = channel();
        let long = async move {
            move_task(true).await;
            begun.send(()).unwrap();
            ended.send(receiver.recv_timeout(Duration::from_secs(60))).unwrap();
        };
        foreground.spawn(background.movable(long));
        has_begun.recv().unwrap();
        foreground.spawn(async move { sender.send(()) });
        assert_eq!(has_ended.recv().unwrap(), Ok(()));
    }

    #[test]
    fn cancellation_and_panics_propagate_across_runtimes() {
        let (foreground, background) = started();
        let (alive, is_alive) = channel();
        let endless = foreground.spawn(background.movable(async move {
            move_task(true).await;
            alive.send(()).unwrap();
            std::future::pending::<()>().await;
        }));
        is_alive.recv().unwrap();
        endless.abort();
        assert!(is_alive.recv().is_err());
        let panicking = foreground.spawn(background.movable(async {
            move_task(true).await;
            assert!(!is_current(), "by design");
        }));
        assert!(foreground.block_on(panicking).unwrap_err().is_panic());
    }

    #[test]
    fn movable_work_spawned_in_background_starts_in_foreground() {
        let (foreground, background) = started();
        let own = background.clone();
        let parent = background.movable(async move {
            move_task(true).await;
            tokio::spawn(own.movable(async { is_current() })).await.unwrap()
        });
        assert!(!foreground.block_on(parent));
    }

    #[test]
    fn non_movable_task_stays_in_the_foreground() {
        let (foreground, _background) = started();
        let stays = foreground.spawn(async {
            move_task(true).await;
            is_current()
        });
        assert!(!foreground.block_on(stays).unwrap());
    }
}
