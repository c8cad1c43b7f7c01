//! The background: a second runtime for the work of a tenant that gives way to others. Its threads have a lower priority, and lose
//! their core as soon as another thread wakes.
//!
//! Only a [`movable`] task goes there. What it begins there stays there: the tasks that it spawns, and its blocking calls. A process
//! that has not started the background, such as a simulated run, does everything in one runtime.
//!
//! Unlike a [`FairSemaphore`](crate::FairSemaphore), this state is static: it divides the cores of the whole process, and the
//! free functions that reach it are a released interface.

mod rest;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::Poll;
use std::time::Duration;

use bowline_types::TenantId;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use self::rest::Rest;

/// A tenant gives way for this long after its last bulk work. A request's head may not tell the size of its body, and the
/// matching of a batch comes after its answer.
const BULKY_FOR: Duration = Duration::from_secs(10);

static BACKGROUND: OnceLock<Background> = OnceLock::new();

/// The last bulk work of each tenant beside another one.
static BULKY: Mutex<BTreeMap<TenantId, Instant>> = Mutex::new(BTreeMap::new());

thread_local! {
    static IS_BACKGROUND: Cell<bool> = const { Cell::new(false) };
    /// Within a step of a movable task: whether its next one is in the background.
    static DESTINATION: Cell<Option<bool>> = const { Cell::new(None) };
}

#[derive(Debug)]
struct Background {
    runtime: Runtime,
    foreground: Handle,
    rest: Mutex<Rest>,
}

/// Starts the background beside the calling task's runtime, for the rest of the process; a second time changes nothing.
/// `give_way` tells the system's scheduler that the calling thread is one of the background. Bulky tenants have
/// `share_percent` of the writer's time while others keep it busy with small writes.
///
/// # Errors
/// The system refuses a thread or a file.
pub fn start(give_way: fn(), share_percent: u32) -> io::Result<()> {
    let foreground = Handle::current();
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(foreground.metrics().num_workers().saturating_sub(1).max(1));
    // A pooled connection that was opened here serves the foreground, too, so sockets are looked at after each step.
    builder.event_interval(1);
    builder.enable_all().thread_name("background").on_thread_start(move || {
        IS_BACKGROUND.set(true);
        give_way();
    });
    let rest = Mutex::new(Rest::new(share_percent));
    let background = Background { runtime: builder.build()?, foreground, rest };
    if let Err(second) = BACKGROUND.set(background) {
        second.runtime.shutdown_background();
    }
    Ok(())
}

/// Whether the calling thread is one of the background.
pub fn is_current() -> bool {
    IS_BACKGROUND.get()
}

/// Notes that a tenant does bulk work while another one is active.
pub fn note_bulk(tenant_id: TenantId) {
    let mut bulky = bulky();
    if bulky.insert(tenant_id, Instant::now()).is_none() {
        bulky.retain(|_, at| at.elapsed() < BULKY_FOR);
    }
}

/// Whether the tenant has done such work within the last ten seconds.
pub fn is_bulky(tenant_id: TenantId) -> bool {
    bulky().get(&tenant_id).is_some_and(|at| at.elapsed() < BULKY_FOR)
}

/// Whether any tenant has.
pub fn has_bulky_tenant() -> bool {
    bulky().values().any(|at| at.elapsed() < BULKY_FOR)
}

fn bulky() -> MutexGuard<'static, BTreeMap<TenantId, Instant>> {
    BULKY.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Notes a write to the store for a bulky tenant, which ends now. Further ones rest for a multiple of its time.
pub fn note_bulky_write(taken: Duration) {
    if let Some(mut rest) = rest() {
        rest.note_bulky(taken);
    }
}

/// Notes a small append of a tenant that is not bulky, which ends now. Bulky writes rest only while these go on.
pub fn note_small_write(taken: Duration) {
    if let Some(mut rest) = rest() {
        rest.note_small(taken);
    }
}

/// The time until which bulky tenants begin no write, unless others write again; none if they may write now.
pub fn rest_end() -> Option<Instant> {
    rest()?.end()
}

/// Waits until bulky tenants may write.
pub async fn rested() {
    while let Some(end) = rest_end() {
        tokio::time::sleep_until(end).await;
    }
}

fn rest() -> Option<MutexGuard<'static, Rest>> {
    Some(BACKGROUND.get()?.rest.lock().unwrap_or_else(PoisonError::into_inner))
}

