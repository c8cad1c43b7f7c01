//! Sends clients' messages, and lists recent messages with their outcomes.
//!
//! A durable message is on disk by the time its sender receives the response. Outcomes come from the nodes'
//! traces, which are bounded and evict the oldest entries first.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_cluster::NodeClusterStatus;
use bowline_http::{
    ApiError, ListResponse, OrganizationPrincipal, PathParams, QueryStringParams, RawBody, ResponseBudget,
    limit, parse_json,
};
use bowline_store::Permission;
use bowline_types::{AgentId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::consistency::{UnresponsiveNodes, require_majority};
use super::views::MessageHopResponse;
use super::{AgentRoutes, HostedAgentState, organization_required_error, spawn_blocking_read};
use crate::cluster::QueuedWrite;
use crate::host::MessageOrigin;
use crate::model::{ConversationId, DeliveryGuarantee, MessageDraft, MessageId, MessageParty};
use crate::router::AgentMessageRouter;
use crate::traces::{HopQuery, HopSelection};

/// The response budget reserved per hop on a page, in bytes.
const HOP_BYTES: usize = 4 << 10;

/// The response budget reserved for the hops of one message or conversation, in bytes.
pub(super) const HOPS_BYTES: usize = 8 << 20;

/// A draft belongs to the organization that the credential names, or else to that of its receiver.
impl HostedAgentState {
    fn tenant_of(&self, organization: Option<TenantId>, draft: &MessageDraft) -> Result<TenantId, ApiError> {
        match (organization, &draft.to) {
            (Some(organization), _) => Ok(organization),
            (None, Some(to)) => self.agent(None, to).map(|agent| agent.tenant_id()),
            (None, None) => {
                Err(organization_required_error("this credential is valid for all organizations"))
            }
        }
    }

    /// Builds the origin of a message that a client sends.
    pub(super) fn client_origin(tenant_id: TenantId, member: &OrganizationPrincipal) -> MessageOrigin {
        MessageOrigin { tenant_id, sender: MessageParty::Client(member.actor_name().into()), cause: None }
    }
}

/// A message that was accepted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentMessageSent)]
pub struct MessageSentResponse {
    /// The message ID. Copies sent to multiple agents have IDs derived from it.
    #[schema(value_type = String, format = "uuid")]
    pub message_id: MessageId,
    /// Its conversation.
    #[schema(value_type = String)]
    pub conversation_id: ConversationId,
    /// `accepted`, or `duplicate` if a message with this id was accepted before; then it was not delivered again.
    /// `queued` if a cluster member without a majority stored it on its own disk, to send it when the partition heals.
    pub status: String,
    /// The names of the recipient agents.
    pub delivered_to: Vec<String>,
    /// When it was accepted.
    #[schema(value_type = String, format = "date-time")]
    pub delivered_at: Timestamp,
}

/// Send a message to an agent, or to agents with a capability. Any reply is added to the conversation.
#[utoipa::path(post, path = "/api/v1/messages", operation_id = "send_agent_message", tag = "agents", request_body = MessageDraft, responses(
    (status = 202, description = "The message is queued and, unless it is `at_most_once`, written to disk", body = MessageSentResponse),
    (status = 404, description = "`AGENT_NOT_FOUND`: no such agent, or none with the capability"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: the agent is not accepting messages"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "The mailbox is full, or the node is not accepting messages; the message was not sent"),
    (status = 504, description = "`TIMEOUT`: the cluster did not confirm the message; resend it with the same `message_id`")))]
pub(super) async fn send(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    RawBody(body): RawBody,
) -> Result<(StatusCode, Json<MessageSentResponse>), ApiError> {
    let organization = member.require_organization_or_all(Permission::Write)?;
    let open = state.hosted_state()?;
    let mut draft: MessageDraft = parse_json(&body)?;
    if !MessageDraft::names_delivery(&body) {
        draft.delivery = DeliveryGuarantee::ExactlyOnce;
    }
    drop(body);
    let standing = open.catch_up_for(organization, draft.to.as_deref()).await;
    if !(standing == NodeClusterStatus::Minority && draft.delivery.is_durable()) {
        require_majority(standing)?;
    }
    let origin = HostedAgentState::client_origin(open.tenant_of(organization, &draft)?, &member);
    let (message_id, conversation_id) = AgentMessageRouter::assign_ids(&origin, &mut draft);
    let queueing_node = if draft.delivery.is_durable() { open.member.as_ref() } else { None };
    let sent = match queueing_node {
        None => Some(open.host.router().send(origin, draft).await?),
        Some(node) => {
            let key_hash = member.principal.api_keys.last().map(|key| key.key_hash);
            Box::pin(node.send_or_queue(QueuedWrite {
                tenant_id: origin.tenant_id,
                sender: origin.sender,
                key_hash,
                draft,
            }))
            .await?
        }
    };
    let name = |id: &AgentId| open.host.agents().party_name(&MessageParty::Agent(*id));
    let answer = MessageSentResponse {
        message_id,
        conversation_id,
        status: sent
            .as_ref()
            .map_or("queued", |sent| if sent.is_duplicate { "duplicate" } else { "accepted" })
            .to_owned(),
        delivered_to: sent.iter().flat_map(|sent| &sent.receivers).map(name).collect(),
        delivered_at: open.host.clock().now(),
    };
    Ok((StatusCode::ACCEPTED, Json(answer)))
}

