//! Administrative operations that may take longer than a request.
//!
//! Each runs in its own task, so a client that disconnects never leaves one half done. Results are kept in memory; after a
//! restart the client repeats the operation.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bowline_cluster::{AgentMove, PeerHealth};
use bowline_http::ApiError;
use bowline_types::Code;
use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::timeout;
use uuid::Uuid;

use crate::error::{Error, Result};
use crate::member::CoordinatorMember;
use crate::model::{AdminOperation, AdminOperationOutcome, AgentMoveResponse};
use crate::peers::CoordinatorRequest;

const RETAINED_MAX: usize = 32;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(15);

type OperationResultReceiver = watch::Receiver<Option<Result<AdminOperationOutcome>>>;

#[derive(Debug, Default)]
pub(crate) struct AdminOperationTracker(Mutex<VecDeque<(Uuid, OperationResultReceiver)>>);

impl AdminOperationTracker {
    pub(crate) fn start(&self, work: BoxFuture<'static, Result<AdminOperationOutcome>>) -> Result<Uuid> {
        let mut operations = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if operations.len() == RETAINED_MAX {
            let finished = operations.iter().position(|(_, progress)| progress.has_changed().is_err());
            operations.remove(
                finished
                    .ok_or_else(|| Error::conflict("too many operations are in progress on this node"))?,
            );
        }
        let id = Uuid::new_v4();
        let (result, progress) = watch::channel(None);
        operations.push_back((id, progress));
        bowline_runtime::spawn(async move { drop(result.send(Some(work.await))) });
        Ok(id)
    }

    /// Waits for the result, but not longer than a request may take.
    pub(crate) async fn poll(&self, id: Uuid) -> Result<AdminOperation, ApiError> {
        let found = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .iter()
            .find(|(known, _)| *known == id)
            .cloned();
        let (_, mut progress) = found.ok_or_else(|| {
            ApiError::new(
                Code::ResourceNotFound,
                "this node has no such operation; check `cluster status` and repeat it",
            )
        })?;
        let result = match timeout(RESPONSE_TIME_MAX, progress.wait_for(Option::is_some)).await {
            Ok(result) => {
                result.map_err(|_| Error::failed("the operation was aborted"))?.clone().transpose()?
            }
            Err(_) => None,
        };
        Ok(AdminOperation { id: id.to_string(), result })
    }
}

impl AdminOperationOutcome {
    pub(crate) fn for_changed_node(node: String) -> Self {
        Self { nodes: vec![node], ..Self::default() }
    }

    pub(crate) fn for_moves(moves: Vec<AgentMove>) -> Self {
        let moves = moves.into_iter().map(|AgentMove { agent, from, to, problem }| AgentMoveResponse {
            agent,
            from,
            to,
            problem,
        });
        Self { moves: moves.collect(), ..Self::default() }
    }
}

impl CoordinatorMember {
    /// Moves a member's agents away and removes it. Without `force`, the member stays unless everything has
    /// been moved off it.
    pub(crate) async fn remove(
        &self,
        node: String,
        force: bool,
        drain_time: Duration,
    ) -> Result<AdminOperationOutcome> {
        self.cluster.barrier().await?;
        let member = self.find_member(&node)?;
        if self.member_names().len() == 1 {
            return Err(Error::conflict("the last member cannot be removed"));
        }
        let is_alive = member.health == PeerHealth::Alive;
        if !force && !is_alive {
            return Err(Error::conflict(format!(
                "{node} is unreachable; `cluster remove --force` removes it, and abandons any messages that it has queued"
            )));
        }
        // Ask the member directly, because the count in gossip may predate a partition or the replay.
        if !force && self.call_peer::<u64>(&member.name, &CoordinatorRequest::QueuedWrites).await? > 0 {
            return Err(Error::conflict(format!(
                "{node} has queued messages; replay them with `cluster resolve-partition`, or use `cluster remove --force`"
            )));
        }
        if is_alive && member.is_voter && !self.has_majority_without(&node) {
            return Err(Error::conflict(
                "the other voters would have no live majority; repair or remove the failed nodes first",
            ));
        }
        if !force {
            self.release_event_log(&node).await?;
        }
        let removal = async {
            let moves = if is_alive && member.has_session {
                self.drain(&node, drain_time).await
            } else {
                Ok(Vec::new())
            };
            let moves = if force { moves.unwrap_or_default() } else { moves? };
            self.cluster.remove(&node).await?;
            Ok(AdminOperationOutcome { nodes: vec![node.clone()], ..AdminOperationOutcome::for_moves(moves) })
        };
        let result = Box::pin(removal).await;
        if result.is_err()
            && !member.is_cordoned
            && let Err(error) = self.cluster.cordon(&node, false).await
        {
            tracing::warn!(component = "cluster", node, %error, "Node may still be cordoned; run `cluster rejoin`");
        }
        result
    }

    /// Predicts whether the leader will accept a removal, so that a rejected one moves no agent.
    fn has_majority_without(&self, node: &str) -> bool {
        let mut others = self.cluster.view().members;
        others.retain(|other| {
            other.name != node && !other.is_isolated && (other.is_voter || other.has_session)
        });
        let needed = match others.len() {
            0 | 1 => 1,
            2..=4 => 2,
            _ => 3,
        };
        others.iter().filter(|other| other.health == PeerHealth::Alive && other.has_session).count() >= needed
    }

    async fn drain(&self, node: &str, time_max: Duration) -> Result<Vec<AgentMove>> {
        self.cluster.cordon(node, true).await?;
        let moves: Vec<AgentMove> = timeout(time_max, self.call_peer(node, &CoordinatorRequest::Evacuate))
            .await
            .map_err(|_| {
                Error::conflict(format!(
                    "{node} still has agents; raise --drain-timeout, or use `remove --force`"
                ))
            })??;
        match moves.iter().find_map(|planned| Some((&planned.agent, planned.problem.as_ref()?))) {
            Some((agent, problem)) => {
                Err(Error::conflict(format!("agent {agent} cannot leave {node}: {problem}")))
            }
            None => Ok(moves),
        }
    }

    /// Puts all reachable members on standby at the same time, so that they keep a majority while they save their agents.
    pub(crate) async fn stop_all(&self) -> Result<AdminOperationOutcome> {
        if crate::saved_member(&self.data)?.is_none() {
            return Err(Error::conflict("this node has not joined a cluster"));
        }
        let (stopped, silent) = self.call_peers::<()>(self.member_names(), &CoordinatorRequest::Stop).await;
        Ok(AdminOperationOutcome {
            nodes: stopped.into_iter().map(|(node, ())| node).collect(),
            silent,
            ..AdminOperationOutcome::default()
        })
    }
}
