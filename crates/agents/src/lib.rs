//! Hosts WASM agents and delivers their messages.
//!
//! The node builds an [`AgentSubsystem`]. An agent is one module with its own memory, mailbox and keys. It handles
//! messages one at a time, within its gas, time and memory limits. Durable messages, key changes and the
//! resulting messages are committed in a single write. Agent lifecycle events are recorded in the event log,
//! as are the messages of agents that opt in. An agent is addressed by name or ID, regardless of which
//! cluster node it runs on.
//!
//! Modules import only earlier ones: `model`, `store`, `sandbox`, `host`, `router`, `deployments`,
//! `services`, `routes`. `cargo xtask tidy` enforces the full order.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod audit;
mod checks;
mod cluster;
mod config;
mod deployments;
mod explain;
mod host;
mod listener;
mod metrics;
mod model;
mod native;
mod notices;
mod profile;
mod rare_events;
pub mod responses;
mod router;
mod routes;
mod sandbox;
mod services;
mod store;
mod subsystem;
mod tools;
mod traces;
mod workbench;

pub use config::Config;
pub use deployments::deployment_hash;
pub use model::{
    ActionGrant, AgentName, AgentPriorityLevel, AgentResourceLimits, AgentState, CONTENT_BYTES_MAX,
    Capability, ConversationId, DeliveryGuarantee, FailureReason, MODULE_BYTES_MAX, Manifest, ManifestError,
    McpExposure, Message, MessageContent, MessageDraft, MessageId, MessageParty, MessagePriority, NameError,
    Performative, ReceiverSelection, Recipient, ScalingSettings, SendError, SupervisionPolicy,
    SupervisionStrategy, ToolAccess, ToolKind,
};
pub use subsystem::AgentSubsystem;
pub use workbench::{AgentHarnessCallResult, AgentHarnessError, PendingToolCall, Workbench};