/// Filters for listing messages.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct MessagesQuery {
    /// Only messages in this conversation.
    #[param(value_type = Option<String>)]
    conversation_id: Option<ConversationId>,
    /// Only messages from this sender: an agent's name or ID, `client:NAME`, `tool:NAME` or `router`.
    sender: Option<String>,
    /// Only messages with an outcome at or after this time.
    #[param(value_type = Option<String>, format = "date-time")]
    since: Option<Timestamp>,
    /// Maximum number of messages, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// List recent messages with their outcomes, newest first.
#[utoipa::path(get, path = "/api/v1/messages", operation_id = "list_agent_messages", tag = "agents", params(MessagesQuery), responses(
    (status = 200, description = "The message deliveries", body = ListResponse<MessageHopResponse>),
    (status = 404, description = "`AGENT_NOT_FOUND`: no agent has the sender's name"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn list(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<MessagesQuery>,
) -> Result<(UnresponsiveNodes, Json<ListResponse<MessageHopResponse>>), ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.state_for_read().await?;
    let sender = query.sender.as_deref().map(|sender| open.parse_party(organization, sender)).transpose()?;
    let query = HopQuery {
        tenant: organization,
        conversation: query.conversation_id,
        sender,
        agent: None,
        since: query.since,
        limit: limit(query.limit)?,
    };
    open.recent_hops(&budget, query).await
}

impl HostedAgentState {
    /// Parses a party from the name that responses use for it.
    fn parse_party(&self, organization: Option<TenantId>, named: &str) -> Result<MessageParty, ApiError> {
        if named == "router" {
            return Ok(MessageParty::Router);
        }
        match named.split_once(':') {
            Some(("client", name)) => Ok(MessageParty::Client(name.into())),
            Some(("tool", name)) => Ok(MessageParty::Tool(name.into())),
            _ => self.agent(organization, named).map(|agent| MessageParty::Agent(agent.id())),
        }
    }

    async fn recent_hops(
        self: &Arc<Self>,
        budget: &ResponseBudget,
        query: HopQuery,
    ) -> Result<(UnresponsiveNodes, Json<ListResponse<MessageHopResponse>>), ApiError> {
        budget.reserve(query.limit * HOP_BYTES).await?;
        let (silent, traces) = self.traces_for(query.tenant, HopSelection::Recent(query.clone())).await?;
        let hops = spawn_blocking_read(move || traces.recent(&query)).await?;
        Ok((silent, Json(ListResponse { data: MessageHopResponse::from_hops(&self.host, &hops) })))
    }
}

/// The result limit.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LimitQuery {
    /// Maximum number of entries, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

impl LimitQuery {
    /// Returns the validated limit.
    ///
    /// # Errors
    /// Fails if the limit is not between 1 and 100.
    pub(super) fn get(&self) -> Result<usize, ApiError> {
        limit(self.limit)
    }
}

/// List the messages that an agent recently received or sent, newest first.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/messages", operation_id = "list_messages_of_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id"), LimitQuery), responses(
    (status = 200, description = "The message deliveries", body = ListResponse<MessageHopResponse>),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn of_agent(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(named): PathParams<String>,
    QueryStringParams(query): QueryStringParams<LimitQuery>,
) -> Result<(UnresponsiveNodes, Json<ListResponse<MessageHopResponse>>), ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.state_for_read().await?;
    let agent = open.agent(organization, &named)?;
    let query = HopQuery { agent: Some(agent.id()), limit: query.get()?, ..HopQuery::default() };
    open.recent_hops(&budget, query).await
}

/// Trace a message: its causes, the message itself, and the messages it caused, in chronological order.
#[utoipa::path(get, path = "/api/v1/messages/{message_id}", operation_id = "trace_agent_message", tag = "agents",
    params(("message_id" = String, Path, description = "The message's id")), responses(
    (status = 200, description = "The message deliveries; empty if no node has a trace of the message", body = ListResponse<MessageHopResponse>),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn trace(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(message_id): PathParams<String>,
) -> Result<(UnresponsiveNodes, Json<ListResponse<MessageHopResponse>>), ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.hosted_state()?;
    let message: MessageId = message_id.parse().map_err(|error| ApiError::field("message_id", error))?;
    budget.reserve(HOPS_BYTES).await?;
    let mut silent = UnresponsiveNodes::default();
    let mut hops = Vec::new();
    // The ID of an `agent.message_issued` event also names its message.
    for message in [message, MessageId::of_action(message.uuid())] {
        if hops.is_empty() {
            let traces;
            (silent, traces) = open.traces_for(organization, HopSelection::Chain(message)).await?;
            hops = spawn_blocking_read(move || traces.message_chain(organization, message)).await?;
        }
    }
    Ok((silent, Json(ListResponse { data: MessageHopResponse::from_hops(&open.host, &hops) })))
}
