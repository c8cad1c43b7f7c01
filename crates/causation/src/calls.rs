//! The contracts between named actions and the subsystems that call, approve and report them.
//!
//! Authorization of a caller happens behind [`ActionCallService`], so no entry point can skip it.

use std::time::Duration;

use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{AgentId, EventId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use uuid::Uuid;

use crate::{ActionError, CausedBy, Initiator, Provenance};

/// The [`Initiator::kind`] of a client that calls a named action.
pub const CLIENT_INITIATOR: &str = "client";
/// The [`Initiator::kind`] of a named action that executes a call, and the owner kind of its jobs.
pub const ACTION_INITIATOR: &str = "action";
/// The identity that all credentials without an agent share.
pub const UNBOUND_CLIENT: &str = "client:unbound";
/// The name of the tool call argument that carries the idempotency key.
pub const KEY_ARGUMENT: &str = "idempotency_key";
/// The prefix of every [`polling_key`].
pub const POLLING_KEY_PREFIX: &str = "bowline-call-";

/// A request to call a named action.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CallRequest {
    /// The organization.
    pub tenant_id: TenantId,
    /// The action's name.
    pub action: String,
    /// The caller's identity, such as `agent:support` or the result of [`client_caller`].
    pub caller: String,
    /// The idempotency key.
    pub key: String,
    /// The arguments.
    pub arguments: Map<String, Value>,
    /// The result of [`crate::AutomationRegistry::trace`].
    pub provenance: Provenance,
    /// When the message or timer that causes this call started waiting. The provenance may not show this.
    #[serde(default)]
    pub pending_since: Option<Timestamp>,
    /// Present if this is a tool call from an MCP client. `key` can then be empty, or the result of
    /// [`polling_key`].
    #[serde(default)]
    pub tool: Option<ToolOptions>,
}

/// Options that control the response to a tool call.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct ToolOptions {
    /// How long to wait for the receiver, counted from the start of admission.
    pub wait: Duration,
    /// Whether the client follows an open call as an MCP task, and so never repeats the request to learn its outcome.
    pub is_task: bool,
}

/// The state of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CallState {
    /// The call is waiting for a person's decision.
    AwaitingApproval,
    /// The call is queued or in backoff.
    Waiting,
    /// An attempt is in flight.
    Running,
    /// The call took effect.
    Succeeded,
    /// The call had no effect, and can be retried.
    Failed,
    /// The call was not approved.
    Rejected,
    /// The call had no effect, and never will.
    Cancelled,
    /// The call may have taken effect.
    Unknown,
}

/// A call of a named action, as every entry point returns it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct NamedActionCall {
    /// The call's ID, which is also the idempotency key sent to the receiver.
    pub id: Uuid,
    /// The action's name.
    pub action: String,
    /// The action's type.
    pub action_type: String,
    /// The caller's identity.
    pub caller: String,
    /// The name that the action's definition gave the calling client.
    #[serde(default)]
    pub caller_name: Option<String>,
    /// The state.
    pub state: CallState,
    /// The ID of the call's `action.requested` event.
    pub event_id: EventId,
    /// The first event of the call's story.
    pub story_id: EventId,
    /// The call's approval request, if it needs one.
    pub approval_id: Option<Uuid>,
    /// The call's arguments. Null in lists and after an erasure.
    pub arguments: Option<Map<String, Value>>,
    /// The receiver's response. Null in lists and after an erasure.
    pub result: Option<Value>,
    /// Whether `result` holds only a prefix of the response.
    #[serde(default)]
    pub result_truncated: bool,
    /// The HTTP status of the receiver's response.
    pub http_status: Option<u16>,
    /// Why the call did not succeed, or why it is waiting.
    pub error: Option<CallProblem>,
    /// The number of attempts that have been dispatched.
    pub attempts: u32,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// When it last changed.
    pub updated_at: Timestamp,
    /// Whether the request repeated the idempotency key of this call, which was originally made at
    /// `created_at`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replayed: bool,
    /// Whether a tool call without a key joined this earlier, identical call.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub joined: bool,
    /// Whether its action is declared to have no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
}

/// Why a call did not succeed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallProblem {
    /// A stable code, such as `REJECTED` or `HTTP_STATUS`.
    pub code: String,
    /// The cause, or the reviewer's reason.
    pub message: String,
}

/// Why a request was not accepted.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum CallError {
    /// A field is invalid.
    #[error("{field}: {problem}")]
    Invalid {
        /// The path of the field.
        field: String,
        /// What is wrong.
        problem: String,
    },
    /// There is no such action or call.
    #[error("{0}")]
    NotFound(String),
    /// The caller is not permitted.
    #[error("{0}")]
    Forbidden(String),
    /// The key was used with other arguments, or a request without a key needs one.
    #[error("{0}")]
    KeyReused(String),
    /// The caller has too many open calls.
    #[error("{0}")]
    Quota(String),
    /// The request may have been accepted. Repeat it.
    #[error("{0}")]
    Interrupted(String),
    /// A stored record cannot be used. Repeating the request does not help.
    #[error("{0}")]
    Damaged(String),
}

