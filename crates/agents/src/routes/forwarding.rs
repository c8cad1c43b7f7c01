//! Sends the node-specific part of a request to an agent's owner, or to all nodes.
//!
//! The node that the client is connected to performs authentication, authorization and auditing; credentials
//! are never forwarded. A request is resent only if it certainly was not executed. An unclustered node
//! executes everything itself.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_cluster::{CallError, NodeClusterStatus, PeerCallHandler};
use bowline_http::ApiError;
use bowline_runtime::async_trait;
use bowline_types::{AgentId, Code};
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{sleep, timeout};

use super::consistency::{UnresponsiveNodes, no_quorum_error};
use super::node_request::{AgentOwnerNodeRequest, NodeRequest, SerializedResponse};
use super::{HostedAgentState, internal_error};
use crate::cluster::call_json;
use crate::host::HostError;

pub(super) const SERVICE: &str = "agents.api";
/// How long a request waits for its agent to have a reachable owner. It covers a failover.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_TIME: Duration = Duration::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
const NODE_UNAVAILABLE: &str = "node_unavailable";

pub(super) struct NodeRequestService(pub(super) Arc<HostedAgentState>);

/// The form in which an [`ApiError`] is sent between nodes.
#[derive(Serialize, Deserialize)]
struct RemoteError {
    code: String,
    message: String,
    details: Option<Value>,
}

impl HostedAgentState {
    pub(super) async fn execute_on_owner(
        self: &Arc<Self>,
        agent: AgentId,
        request: AgentOwnerNodeRequest,
    ) -> Result<SerializedResponse, ApiError> {
        self.execute_on_chosen_node(&NodeRequest::Owner(agent, request), || self.owner_of(agent)).await
    }

    /// Executes a request on the node that `choose` returns, and chooses again while there is no such node or
    /// it is unavailable.
    pub(super) async fn execute_on_chosen_node(
        self: &Arc<Self>,
        request: &NodeRequest,
        choose: impl Fn() -> Result<Option<String>, ApiError>,
    ) -> Result<SerializedResponse, ApiError> {
        let Some(member) = &self.member else { return self.execute(request.clone()).await };
        let began = Instant::now();
        loop {
            let result = match choose()? {
                Some(node) => self.execute_on_node(&node, request).await,
                None => Err(node_unavailable("no node can run the agent at present")),
            };
            if !result.as_ref().is_err_and(is_node_unavailable) || began.elapsed() > FAILOVER_TIMEOUT {
                return result;
            }
            match member.cluster().standing() {
                NodeClusterStatus::Majority | NodeClusterStatus::Starting => sleep(RETRY_INTERVAL).await,
                other => return Err(no_quorum_error(other)),
            }
        }
    }

    /// Reads from an agent's owner without waiting for a failover. On `None`, the caller falls back to the
    /// local replica.
    pub(super) async fn try_read_from_owner(
        self: &Arc<Self>,
        agent: AgentId,
        request: AgentOwnerNodeRequest,
        silent: &mut UnresponsiveNodes,
    ) -> Option<SerializedResponse> {
        let owner = self.owner_of(agent).ok()??;
        let response = self.execute_on_node(&owner, &NodeRequest::Owner(agent, request)).await.ok();
        silent.0.extend(response.is_none().then_some(owner));
        response
    }

    /// Executes a request on every node. An error on this node fails the request; other nodes that fail are
    /// added to `silent`.
    pub(super) async fn execute_on_all_nodes<T: DeserializeOwned>(
        self: &Arc<Self>,
        request: &NodeRequest,
        silent: &mut UnresponsiveNodes,
    ) -> Result<Vec<T>, ApiError> {
        let (own, mut responses) =
            tokio::join!(self.execute(request.clone()), self.execute_on_peers(request, silent));
        responses.insert(0, serde_json::from_str(own?.get()).map_err(|error| internal_error(&error))?);
        Ok(responses)
    }

