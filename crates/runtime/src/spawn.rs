//! Starts tasks, on the runtime or on its blocking threads.
//!
//! Tokio compiles about 20 KB of code for each type of task, several times over. These functions box the work, so that all
//! tasks share a few types. They neither supervise tasks nor limit how many are queued.

use std::any::Any;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll};

use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::{JoinError, JoinHandle};

type ErasedOutput = Box<dyn Any + Send>;
type ErasedWork = Box<dyn FnOnce() -> ErasedOutput + Send>;

/// The result of work that is already running. Like a [`JoinHandle`], dropping it does not stop the work.
#[derive(Debug)]
pub struct BlockingTask<T> {
    running: JoinHandle<ErasedOutput>,
    output: PhantomData<fn() -> T>,
}

/// Like [`tokio::spawn`].
pub fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let work: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(work);
    tokio::spawn(work)
}

/// Like [`tokio::task::spawn_blocking`].
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> BlockingTask<T> {
    BlockingTask { running: start_blocking(Box::new(move || Box::new(work()))), output: PhantomData }
}

/// Runs CPU-bound work on a thread that does not serve connections.
///
/// A single-threaded runtime has no other thread to keep free, so there the work runs as an ordinary task, and the runtime
/// alone determines the order of execution. Simulated runs rely on this.
///
/// # Errors
/// Fails if the work panicked or the runtime is shutting down.
pub async fn compute<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, JoinError> {
    BlockingTask { running: start_computing(Box::new(move || Box::new(work()))), output: PhantomData }.await
}

impl<T: 'static> Future for BlockingTask<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let output = std::task::ready!(Pin::new(&mut self.running).poll(context))?;
        match output.downcast() {
            Ok(output) => Poll::Ready(Ok(*output)),
            Err(_) => unreachable!("the work returns a `T`"),
        }
    }
}

fn start_blocking(work: ErasedWork) -> JoinHandle<ErasedOutput> {
    tokio::task::spawn_blocking(work)
}

fn start_computing(work: ErasedWork) -> JoinHandle<ErasedOutput> {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => spawn(async move { work() }),
        _ => start_blocking(work),
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test]
    async fn single_threaded_runtime_computes_on_its_own_thread() {
        let here = thread::current().id();
        assert_eq!(compute(move || thread::current().id()).await.unwrap(), here);
        let panicked = compute(|| if true { panic!("by design") } else { 1 }).await;
        assert!(panicked.unwrap_err().is_panic());
    }

    #[tokio::test]
    async fn blocking_work_starts_without_being_awaited_and_returns_its_output() {
        let (started, has_started) = tokio::sync::oneshot::channel();
        let task = spawn_blocking(move || started.send(()).map(|()| "done"));
        has_started.await.unwrap();
        assert_eq!(task.await.unwrap(), Ok("done"));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn multi_threaded_runtime_computes_off_worker_threads() {
        let serving = tokio::spawn(async { thread::current().id() }).await.unwrap();
        assert_ne!(tokio::spawn(compute(|| thread::current().id())).await.unwrap().unwrap(), serving);
    }
}
