//! One agent's module on the engine: its ABI, its live instance, and the effects of its calls.
//!
//! A call changes nothing outside of the instance: its requests come back as [`Effects`]. If it fails, the keys keep
//! their former values. This module refuses to know a mailbox, a receiver or a disk.

mod abi;
mod engine;
mod envelope;
#[cfg(feature = "components")]
mod general;
mod host;
mod instance;
mod keys;
mod resident;
mod sleep;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::Clock;
use bowline_types::{AgentId, TenantId};
use bowline_wasm::Trap;

pub(crate) use self::engine::{AgentModule, ModuleRefused, Sandbox, raise_default_limits};
pub(crate) use self::keys::AgentKeys;
pub(crate) use self::resident::Resident;
pub(crate) use self::sleep::{SleepObserver, observe_sleep};
use crate::model::{AgentName, Content, Draft, FailureReason, KeyChange, LogLevel, Manifest, Message};

/// The identity of an instance, and its manifest.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) id: AgentId,
    pub(crate) name: AgentName,
    pub(crate) tenant_id: TenantId,
    pub(crate) manifest: Arc<Manifest>,
    pub(crate) clock: Arc<dyn Clock>,
}

/// The reason for a call of an agent.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Event<'m> {
    /// A message.
    Message {
        message: &'m Message,
        /// The sender as the module sees it: an agent's name, `client:NAME`, `tool:NAME` or `router`.
        sender: &'m str,
        deployment_version: u32,
    },
    /// The timer with this id is due.
    Timer(u64),
    /// The instance is about to end.
    Shutdown,
}

/// The result of a call, and its effects.
#[derive(Debug)]
pub(crate) struct CallReport {
    /// The module that ran, which during a canary may not be the current one.
    pub(crate) module_hash: Option<bowline_ves::Hash>,
    pub(crate) result: Result<(), CallFailure>,
    /// Only log lines if the call failed.
    pub(crate) effects: Effects,
    pub(crate) gas_used: u64,
    pub(crate) took: Duration,
    /// Functions of the host that the module called.
    pub(crate) host_calls: u32,
}

/// Why a call failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CallFailure {
    /// The call ended without an answer, and the instance can't be called again.
    #[error(transparent)]
    Trap(#[from] Trap),
    /// The module answered with an error code of its own. The instance goes on.
    #[error("the module returned error code {0}; see the agent's log")]
    Refused(i32),
}

/// The code of a module that can't read its message.
const NOT_UNDERSTOOD: i32 = -2;

impl CallFailure {
    /// The reason for the message's sender.
    pub(crate) const fn reason(&self) -> FailureReason {
        match self {
            Self::Trap(Trap::OutOfGas | Trap::Memory | Trap::Deadline) => FailureReason::ResourceExhausted,
            Self::Refused(NOT_UNDERSTOOD) => FailureReason::InvalidMessage,
            Self::Trap(_) | Self::Refused(_) => FailureReason::HandlerFailed,
        }
    }

    /// Whether the call ended at a limit of its sandbox.
    pub(crate) const fn exceeds_limit(&self) -> bool {
        matches!(
            self,
            Self::Trap(Trap::OutOfGas | Trap::Depth | Trap::Deadline | Trap::Memory | Trap::OutOfBounds)
        )
    }
}

/// The effects of a call, each kind in its order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Effects {
    pub(crate) sends: Vec<Send>,
    /// Each changed key once, with its last value.
    pub(crate) keys: Vec<KeyChange>,
    pub(crate) timers: Vec<TimerChange>,
    pub(crate) tool_calls: Vec<ToolCall>,
    pub(crate) logs: Vec<LogLine>,
    /// Lines beyond the agent's rate.
    pub(crate) logs_dropped: u32,
}

impl Effects {
    /// Whether the call had no effects.
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// A message to be sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Send {
    pub(crate) draft: Draft,
    /// A reply names no receiver: it goes to the sender of the message in hand.
    pub(crate) is_reply: bool,
    /// Whether the module set `delivery` itself.
    pub(crate) has_delivery: bool,
}

/// A timer to be set or cancelled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TimerChange {
    Set { id: u64, delay_ms: u64 },
    Cancel { id: u64 },
}

/// A tool to be called. The answer names the id in `in_reply_to`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ToolCall {
    pub(crate) id: String,
    /// The agent's own name for the tool; its manifest has it.
    pub(crate) tool: String,
    pub(crate) arguments: Content,
    /// The module that made the call; unknown for a resumed one.
    pub(crate) module_hash: Option<bowline_ves::Hash>,
}

/// A line that the module wrote, or the host's reason for a refusal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LogLine {
    pub(crate) level: LogLevel,
    pub(crate) text: String,
}
