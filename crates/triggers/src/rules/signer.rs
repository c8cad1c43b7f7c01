//! The `signed_by` condition, and the event types that belong to one signer.
//!
//! The condition compiles to a test of a field that is computed from the envelope. No other condition can name that field, and no payload
//! can set it, so a payload's own `signed_by` member remains ordinary data.

use std::collections::HashMap;

use bowline_causation::{InboundSigners, PortRegistry};
use bowline_store::StoreError;
use bowline_types::{AgentId, TenantId};

use super::node::{ComparisonOperator, ConditionNode, ExpectedValue, FieldComparison};
use super::{EventFacts, LINE};
use crate::ConditionInput;

/// The condition's type.
pub(crate) const SIGNED_BY: &str = "signed_by";

/// True for the node's events, and absent otherwise. Field names in conditions cannot contain a NUL.
pub(super) const SIGNER_FIELD: &str = "\0signed_by_node";

/// The value of [`SIGNER_FIELD`].
pub(super) static TRUE: serde_json::Value = serde_json::Value::Bool(true);

/// The event types that the node writes, as prefixes with their suffixes.
const NODE_TYPES: [(&str, &str); 12] = [
    ("action", "requested succeeded failed rejected cancelled unknown resolved"),
    ("story", "cancelled"),
    (
        "approval",
        "approved rejected cancelled expired undetermined started transition assigned reassigned breached escalated \
         changed commented document rerouted resubmitted sent settled terminated vote_voided withdrawn",
    ),
    ("workflow", "published retired"),
    ("person", "added back changed delegated invited joined set_sender signed_in"),
    ("contract", "called failed"),
    ("delivery", "succeeded failed"),
    ("endpoint", "disabled"),
    ("event", "retracted"),
    (
        "agent",
        "message_issued message deployed deployment_began deployment_ended failed removed restarted resumed rolled_back \
         state_lost stopped suspended",
    ),
    ("breaker", "activated reset"),
    ("bowline", "document_erased"),
];

/// Compiles the condition, or returns the invalid member and its problem.
pub(super) fn compile(
    input: &ConditionInput,
    registry: Option<&str>,
) -> Result<ConditionNode, (&'static str, &'static str)> {
    if registry != Some(LINE) {
        return Err(("condition_type", "`signed_by` requires the registry `line`"));
    }
    if input.field.is_some() || input.operator.is_some() || input.config.iter().flatten().next().is_some() {
        return Err(("condition_type", "`signed_by` accepts only `value`"));
    }
    if input.value.as_ref().is_none_or(|value| value != "node") {
        return Err(("value", "must be `node`"));
    }
    Ok(ConditionNode::Test(FieldComparison {
        field: SIGNER_FIELD.into(),
        operator: ComparisonOperator::Eq,
        expected: ExpectedValue::Flag(true),
    }))
}

/// The owners of an organization's event types.
#[derive(Debug, Default)]
pub(crate) struct EventTypeOwners {
    inbound_sources: HashMap<String, AgentId>,
}

impl EventTypeOwners {
    pub(crate) async fn read(ports: &PortRegistry, tenant_id: TenantId) -> Result<Self, StoreError> {
        // A binary without the port has no inbound sources.
        let Some(sources) = ports.optional::<dyn InboundSigners>() else { return Ok(Self::default()) };
        Ok(Self { inbound_sources: sources.signers(tenant_id).await? })
    }

    /// Says why the event matches only triggers that choose their signer, if its type belongs to another one.
    pub(crate) fn signer_problem(&self, facts: &EventFacts) -> Option<String> {
        if facts.tenant_id.is_none() || facts.is_node_event {
            return None;
        }
        let (prefix, suffix) = facts.event_type.split_once('.')?;
        let is_nodes =
            |(own, suffixes): &(&str, &str)| *own == prefix && suffixes.split(' ').any(|own| own == suffix);
        let owner = if NODE_TYPES.iter().any(is_nodes) {
            "the node".to_owned()
        } else {
            let source = self.inbound_sources.get(prefix)?;
            if facts.get("source_agent_id").and_then(serde_json::Value::as_str) == Some(&source.to_string()) {
                return None;
            }
            format!("the inbound source `{prefix}`")
        };
        Some(format!(
            "WRONG_SIGNER: the type `{}` belongs to {owner}, which did not write this event; it matches only triggers \
             that compare `source_agent_id`",
            facts.event_type
        ))
    }
}

/// Whether the conditions say who must, or must not, have signed an event.
pub(super) fn requires_signer(node: &ConditionNode) -> bool {
    match node {
        ConditionNode::All(nodes) => nodes.iter().any(requires_signer),
        ConditionNode::Any(nodes) => nodes.iter().all(requires_signer),
        ConditionNode::Not(inner) => {
            matches!(&**inner, ConditionNode::Test(test) if test.field == SIGNER_FIELD)
        }
        ConditionNode::Test(FieldComparison { field, operator, .. }) => {
            (field == SIGNER_FIELD || field == "source_agent_id")
                && matches!(operator, ComparisonOperator::Eq | ComparisonOperator::In)
        }
        ConditionNode::Average(_) | ConditionNode::Rate(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::Timestamp;
    use serde_json::json;

    use super::*;

    #[test]
    fn reserved_type_needs_its_own_signer() {
        let source = AgentId::random();
        let owners = EventTypeOwners { inbound_sources: HashMap::from([("shop".to_owned(), source)]) };
        for (event_type, signer, is_accepted) in [
            ("approval.approved", json!({}), false),
            ("approval.approved", json!({"signed_by": "node"}), true),
            ("approval.noted", json!({}), true),
            ("shop.invoice.paid", json!({"source_agent_id": AgentId::random()}), false),
            ("shop.invoice.paid", json!({"source_agent_id": source}), true),
            ("shopping.done", json!({}), true),
        ] {
            let mut event = signer;
            event["registry"] = LINE.into();
            event["event_type"] = event_type.into();
            let facts = EventFacts::from_sample(event.clone(), TenantId::random(), Timestamp::from_micros(0))
                .unwrap();
            assert_eq!(owners.signer_problem(&facts).is_none(), is_accepted, "{event}");
        }
    }

    #[test]
    fn signed_by_condition_accepts_only_node_and_only_for_event_log_triggers() {
        let is_valid =
            |value: &str, registry| compile(&ConditionInput::new(SIGNED_BY, json!(value)), registry).is_ok();
        assert!(is_valid("node", Some(LINE)) && !is_valid("alice", Some(LINE)) && !is_valid("node", None));
    }
}