/// An action as its callers see it.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CallableAction {
    /// The name.
    pub name: String,
    /// What it does.
    pub description: Option<String>,
    /// The JSON Schema of its arguments.
    pub input_schema: Option<Map<String, Value>>,
}

/// Selects calls, newest first.
#[derive(Debug, Clone, Default)]
pub struct CallFilter {
    /// The states to match. An empty list matches every state.
    pub states: Vec<CallState>,
    /// Matches only the calls of this story.
    pub story_id: Option<EventId>,
    /// Matches only the calls of this action.
    pub action: Option<String>,
    /// Matches only the calls of this caller.
    pub caller: Option<String>,
    /// The creation time and ID of the previous page's last call.
    pub before: Option<(Timestamp, Uuid)>,
    /// The size of the page.
    pub limit: usize,
}

/// Accepts, looks up, cancels and retries calls of named actions.
#[async_trait]
pub trait ActionCallService: Send + Sync {
    /// Accepts a call durably, or returns the existing call with the same key. For a tool call, an action
    /// whose `callers` do not include the caller is reported as [`CallError::NotFound`].
    async fn call(&self, request: CallRequest) -> Result<NamedActionCall, CallError>;

    /// Returns a call as soon as it has ended or `wait` has elapsed.
    async fn get(&self, tenant_id: TenantId, id: Uuid, wait: Duration) -> Result<NamedActionCall, CallError>;

    /// The stored state of a call, or `None` if there is no such call. It reads no events and writes nothing.
    async fn state(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<CallState>, StoreError>;

    /// Lists calls without their arguments and results.
    async fn list(&self, tenant_id: TenantId, filter: CallFilter) -> Result<Vec<NamedActionCall>, CallError>;

    /// Prevents further attempts. The call stays `running` while an attempt is in flight. A call that cannot
    /// be cancelled is returned unchanged.
    async fn cancel(&self, tenant_id: TenantId, id: Uuid, reason: &str)
    -> Result<NamedActionCall, CallError>;

    /// Requeues a failed call, or a call with an unknown outcome if its action is idempotent.
    async fn retry(&self, tenant_id: TenantId, id: Uuid) -> Result<NamedActionCall, CallError>;

    /// Returns the actions whose `callers` include this caller, ordered by name.
    async fn callable_actions(
        &self,
        tenant_id: TenantId,
        caller: &str,
    ) -> Result<Vec<CallableAction>, CallError>;

    /// Returns warnings for the approver of an open call, one sentence each, about facts that its signed
    /// request cannot contain.
    async fn warnings(&self, tenant_id: TenantId, id: Uuid) -> Result<Vec<String>, CallError>;

    /// Continues a call whose approval has an outcome event. It MUST be idempotent.
    async fn approval_ended(&self, tenant_id: TenantId, id: Uuid) -> Result<(), CallError>;

    /// Whether triggers and agents may call contracts without a named action.
    async fn allows_inline_contract_calls(&self, tenant_id: TenantId) -> Result<bool, StoreError>;
}

/// The approval request of a call.
#[derive(Debug, Clone)]
pub struct CallApproval {
    /// The organization.
    pub tenant_id: TenantId,
    /// The request's ID.
    pub id: Uuid,
    /// The workflow that decides the request.
    pub workflow: CallWorkflow,
    /// The title.
    pub title: String,
    /// The name under which the caller requests approval.
    pub requester: String,
    /// The data.
    pub data: Value,
}

/// The workflow that decides a call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum CallWorkflow {
    /// The name or ID of a published workflow.
    Published(String),
    /// The built-in review workflow.
    Review(ReviewWorkflow),
}

/// A single review by the people of one role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReviewWorkflow {
    /// The reviewers' role.
    pub role: String,
    /// How many reviewers must approve. A single reviewer can reject.
    pub quorum: u32,
    /// The time after which the request expires without a decision.
    pub expiry_hours: Option<u32>,
}

/// Manages approval requests on behalf of the node.
#[async_trait]
pub trait CallApprovalService: Send + Sync {
    /// Checks that a request can be started, and that a person could approve it. It writes nothing.
    async fn check(&self, approval: &CallApproval) -> Result<(), CallError>;

    /// Checks that the organization has enough reviewers for a review.
    async fn check_review(&self, tenant_id: TenantId, review: &ReviewWorkflow) -> Result<(), CallError>;

