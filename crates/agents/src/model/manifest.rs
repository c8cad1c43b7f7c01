//! An agent's manifest: its capabilities, its resources, and its policy on failure.
//!
//! JSON or TOML; unknown keys are refused. This file has the defaults of missing keys. A manifest has no effect on
//! other agents.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{Capability, McpExposure, ToolAccess};

/// MiB of memory that an agent may have.
const MEMORY_MIB_MAX: u64 = 512;

/// Milliseconds that one call may take: a thread is busy for that long, and nothing ends the call before.
pub(crate) const CALL_MS_MAX: u64 = 30_000;

/// Messages that a mailbox may hold.
const MAILBOX_MAX: usize = 1_000_000;

/// Capabilities, subscriptions, tools and environment variables of one agent.
const ENTRIES_MAX: usize = 100;

/// Instances of one agent.
const INSTANCES_MAX: u32 = 100;

/// Failures of an agent before its quarantine.
const FAILURES_MAX: u32 = 1_000;

/// Seconds in which failures are counted together: a day.
const PERIOD_SECS_MAX: u64 = 86_400;

/// What an agent declares of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentManifest)]
pub struct Manifest {
    /// What it can do, for messages to a capability.
    #[schema(value_type = Vec<String>)]
    pub capabilities: Vec<Capability>,
    /// Topics whose broadcasts it gets, except those that want an answer.
    #[schema(value_type = Vec<String>)]
    pub subscriptions: Vec<Capability>,
    /// Its importance: agents of low priority are suspended first when a node has too much to do.
    pub priority: Priority,
    /// What it may use.
    pub resources: Resources,
    /// Values that its module may read.
    pub environment: BTreeMap<String, String>,
    /// Tools that it may call, by the names under which it calls them.
    pub tools: BTreeMap<String, ToolAccess>,
    /// What happens when it fails.
    pub supervision: Supervision,
    /// How many instances there are, each with a mailbox of its own.
    pub scaling: Scaling,
    /// Whether its messages are events on the line, so that its conversations can be proven.
    pub audit: bool,
    /// Offers the agent as a tool of the node's MCP server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mcp: Option<McpExposure>,
}

/// The importance of an agent.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentPriority)]
pub enum Priority {
    /// Suspended first.
    Low,
    /// The usual one.
    #[default]
    Normal,
    /// Suspended last.
    High,
}

/// What an agent may use. A call that exceeds one of these fails alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentResources)]
pub struct Resources {
    /// MiB of memory, 1 to 512. Memory that the module never touches costs nothing.
    pub memory_mib: u64,
    /// Gas of one call; a unit is about one instruction.
    pub gas: u64,
    /// Milliseconds of one call, 1 to 30,000, calls of the host included.
    pub call_ms: u64,
    /// Messages in the mailbox; a full one refuses.
    pub mailbox: usize,
    /// MiB of messages in the mailbox.
    pub mailbox_mib: u64,
    /// KiB of the keys and values that it keeps.
    pub storage_kib: u64,
    /// Messages that one call may send.
    pub sends: usize,
    /// Log lines a second; further ones are counted and dropped.
    pub log_lines: u32,
}

impl Default for Resources {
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

/// Which agents start again when one of a group fails.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentSupervisionStrategy)]
pub enum SupervisionStrategy {
    /// The one that failed.
    #[default]
    OneForOne,
    /// All of the group.
    OneForAll,
    /// The one that failed, and those that were deployed after it.
    RestForOne,
}

/// What happens when an agent fails: when a call of it traps.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentSupervision)]
pub struct Supervision {
    /// The group; the agent alone if absent.
    pub group: Option<String>,
    /// Which agents start again.
    pub strategy: SupervisionStrategy,
    /// Failures within `period_secs`, 1 to 1,000, after which the agent is in quarantine, where it waits for an
    /// operator.
    pub failures_max: u32,
    /// Seconds in which failures are counted together, 1 to 86,400.
    pub period_secs: u64,
}

impl Default for Supervision {
    fn default() -> Self {
        Self { group: None, strategy: SupervisionStrategy::default(), failures_max: 5, period_secs: 60 }
    }
}

/// How many instances of an agent there are.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
#[schema(as = AgentScaling)]
pub struct Scaling {
    /// Instances, 1 to 100. Those beyond the first are agents named NAME-2, NAME-3 and so on, with the same
    /// capabilities.
    pub instances: u32,
}

impl Default for Scaling {
    fn default() -> Self {
        Self { instances: 1 }
    }
}

/// A problem of a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct ManifestError {
    /// The field, with dots.
    pub field: &'static str,
    /// The problem.
    pub problem: String,
}

impl Manifest {
    /// The manifest's problems, each with its field.
    pub fn problems(&self) -> Vec<ManifestError> {
        let Resources { memory_mib, gas, call_ms, mailbox, sends, .. } = self.resources;
        let Supervision { failures_max, period_secs, .. } = self.supervision;
        let entries = |count: usize| (1..=ENTRIES_MAX + 1).contains(&(count + 1));
        let checks = [
            ((1..=MEMORY_MIB_MAX).contains(&memory_mib), "resources.memory_mib", "take 1 to 512"),
            ((10_000..=100_000_000_000).contains(&gas), "resources.gas", "take 10,000 to 100,000,000,000"),
            ((1..=CALL_MS_MAX).contains(&call_ms), "resources.call_ms", "take 1 to 30,000"),
            ((1..=MAILBOX_MAX).contains(&mailbox), "resources.mailbox", "take 1 to 1,000,000"),
            ((1..=100_000).contains(&sends), "resources.sends", "take 1 to 100,000"),
            ((1..=1_024).contains(&self.resources.mailbox_mib), "resources.mailbox_mib", "take 1 to 1,024"),
            (self.resources.storage_kib <= 65_536, "resources.storage_kib", "take 65,536 at most"),
            (entries(self.capabilities.len()), "capabilities", "there are 100 at most"),
            (entries(self.subscriptions.len()), "subscriptions", "there are 100 at most"),
            (entries(self.environment.len()), "environment", "there are 100 at most"),
            (entries(self.tools.len()), "tools", "there are 100 at most"),
            ((1..=INSTANCES_MAX).contains(&self.scaling.instances), "scaling.instances", "take 1 to 100"),
            ((1..=FAILURES_MAX).contains(&failures_max), "supervision.failures_max", "take 1 to 1,000"),
            ((1..=PERIOD_SECS_MAX).contains(&period_secs), "supervision.period_secs", "take 1 to 86,400"),
        ];
        let found = checks.into_iter().filter(|(holds, ..)| !holds);
        let found = found.map(|(_, field, problem)| ManifestError { field, problem: problem.to_owned() });
        found.chain(self.mcp.as_ref().and_then(McpExposure::problem)).collect()
    }

    /// The manifest with masks in place of its tools' secrets.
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
    fn an_empty_manifest_is_whole_and_each_problem_names_its_field() {
        let manifest: Manifest = serde_json::from_str("{}").unwrap();
        assert_eq!(manifest.problems(), []);
        let odd = Manifest { resources: Resources { memory_mib: 0, ..Resources::default() }, ..manifest };
        assert_eq!(odd.problems()[0].to_string(), "resources.memory_mib: take 1 to 512");
        let resources = Resources { call_ms: CALL_MS_MAX + 1, ..Resources::default() };
        let slow = Manifest { resources, ..Manifest::default() };
        assert_eq!(slow.problems()[0].to_string(), "resources.call_ms: take 1 to 30,000");
        assert!(serde_json::from_str::<Manifest>(r#"{"capability":[]}"#).is_err());
    }
}