/// Runs work that begins in the foreground, and can move ([`move_task`]). It ends when this future is dropped, and its panic is
/// this future's.
pub fn movable<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> impl Future<Output = T> + Send {
    let mut work = Box::pin(work);
    async move {
        let Some(Background { runtime, foreground, .. }) = BACKGROUND.get() else { return work.await };
        let mut is_background = false;
        loop {
            let ended = if is_background == is_current() {
                until_it_moves(work.as_mut()).await
            } else {
                // Sockets and timers stay with the runtime that made them, and wake whichever task asked last.
                let away = async move { (until_it_moves(work.as_mut()).await, work) };
                let there = if is_background { runtime.handle() } else { foreground };
                let ended;
                (ended, work) =
                    match AbortOnDropHandle::new(there.spawn(away)).await.map_err(|e| e.try_into_panic()) {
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

/// Moves the calling work to the background, or back, and resolves there. Work that is not [`movable`] stays where it is.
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

/// The output of the work; none if it goes on in the other runtime.
async fn until_it_moves<F: Future>(mut work: Pin<&mut F>) -> Option<F::Output> {
    poll_fn(|context| {
        let _step = Step::begin();
        match work.as_mut().poll(context) {
            Poll::Pending if DESTINATION.get() != Some(is_current()) => Poll::Ready(None),
            polled => polled.map(Some),
        }
    })
    .await
}

/// A step of movable work, until this is dropped.
struct Step {
    /// The destination of the movable work around this one.
    outer: Option<bool>,
}

impl Step {
    fn begin() -> Self {
        Self { outer: DESTINATION.replace(Some(is_current())) }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        DESTINATION.set(self.outer);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::sync::mpsc::channel;

    use super::*;

    /// The background is the process's, and so is the runtime beside it.
    static FOREGROUND: LazyLock<Runtime> = LazyLock::new(|| {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
        runtime.block_on(async { start(|| {}, 5).unwrap() });
        runtime
    });

    #[test]
    fn a_task_moves_with_its_timers_and_its_blocking_calls_follow_it() {
        let (told, heard) = channel();
        let work = async move {
            let begun_in_the_foreground = tokio::time::sleep(Duration::from_millis(20));
            let mut places = vec![is_current()];
            move_task(true).await;
            begun_in_the_foreground.await;
            places.extend([is_current(), crate::compute(is_current).await.unwrap()]);
            move_task(false).await;
            places.extend([is_current(), crate::compute(is_current).await.unwrap()]);
            told.send(places).unwrap();
        };
        FOREGROUND.spawn(movable(work));
        assert_eq!(heard.recv().unwrap(), [false, true, true, false, false]);
    }

    #[test]
    fn a_long_step_in_the_background_holds_up_no_other_task() {
        let ((begun, has_begun), (told, heard), (ended, has_ended)) = (channel(), channel(), channel());
        let long = async move {
            move_task(true).await;
            begun.send(()).unwrap();
            ended.send(heard.recv_timeout(Duration::from_secs(60))).unwrap();
        };
        FOREGROUND.spawn(movable(long));
        has_begun.recv().unwrap();
        FOREGROUND.spawn(async move { told.send(()) });
        assert_eq!(has_ended.recv().unwrap(), Ok(()));
    }

    #[test]
    fn work_in_the_background_ends_with_its_task_and_panics_in_it() {
        let (alive, is_alive) = channel();
        let endless = FOREGROUND.spawn(movable(async move {
            move_task(true).await;
            alive.send(()).unwrap();
            std::future::pending::<()>().await;
        }));
        is_alive.recv().unwrap();
        endless.abort();
        assert!(is_alive.recv().is_err());
        let panicking = FOREGROUND.spawn(movable(async {
            move_task(true).await;
            assert!(!is_current(), "by design");
        }));
        assert!(FOREGROUND.block_on(panicking).unwrap_err().is_panic());
    }

    #[test]
    fn work_that_the_background_spawns_begins_in_the_foreground() {
        let parent = movable(async {
            move_task(true).await;
            tokio::spawn(movable(async { is_current() })).await.unwrap()
        });
        assert!(!FOREGROUND.block_on(parent));
    }

    #[test]
    fn an_ordinary_task_stays() {
        let stays = FOREGROUND.spawn(async {
            move_task(true).await;
            is_current()
        });
        assert!(!FOREGROUND.block_on(stays).unwrap());
    }
}