    /// Like [`Self::execute_on_all_nodes`], but excludes this node.
    pub(super) async fn execute_on_peers<T: DeserializeOwned>(
        self: &Arc<Self>,
        request: &NodeRequest,
        silent: &mut UnresponsiveNodes,
    ) -> Vec<T> {
        let peers = self.member.as_ref().map(|member| member.cluster().peers()).unwrap_or_default();
        let results = join_all(peers.iter().map(|node| self.execute_on_node(node, request))).await;
        let mut responses = Vec::new();
        for (node, result) in peers.into_iter().zip(results) {
            let response = result.ok().and_then(|response| serde_json::from_str::<T>(response.get()).ok());
            silent.0.extend(response.is_none().then_some(node));
            responses.extend(response);
        }
        responses
    }

    /// Finds something that only one node has in memory. It is reported as absent only if every node responded.
    pub(super) async fn find_on_peers(
        self: &Arc<Self>,
        request: &NodeRequest,
        what: &str,
    ) -> Result<SerializedResponse, ApiError> {
        let mut silent = UnresponsiveNodes::default();
        let found = self.execute_on_peers::<Option<SerializedResponse>>(request, &mut silent).await;
        found.into_iter().flatten().next().ok_or_else(|| match silent.0.is_empty() {
            true => ApiError::new(
                Code::ResourceNotFound,
                format!("{what} does not exist or is no longer retained"),
            ),
            false => node_unavailable(&format!(
                "no reachable node has the {what}; no response from {}",
                silent.list()
            )),
        })
    }

    pub(super) fn owner_of(&self, agent: AgentId) -> Result<Option<String>, ApiError> {
        Ok(self.host.agents().get(agent).ok_or(HostError::NoSuchAgent)?.owner().map(str::to_owned))
    }

    async fn execute_on_node(
        self: &Arc<Self>,
        node: &str,
        request: &NodeRequest,
    ) -> Result<SerializedResponse, ApiError> {
        let Some(cluster) = self.host.store().cluster().filter(|cluster| cluster.name() != node) else {
            return self.execute(request.clone()).await;
        };
        let call = (self.host.store().applied_index(), request);
        match call_json::<Result<SerializedResponse, RemoteError>>(
            cluster,
            node,
            SERVICE,
            &call,
            request.time_max(),
        )
        .await
        {
            Ok(result) => result.map_err(RemoteError::into_api_error),
            Err(CallError::Unreachable(problem)) => {
                Err(node_unavailable(&format!("{node} is unreachable: {problem}")))
            }
            Err(error) => Err(ApiError::new(
                Code::OutcomeUnknown,
                format!("{node} did not confirm the request, which may have taken effect: {error}"),
            )),
        }
    }
}

#[async_trait]
impl PeerCallHandler for NodeRequestService {
    async fn call(&self, _from: &str, request: Bytes) -> Result<Bytes, String> {
        let (index, request): (u64, NodeRequest) =
            serde_json::from_slice(&request).map_err(|error| error.to_string())?;
        let cluster = self.0.host.store().cluster().ok_or("this node is not a member")?;
        let is_behind = request.needs_current_replica()
            && timeout(CATCH_UP_TIME, cluster.wait_applied(index)).await.is_err();
        let result = match is_behind {
            true => Err(node_unavailable("the node has not caught up with the cluster")),
            false => self.0.execute(request).await,
        };
        serde_json::to_vec(&result.map_err(|error| RemoteError::from_api_error(&error)))
            .map(Bytes::from)
            .map_err(|error| error.to_string())
    }
}

impl RemoteError {
    fn from_api_error(error: &ApiError) -> Self {
        let body = error.body("");
        let message = body["error"]["message"].as_str().unwrap_or_default().to_owned();
        Self {
            code: error.code().as_str().to_owned(),
            message,
            details: body["error"].get("details").cloned(),
        }
    }

    fn into_api_error(self) -> ApiError {
        let code =
            Code::ALL.iter().find(|code| code.as_str() == self.code).copied().unwrap_or(Code::InternalError);
        self.details.into_iter().fold(ApiError::new(code, self.message), ApiError::with_details)
    }
}

/// Builds the error for a request that was not executed and may be retried on another node.
pub(super) fn node_unavailable(problem: &str) -> ApiError {
    ApiError::new(Code::ServiceUnavailable, problem).with_details(json!({ "reason": NODE_UNAVAILABLE }))
}

fn is_node_unavailable(error: &ApiError) -> bool {
    RemoteError::from_api_error(error).details.is_some_and(|details| details["reason"] == NODE_UNAVAILABLE)
}
