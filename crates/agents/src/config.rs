//! The `agents` section of a node's configuration, with its defaults and limits.
//!
//! Per-agent limits are in each agent's manifest; the limits for all agents together are here. The node reads the file
//! and the environment; this module does not.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// The maximum number of instances that the engine supports at once.
const AGENTS_MAX: u32 = 14_000;

/// The maximum length of the node's name.
const NODE_CHARS_MAX: usize = 64;

/// Hosted agent settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether this node hosts agents.
    pub enabled: bool,
    /// The node's name in responses and tables.
    pub node: String,
    /// Number of threads that execute agents. 0 means the number of CPUs plus one, and at least 4. With 4 or more, no organization
    /// can occupy all of them.
    pub workers: usize,
    /// Maximum number of agents on this node, up to 14,000.
    pub agents_max: u32,
    /// Maximum number of agents per organization on this node.
    pub per_tenant_max: u32,
    /// Total mailbox capacity in MiB; further messages are rejected. One organization may use twice the remaining free space, or six
    /// times for durable messages between its agents.
    pub mailboxes_mib: u64,
    /// Size of the in-memory cache of compiled modules, in MiB.
    /// A module counts as at least 1 MiB, because it holds a file open.
    pub modules_mib: u64,
    /// Idle time in seconds after which an agent that exports its state is unloaded from memory. 0 disables unloading.
    pub idle_secs: u64,
    /// Maximum length of a chain in which each message causes the next; a longer chain is stopped as an infinite loop. This does not
    /// limit fan-out.
    pub chain_max: u32,
    /// Maximum number of dead letters. At the limit, the organization with the most loses its oldest.
    pub dead_letters_max: u64,
    /// Number of message hops retained for `bowline message trace`.
    pub trace_hops_max: usize,
    /// Seconds to retain a conversation after its last message.
    pub conversation_secs: u64,
    /// Days to retain the ID of a durable message for deduplication.
    pub remember_days: u64,
    /// Whether deployments must be signed by a key in `deployers`.
    pub require_signed: bool,
    /// Public keys that may sign deployments, each 64 hex digits.
    pub deployers: Vec<String>,
    /// Private networks that tool calls may reach, such as `10.0.0.0/8`.
    pub tools_allow: Vec<String>,
    /// Address of the metrics listener, conventionally port 9090. If unset, metrics are served on the node's main address.
    pub metrics_address: Option<SocketAddr>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: false,
            node: "node-1".to_owned(),
            workers: 0,
            agents_max: 10_000,
            per_tenant_max: 10_000,
            mailboxes_mib: 512,
            modules_mib: 256,
            idle_secs: 300,
            chain_max: 10_000,
            dead_letters_max: 100_000,
            trace_hops_max: 200_000,
            conversation_secs: 1_800,
            remember_days: 2,
            require_signed: false,
            deployers: Vec::new(),
            tools_allow: Vec::new(),
            metrics_address: None,
        }
    }
}

impl Config {
    /// Validates the settings. Returns one message per problem, each naming the setting.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let is_name =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !(1..=NODE_CHARS_MAX).contains(&self.node.len()) || !is_name(&self.node) {
            let rule = "expected 1 to 64 letters, digits, `.`, `_` or `-`";
            problems.push(format!("agents.node is `{}`: {rule}", self.node));
        }
        if !(1..=AGENTS_MAX).contains(&self.agents_max) {
            problems.push(format!("agents.agents_max is {}: expected 1 to {AGENTS_MAX}", self.agents_max));
        }
        if self.mailboxes_mib == 0 {
            problems.push("agents.mailboxes_mib is 0: no message could be accepted".to_owned());
        }
        if self.chain_max == 0 {
            problems.push("agents.chain_max is 0: no agent could send a message".to_owned());
        }
        for key in &self.deployers {
            let bytes = hex::decode(key).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            if bytes.is_none_or(|bytes| bowline_ves::AgentPublicKey::from_bytes(&bytes).is_err()) {
                problems.push(format!(
                    "agents.deployers: `{key}` is not a valid public key; expected 64 hex digits"
                ));
            }
        }
        if self.require_signed && self.deployers.is_empty() {
            problems.push("agents.require_signed needs a key in agents.deployers".to_owned());
        }
        problems
    }
}
