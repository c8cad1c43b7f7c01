//! Changes the emergency stop and the circuit breaker on every node.
//!
//! A stop takes effect on the reachable nodes immediately, and is committed as soon as there is a majority. A
//! delayed stop never overrides a later change to the same switch. Starting again requires a majority.

use std::sync::Arc;
use std::time::Duration;

use bowline_cluster::NodeClusterStatus;
use bowline_http::ApiError;
use bowline_types::Code;
use serde::{Deserialize, Serialize};

use super::consistency::{UnresponsiveNodes, require_majority};
use super::node_request::NodeRequest;
use super::{HostedAgentState, run_to_completion};
use crate::host::{BreakerCommand, HostError};
use crate::services::AgentServices;
use crate::store::{BreakerSwitch, ReplicaUpdate};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum HaltSwitch {
    EmergencyStop,
    Breaker,
}

/// A command to stop agents, which may not be committed yet.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(super) struct HaltCommand {
    switch: HaltSwitch,
    /// The log index of the switch's last change, as known to the node that issued the command.
    after_index: u64,
}

impl HaltSwitch {
    fn last_index(self, host: &AgentServices) -> u64 {
        match self {
            Self::EmergencyStop => host.store().view().stop_index,
            Self::Breaker => host.store().view().breaker_index,
        }
    }
}

impl HaltCommand {
    pub(super) fn apply_in_memory(self, host: &AgentServices) {
        if !self.is_superseded(host) {
            host.apply_update(match self.switch {
                HaltSwitch::EmergencyStop => ReplicaUpdate::Stopped(true),
                HaltSwitch::Breaker => {
                    ReplicaUpdate::Breaker(BreakerSwitch::Open { since: host.clock().now() })
                }
            });
        }
    }

    fn is_superseded(self, host: &AgentServices) -> bool {
        self.switch.last_index(host) > self.after_index
    }

    async fn commit_when_possible(self, host: AgentServices, by: String) {
        let Some(cluster) = host.store().cluster() else { return };
        while !host.agents().is_shutting_down() {
            // Read the cluster standing first: once this node is in the majority, its replica has the changes
            // that were made in the meantime.
            let has_majority = cluster.standing() == NodeClusterStatus::Majority;
            if self.is_superseded(&host) {
                return;
            }
            if has_majority {
                let set = match self.switch {
                    HaltSwitch::EmergencyStop => host.stop_all(&by).await.map(drop),
                    HaltSwitch::Breaker => host.set_breaker(BreakerCommand::Activate, &by).await.map(drop),
                };
                if let Err(error) = set {
                    tracing::warn!(component = "agents", %error, "A pending stop was not committed; retrying");
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl HostedAgentState {
    /// Stops agents with `change`, which sets the switch on this node.
    pub(super) async fn halt<T: Send + 'static>(
        self: &Arc<Self>,
        switch: HaltSwitch,
        by: String,
        change: impl Future<Output = Result<T, HostError>> + Send + 'static,
    ) -> Result<(UnresponsiveNodes, T), ApiError> {
        let halt = HaltCommand { switch, after_index: switch.last_index(&self.host) };
        let mut silent = UnresponsiveNodes::default();
        let request = NodeRequest::Halt(halt);
        let (_, changed) =
            tokio::join!(self.execute_on_peers::<()>(&request, &mut silent), run_to_completion(change));
        if self.member.is_some() && !(self.wait_for_commit().await.is_ok() && halt.is_superseded(&self.host))
        {
            bowline_runtime::spawn(halt.commit_when_possible(self.host.clone(), by));
            let problem = "only the reachable nodes have stopped their agents, because this node has no majority; the others \
                           stop when it rejoins them, or when you repeat the command there";
            return Err(ApiError::new(Code::OutcomeUnknown, problem));
        }
        Ok((silent, changed?))
    }

    /// Resumes agents with `change`, and waits until the reachable nodes have applied it.
    pub(super) async fn lift_halt<T: Send + 'static>(
        self: &Arc<Self>,
        change: impl Future<Output = Result<T, HostError>> + Send + 'static,
    ) -> Result<(UnresponsiveNodes, T), ApiError> {
        require_majority(self.catch_up().await)?;
        let changed = run_to_completion(change).await?;
        let mut silent = UnresponsiveNodes::default();
        self.wait_for_commit().await?;
        self.execute_on_peers::<()>(&NodeRequest::CatchUp, &mut silent).await;
        Ok((silent, changed))
    }
}
