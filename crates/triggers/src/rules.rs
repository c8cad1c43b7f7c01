//! Trigger rules: which definitions are valid and which events match.
//!
//! A rule is a pure function of an event's facts and its conditions' state. [`index`] finds the triggers that
//! an event may match without examining the others. It may return false positives but never misses a match,
//! and the rule makes the final decision. A matching process keeps enabled triggers only in packed form
//! (`packed`) and first reads each event through a view (`view`).

mod bytes;
mod compare;
mod decimal;
mod duration;
mod event_types;
mod expected;
mod explain;
mod facts;
mod field_cache;
mod field_name;
mod field_value;
mod fields;
mod following;
mod index;
mod memory;
mod node;
pub(crate) mod outline;
mod packed;
mod packed_node;
mod parse;
mod paths;
mod places;
mod scopes;
mod shape;
pub(crate) mod signer;
mod size;
mod table;
mod text_search;
mod trigger;
mod trigger_index;
mod view;
mod warnings;

#[cfg(test)]
mod tests;
#[cfg(test)]
mod trap;

pub(crate) use event_types::can_match_any_type;
pub(crate) use explain::explain;
pub(crate) use facts::{EventFacts, RETRACTED_EVENT_TYPE, REVOKED_EVENT_TYPE};
pub(crate) use field_cache::FieldCache;
pub(crate) use following::{
    NotFollowedByCondition, expired_watch_occurrence, has_not_followed_by, trigger_memory_bytes,
};
pub(crate) use index::{IndexLookupBuffers, RuleIndex};
pub(crate) use memory::{ConditionStateKind, StoredConditionState};
pub(crate) use node::ConditionStateName;
pub(crate) use packed::PackedRule;
pub(crate) use parse::{EVENT_TYPE_MATCHES, NODES_MAX, compile_conditions};
pub(crate) use trigger::{ConditionStateReversal, RuleAction, RuleOutcome, TriggerRule};
pub use trigger_index::{IndexLookupResult, TriggerIndex};
pub(crate) use view::EventView;
pub(crate) use warnings::warnings;

/// The registry of triggers on an organization's own streams.
pub(crate) const LINE: &str = "line";

/// The registry of triggers on Casper networks.
pub(crate) const CASPER: &str = "casper";

/// The registry of triggers on a contract chain.
pub(crate) const CHAIN: &str = "chain";

/// The built-in registries, which need no configuration. An operator's own contracts add further names.
pub(crate) const REGISTRIES: [&str; 6] = ["identity", "reputation", "validation", LINE, CASPER, CHAIN];

/// Whether a registry belongs to EVM chains. A trigger without a registry applies to all such registries and
/// to no others.
pub(crate) fn is_evm_registry(registry: &str) -> bool {
    !matches!(registry, CASPER | CHAIN)
}
