//! The native actions: their arguments, and the contract of the handlers that perform them.
//!
//! Argument names are known in every process, so a trigger can be validated where its action does not run.

use std::fmt;
use std::time::Duration;

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::{EventId, TenantId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use crate::Provenance;

/// An action that the node performs itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ActionKind {
    /// Appends an event.
    AppendEvent,
    /// Starts an approval request.
    StartApproval,
    /// Sends a durable message to an agent.
    SendToAgent,
    /// Calls a contract from the organization's account.
    CallContract,
    /// Calls a named action for a trigger.
    #[serde(skip_deserializing)]
    Named,
}

/// One execution of an action.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ActionRequest {
    /// The organization within which it runs.
    pub tenant_id: TenantId,
    /// The idempotency key, and the ID of the event that results.
    pub key: EventId,
    /// What led to it.
    pub provenance: Provenance,
    /// A JSON object.
    pub arguments: Value,
}

/// Why an action has no result.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
pub enum ActionError {
    /// The action is in progress. Repeat the request after this delay; this does not count as a failed
    /// attempt.
    #[error("the action is in progress")]
    Pending(Duration),
    /// The action may or may not have taken effect. Repeat the request with backoff.
    #[error("{0}")]
    Interrupted(String),
    /// The database is temporarily unavailable. Handled like [`Self::Interrupted`], but it does not indicate
    /// a problem with the action.
    #[error("{0}")]
    Unavailable(String),
    /// Retrying cannot succeed until someone fixes the cause.
    #[error("{0}")]
    Rejected(String),
    /// The action would continue a loop.
    #[error("{0}")]
    Loop(String),
    /// The action would exceed the organization's daily spending limit.
    #[error("{0}")]
    SpendingLimit(String),
}

/// Performs one kind of action.
#[async_trait]
pub trait ActionHandler: fmt::Debug + Send + Sync {
    /// Performs the action and returns a JSON object that describes the result.
    ///
    /// All requests with one key MUST have at most one effect, even if they run concurrently, in different processes, or are
    /// cancelled at any point. The effect MUST be durable before `Ok`, and MUST stay within the request's tenant.
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError>;

    /// Whether this process can perform the action at the moment. If not, workers leave its jobs to other processes.
    fn is_ready(&self) -> bool {
        true
    }
}

impl ActionKind {
    /// The action with this name.
    pub fn parse(name: &str) -> Option<Self> {
        let all =
            [Self::AppendEvent, Self::StartApproval, Self::SendToAgent, Self::CallContract, Self::Named];
        all.into_iter().find(|kind| kind.as_str() == name)
    }

    /// The name in triggers and manifests.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AppendEvent => "append_event",
            Self::StartApproval => "start_approval",
            Self::SendToAgent => "send_to_agent",
            Self::CallContract => "call_contract",
            Self::Named => "named",
        }
    }

    /// The required arguments, all of which are strings.
    pub const fn required_arguments(self) -> &'static [&'static str] {
        match self {
            Self::AppendEvent => &["event_type", "entity_type", "entity_id"],
            Self::StartApproval => &["workflow", "title"],
            Self::SendToAgent => &["agent"],
            Self::CallContract => &["contract", "entry"],
            Self::Named => &["action"],
        }
    }

    /// The required and the optional arguments.
    pub fn arguments(self) -> Vec<&'static str> {
        let optional: &[&str] = match self {
            Self::AppendEvent => &["payload", "store_id"],
            Self::StartApproval => &["data"],
            Self::SendToAgent => &["content"],
            Self::CallContract => &["args", "value", "gas_limit"],
            Self::Named => &["arguments"],
        };
        [self.required_arguments(), optional].concat()
    }

    /// What is wrong with an argument's name or type.
    pub fn argument_problem(self, name: &str, value: &Value) -> Option<String> {
        let (is_valid, expected) = match name {
            _ if !self.arguments().contains(&name) => {
                return Some(format!("unknown argument; expected one of {}", self.arguments().join(", ")));
            }
            "content" => return None,
            "payload" | "data" | "args" | "arguments" => (value.is_object(), "an object"),
            "value" | "gas_limit" => (value.is_u64(), "a whole number"),
            "store_id" => (value.as_str().is_some_and(|id| Uuid::try_parse(id).is_ok()), "a UUID"),
            _ => (value.is_string(), "a string"),
        };
        (!is_valid).then(|| format!("must be {expected}"))
    }

    /// Explains why a process without a handler cannot perform it.
    pub fn unsupported_message(self) -> String {
        let needs = match self {
            Self::AppendEvent => "the stories subsystem",
            Self::StartApproval => "`approvals.enabled` and `BOWLINE_SECRETS_KEY`",
            Self::SendToAgent => "`agents.enabled` and the agents role",
            Self::CallContract => "`chain.id` and the chain role",
            Self::Named => "the actions subsystem",
        };
        format!("{} runs only in a process that has {needs}", self.as_str())
    }
}

impl ActionRequest {
    /// Derives the ID of an additional event that this request appends. The ID is the same in every attempt.
    pub fn derived_id(&self, purpose: &str) -> EventId {
        EventId::new(Uuid::new_v5(&self.key.uuid(), purpose.as_bytes()))
    }
}

impl From<StoreError> for ActionError {
    fn from(error: StoreError) -> Self {
        match error.retryable() {
            true => Self::Unavailable(error.to_string()),
            false => Self::Interrupted(error.to_string()),
        }
    }
}

/// Parses an action's arguments.
///
/// # Errors
/// Returns [`ActionError::Rejected`], which names the invalid argument.
pub fn parse_arguments<T: DeserializeOwned>(arguments: &Value) -> Result<T, ActionError> {
    let invalid = |problem: String| ActionError::Rejected(format!("invalid arguments: {problem}"));
    // Templates copy objects out of events, and those objects may use the field name that `serde_json`
    // reserves.
    bowline_types::check_json(arguments.to_string().as_bytes())
        .map_err(|error| invalid(error.to_string()))?;
    serde_path_to_error::deserialize(arguments)
        .map_err(|error| invalid(bowline_types::describe_mismatch(&error.to_string())))
}
