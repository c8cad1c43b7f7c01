//! Chooses the node of a new agent, and carries out planned moves: rebalancing, evacuation and reuniting supervision groups.
//!
//! Only an agent's owner moves it, one plan at a time. A move that fails leaves the agent running where it was.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;
use std::time::Duration;

use bowline_cluster::{AgentMove, NodeClusterStatus, RebalanceStrategy};
use bowline_types::TenantId;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};

use super::ClusterMember;
use super::balance::{self, AgentTransfer, PlacementUnitLoad};
use super::peers::PeerRequest;
use crate::host::Agent;

const CONCURRENT_MOVES_MAX: usize = 64;
const COLOCATION_INTERVAL: Duration = Duration::from_secs(2);
/// With `least-loaded`, the number of queued messages, or bytes of memory, that adds as much weight as one more agent.
const MESSAGES_PER_WEIGHT: u64 = 100;
const MEMORY_BYTES_PER_WEIGHT: u64 = 16 << 20;

impl ClusterMember {
    /// The reachable nodes that accept agents, with their agent counts.
    pub(crate) fn eligible_nodes(&self) -> BTreeMap<String, u64> {
        let view = self.host().store().view();
        let cluster = self.cluster();
        let mut targets = view.agents_by_node.clone();
        targets.retain(|node, _| {
            view.eligible.contains(node) && (node == cluster.name() || cluster.is_reachable(node))
        });
        targets
    }

    /// The node of a supervision group, if the group exists.
    pub(crate) fn node_of_group(&self, tenant_id: TenantId, group: &str) -> Option<String> {
        let agents = self.host().agents().list(Some(tenant_id));
        let first =
            agents.iter().find(|agent| agent.manifest().supervision.group.as_deref() == Some(group))?;
        first.owner().map(str::to_owned)
    }

    /// The node with the fewest agents. Ties are broken by a hash of the agent's name, which spreads concurrent
    /// deployments.
    pub(crate) fn emptiest_node(&self, name: &str) -> Option<String> {
        let hasher = BuildHasherDefault::<DefaultHasher>::default();
        self.eligible_nodes()
            .into_iter()
            .min_by_key(|(node, agents)| (*agents, hasher.hash_one((node, name))))
            .map(|(node, _)| node)
    }

    pub(super) async fn rebalance_agents(
        &self,
        strategy: RebalanceStrategy,
        dry_run: bool,
    ) -> Result<Vec<AgentMove>, String> {
        self.cluster().barrier().await.map_err(|error| error.to_string())?;
        let nodes: Vec<String> = self.eligible_nodes().into_keys().collect();
        let units = self.call_peers(&nodes, &PeerRequest::Units(strategy)).await?;
        let execute = |(from, transfers): (String, Vec<AgentTransfer>)| async move {
            match dry_run {
                true => Ok(transfers
                    .iter()
                    .flat_map(|transfer| self.describe_moves(&from, transfer, None))
                    .collect()),
                false => self.call_peer::<Vec<AgentMove>>(&from, &PeerRequest::Move(transfers)).await,
            }
        };
        let moves = join_all(balance::plan(nodes.into_iter().zip(units)).into_iter().map(execute)).await;
        self.cluster().barrier().await.map_err(|error| error.to_string())?;
        Ok(moves.into_iter().collect::<Result<Vec<_>, _>>()?.concat())
    }

    pub(super) async fn evacuate_local_agents(&self) -> Result<Vec<AgentMove>, String> {
        let mut targets = self.eligible_nodes();
        let mut transfers = Vec::new();
        targets.remove(self.cluster().name());
        for PlacementUnitLoad { agents, weight } in self.local_units(RebalanceStrategy::EvenDistribution) {
            let (to, count) =
                targets.iter_mut().min_by_key(|(_, count)| **count).ok_or("no other node accepts agents")?;
            *count += weight;
            transfers.push(AgentTransfer { agents, to: to.clone() });
        }
        self.transfer(transfers).await
    }

    /// Periodically moves local agents to the node of the oldest agent in their unit. A new manifest or concurrent
    /// deployments can split a unit.
    pub(super) async fn colocate_units(&self) {
        loop {
            tokio::time::sleep(COLOCATION_INTERVAL).await;
            if self.cluster().standing() != NodeClusterStatus::Majority {
                continue;
            }
            let host = self.host();
            let targets = self.eligible_nodes();
            let reunion = |unit: Vec<Arc<Agent>>| {
                let to = unit
                    .first()?
                    .owner()
                    .filter(|node| *node != self.cluster().name() && targets.contains_key(*node))?;
                let agents: Vec<_> =
                    unit.iter().filter(|agent| agent.is_local()).map(|agent| agent.id()).collect();
                let is_ready =
                    !agents.is_empty() && !agents.iter().any(|id| host.deployments().is_deploying(*id));
                is_ready.then(|| AgentTransfer { agents, to: to.to_owned() })
            };
            let transfers =
                host.placement_units(host.agents().list(None)).into_values().filter_map(reunion).collect();
            let moves = self.transfer(transfers).await;
            if let Some(problem) =
                moves.map_or_else(Some, |moves| moves.into_iter().find_map(|moved| moved.problem))
            {
                tracing::warn!(component = "agents", problem, "A supervision group is split between nodes");
            }
        }
    }

    pub(super) fn local_units(&self, strategy: RebalanceStrategy) -> Vec<PlacementUnitLoad> {
        let weight = |agent: &Arc<Agent>| match strategy {
            RebalanceStrategy::EvenDistribution => 1,
            RebalanceStrategy::LeastLoaded => {
                1 + agent.depth() as u64 / MESSAGES_PER_WEIGHT
                    + agent.metrics().memory_bytes / MEMORY_BYTES_PER_WEIGHT
            }
        };
        let load = |unit: Vec<Arc<Agent>>| PlacementUnitLoad {
            agents: unit.iter().map(|agent| agent.id()).collect(),
            weight: unit.iter().map(weight).sum(),
        };
        self.host().placement_units(self.host().local_agents()).into_values().map(load).collect()
    }

    /// Transfers local agents. Runs to completion even if the caller stops waiting.
    pub(super) async fn transfer(&self, transfers: Vec<AgentTransfer>) -> Result<Vec<AgentMove>, String> {
        let member = self.clone();
        let all = async move {
            let _moving = member.0.moving.lock().await;
            stream::iter(transfers)
                .map(|transfer| member.transfer_unit(transfer))
                .buffered(CONCURRENT_MOVES_MAX)
                .concat()
                .await
        };
        bowline_runtime::spawn(all).await.map_err(|error| error.to_string())
    }

    async fn transfer_unit(&self, transfer: AgentTransfer) -> Vec<AgentMove> {
        let agents: Vec<_> = transfer.agents.iter().filter_map(|id| self.host().agents().get(*id)).collect();
        let problem = match agents.iter().all(|agent| agent.is_local()) {
            true => self.host().hand_over(agents, &transfer.to).await.err(),
            false => Some("it has moved since the plan was made".to_owned()),
        };
        self.describe_moves(self.cluster().name(), &transfer, problem)
    }

    fn describe_moves(
        &self,
        from: &str,
        transfer: &AgentTransfer,
        problem: Option<String>,
    ) -> Vec<AgentMove> {
        let agents = transfer.agents.iter().filter_map(|id| self.host().agents().get(*id));
        agents
            .map(|agent| AgentMove {
                agent: agent.name().to_string(),
                from: from.to_owned(),
                to: transfer.to.clone(),
                problem: problem.clone(),
            })
            .collect()
    }
}
