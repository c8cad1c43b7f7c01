//! RPCs between the hosts of a cluster, and pausing all hosts for a backup.
//!
//! Requests and responses are JSON, so that nodes of adjacent versions understand each other during an upgrade.

use std::collections::HashMap;
use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use bowline_cluster::{CallError, Cluster, EventLogLocation, PeerCallHandler, RebalanceStrategy};
use bowline_runtime::async_trait;
use bytes::Bytes;
use futures_util::future::{BoxFuture, join_all};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;
use uuid::Uuid;

use super::ClusterMember;
use super::balance::AgentTransfer;
use crate::host::BackupPauseGuard;
use crate::traces::MessageHop;

pub(super) const SERVICE: &str = "agents.host";
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const REACHABILITY_POLL: Duration = Duration::from_millis(50);
const MOVE_TIMEOUT: Duration = Duration::from_secs(600);
/// A node resumes its agents after this time even if the node that makes the backup has died.
const PAUSE_TIME_MAX: Duration = Duration::from_secs(75);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum PeerRequest {
    Secret,
    Units(RebalanceStrategy),
    Move(Vec<AgentTransfer>),
    Pause(Uuid),
    Resume(Uuid),
    FollowHops,
    UpdateSubscriptions,
    Hops(Vec<MessageHop>),
}

pub(crate) async fn call_json<T: DeserializeOwned>(
    cluster: &Cluster,
    node: &str,
    service: &'static str,
    request: &impl Serialize,
    time_max: Duration,
) -> Result<T, CallError> {
    let request = serde_json::to_vec(request).map_err(|error| CallError::Failed(error.to_string()))?;
    let response = cluster.call(node, service, request.into(), time_max).await?;
    serde_json::from_slice(&response)
        .map_err(|error| CallError::OutcomeUnknown(format!("the response from {node} is malformed: {error}")))
}

impl ClusterMember {
    /// Saves the state of every agent in the cluster to the local replica. The agents are paused until the returned
    /// future is awaited or dropped. That future fails if a node has resumed early.
    pub(crate) async fn checkpoint(&self) -> Result<BoxFuture<'static, Result<(), String>>, String> {
        let barrier = || async {
            self.cluster().barrier().await.map_err(|error| format!("{error}; back up a node of the majority"))
        };
        barrier().await?;
        let view = self.host().store().view();
        let nodes: Vec<String> = view
            .agents_by_node
            .iter()
            // A node without agents can still send messages to other nodes' agents.
            .filter(|(node, agents)| {
                **agents > 0 || *node == self.cluster().name() || self.cluster().is_reachable(node)
            })
            .map(|(node, _)| node.clone())
            .collect();
        let id = Uuid::new_v4();
        let done = CancellationToken::new();
        let guard = done.clone().drop_guard();
        let member = self.clone();
        let paused = nodes.clone();
        let resuming = bowline_runtime::spawn(async move {
            done.cancelled().await;
            // A node that misses this request resumes after its own timeout.
            let resume = PeerRequest::Resume(id);
            join_all(paused.iter().map(|node| member.call_peer::<()>(node, &resume))).await
        });
        let pauses = nodes.iter().map(|node| {
            self.pause_peer(node, id, view.agents_by_node.get(node).is_some_and(|agents| *agents > 0))
        });
        let were_paused = join_all(pauses).await.into_iter().collect::<Result<Vec<bool>, String>>()?;
        barrier().await?;
        Ok(Box::pin(async move {
            drop(guard);
            let resumed = resuming.await.map_err(|error| error.to_string())?;
            resumed
                .into_iter()
                .zip(were_paused)
                .filter(|(_, was_paused)| *was_paused)
                .try_for_each(|(result, _)| result)
        }))
    }

    /// Pauses a peer. Returns `false` for a node without agents that has just gone down; only a probe can distinguish
    /// such a node from a busy one.
    async fn pause_peer(&self, node: &str, id: Uuid, has_agents: bool) -> Result<bool, String> {
        let Err(problem) = self.call_peer::<()>(node, &PeerRequest::Pause(id)).await else { return Ok(true) };
        if has_agents {
            return Err(problem);
        }
        let is_down = async {
            while self.cluster().is_reachable(node) {
                tokio::time::sleep(REACHABILITY_POLL).await;
            }
        };
        tokio::time::timeout(CALL_TIMEOUT, is_down).await.map(|()| false).map_err(|_| problem)
    }

    /// Applies a deployment or removal to the subscriptions on the member that holds the event log.
    pub(crate) async fn update_remote_subscriptions(&self) {
        if let EventLogLocation::Member(node) = self.host().tools().log_location()
            && self.cluster().is_reachable(&node)
            && let Err(problem) = self.call_peer::<()>(&node, &PeerRequest::UpdateSubscriptions).await
        {
            tracing::warn!(
                component = "agents",
                problem,
                "The member that holds the event log will update its subscriptions later"
            );
        }
    }

    pub(super) async fn call_peer<T: DeserializeOwned>(
        &self,
        node: &str,
        request: &PeerRequest,
    ) -> Result<T, String> {
        let time_max = match request {
            PeerRequest::Move(_) => MOVE_TIMEOUT,
            PeerRequest::Pause(_) => PAUSE_TIME_MAX - CALL_TIMEOUT,
            _ => CALL_TIMEOUT,
        };
        call_json(self.cluster(), node, SERVICE, request, time_max)
            .await
            .map_err(|error| format!("{node}: {error}"))
    }

    /// Sends the request to all `nodes` concurrently, and fails after all calls have finished if any of them failed.
    pub(super) async fn call_peers<T: DeserializeOwned>(
        &self,
        nodes: &[String],
        request: &PeerRequest,
    ) -> Result<Vec<T>, String> {
        join_all(nodes.iter().map(|node| self.call_peer(node, request))).await.into_iter().collect()
    }

    async fn pause(&self, id: Uuid) -> Result<(), String> {
        let pause = self.host().checkpoint().await.map_err(|fault| fault.to_string())?;
        self.backup_pauses().insert(id, pause);
        let member = self.clone();
        bowline_runtime::spawn(async move {
            tokio::time::sleep(PAUSE_TIME_MAX).await;
            member.backup_pauses().remove(&id);
        });
        Ok(())
    }

    fn backup_pauses(&self) -> MutexGuard<'_, HashMap<Uuid, BackupPauseGuard>> {
        self.0.backup_pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[async_trait]
impl PeerCallHandler for ClusterMember {
    async fn call(&self, from: &str, request: Bytes) -> Result<Bytes, String> {
        match serde_json::from_slice(&request).map_err(|error| error.to_string())? {
            PeerRequest::Secret => return respond(self.0.secret.get().reveal()),
            PeerRequest::Units(strategy) => return respond(self.local_units(strategy)),
            PeerRequest::Move(transfers) => return respond(self.transfer(transfers).await?),
            PeerRequest::Pause(id) => self.pause(id).await?,
            PeerRequest::Resume(id) => drop(
                self.backup_pauses().remove(&id).ok_or("its agents resumed too early; repeat the backup")?,
            ),
            PeerRequest::UpdateSubscriptions => {
                self.cluster().barrier().await.map_err(|error| error.to_string())?;
                self.host().subscriber().reconcile_all(self.host()).await;
            }
            PeerRequest::FollowHops => self.relay_hops_to(from),
            PeerRequest::Hops(hops) => self.0.live.broadcast(hops),
        }
        respond(())
    }
}

fn respond(response: impl Serialize) -> Result<Bytes, String> {
    serde_json::to_vec(&response).map(Bytes::from).map_err(|error| error.to_string())
}