    /// Starts and submits a request. Repeating the call does not start a second one.
    async fn start(&self, approval: &CallApproval, caused_by: &CausedBy) -> Result<(), ActionError>;

    /// Cancels any request. Returns false if it has ended or does not exist.
    async fn cancel(&self, tenant_id: TenantId, id: Uuid, reason: &str) -> Result<bool, ActionError>;
}

/// Whether a hosted agent's calls may be sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AgentDispatchState {
    /// The agent's calls may be sent.
    Active,
    /// The calls wait, because the agent is stopped or this node cannot determine its state.
    Stopped,
    /// The agent was removed, and its calls are cancelled.
    Removed,
}

/// Reports the state of hosted agents. It is available only in a process that hosts them.
#[async_trait]
pub trait HostedAgentDirectory: Send + Sync {
    /// Returns whether the agent's calls may be sent. The result MUST NOT be [`AgentDispatchState::Active`] after
    /// a stop or a removal was acknowledged.
    async fn dispatch_state(&self, tenant_id: TenantId, agent_id: AgentId) -> AgentDispatchState;
}

/// The finality of indexed EVM chains.
#[async_trait]
pub trait EvmFinality: Send + Sync {
    /// Returns the reason why an event's block is not known to be final. Returns `None` if it is final, or if
    /// the event is not from a chain that reports finality.
    async fn unfinalized_reason(&self, event: &StoredEvent) -> Option<String>;
}

/// Returns a client's identity, as it appears in an action's `callers`, and its [`Initiator`]. `credential`
/// names the API key or person.
pub fn client_caller(agent_id: Option<AgentId>, credential: String) -> (String, Initiator) {
    let caller = agent_id.map_or_else(|| UNBOUND_CLIENT.to_owned(), |id| format!("client:{id}"));
    let id = agent_id.map_or(Uuid::nil(), |id| id.uuid());
    (caller, Initiator { kind: CLIENT_INITIATOR.to_owned(), id, name: credential })
}

/// The ID of the call with this key.
pub fn call_id(tenant_id: TenantId, action: &str, caller: &str, key: &str) -> Uuid {
    // A delivery's ID is unique, and must name the same call after its trigger is renamed or edited.
    let (action, caller) = if caller.starts_with("trigger:") { ("", "trigger") } else { (action, caller) };
    Uuid::new_v5(&tenant_id.uuid(), serde_json::json!(["call", action, caller, key]).to_string().as_bytes())
}

/// Returns the key with which a tool call refers to an existing call, regardless of that call's original key.
pub fn polling_key(call_id: Uuid) -> String {
    format!("{POLLING_KEY_PREFIX}{call_id}")
}

impl CallState {
    /// Every state.
    pub const ALL: [Self; 8] = [
        Self::AwaitingApproval,
        Self::Waiting,
        Self::Running,
        Self::Succeeded,
        Self::Failed,
        Self::Rejected,
        Self::Cancelled,
        Self::Unknown,
    ];

    /// The name in responses and tables.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AwaitingApproval => "awaiting_approval",
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Rejected => "rejected",
            Self::Cancelled => "cancelled",
            Self::Unknown => "unknown",
        }
    }

    /// Whether the call has not ended.
    pub const fn is_open(self) -> bool {
        matches!(self, Self::AwaitingApproval | Self::Waiting | Self::Running)
    }
}

impl CallProblem {
    /// A problem with this code.
    pub fn new(code: &str, message: impl Into<String>) -> Self {
        Self { code: code.to_owned(), message: message.into() }
    }
}

impl CallError {
    /// Creates a [`Self::Invalid`] error.
    pub fn invalid(field: impl Into<String>, problem: impl ToString) -> Self {
        Self::Invalid { field: field.into(), problem: problem.to_string() }
    }
}

impl From<StoreError> for CallError {
    fn from(error: StoreError) -> Self {
        if matches!(error, StoreError::Internal(_)) {
            tracing::warn!(component = "actions", %error, "An operation on a call failed");
            return Self::Damaged(
                "a stored record is damaged, or the database has failed; see the node's log".to_owned(),
            );
        }
        ActionError::from(error).into()
    }
}

impl From<ActionError> for CallError {
    fn from(error: ActionError) -> Self {
        // The database's error message is only logged, and is not returned to the caller.
        tracing::warn!(component = "actions", %error, "An operation on a call was interrupted");
        Self::Interrupted("the operation was interrupted; repeat it, or see the node's log".to_owned())
    }
}

impl From<CallError> for ActionError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Interrupted(problem) | CallError::Quota(problem) | CallError::Damaged(problem) => {
                Self::Interrupted(problem)
            }
            other => Self::Rejected(other.to_string()),
        }
    }
}
