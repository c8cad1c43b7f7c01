//! Why a message does not arrive, or is not handled: a closed set of reasons, and the sender's error.
//!
//! A reason steers retries and dead letters; the message beside it is for people.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The reason why a message was not delivered or not handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum FailureReason {
    /// The agent does not exist, or no agent has the capability.
    AgentNotFound,
    /// The agent is stopped, has failed, or is in quarantine.
    AgentNotRunning,
    /// The handler trapped, or returned an error.
    HandlerFailed,
    /// The agent exceeded its memory, gas or time limit.
    ResourceExhausted,
    /// The message is larger than the limit.
    MessageTooLarge,
    /// The message is malformed.
    InvalidMessage,
    /// The circuit breaker of the node or of the agent is open.
    CircuitBreakerOpen,
    /// The mailbox is full.
    QueueFull,
    /// The wait for a reply timed out.
    Timeout,
    /// The sender lacks permission.
    NotAllowed,
    /// The node cannot store the message because its disk is full or it is shutting down, or a tool is unreachable.
    Unavailable,
}

impl FailureReason {
    /// All of them.
    pub const ALL: [Self; 11] = [
        Self::AgentNotFound,
        Self::AgentNotRunning,
        Self::HandlerFailed,
        Self::ResourceExhausted,
        Self::MessageTooLarge,
        Self::InvalidMessage,
        Self::CircuitBreakerOpen,
        Self::QueueFull,
        Self::Timeout,
        Self::NotAllowed,
        Self::Unavailable,
    ];

    /// The word on the wire and in metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::AgentNotFound => "agent_not_found",
            Self::AgentNotRunning => "agent_not_running",
            Self::HandlerFailed => "handler_failed",
            Self::ResourceExhausted => "resource_exhausted",
            Self::MessageTooLarge => "message_too_large",
            Self::InvalidMessage => "invalid_message",
            Self::CircuitBreakerOpen => "circuit_breaker_open",
            Self::QueueFull => "queue_full",
            Self::Timeout => "timeout",
            Self::NotAllowed => "not_allowed",
            Self::Unavailable => "unavailable",
        }
    }
}

/// A message was refused, and had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct SendError {
    /// The reason.
    pub reason: FailureReason,
    /// The cause, for people.
    pub problem: String,
}

impl SendError {
    /// An error with this reason and these words.
    pub fn new(reason: FailureReason, problem: impl Into<String>) -> Self {
        Self { reason, problem: problem.into() }
    }
}
