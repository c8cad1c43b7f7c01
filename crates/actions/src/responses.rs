//! The responses of this subsystem, which the CLI reads.
//!
//! None contains a secret.

use std::collections::BTreeMap;

pub use bowline_causation::calls::{CallState, NamedActionCall};
use bowline_deliveries::UnauthorizedDestinationSender;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;
use uuid::Uuid;

use crate::tables::actions::StoredAction;

/// A named action.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct NamedAction {
    /// The name.
    pub name: String,
    /// The hash that its calls and their approvals name.
    pub definition_hash: String,
    /// What it does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub description: Option<String>,
    /// `rest`, `mcp` or a native action.
    pub action_type: String,
    /// Its settings, with secrets masked. Without `secrets`, only an administrator sees their texts. Empty for a credential
    /// that can only call.
    #[schema(value_type = Object)]
    pub config: Map<String, Value>,
    /// Its declared secrets, masked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secrets: Option<BTreeMap<String, String>>,
    /// The JSON Schema of its arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub input_schema: Option<Map<String, Value>>,
    /// Who may call it.
    pub callers: Vec<String>,
    /// The agent IDs of clients by their names.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub clients: BTreeMap<String, String>,
    /// Which calls need approval.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<bowline_workflow::call::ApprovalRule>)]
    pub approval: Option<Value>,
    /// Whether the receiver deduplicates by the call's ID.
    pub idempotent: bool,
    /// How long it remembers that ID.
    pub idempotency_window_secs: u32,
    /// Unfinished calls per caller.
    pub open_calls_max: u32,
    /// Whether a call that an EVM log caused waits for its block's finality.
    pub await_finality: bool,
    /// Whether it has no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub read_only: bool,
    /// The guarded MCP server whose tool it is.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mcp_server: Option<String>,
}

/// A tool of an MCP server, and what its rule makes of it.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct PlannedTool {
    /// Its name on the server.
    pub tool: String,
    /// `allow`, `read_only`, `approve` or `deny`.
    pub rule: String,
    /// `read-only` or `destructive`, if the server says so. It decides nothing.
    pub hint: Option<String>,
    /// The name of its action. Null if it is denied.
    pub action: Option<String>,
    /// The definition of that action, without `secrets`.
    #[schema(value_type = Option<Object>)]
    pub definition: Option<Value>,
}

/// An organization's settings for actions.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ActionSettings {
    /// Whether triggers and agents may call contracts without a named action.
    pub inline_contract_calls: bool,
}

/// Calls, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CallPage {
    /// The calls, without arguments and results.
    #[schema(value_type = Vec<ActionCall>)]
    pub data: Vec<NamedActionCall>,
    /// The `cursor` of the next page.
    pub next: Option<String>,
}

/// A call of a named action.
#[derive(ToSchema)]
#[allow(dead_code, reason = "it describes `Call`, whose crate has no OpenAPI dependency")]
pub(crate) struct ActionCall {
    /// Also the receiver's idempotency key.
    id: String,
    /// The action's name.
    action: String,
    /// The action's type. It is empty if the call's record is damaged.
    action_type: String,
    /// Who called.
    caller: String,
    /// The name that the action's definition gave the calling client.
    caller_name: Option<String>,
    /// `awaiting_approval`, `waiting`, `running`, `succeeded`, `failed`, `rejected`, `cancelled` or `unknown`.
    state: String,
    /// Its `action.requested`.
    event_id: String,
    /// The first event of its story.
    story_id: String,
    /// Its approval request, if it needs one.
    approval_id: Option<String>,
    /// Null in lists and after an erasure.
    #[schema(value_type = Option<Object>)]
    arguments: Option<Value>,
    /// The receiver's response, as JSON or else as a string. Null in lists and after an erasure.
    result: Value,
    /// Whether `result` is only the beginning of the response, as a string: the response exceeded 256 KiB or broke off.
    result_truncated: bool,
    /// The status of that response.
    http_status: Option<u16>,
    /// The `code` and `message` of why it did not succeed, or is waiting.
    #[schema(value_type = Option<Object>)]
    error: Option<Value>,
    /// The attempts that have passed dispatch.
    attempts: u32,
    /// When it was accepted.
    #[schema(format = "date-time")]
    created_at: String,
    /// When it last changed.
    #[schema(format = "date-time")]
    updated_at: String,
    /// True if the request repeated the key of this call, which was made at `created_at`. Otherwise absent.
    #[schema(nullable = false)]
    replayed: Option<bool>,
    /// True if its action is declared to have no effect. Otherwise absent.
    #[schema(nullable = false)]
    read_only: Option<bool>,
}

impl NamedAction {
    /// The view of an action for a caller, with only what is needed to call it.
    pub(crate) fn for_caller(action: StoredAction, caller: &str) -> Self {
        Self {
            config: Map::new(),
            secrets: None,
            callers: vec![caller.to_owned()],
            clients: BTreeMap::new(),
            approval: None,
            ..action.into()
        }
    }
}

impl From<StoredAction> for NamedAction {
    fn from(StoredAction { name, hash, definition, .. }: StoredAction) -> Self {
        Self {
            name,
            definition_hash: hash.to_string(),
            description: definition.description,
            action_type: definition.action_type,
            config: definition.config,
            input_schema: definition.input_schema,
            secrets: definition.secrets,
            callers: definition.callers,
            clients: definition.clients.into_iter().map(|(name, id)| (name, id.to_string())).collect(),
            approval: definition.approval.map(|rule| json!(rule)),
            idempotent: definition.idempotent,
            idempotency_window_secs: definition.idempotency_window_secs,
            open_calls_max: definition.open_calls_max,
            await_finality: definition.await_finality,
            read_only: definition.read_only,
            mcp_server: definition.mcp_server,
        }
    }
}

/// A trigger or an endpoint that reaches a protected destination, and that no administrator wrote or adopted.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UnadoptedTrigger {
    /// `trigger` or `endpoint`.
    pub kind: String,
    /// Its ID.
    pub id: Uuid,
    /// Its name.
    pub name: String,
    /// Whether its deliveries to that destination fail. Those of one that an earlier release stored are still sent.
    pub blocked: bool,
}

impl From<UnauthorizedDestinationSender> for UnadoptedTrigger {
    fn from(owner: UnauthorizedDestinationSender) -> Self {
        Self { kind: owner.kind.to_owned(), id: owner.id, name: owner.name, blocked: owner.is_blocked }
    }
}
