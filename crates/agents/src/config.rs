//! Settings of agents: the section `agents` of a node's configuration, with defaults and limits.
//!
//! The limits of one agent are in its manifest; the limits of all agents together are here. This file refuses to read a
//! file or the environment: the node does.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

/// Instances that the engine can have at once.
const AGENTS_MAX: u32 = 14_000;

/// Characters of the node's name.
const NODE_CHARS_MAX: usize = 64;

/// Settings of agents.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Whether this node hosts agents.
    pub enabled: bool,
    /// The node's name in answers and tables.
    pub node: String,
    /// Threads that execute agents. If 0, there is one more than processors, and at least 4. Of 4 or more, an
    /// organization never has all.
    pub workers: usize,
    /// The most agents that this node may have, up to 14,000.
    pub agents_max: u32,
    /// The most agents that one organization may have on this node.
    pub per_tenant_max: u32,
    /// MiB of messages in all mailboxes; further ones are refused. One organization may hold twice as much as is free,
    /// or six times with durable messages between its agents.
    pub mailboxes_mib: u64,
    /// MiB of compiled modules that stay in memory.
    pub modules_mib: u64,
    /// Seconds without a message after which an agent that exports its state leaves the memory; never if 0.
    pub idle_secs: u64,
    /// The longest chain of messages in which each causes the next; a longer one is cut as endless. It does not limit
    /// how many messages one message causes.
    pub chain_max: u32,
    /// Dead letters that are kept; beyond that, the organization with the most loses its oldest.
    pub letters_max: u64,
    /// Hops of messages that `bowline message trace` can look back on.
    pub trace_hops_max: usize,
    /// Seconds for which a conversation is remembered after its last message.
    pub conversation_secs: u64,
    /// Days for which the id of a durable message is remembered, so that it counts once.
    pub remember_days: u64,
    /// Whether a deployment needs the signature of one of `deployers`.
    pub require_signed: bool,
    /// Public keys that may sign deployments, each 64 hex digits.
    pub deployers: Vec<String>,
    /// Private networks in which tools may be, such as `10.0.0.0/8`.
    pub tools_allow: Vec<String>,
    /// The address of a listener for metrics, with port 9090 by convention. Without it, the node's own address serves
    /// them.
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
            letters_max: 100_000,
            trace_hops_max: 200_000,
            conversation_secs: 1_800,
            remember_days: 1,
            require_signed: false,
            deployers: Vec::new(),
            tools_allow: Vec::new(),
            metrics_address: None,
        }
    }
}

impl Config {
    /// Problems of these settings, each with the setting's name.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let is_name =
            |text: &str| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
        if !(1..=NODE_CHARS_MAX).contains(&self.node.len()) || !is_name(&self.node) {
            let rule = "take 1 to 64 letters, digits, `.`, `_` and `-`";
            problems.push(format!("agents.node is `{}`: {rule}", self.node));
        }
        if !(1..=AGENTS_MAX).contains(&self.agents_max) {
            problems.push(format!("agents.agents_max is {}: take 1 to {AGENTS_MAX}", self.agents_max));
        }
        if self.mailboxes_mib == 0 {
            problems.push("agents.mailboxes_mib is 0: no message could be taken".to_owned());
        }
        if self.chain_max == 0 {
            problems.push("agents.chain_max is 0: no agent could send a message".to_owned());
        }
        for key in &self.deployers {
            let bytes = hex::decode(key).ok().and_then(|bytes| <[u8; 32]>::try_from(bytes).ok());
            if bytes.is_none_or(|bytes| bowline_ves::AgentPublicKey::from_bytes(&bytes).is_err()) {
                problems.push(format!("agents.deployers: `{key}` is no public key of 64 hex digits"));
            }
        }
        if self.require_signed && self.deployers.is_empty() {
            problems.push("agents.require_signed needs a key in agents.deployers".to_owned());
        }
        problems
    }
}
