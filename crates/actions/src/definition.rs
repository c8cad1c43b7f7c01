//! The definition of a named action, and the checks that it applies to a call.
//!
//! Unknown fields are errors, so a misspelled `approval` never disables approval.

use std::collections::BTreeMap;

use bowline_causation::ActionKind;
use bowline_causation::calls::CallError;
use bowline_types::AgentId;
use bowline_ves::Hash;
use bowline_workflow::call::ApprovalRule;
use bowline_workflow::hash_of;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::{Map, Value, json};
use utoipa::ToSchema;

use crate::approval_rule;

const BYTES_MAX: usize = 128 << 10;
pub(crate) const NAME_BYTES_MAX: usize = 64;
pub(crate) const DESCRIPTION_BYTES_MAX: usize = 8_000;

/// Settings of a trigger's action that have no meaning for a call.
const TRIGGER_SETTINGS: [&str; 7] = [
    "await_finality",
    "enabled",
    "idempotent",
    "missing_fields",
    "ordering_key_template",
    "record_outcome",
    "retractions",
];

/// The definition of a named action.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ActionDefinition)]
pub(crate) struct NamedActionDefinition {
    /// What it does, for approvers and MCP clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) description: Option<String>,
    /// `rest`, `mcp` or a native action.
    pub(crate) action_type: String,
    /// As in a trigger. Templates read the arguments.
    #[schema(value_type = Object)]
    pub(crate) config: Map<String, Value>,
    /// The secrets by name, which `config` inserts with `{{ secrets.NAME }}`. The rest of `config` is public, and approvers
    /// and proofs show each call's whole request. It is required, even as empty, unless a stored action without it only loses callers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) secrets: Option<BTreeMap<String, String>>,
    /// A JSON Schema for the arguments.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub(crate) input_schema: Option<Map<String, Value>>,
    /// `client:NAME`, `client:AGENT_ID`, `client:*`, `agent:NAME` or `trigger:NAME`.
    pub(crate) callers: Vec<String>,
    /// The agent IDs of clients by their names, which `callers` can use and approvers see.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(value_type = BTreeMap<String, String>)]
    pub(crate) clients: BTreeMap<String, AgentId>,
    /// Omit it if no call needs approval.
    #[serde(default, deserialize_with = "not_null", skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(crate) approval: Option<ApprovalRule>,
    /// Whether the receiver deduplicates by the call's ID.
    #[serde(default)]
    pub(crate) idempotent: bool,
    /// How long it remembers that ID. Default: 86,400.
    #[serde(default = "number::<86_400>")]
    pub(crate) idempotency_window_secs: u32,
    /// Unfinished calls per caller. Default: 1,000.
    #[serde(default = "number::<1_000>")]
    pub(crate) open_calls_max: u32,
    /// Whether a call that an EVM log caused waits for its block's finality. Default: true.
    #[serde(default = "yes")]
    pub(crate) await_finality: bool,
    /// Whether it has no effect, so that a call can always be repeated and never ends as `unknown`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) read_only: bool,
    /// The guarded MCP server whose tool it is. Only administrators can then reach that server by another route.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mcp_server: Option<String>,
}

impl NamedActionDefinition {
    /// Checks everything but the schema and the settings of the action's type.
    pub(crate) fn validate(&self, name: &str) -> Result<(), CallError> {
        let is_type = ["rest", "mcp"].contains(&self.action_type.as_str())
            || ActionKind::parse(&self.action_type).is_some_and(|kind| kind != ActionKind::Named);
        let is_object = self
            .input_schema
            .as_ref()
            .and_then(|schema| schema.get("type"))
            .is_none_or(|kind| kind == "object");
        let rules = [
            (is_valid_name(name), "name", "must have 1 to 64 letters, digits, `_` or `-`"),
            (
                self.mcp_server
                    .as_deref()
                    .is_none_or(|server| is_valid_name(server) && self.action_type == "mcp"),
                "mcp_server",
                "applies only to the type mcp, and must have 1 to 64 letters, digits, `_` or `-`",
            ),
            (
                !self.read_only || ActionKind::parse(&self.action_type).is_none(),
                "read_only",
                "applies only to the types rest and mcp",
            ),
            (
                is_type,
                "action_type",
                "must be rest, mcp, append_event, start_approval, send_to_agent or call_contract",
            ),
            (is_object, "input_schema.type", "must be `object`"),
            (json!(self).to_string().len() <= BYTES_MAX, "config", "a definition is limited to 128 KiB"),
            (
                self.description.as_ref().is_none_or(|text| text.len() <= DESCRIPTION_BYTES_MAX),
                "description",
                "is limited to 8,000 bytes",
            ),
            (self.callers.len() <= 100, "callers", "is limited to 100 entries"),
            (
                self.callers.iter().all(|caller| is_valid_caller(caller)),
                "callers",
                "each must be client:AGENT_ID (a UUID), client:NAME with a name from `clients`, client:*, agent:NAME or \
                 trigger:NAME",
            ),
            (self.clients.len() <= 100, "clients", "is limited to 100 entries"),
            (
                self.clients.keys().all(|name| is_valid_client_name(name)),
                "clients",
                "each name must have 1 to 64 letters, digits, `_`, `-` or `.`, and cannot be a UUID or `unbound`",
            ),
            ((1..=1_000_000).contains(&self.open_calls_max), "open_calls_max", "must be 1 to 1,000,000"),
            (self.idempotency_window_secs > 0, "idempotency_window_secs", "must be at least 1"),
        ];
        if let Some((_, field, problem)) = rules.into_iter().find(|(holds, ..)| !holds) {
            return Err(CallError::invalid(field, problem));
        }
        if let Some(setting) = TRIGGER_SETTINGS.into_iter().find(|setting| self.config.contains_key(*setting))
        {
            return Err(CallError::invalid(format!("config.{setting}"), "applies only to triggers"));
        }
        self.approval.as_ref().map_or(Ok(()), approval_rule::validate)
    }

