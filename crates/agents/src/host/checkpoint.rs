//! Saves the state of every loaded instance for a backup.
//!
//! Agents handle nothing from their checkpoint until the backup has its snapshots of both stores. Their memory, keys and mailboxes
//! in the backup are therefore of the same moment. Mailboxes keep accepting messages, and instances stay loaded.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::oneshot;
use tokio::time::timeout;

use super::commands::InstanceCommand;
use super::{Agent, Host};
use crate::store::StoreFault;

/// Twice the longest call, since an agent finishes its call before it exports its state.
const CHECKPOINT_TIME_MAX: Duration = Duration::from_secs(60);

/// Keeps agents from handling messages and timers until it is dropped.
pub(super) struct AgentPause(Vec<Arc<Agent>>);

/// Also keeps `send_to_agent` from completing.
pub(crate) struct BackupPause {
    _agents: AgentPause,
    _sends: tokio::sync::watch::Receiver<()>,
}

impl Host {
    /// Pauses all agents, and returns once their states are on the disk.
    ///
    /// # Errors
    /// The store can't be written, or the agents do not finish in time. They continue in either case.
    pub(crate) async fn checkpoint(&self) -> Result<BackupPause, StoreFault> {
        self.check_disk()?;
        let sends = self.node().backups.subscribe();
        let (pause, exports) = AgentPause::begin(self.local_agents());
        let saved = async {
            try_join_all(exports).await.map_err(|_| StoreFault::Closed)?;
            // Writes complete in order, so an empty one waits for the states.
            self.store().write(Vec::new()).await
        };
        let late = |_| {
            StoreFault::Internal(format!("the agents were not checkpointed within {CHECKPOINT_TIME_MAX:?}"))
        };
        timeout(CHECKPOINT_TIME_MAX, saved).await.map_err(late)??;
        Ok(BackupPause { _agents: pause, _sends: sends })
    }

    /// Waits until no backup pauses this node.
    pub(crate) async fn backups_resumed(&self) {
        self.node().backups.closed().await;
    }
}

impl AgentPause {
    /// Pauses agents and asks for their states. Each receiver gets the result of one export.
    pub(super) fn begin(agents: Vec<Arc<Agent>>) -> (Self, Vec<oneshot::Receiver<Result<(), String>>>) {
        let mut exports = Vec::new();
        for agent in &agents {
            agent.adjust(|schedule| {
                schedule.pauses += 1;
                if schedule.is_resident || !schedule.is_idle() {
                    let (done, exported) = oneshot::channel();
                    schedule.command(InstanceCommand::Checkpoint { done });
                    exports.push(exported);
                }
            });
        }
        (Self(agents), exports)
    }
}

impl Drop for AgentPause {
    fn drop(&mut self) {
        self.0.iter().for_each(|agent| agent.adjust(|schedule| schedule.pauses -= 1));
    }
}
