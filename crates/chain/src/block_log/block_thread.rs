//! The single thread that runs each step of a block: producing or executing it, building its state rows, and
//! committing them.
//!
//! glibc's allocator gives threads different arenas, and reuses freed memory only within its arena. Using one
//! thread keeps the state's cache and each block's values in one arena. A thread pool spreads them over
//! seven, which nearly doubles a node's memory use.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::mpsc::{SendError, Sender, channel};

use bowline_runtime::compute;
use tokio::task::JoinError;

type BlockThreadJob = Box<dyn FnOnce() + Send>;

/// A handle to the thread, which exits after the handle is dropped.
#[derive(Debug)]
pub(crate) struct BlockThread(Sender<BlockThreadJob>);

impl BlockThread {
    /// Starts the thread. If it can't be spawned, steps run on the threads of [`compute`] instead.
    pub(super) fn start() -> Self {
        let (steps, inbox) = channel::<BlockThreadJob>();
        let serve = move || inbox.into_iter().for_each(|step| step());
        if let Err(error) = std::thread::Builder::new().name("chain-blocks".to_owned()).spawn(serve) {
            tracing::warn!(component = "chain", %error, "Failed to start the block thread; using the shared pool");
        }
        Self(steps)
    }

    /// Runs `work` after the steps that are already queued. The work continues if this future is dropped, and
    /// the runtime waits for it to finish.
    ///
    /// # Errors
    /// The work panicked, or the runtime is shutting down.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let steps = self.0.clone();
        let (reply, answer) = channel();
        let step: BlockThreadJob = Box::new(move || drop(reply.send(catch_unwind(AssertUnwindSafe(work)))));
        compute(move || {
            if let Err(SendError(step)) = steps.send(step) {
                step();
            }
            let ended = answer.recv().unwrap_or_else(|gone| Err(Box::new(gone)));
            ended.unwrap_or_else(|panic| resume_unwind(panic))
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn block_tasks_run_on_one_dedicated_thread_that_survives_panics() {
        let blocks = BlockThread::start();
        let here = || thread::current().id();
        let (first, second) = tokio::join!(blocks.run(here), blocks.run(here));
        let first = first.unwrap();
        assert_eq!(second.unwrap(), first);
        assert!(blocks.run(|| assert!(thread::panicking(), "by design")).await.unwrap_err().is_panic());
        assert_eq!(blocks.run(here).await.unwrap(), first);
        assert_ne!(compute(here).await.unwrap(), first);
    }
}
