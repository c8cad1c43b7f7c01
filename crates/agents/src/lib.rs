//! Hosts WASM agents and carries their messages.
//!
//! [`AgentPart`] is what the node builds. An agent is one module with a memory, a mailbox and keys of its own; it
//! handles one message after the other, within its gas, its time and its memory. Durable messages, keys and the
//! messages that they cause are one write. What happens to agents is on the line, and so are the messages of those
//! that ask for it. An agent's address is a name or an id, whichever node of a cluster it runs on.
//!
//! Modules import only earlier ones: `model`, `store`, `sandbox`, `host`, `router`, `deployments`, `services`, `routes`.
//! `cargo xtask tidy` enforces the full order.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod audit;
mod chapters;
mod checks;
mod cluster;
mod config;
mod deployments;
mod host;
mod listener;
mod metrics;
mod model;
mod native;
mod notices;
mod part;
mod profile;
mod rare_events;
pub mod responses;
mod router;
mod routes;
mod sandbox;
mod services;
mod store;
mod tools;
mod traces;
mod workbench;

pub use config::Config;
pub use deployments::deployment_hash;
pub use model::{
    ActionGrant, AgentName, AgentState, CONTENT_BYTES_MAX, Capability, Content, ConversationId, Delivery,
    Draft, FailureReason, MODULE_BYTES_MAX, Manifest, ManifestError, McpExposure, Message, MessageId,
    MessagePriority, NameError, Party, Performative, Priority, Recipient, Resources, Scaling, Selection,
    SendError, Supervision, SupervisionStrategy, ToolAccess, ToolKind,
};
pub use part::AgentPart;
pub use workbench::{Handled, PendingToolCall, Workbench, WorkbenchError};
