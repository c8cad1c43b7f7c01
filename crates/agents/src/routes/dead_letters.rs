//! Routes that list dead letters with their reasons, replay them, and purge them.
//!
//! Dead letters stay on disk until they are replayed or purged. Beyond `agents.dead_letters_max`, the oldest are
//! evicted. Responses truncate long content, but a replayed message has the full content.

use axum::Json;
use axum::extract::State;
use bowline_http::{
    ApiError, OrganizationPrincipal, QueryStringParams, RawBody, ResponseBudget, limit, parse_json,
};
use bowline_store::Permission;
use bowline_types::{AgentId, Code, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::views::truncate_content;
use super::{AgentRoutes, HostedAgentState, spawn_blocking_read};
use crate::host::{AgentHostHandle, HostError};
use crate::model::{ConversationId, FailureReason, MessageContent, MessageId, Performative};
use crate::store::{AgentDeadLetterRecord, DeadLetterAddress, DeadLetterRecordFilter};

/// The memory reserved while a page is read. The store ends a page after this many bytes.
const PAGE_BYTES: usize = 64 << 20;

/// Filters for listing dead letters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AgentDeadLetterListQuery {
    /// Only dead letters for this agent, by name or ID.
    agent: Option<String>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
    /// Maximum page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// A page of dead letters.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentLetters)]
pub struct AgentDeadLetterPage {
    /// The dead letters, newest first.
    pub data: Vec<AgentDeadLetterResponse>,
    /// `cursor` of the next page; null on the last one.
    pub next: Option<String>,
}

/// A dead-lettered message.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentLetter)]
pub struct AgentDeadLetterResponse {
    /// The message.
    #[schema(value_type = String, format = "uuid")]
    pub message_id: MessageId,
    /// The message's receiver, or `capability:NAME` if none was chosen.
    pub agent: String,
    /// The sender.
    pub sender: String,
    /// The message's intent.
    pub performative: Performative,
    /// Its conversation.
    #[schema(value_type = String)]
    pub conversation_id: ConversationId,
    /// Why the message was dead-lettered.
    pub reason: FailureReason,
    /// A human-readable reason.
    pub problem: String,
    /// Number of attempts.
    pub attempts: u32,
    /// When the message was dead-lettered.
    #[schema(value_type = String, format = "date-time")]
    pub died_at: Timestamp,
    /// The content. Long content is truncated and returned as a string.
    #[schema(value_type = serde_json::Value)]
    pub content: MessageContent,
}

impl AgentDeadLetterResponse {
    fn from_record(host: &AgentHostHandle, letter: &AgentDeadLetterRecord) -> Self {
        let message = &letter.message;
        let registry = host.agents();
        Self {
            message_id: message.id,
            agent: match &letter.address {
                Some(DeadLetterAddress::Name(name)) => name.clone(),
                Some(DeadLetterAddress::Capability(capability, _)) => format!("capability:{capability}"),
                None => registry.party_name(&message.receiver),
            },
            sender: registry.party_name(&message.sender),
            performative: message.performative,
            conversation_id: message.conversation_id.clone(),
            reason: letter.reason,
            problem: letter.problem.clone(),
            attempts: letter.attempts,
            died_at: letter.dead_lettered_at,
            content: truncate_content(&message.content),
        }
    }
}

fn cursor_of(letter: &AgentDeadLetterRecord) -> String {
    format!("{}.{}", letter.dead_lettered_at.micros(), letter.message.id)
}

fn parse_cursor(text: &str) -> Option<(Timestamp, MessageId)> {
    let (micros, id) = text.split_once('.')?;
    Some((Timestamp::from_micros(micros.parse().ok()?), id.parse().ok()?))
}

/// List dead letters, newest first.
#[utoipa::path(get, path = "/api/v1/agent-dead-letters", operation_id = "list_agent_letters", tag = "agents", params(AgentDeadLetterListQuery), responses(
    (status = 200, description = "A page of dead letters", body = AgentDeadLetterPage),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn list(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<AgentDeadLetterListQuery>,
) -> Result<Json<AgentDeadLetterPage>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.state_for_read().await?;
    let before = query.cursor.as_deref().map(|cursor| {
        parse_cursor(cursor)
            .ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))
    });
    let letters = DeadLetterRecordFilter {
        before: before.transpose()?,
        limit: limit(query.limit)?,
        ..open.dead_letter_filter(organization, query.agent.as_deref())?
    };
    budget.reserve(PAGE_BYTES).await?;
    let store = open.host.store().clone();
    let page = spawn_blocking_read(move || store.dead_letters(letters)).await?.map_err(HostError::Store)?;
    let data = page
        .dead_letters
        .iter()
        .map(|letter| AgentDeadLetterResponse::from_record(&open.host, letter))
        .collect();
    let next = if page.is_last { None } else { page.dead_letters.last().map(cursor_of) };
    Ok(Json(AgentDeadLetterPage { data, next }))
}

