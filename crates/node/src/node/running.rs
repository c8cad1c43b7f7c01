//! A node that runs as a task of the caller's process, as in the demos and in tests.

use bowline_runtime::ShutdownSignal;
use tokio::task::{JoinError, JoinHandle};

use super::{Error, Node};

/// The handle of a spawned node. Dropping it leaves the node running.
#[derive(Debug)]
pub struct RunningNode {
    shutdown: ShutdownSignal,
    task: JoinHandle<Result<(), Error>>,
}

impl Node {
    /// Runs the node on the current runtime until [`RunningNode::stop`] is called.
    pub fn spawn(self) -> RunningNode {
        let shutdown = ShutdownSignal::new();
        let signal = shutdown.clone();
        let task = bowline_runtime::spawn(Box::pin(self.run(async move { signal.begun().await })));
        RunningNode { shutdown, task }
    }
}

impl RunningNode {
    /// Shuts the node down, and returns the result of [`Node::run`].
    ///
    /// # Errors
    /// The outer error means that the node's task panicked.
    pub async fn stop(self) -> Result<Result<(), Error>, JoinError> {
        self.shutdown.begin();
        self.task.await
    }
}
