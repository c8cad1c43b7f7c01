//! The parts of API requests that depend on one node's memory, and their execution on that node.
//!
//! These requests have already been authorized. A change is reported as done only after the cluster has
//! committed it.

use std::sync::Arc;
use std::time::Duration;

use bowline_http::ApiError;
use bowline_types::{AgentId, Code, TenantId};
use futures_util::future::BoxFuture;
use serde::{Deserialize, Serialize};
use serde_json::value::{RawValue, to_raw_value};
use uuid::Uuid;

use super::deploy::ForwardedDeployRequest;
use super::forwarding::node_unavailable;
use super::logs::LogRequest;
use super::operators::AgentSelector;
use super::switches::HaltCommand;
use super::views::{AgentDetailsResponse, HostedAgentResponse};
use super::{HostedAgentState, internal_error, run_to_completion, spawn_blocking_read};
use crate::host::{Agent, HostError, LifecycleCommand};
use crate::model::{AgentState, ConversationId};
use crate::profile::profile;
use crate::store::StoreFault;
use crate::traces::HopSelection;

const READ_TIMEOUT: Duration = Duration::from_secs(10);
const SWITCH_TIMEOUT: Duration = Duration::from_secs(3);
/// A long timeout, because changes and waits end with the client's request, or when gossip declares the node
/// failed.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A response body that one node has serialized and another passes on unchanged.
pub(super) type SerializedResponse = Box<RawValue>;

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum NodeRequest {
    Owner(AgentId, AgentOwnerNodeRequest),
    Deploy(Box<ForwardedDeployRequest>),
    CheckDeployment(Box<ForwardedDeployRequest>),
    /// Cancels the first deployment of an agent, if this node is compiling it.
    CancelDeployment {
        id: Uuid,
        by: String,
    },
    /// Describes those of the listed agents that run on this node.
    Agents(Vec<AgentId>),
    /// Lists the IDs of the node's agents that have an instance.
    Running(Option<TenantId>),
    Figures,
    Halt(HaltCommand),
    /// Returns when the node has applied the log as far as the caller has.
    CatchUp,
    Drain(Duration),
    Collect {
        aggressive: bool,
    },
    ChangeAll {
        choice: AgentSelector,
        command: LifecycleCommand,
        by: String,
    },
    Hops(Option<TenantId>, HopSelection),
    Analysis {
        tenant: Option<TenantId>,
        pattern: String,
        last: Duration,
    },
    Conversations(Option<TenantId>, usize),
    Conversation(Option<TenantId>, ConversationId),
    Job(Option<TenantId>, Uuid),
    Tasks(Option<TenantId>, usize),
    Task(Option<TenantId>, Uuid),
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum AgentOwnerNodeRequest {
    Show { is_administrator: bool },
    Deployment(Uuid),
    Logs(LogRequest),
    Profile(Duration),
    Remove { force: bool, by: String },
    Change { command: LifecycleCommand, by: String, wait: Duration },
    Revert { allow_state_loss: bool, by: String },
    RollBack { id: Uuid, by: String },
}

impl NodeRequest {
    pub(super) fn time_max(&self) -> Duration {
        match self {
            Self::Halt(_) | Self::CatchUp => SWITCH_TIMEOUT,
            Self::Owner(_, AgentOwnerNodeRequest::Show { .. } | AgentOwnerNodeRequest::Deployment(_)) => {
                READ_TIMEOUT
            }
            Self::Owner(..)
            | Self::Deploy(_)
            | Self::CheckDeployment(_)
            | Self::Drain(_)
            | Self::Collect { .. }
            | Self::ChangeAll { .. } => CHANGE_TIMEOUT,
            _ => READ_TIMEOUT,
        }
    }

    /// Whether the request requires an up-to-date replica. Other requests also work on a node that is
    /// isolated or damaged.
    pub(super) fn needs_current_replica(&self) -> bool {
        matches!(
            self,
            Self::Owner(..)
                | Self::Deploy(_)
                | Self::CheckDeployment(_)
                | Self::CatchUp
                | Self::Drain(_)
                | Self::ChangeAll { .. }
        )
    }
}

impl HostedAgentState {
    pub(super) fn execute(
        self: &Arc<Self>,
        request: NodeRequest,
    ) -> BoxFuture<'_, Result<SerializedResponse, ApiError>> {
        let host = self.host.clone();
        Box::pin(async move {
            match request {
                NodeRequest::Owner(id, request) => {
                    self.execute_as_owner(self.local_agent(id)?, request).await
                }
                NodeRequest::Deploy(call) => render(self.deploy_locally(*call).await?),
                NodeRequest::CheckDeployment(call) => render(Box::pin(self.check_locally(*call)).await?),
                NodeRequest::CancelDeployment { id, by } => render(self.roll_back_locally(id, by).await.ok()),
                NodeRequest::Agents(ids) => {
                    let agents = ids.into_iter().filter_map(|id| self.local_agent(id).ok());
                    render(
                        agents
                            .map(|agent| (agent.id(), HostedAgentResponse::from_agent(&host, &agent)))
                            .collect::<Vec<_>>(),
                    )
                }
                NodeRequest::Running(tenant) => {
                    let agents = host.agents().list(tenant).into_iter();
                    render(
                        agents
                            .filter(|agent| agent.state() == AgentState::Running)
                            .map(|agent| agent.id())
                            .collect::<Vec<_>>(),
                    )
                }
                NodeRequest::Figures => render((&host.config().node, self.node_metrics().await?)),
                NodeRequest::Halt(halt) => {
                    halt.apply_in_memory(&host);
                    render(())
                }
                NodeRequest::CatchUp => render(()),
                NodeRequest::Drain(time_max) => render(host.drain(time_max).await),
                NodeRequest::Collect { aggressive } => {
                    render(run_to_completion(async move { Ok(host.free_memory(aggressive).await) }).await?)
                }
                NodeRequest::ChangeAll { choice, command, by } => {
                    render(self.change_selected_agents(&choice, command, &by).await?)
                }
                NodeRequest::Hops(tenant, selection) => {
                    spawn_blocking_read(move || render(host.traces().select(tenant, &selection))).await?
                }
                NodeRequest::Analysis { tenant, pattern, last } => {
                    render(self.analyze(tenant, pattern, last).await?)
                }
                NodeRequest::Conversations(tenant, limit) => {
                    render(spawn_blocking_read(move || host.router().conversations(tenant, limit)).await?)
                }
                NodeRequest::Conversation(tenant, id) => render(host.router().conversation(tenant, &id)),
                NodeRequest::Job(tenant, id) => render(self.jobs.get(tenant, id)),
                NodeRequest::Tasks(tenant, limit) => render(
                    host.tasks()
                        .list(tenant, limit)
                        .iter()
                        .map(|task| (task.began_at, task))
                        .collect::<Vec<_>>(),
                ),
                NodeRequest::Task(tenant, id) => render(host.tasks().get(tenant, id)),
            }
        })
    }

    /// The agent, if this node runs it.
    pub(super) fn local_agent(&self, id: AgentId) -> Result<Arc<Agent>, ApiError> {
        let agent = self.host.agents().get(id).ok_or(HostError::NoSuchAgent)?;
        let is_leaving = self.member.is_some() && self.host.agents().is_shutting_down();
        if agent.is_local() && !is_leaving {
            Ok(agent)
        } else {
            Err(node_unavailable("the agent is moving to another node"))
        }
    }

    pub(super) async fn wait_for_commit(&self) -> Result<(), ApiError> {
        self.host.store().wait_for_replication().await.map_err(|fault| HostError::Store(fault).into())
    }

    async fn execute_as_owner(
        &self,
        agent: Arc<Agent>,
        request: AgentOwnerNodeRequest,
    ) -> Result<SerializedResponse, ApiError> {
        let host = self.host.clone();
        let subject = Arc::clone(&agent);
        let changed = match request {
            AgentOwnerNodeRequest::Show { is_administrator } => {
                return render(AgentDetailsResponse::from_agent(&host, &agent, is_administrator)?);
            }
            AgentOwnerNodeRequest::Deployment(id) => {
                return render(self.deployment(None, &id.to_string())?.1);
            }
            AgentOwnerNodeRequest::Logs(request) => return render(self.log_lines(&agent, request).await),
            AgentOwnerNodeRequest::Profile(last) => {
                return render(spawn_blocking_read(move || profile(host.traces(), &subject, last)).await?);
            }
            AgentOwnerNodeRequest::RollBack { id, by } => {
                self.roll_back_locally(id, by).await.and_then(render)
            }
            AgentOwnerNodeRequest::Remove { force, by } => {
                match run_to_completion(async move { host.remove(&subject, force, &by).await }).await {
                    Ok(()) => return render(()),
                    Err(error) => Err(error),
                }
            }
            AgentOwnerNodeRequest::Revert { allow_state_loss, by } => {
                self.revert_locally(subject, by, allow_state_loss).await.and_then(render)
            }
            AgentOwnerNodeRequest::Change { command, by, wait } => {
                let change =
                    run_to_completion(
                        async move { host.change_state(&subject, command, &by).await.map(drop) },
                    );
                // A change that takes longer continues, and the response shows the state so far.
                let changed = tokio::time::timeout(wait, change).await.unwrap_or(Ok(()));
                changed.and_then(|()| render(HostedAgentResponse::from_agent(&self.host, &agent)))
            }
        };
        match &changed {
            Ok(_) => self.wait_for_commit().await?,
            // The concurrent removal may still fail, so the agent is not reported as missing yet.
            Err(error) if self.member.is_some() && error.code() == Code::AgentNotFound => {
                return Err(node_unavailable("the agent is being removed"));
            }
            Err(_) => {}
        }
        if agent.is_local() { changed } else { Err(HostError::Store(StoreFault::OutcomeUnknown).into()) }
    }
}

pub(super) fn render(body: impl Serialize) -> Result<SerializedResponse, ApiError> {
    to_raw_value(&body).map_err(|error| internal_error(&error))
}
