//! An agent's manifest: its capabilities, resource limits and failure policy.
//!
//! A manifest is written in JSON or TOML, and unknown keys are rejected. This module defines the defaults for
//! omitted keys. A manifest has no effect on other agents.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ActionGrant, Capability, McpExposure, ToolAccess};

/// The maximum memory of an agent, in MiB.
const MEMORY_MIB_MAX: u64 = 512;

/// The maximum duration of one call, in milliseconds. A call occupies a thread for that long, and nothing
/// interrupts it earlier.
pub(crate) const CALL_MS_MAX: u64 = 30_000;

/// The maximum number of messages in a mailbox.
const MAILBOX_MAX: usize = 1_000_000;

/// The maximum number of capabilities, of subscriptions, of tools and of environment variables per agent.
const ENTRIES_MAX: usize = 100;

/// The maximum number of event patterns that an agent subscribes to.
const EVENT_PATTERNS_MAX: usize = 32;

/// The maximum number of instances of an agent.
const INSTANCES_MAX: u32 = 100;

/// The upper bound on the number of failures before an agent is quarantined.
const FAILURES_MAX: u32 = 1_000;

/// The longest window in which failures are counted, in seconds (one day).
const PERIOD_SECS_MAX: u64 = 86_400;

/// An agent's manifest.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentManifest)]
pub struct Manifest {
    /// The agent's capabilities, used to route messages addressed to a capability.
    #[schema(value_type = Vec<String>)]
    pub capabilities: Vec<Capability>,
    /// Topics whose broadcasts the agent receives, except broadcasts that expect a reply.
    #[schema(value_type = Vec<String>)]
    pub subscriptions: Vec<Capability>,
    /// The agent's priority. Low-priority agents are suspended first when a node is overloaded.
    pub priority: AgentPriorityLevel,
    /// Resource limits.
    pub resources: AgentResourceLimits,
    /// Values that its module may read.
    pub environment: BTreeMap<String, String>,
    /// Tools that the agent may call, keyed by the name it uses for each.
    pub tools: BTreeMap<String, ToolAccess>,
    /// Native and named actions that the agent may call as tools, keyed by the name it uses for each.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub actions: BTreeMap<String, ActionGrant>,
    /// Types of the organization's events that the agent receives as messages; `*` is a wildcard.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<String>,
    /// `node` limits `events` to those that the node wrote.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub signed_by: Option<String>,
    /// How failures are handled.
    pub supervision: SupervisionPolicy,
    /// The number of instances, each with its own mailbox.
    pub scaling: ScalingSettings,
    /// Whether the agent's messages are recorded as events in the event log, so that its conversations can be proven.
    pub audit: bool,
    /// Offers the agent as a tool of the node's MCP server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mcp: Option<McpExposure>,
}

/// An agent's priority.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentPriority)]
pub enum AgentPriorityLevel {
    /// Suspended first.
    Low,
    /// The default.
    #[default]
    Normal,
    /// Suspended last.
    High,
}

/// An agent's resource limits. Exceeding a limit fails only that call.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentResources)]
pub struct AgentResourceLimits {
    /// Memory limit in MiB, 1 to 512. Memory that the module never touches costs nothing.
    pub memory_mib: u64,
    /// Gas limit per call; one unit is about one instruction.
    pub gas: u64,
    /// Time limit per call in milliseconds, 1 to 30,000, including host calls.
    pub call_ms: u64,
    /// Mailbox capacity in messages. A full mailbox rejects new messages.
    pub mailbox: usize,
    /// Mailbox capacity in MiB.
    pub mailbox_mib: u64,
    /// Key-value storage limit in KiB.
    pub storage_kib: u64,
    /// Maximum number of messages sent per call.
    pub sends: usize,
    /// Maximum log lines per second; further lines are counted and dropped.
    pub log_lines: u32,
}

impl Default for AgentResourceLimits {
    fn default() -> Self {
        Self {
            memory_mib: 10,
            gas: 100_000_000,
            call_ms: 5_000,
            mailbox: 1_000,
            mailbox_mib: 16,
            storage_kib: 1_024,
            sends: 1_000,
            log_lines: 100,
        }
    }
}

/// Which agents restart when a member of a group fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentSupervisionStrategy)]
pub enum SupervisionStrategy {
    /// Only the failed agent.
    #[default]
    OneForOne,
    /// All agents in the group.
    OneForAll,
    /// The failed agent and those deployed after it.
    RestForOne,
}

/// What happens when one of an agent's calls traps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentSupervision)]
pub struct SupervisionPolicy {
    /// The supervision group. If omitted, the agent is supervised on its own.
    pub group: Option<String>,
    /// Which agents restart.
    pub strategy: SupervisionStrategy,
    /// Number of failures within `period_secs`, 1 to 1,000, after which the agent is quarantined until an operator intervenes.
    pub failures_max: u32,
    /// The window for counting failures, in seconds, 1 to 86,400.
    pub period_secs: u64,
}

impl Default for SupervisionPolicy {
    fn default() -> Self {
        Self { group: None, strategy: SupervisionStrategy::default(), failures_max: 5, period_secs: 60 }
    }
}

