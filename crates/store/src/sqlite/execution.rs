//! Where calls to the embedded engine run: on threads, or as tasks of the runtime that opened the store.
//!
//! Nodes use threads. Simulations use tasks, because the operating system schedules threads in an order that
//! no seed controls, whereas a single-threaded runtime orders its own tasks. In both cases, a call runs to
//! completion even if its caller is dropped.

use std::fmt::Debug;
use std::pin::Pin;
use std::sync::Arc;

use tokio::task::JoinError;

/// The simulated delay before a call reaches the disk.
pub trait DiskLatency: Debug + Send + Sync + 'static {
    /// Resolves when the next call may begin.
    fn elapse(&self) -> Pin<Box<dyn Future<Output = ()> + Send>>;
}

/// Where calls of the embedded engine run.
#[derive(Debug, Clone, Default)]
pub enum SqliteExecutionMode {
    /// Writes run on one dedicated thread, and reads run on blocking threads.
    #[default]
    Threads,
    /// Each call runs as a task, which starts after the simulated disk latency has elapsed.
    Tasks(Arc<dyn DiskLatency>),
}

impl SqliteExecutionMode {
    /// Runs a blocking call other than a write.
    pub(crate) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, JoinError> {
        match self {
            Self::Threads => bowline_runtime::spawn_blocking(work).await,
            Self::Tasks(latency) => {
                let latency = latency.elapse();
                let delayed = async move {
                    latency.await;
                    work()
                };
                bowline_runtime::spawn(delayed).await
            }
        }
    }
}
