//! Returns the most recent lines of an agent's log, and long-polls for new ones.
//!
//! A request that follows the log waits for a line within its own timeout, and counts against its
//! organization's share while it waits. The lines are stored in the agent's ring buffer, not here.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bowline_http::{
    AccessControl, ApiError, OrganizationPrincipal, PathParams, QueryStringParams, ResponseBudget, limit,
};
use bowline_store::Permission;
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::node_request::{AgentOwnerNodeRequest, SerializedResponse};
use super::{AgentRoutes, HostedAgentState, wait_max};
use crate::host::Agent;
use crate::model::{LogLevel, RetainedLogLine};

/// The approximate maximum size of an agent's ring buffer, in bytes.
const LINES_BYTES: usize = 512 << 10;

/// Parameters for reading a log.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct AgentLogQuery {
    /// The `next` value from the previous response. If omitted, the most recent lines are returned.
    cursor: Option<u64>,
    /// Maximum number of lines, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Seconds to wait if no lines are available. Must be below the request timeout.
    follow_secs: Option<u64>,
}

/// Lines of an agent's log.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = AgentLogLines)]
pub(super) struct AgentLogPage {
    /// The lines, oldest first.
    data: Vec<AgentLogLineResponse>,
    /// `cursor` for the lines after these.
    next: u64,
}

/// A line of an agent's log.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = AgentLogLine)]
pub struct AgentLogLineResponse {
    /// An increasing line number.
    pub number: u64,
    /// When it was written.
    #[schema(value_type = String, format = "date-time")]
    pub at: Timestamp,
    /// The log level.
    pub level: LogLevel,
    /// The log message.
    pub text: String,
}

/// Get an agent's recent log lines, including those the node wrote about it.
#[utoipa::path(get, path = "/api/v1/agents/{agent_id}/logs", operation_id = "agent_logs", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id"), AgentLogQuery), responses(
    (status = 200, description = "The lines; empty if the wait timed out", body = AgentLogPage),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn lines(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(named): PathParams<String>,
    QueryStringParams(query): QueryStringParams<AgentLogQuery>,
) -> Result<Json<SerializedResponse>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.state_for_read().await?;
    let agent = open.agent(organization, &named)?;
    let limit = limit(query.limit)?;
    let wait = Duration::from_secs(query.follow_secs.unwrap_or(0)).min(wait_max(&access));
    let _place = (!wait.is_zero()).then(|| open.acquire_wait_permit(agent.tenant_id())).transpose()?;
    let lines = open
        .execute_on_owner(
            agent.id(),
            AgentOwnerNodeRequest::Logs(LogRequest { cursor: query.cursor, limit, wait }),
        )
        .await?;
    budget.reserve(LINES_BYTES).await?;
    Ok(Json(lines))
}

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct LogRequest {
    cursor: Option<u64>,
    limit: usize,
    wait: Duration,
}

impl HostedAgentState {
    pub(super) async fn log_lines(
        &self,
        agent: &Agent,
        LogRequest { cursor, limit, wait }: LogRequest,
    ) -> AgentLogPage {
        // Line numbers restart when an agent moves, so a cursor beyond the last line must come from its
        // previous node.
        let is_outdated = |after: u64| {
            self.member.is_some() && after > 0 && agent.logs().lines_after(after - 1, 1).is_empty()
        };
        let cursor = cursor.map(|after| if is_outdated(after) { 0 } else { after });
        let after = cursor.unwrap_or(0);
        if !wait.is_zero() {
            tokio::select! {
                () = agent.logs().wait_for_line_after(after) => {}
                () = tokio::time::sleep(wait) => {}
                () = self.stopping.begun() => {}
                () = agent.retired.cancelled() => {}
            }
        }
        let kept = match cursor {
            Some(after) => agent.logs().lines_after(after, limit),
            None => {
                let all = agent.logs().lines_after(0, usize::MAX);
                let others = all.len().saturating_sub(limit);
                all.into_iter().skip(others).collect()
            }
        };
        let next = kept.last().map_or(after, |line| line.number);
        let line = |RetainedLogLine { number, at, level, text }: RetainedLogLine| AgentLogLineResponse {
            number,
            at,
            level,
            text,
        };
        AgentLogPage { data: kept.into_iter().map(line).collect(), next }
    }
}