    /// Replaces each client's name in `callers` with its ID, which is what a credential proves.
    pub(crate) fn resolve_callers(&mut self) {
        for caller in &mut self.callers {
            if let Some(id) = caller.strip_prefix("client:").and_then(|name| self.clients.get(name)) {
                *caller = format!("client:{id}");
            }
        }
    }

    /// The name of a calling client.
    pub(crate) fn client_name(&self, caller: &str) -> Option<&str> {
        let id: AgentId = caller.strip_prefix("client:")?.parse().ok()?;
        self.clients.iter().find(|(_, named)| **named == id).map(|(name, _)| name.as_str())
    }

    pub(crate) fn hash(&self) -> Hash {
        hash_of(&self.effect_settings())
    }

    /// The settings that determine a call's effect. Secrets are not covered, and must already be masked.
    pub(crate) fn effect_settings(&self) -> Value {
        let mut covered = json!({
            "action_type": self.action_type, "config": self.config, "input_schema": self.input_schema, "approval": self.approval,
            "idempotent": self.idempotent, "idempotency_window_secs": self.idempotency_window_secs, "await_finality": self.await_finality,
        });
        if self.secrets.is_some() {
            covered["declares_secrets"] = true.into();
        }
        if self.read_only {
            covered["read_only"] = true.into();
        }
        covered
    }

    pub(crate) fn permits(&self, caller: &str) -> bool {
        self.callers.iter().any(|listed| {
            match (listed.strip_prefix("client:"), caller.strip_prefix("client:")) {
                (Some("*"), Some(_)) => true,
                (Some(listed), Some(id)) => {
                    listed.parse::<AgentId>().is_ok_and(|listed| listed.to_string() == id)
                }
                _ => listed == caller,
            }
        })
    }

    /// Whether the only difference from `stored`, if any, is that callers were removed.
    pub(crate) fn only_restricts(&self, stored: &Self) -> bool {
        let keeps_callers = self.callers.iter().all(|caller| stored.callers.contains(caller));
        keeps_callers
            && Self { callers: stored.callers.clone(), clients: stored.clients.clone(), ..self.clone() }
                == *stored
    }

    pub(crate) fn requires_approval(&self, arguments: &Value) -> bool {
        self.approval_reason(arguments).is_some()
    }

    /// Why a call with these arguments needs approval, or `None` if it does not.
    pub(crate) fn approval_reason(&self, arguments: &Value) -> Option<String> {
        self.approval.as_ref()?.reason(arguments)
    }

    pub(crate) fn is_approved_contract_call(&self) -> bool {
        self.approval.is_some() && self.action_type == ActionKind::CallContract.as_str()
    }
}

/// Whether `name` is a valid name for an action or an MCP server.
pub(crate) fn is_valid_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}

fn is_valid_caller(caller: &str) -> bool {
    match caller.split_once(':') {
        Some(("client", id)) => id == "*" || id.parse::<AgentId>().is_ok(),
        Some(("agent" | "trigger", name)) => !name.is_empty() && name != "*",
        _ => false,
    }
}

fn is_valid_client_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
        && name != "unbound"
        && name.parse::<AgentId>().is_err()
}

/// Rejects an explicit null, which is what `approval:` means in YAML if the lines below it are lost.
fn not_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<ApprovalRule>, D::Error> {
    ApprovalRule::deserialize(deserializer).map(Some)
}

const fn number<const N: u32>() -> u32 {
    N
}

const fn yes() -> bool {
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_that_cannot_be_evaluated_requires_approval() {
        let when = json!([{"field": "amount", "op": "gt", "value": 100}, {"field": "unit", "op": "eq", "value": "EUR"}]);
        let definition = json!({"action_type": "rest", "config": {}, "callers": [], "approval": {"workflow": "w", "when": when}});
        let definition = NamedActionDefinition::deserialize(definition).unwrap();
        for (arguments, expected) in [
            (json!({"amount": 100, "unit": "EUR"}), false),
            (json!({"amount": 101, "unit": "JPY"}), false),
            (json!({"amount": 100.5, "unit": "EUR"}), true),
            (json!({"amount": "5000", "unit": "EUR"}), true),
            (json!({"amount": 5000, "unit": ["EUR"]}), true),
            (json!({"amount": null, "unit": "JPY"}), true),
            (json!({"amount": 1}), true),
        ] {
            assert_eq!(definition.requires_approval(&arguments), expected, "{arguments}");
        }
    }
}