/// An agent's scaling settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentScaling)]
pub struct ScalingSettings {
    /// Number of instances, 1 to 100. Additional instances are agents named NAME-2, NAME-3 and so on, with the same capabilities.
    pub instances: u32,
}

impl Default for ScalingSettings {
    fn default() -> Self {
        Self { instances: 1 }
    }
}

/// A validation error in a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ManifestError {
    /// The dotted path of the field.
    pub field: &'static str,
    /// What is wrong with the field.
    pub problem: String,
}

impl Manifest {
    /// Validates the manifest and returns all errors, each with its field.
    pub fn problems(&self) -> Vec<ManifestError> {
        let AgentResourceLimits { memory_mib, gas, call_ms, mailbox, sends, .. } = self.resources;
        let SupervisionPolicy { failures_max, period_secs, .. } = self.supervision;
        let entries = |count: usize| (1..=ENTRIES_MAX + 1).contains(&(count + 1));
        let is_pattern =
            |pattern: &String| (1..=128).contains(&pattern.len()) && !pattern.contains(char::is_control);
        let checks = [
            ((1..=MEMORY_MIB_MAX).contains(&memory_mib), "resources.memory_mib", "expected 1 to 512"),
            (
                (10_000..=100_000_000_000).contains(&gas),
                "resources.gas",
                "expected 10,000 to 100,000,000,000",
            ),
            ((1..=CALL_MS_MAX).contains(&call_ms), "resources.call_ms", "expected 1 to 30,000"),
            ((1..=MAILBOX_MAX).contains(&mailbox), "resources.mailbox", "expected 1 to 1,000,000"),
            ((1..=100_000).contains(&sends), "resources.sends", "expected 1 to 100,000"),
            (
                (1..=1_024).contains(&self.resources.mailbox_mib),
                "resources.mailbox_mib",
                "expected 1 to 1,024",
            ),
            (self.resources.storage_kib <= 65_536, "resources.storage_kib", "must be at most 65,536"),
            (entries(self.capabilities.len()), "capabilities", "must have at most 100 entries"),
            (entries(self.subscriptions.len()), "subscriptions", "must have at most 100 entries"),
            (entries(self.environment.len()), "environment", "must have at most 100 entries"),
            (entries(self.tools.len()), "tools", "must have at most 100 entries"),
            (
                self.actions.values().all(ActionGrant::is_valid),
                "actions",
                "each must have either `action`, or `use` with the name of an action",
            ),
            (entries(self.actions.len()), "actions", "must have at most 100 entries"),
            (
                self.actions.keys().all(|name| !self.tools.contains_key(name)),
                "actions",
                "must not reuse the name of a tool",
            ),
            (
                self.events.len() <= EVENT_PATTERNS_MAX && self.events.iter().all(is_pattern),
                "events",
                "must have at most 32 event types of 1 to 128 bytes",
            ),
            (
                self.signed_by.as_deref().is_none_or(|signer| signer == "node" && !self.events.is_empty()),
                "signed_by",
                "must be `node`, and requires `events`",
            ),
            ((1..=INSTANCES_MAX).contains(&self.scaling.instances), "scaling.instances", "expected 1 to 100"),
            ((1..=FAILURES_MAX).contains(&failures_max), "supervision.failures_max", "expected 1 to 1,000"),
            ((1..=PERIOD_SECS_MAX).contains(&period_secs), "supervision.period_secs", "expected 1 to 86,400"),
        ];
        let found = checks.into_iter().filter(|(holds, ..)| !holds);
        let found = found.map(|(_, field, problem)| ManifestError { field, problem: problem.to_owned() });
        let arguments = self.actions.iter().flat_map(|(tool, grant)| {
            grant.arguments.iter().filter_map(move |(name, value)| {
                let problem =
                    format!("{tool}.arguments.{name}: {}", grant.action?.argument_problem(name, value)?);
                Some(ManifestError { field: "actions", problem })
            })
        });
        found.chain(arguments).chain(self.mcp.as_ref().and_then(McpExposure::problem)).collect()
    }

    /// Returns a copy of the manifest with its tools' secrets masked.
    #[must_use]
    pub fn masked(&self) -> Self {
        let mut manifest = self.clone();
        manifest.tools.values_mut().for_each(ToolAccess::mask);
        manifest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_manifest_is_valid_and_errors_name_their_field() {
        let manifest: Manifest = serde_json::from_str("{}").unwrap();
        assert_eq!(manifest.problems(), []);
        let odd = Manifest {
            resources: AgentResourceLimits { memory_mib: 0, ..AgentResourceLimits::default() },
            ..manifest
        };
        assert_eq!(odd.problems()[0].to_string(), "resources.memory_mib: expected 1 to 512");
        let resources = AgentResourceLimits { call_ms: CALL_MS_MAX + 1, ..AgentResourceLimits::default() };
        let slow = Manifest { resources, ..Manifest::default() };
        assert_eq!(slow.problems()[0].to_string(), "resources.call_ms: expected 1 to 30,000");
        assert!(serde_json::from_str::<Manifest>(r#"{"capability":[]}"#).is_err());
    }
}