impl HostedAgentState {
    /// Builds the query for all dead letters of an organization, or of one of its agents.
    fn dead_letter_filter(
        &self,
        organization: Option<TenantId>,
        agent: Option<&str>,
    ) -> Result<DeadLetterRecordFilter, ApiError> {
        // An agent's dead letters remain after it is removed, and can then be found only by its ID.
        let id = |named: &str| match named.parse::<AgentId>() {
            Ok(id) => Ok(id),
            Err(_) => self.agent(organization, named).map(|agent| agent.id()),
        };
        let agent = agent.map(id).transpose()?;
        let live = agent.and_then(|id| self.host.agents().get(id));
        let live = live.filter(|agent| organization.is_none_or(|tenant| tenant == agent.tenant_id()));
        Ok(DeadLetterRecordFilter {
            tenant_id: live.as_ref().map(|agent| agent.tenant_id()).or(organization),
            agent,
            address: live.map(|agent| DeadLetterAddress::Name(agent.name().to_string())),
            before: None,
            limit: usize::try_from(self.host.config().dead_letters_max).unwrap_or(usize::MAX),
        })
    }

    fn resolve_dead_letter_selection(
        &self,
        organization: Option<TenantId>,
        choice: AgentDeadLetterSelection,
    ) -> Result<(DeadLetterRecordFilter, Vec<MessageId>), ApiError> {
        let AgentDeadLetterSelection { message_ids, agent, all } = choice;
        if message_ids.is_empty() && agent.is_none() && !all {
            let message = "message_ids: specify message IDs, `agent` or `all`";
            return Err(ApiError::new(Code::MissingRequiredField, message));
        }
        Ok((self.dead_letter_filter(organization, agent.as_deref())?, message_ids))
    }
}

/// A selection of dead letters.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentLettersRequest)]
pub(super) struct AgentDeadLetterSelection {
    /// Dead letters with these IDs.
    #[schema(value_type = Vec<String>)]
    message_ids: Vec<MessageId>,
    /// Dead letters for this agent, by name or ID.
    agent: Option<String>,
    /// All dead letters.
    all: bool,
}

/// The number of entries that were changed.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentCount)]
pub struct AffectedCountResponse {
    /// The number of affected entries.
    pub count: u64,
}

/// Retry dead letters with their original content. Each is deleted once its agent accepts it.
#[utoipa::path(post, path = "/api/v1/agent-dead-letters/retry", operation_id = "replay_agent_letters", tag = "agents", request_body = AgentDeadLetterSelection, responses(
    (status = 200, description = "The number of dead letters resent", body = AffectedCountResponse),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: the agent is not accepting messages"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn replay(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    RawBody(body): RawBody,
) -> Result<Json<AffectedCountResponse>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Write)?;
    let open = state.state_for_write().await?;
    let (letters, ids) = open.resolve_dead_letter_selection(organization, parse_json(&body)?)?;
    let count = open.host.router().replay(letters, ids).await?;
    open.record_audit_entry(&member, organization.unwrap_or(TenantId::NIL), "agent_letters.replayed", count)
        .await;
    Ok(Json(AffectedCountResponse { count }))
}

/// Delete dead letters.
#[utoipa::path(post, path = "/api/v1/agent-dead-letters/delete", operation_id = "purge_agent_letters", tag = "agents", request_body = AgentDeadLetterSelection, responses(
    (status = 200, description = "The number of dead letters deleted", body = AffectedCountResponse),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn purge(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    RawBody(body): RawBody,
) -> Result<Json<AffectedCountResponse>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Admin)?;
    let open = state.state_for_write().await?;
    let (letters, ids) = open.resolve_dead_letter_selection(organization, parse_json(&body)?)?;
    let count = open.host.router().purge(letters, ids).await?;
    open.record_audit_entry(&member, organization.unwrap_or(TenantId::NIL), "agent_letters.purged", count)
        .await;
    Ok(Json(AffectedCountResponse { count }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_valid_cursors_and_rejects_malformed_ones() {
        let id = MessageId::random();
        assert_eq!(parse_cursor(&format!("17.{id}")), Some((Timestamp::from_micros(17), id)));
        assert!(["", "17", "x.y", "17."].iter().all(|text| parse_cursor(text).is_none()));
    }
}
