//! Requests between the coordinators of different members.
//!
//! They need no majority, and the cluster has already authenticated the caller as a member. A request to all
//! nodes reports those that did not respond instead of failing.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_cluster::{CallError, ClusterEventLevel, PeerCallHandler};
use bowline_runtime::async_trait;
use bytes::Bytes;
use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::error::Result;
use crate::member::CoordinatorMember;
use crate::model::UnresponsiveNode;
use crate::{credentials, standby};

pub(crate) const SERVICE: &str = "coordinator";
const RETRY_TIME_MAX: Duration = Duration::from_secs(5);
const BACKOFF: Duration = Duration::from_millis(100);

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CoordinatorRequest {
    /// Mirror the registry up to a log index.
    MirrorKeys(u64),
    /// Drop keys that were cached before this epoch of the shared database.
    KeyEpoch(u64),
    Publish(String),
    HoldReplay(bool),
    Diagnostics,
    AuditEventLog {
        deep: bool,
    },
    CopyEventLog,
    /// Like `CopyEventLog`, but responds with a ticket as soon as the copy's point in time is pinned.
    BeginEventLogCopy,
    FinishEventLogCopy(uuid::Uuid),
    Evacuate,
    BeginRotation,
    FinishRotation(String),
    Stop,
    /// Succeeds once the node has started completely.
    Probe,
    /// How many messages the node has queued and not yet replayed.
    QueuedWrites,
    ReportEventLog,
    /// Apply the latest assignment of the event log.
    FollowEventLog,
}

impl CoordinatorRequest {
    fn time_max(&self) -> Duration {
        let is_long = matches!(
            self,
            Self::AuditEventLog { .. } | Self::CopyEventLog | Self::FinishEventLogCopy(_) | Self::Evacuate
        );
        Duration::from_secs(if is_long { 3_600 } else { 8 })
    }
}

impl CoordinatorMember {
    pub(crate) async fn call_peer<T: DeserializeOwned>(
        &self,
        node: &str,
        request: &CoordinatorRequest,
    ) -> Result<T> {
        let body = Bytes::from(serde_json::to_vec(request)?);
        let started = Instant::now();
        loop {
            match Box::pin(self.cluster.call(node, SERVICE, body.clone(), request.time_max())).await {
                // A starting node joins the majority shortly before it serves requests.
                Err(CallError::Unreachable(_))
                    if self.cluster.is_reachable(node) && started.elapsed() < RETRY_TIME_MAX =>
                {
                    tokio::time::sleep(BACKOFF).await
                }
                response => return serde_json::from_slice(&response?)?,
            }
        }
    }

    /// The names of all members, sorted.
    pub(crate) fn member_names(&self) -> Vec<String> {
        self.cluster.view().members.into_iter().map(|member| member.name).collect()
    }

    pub(crate) async fn call_peers<T: DeserializeOwned>(
        &self,
        nodes: Vec<String>,
        request: &CoordinatorRequest,
    ) -> (Vec<(String, T)>, Vec<UnresponsiveNode>) {
        let results = join_all(nodes.iter().map(|node| self.call_peer(node, request))).await;
        let mut responses = Vec::new();
        let mut silent = Vec::new();
        for (node, result) in nodes.into_iter().zip(results) {
            match result {
                Ok(response) => responses.push((node, response)),
                Err(error) => silent.push(UnresponsiveNode { node, problem: error.to_string() }),
            }
        }
        (responses, silent)
    }

    /// Sends a request without a result to all members, including this one.
    pub(crate) async fn broadcast(&self, request: CoordinatorRequest) -> Vec<UnresponsiveNode> {
        self.call_peers::<()>(self.member_names(), &request).await.1
    }

    /// Shows a line in `cluster watch` on every reachable node.
    pub(crate) async fn announce(&self, text: impl Into<String>) {
        let nodes = self.member_names().into_iter().filter(|node| self.cluster.is_reachable(node)).collect();
        self.call_peers::<()>(nodes, &CoordinatorRequest::Publish(text.into())).await;
    }

    fn finish_rotation(&self, certificate: &str) -> Result<()> {
        credentials::finish_rotation(self.cluster.settings(), certificate)?;
        let expires = self.cluster.reload_tls()?;
        self.cluster
            .publish(ClusterEventLevel::Info, format!("Certificate rotated; it expires at {expires}"));
        Ok(())
    }
}

pub(crate) struct PeerService(pub(crate) Arc<CoordinatorMember>);

#[async_trait]
impl PeerCallHandler for PeerService {
    async fn call(&self, _: &str, request: Bytes) -> Result<Bytes, String> {
        let member = &self.0;
        match serde_json::from_slice(&request).map_err(|error| error.to_string())? {
            CoordinatorRequest::MirrorKeys(index) => encode(member.mirror_keys_through(index).await),
            CoordinatorRequest::KeyEpoch(epoch) => {
                member.observe_key_epoch(epoch);
                encode(Ok(()))
            }
            CoordinatorRequest::Publish(text) => {
                member.cluster.publish(ClusterEventLevel::Info, text);
                encode(Ok(()))
            }
            CoordinatorRequest::HoldReplay(is_held) => encode(member.hold_locally(is_held)),
            CoordinatorRequest::ReportEventLog => encode(member.report_event_log().await),
            CoordinatorRequest::FollowEventLog => {
                member.cluster.barrier().await.map_err(|error| error.to_string())?;
                encode(member.apply_event_log_assignment().await)
            }
            CoordinatorRequest::Probe => encode(Ok(())),
            CoordinatorRequest::QueuedWrites => encode(Ok(member.workload.queued_writes())),
            CoordinatorRequest::Diagnostics => encode(member.diagnostics()),
            CoordinatorRequest::AuditEventLog { deep } => {
                encode(member.dependencies.services.audit_event_log(deep).await)
            }
            CoordinatorRequest::CopyEventLog => encode(member.copy_database(None).await),
            CoordinatorRequest::BeginEventLogCopy => encode(member.begin_database_copy().await),
            CoordinatorRequest::FinishEventLogCopy(ticket) => encode(member.copies.finish(ticket).await),
            CoordinatorRequest::Evacuate => encode(member.workload.evacuate().await.map_err(Into::into)),
            CoordinatorRequest::BeginRotation => {
                encode(credentials::begin_rotation(member.cluster.settings()))
            }
            CoordinatorRequest::FinishRotation(certificate) => encode(member.finish_rotation(&certificate)),
            CoordinatorRequest::Stop => {
                encode(standby::mark_stopped(&member.data).map(|()| member.dependencies.restart.begin()))
            }
        }
    }
}

pub(crate) fn encode(result: Result<impl Serialize>) -> Result<Bytes, String> {
    serde_json::to_vec(&result).map(Bytes::from).map_err(|error| error.to_string())
}
