//! Where calls of the embedded engine run: on threads, or as tasks of the runtime that opened the store.
//!
//! Threads are for every node. Tasks are for a simulated run: the order of threads is the operating system's, and no seed
//! decides it, while a runtime of one thread orders its tasks alone. In both cases a call whose caller is dropped is
//! finished whole.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

use tokio::task::JoinError;

/// How long a call takes to reach the disk.
pub trait DiskLatency: Debug + Send + Sync + 'static {
    /// Resolves when the next call may begin.
    fn elapse(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Where calls of the embedded engine run.
#[derive(Debug, Clone, Default)]
pub enum Execution {
    /// One thread writes, and reads run on threads that may block.
    #[default]
    Threads,
    /// Each call is a task, which begins after the latency of the disk.
    Tasks(Arc<dyn DiskLatency>),
}

impl Execution {
    /// Runs a call that is no write.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        let running = match self {
            Self::Threads => tokio::task::spawn_blocking(work),
            Self::Tasks(latency) => {
                let latency = latency.elapse();
                tokio::spawn(async move {
                    latency.await;
                    work()
                })
            }
        };
        running.await
    }
}
