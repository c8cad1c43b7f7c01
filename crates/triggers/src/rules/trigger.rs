//! A compiled trigger: which events it applies to, when it fires, and how its conditions' state changes.
//!
//! State is updated by every event that satisfies all stateless conditions, regardless of their position in
//! the list and of whether the trigger fires.

use std::borrow::Cow;

use bowline_deliveries::tables::{PRIORITY_MAX, PRIORITY_MIN};
use bowline_types::{StreamId, TenantId, Timestamp};
use uuid::Uuid;

use super::decimal::Decimal;
use super::event_types::names_event_type;
use super::facts::EventFacts;
use super::field_cache::FieldCache;
use super::memory::{ConditionStateKind, StoredConditionState};
use super::node::{ConditionNode, ConditionStateName};
use super::parse::compile_stored_conditions;
use super::signer::requires_signer;
use super::size::trigger_bytes;
use super::{CASPER, CHAIN, LINE, is_evm_registry};
use crate::FieldProblem;
use crate::endpoint_ref::{WEBHOOK, endpoint_of, wants_retractions};
use crate::tables::{ConditionStateKey, TriggerRecord};

/// The UUID namespace for contribution keys.
const CONTRIBUTION_NAMESPACE: Uuid = Uuid::from_u128(0x626f_776c_696e_6500_8000_636f_6e74_7269);

/// A compiled trigger.
#[derive(Debug, PartialEq)]
pub(crate) struct TriggerRule {
    pub(crate) trigger_id: Uuid,
    pub(crate) tenant_id: TenantId,
    pub(crate) chain_id: Option<u64>,
    pub(crate) registry: Option<Cow<'static, str>>,
    pub(crate) created_at: Timestamp,
    pub(crate) conditions: Box<[ConditionNode]>,
    pub(crate) is_stateful: bool,
    pub(crate) actions: Box<[RuleAction]>,
}

/// An action to run when the rule fires.
#[derive(Debug, PartialEq)]
pub(crate) struct RuleAction {
    /// The owner of the job: the trigger, or the endpoint to which the action forwards events.
    pub(crate) owner_id: Uuid,
    pub(crate) action_id: Uuid,
    pub(crate) action_type: Box<str>,
    pub(crate) priority: i32,
    /// Whether the receiver is notified of events that a reorg retracts.
    pub(crate) wants_retractions: bool,
}

/// The effect of an event on a trigger.
#[derive(Debug, Default)]
pub(crate) struct RuleOutcome {
    /// Whether the trigger fires.
    pub(crate) fires: bool,
    /// The conditions' new state.
    pub(crate) states: Vec<(ConditionStateName, StoredConditionState)>,
    /// The moving average, if there is one.
    pub(crate) average: Option<f64>,
    /// The count of events, if there is one.
    pub(crate) count: Option<u64>,
}

/// How an event's contribution to condition state is reversed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ConditionStateReversal {
    /// A reorg retracted the event.
    Remove,
    /// The event's feedback was revoked (`true`), or that revocation was retracted (`false`).
    Revoke(bool),
}

impl TriggerRule {
    /// Compiles a record.
    ///
    /// # Errors
    /// Its conditions are invalid.
    pub(crate) fn compile(record: &TriggerRecord) -> Result<Self, Vec<FieldProblem>> {
        let root = compile_stored_conditions(record)?;
        let is_stateful = root.is_stateful();
        let conditions = match root {
            ConditionNode::All(nodes) => nodes,
            node => Box::new([node]),
        };
        let actions = record.actions.iter().map(|action| {
            let endpoint = endpoint_of(action);
            RuleAction {
                owner_id: endpoint.unwrap_or(record.trigger_id),
                action_id: endpoint.unwrap_or(action.action_id),
                action_type: endpoint.map_or(action.action_type.as_str(), |_| WEBHOOK).into(),
                priority: action.priority.clamp(PRIORITY_MIN, PRIORITY_MAX),
                wants_retractions: wants_retractions(action),
            }
        });
        Ok(Self {
            trigger_id: record.trigger_id,
            tenant_id: record.tenant_id,
            chain_id: record.chain_id,
            registry: record.registry.as_deref().map(intern_registry),
            created_at: record.created_at,
            conditions,
            is_stateful,
            actions: actions.collect(),
        })
    }

    /// Whether the rule applies to the event's organization, or to its chain and registry. No rule applies to
    /// an event without fields.
    pub(crate) fn applies_to(&self, facts: &EventFacts) -> bool {
        let is_named = || self.conditions.iter().any(|node| names_event_type(node, &facts.event_type));
        if facts.is_blank() || (facts.is_opt_in() && !is_named()) {
            return false;
        }
        match facts.tenant_id {
            Some(tenant_id) => tenant_id == self.tenant_id && self.registry.as_deref() == Some(LINE),
            None => {
                self.chain_id.is_none_or(|chain_id| facts.chain_id == Some(chain_id))
                    && self
                        .registry
                        .as_deref()
                        .map_or(is_evm_registry(&facts.registry), |registry| registry == facts.registry)
            }
        }
    }

    /// Whether an event satisfies everything except the stateful conditions.
    pub(crate) fn passes(&self, facts: &EventFacts) -> bool {
        let holds = |facts: &EventFacts| {
            let fields = FieldCache::new(facts);
            self.conditions.iter().all(|node| node.passes_stateless(&fields))
        };
        self.applies_to(facts) && holds(facts) && facts.without_messages().is_none_or(|first| !holds(&first))
    }

    /// Whether the conditions test the signer, and so accept events whose type belongs to another one.
    pub(crate) fn chooses_signer(&self) -> bool {
        self.conditions.iter().any(requires_signer)
    }

    /// The name and kind of each stateful condition's state.
    pub(crate) fn state_slots(&self) -> Vec<(&ConditionStateName, ConditionStateKind)> {
        let mut nodes = Vec::new();
        self.conditions.iter().for_each(|node| node.collect_stateful(&mut nodes));
        nodes
            .into_iter()
            .filter_map(|node| match node {
                ConditionNode::Average(test) => Some((&test.state_name, ConditionStateKind::Average)),
                ConditionNode::Rate(test) => Some((&test.state_name, ConditionStateKind::Window)),
                ConditionNode::All(_)
                | ConditionNode::Any(_)
                | ConditionNode::Not(_)
                | ConditionNode::Test(_) => None,
            })
            .collect()
    }

    /// The memory that the trigger takes, in bytes, including the settings of the record's actions.
    pub(crate) fn bytes(&self, record: &TriggerRecord) -> u64 {
        trigger_bytes(self, &record.actions)
    }

    /// The key under which a condition's state is stored for the event's subject.
    pub(crate) fn state_key(
        &self,
        name: &ConditionStateName,
        stream: StreamId,
        facts: &EventFacts,
    ) -> ConditionStateKey {
        ConditionStateKey {
            trigger_id: self.trigger_id,
            condition_id: name.condition_id,
            stream,
            subject: name.subject(&facts.subject),
        }
    }

    /// Computes the effect of an event that satisfies the stateless conditions.
    pub(crate) fn advance(
        &self,
        fields: &FieldCache<'_>,
        recall: impl Fn(&ConditionStateName, ConditionStateKind) -> StoredConditionState,
    ) -> RuleOutcome {
        let facts = fields.facts;
        let mut advance = RuleOutcome::default();
        let mut verdicts: Vec<(&ConditionStateName, bool)> = Vec::new();
        let key = fields.contribution_key.get_or_init(|| contribution_key(facts));
        let mut nodes = Vec::new();
        self.conditions.iter().for_each(|node| node.collect_stateful(&mut nodes));
        for node in &nodes {
            match node {
                ConditionNode::Average(test) => {
                    let value =
                        fields.read(&test.field, |field| field.number().map(Decimal::to_f64)).flatten();
                    let mut state = recall(&test.state_name, ConditionStateKind::Average);
                    // An event that lacks the averaged field leaves the average unchanged.
                    let (Some(value), StoredConditionState::Average(average)) = (value, &mut state) else {
                        verdicts.push((&test.state_name, false));
                        continue;
                    };
                    average.add(key, value, test.alpha());
                    verdicts.push((&test.state_name, test.accepts(average.ema)));
                    advance.average = advance.average.or(Some(average.ema));
                    advance.states.push((test.state_name.clone(), state));
                }
                ConditionNode::Rate(test) => {
                    let mut state = recall(&test.state_name, ConditionStateKind::Window);
                    let StoredConditionState::Window(window) = &mut state else { continue };
                    let count = window.add(key, facts.happened_at, test.window_secs, test.threshold);
                    verdicts.push((&test.state_name, test.operator.accepts(count.cmp(&test.threshold))));
                    advance.count = advance.count.or(Some(count));
                    advance.states.push((test.state_name.clone(), state));
                }
                ConditionNode::All(_)
                | ConditionNode::Any(_)
                | ConditionNode::Not(_)
                | ConditionNode::Test(_) => {}
            }
        }
        let remembered =
            |name: &ConditionStateName| verdicts.iter().any(|(known, holds)| *known == name && *holds);
        advance.fires = self
            .conditions
            .iter()
            .filter(|node| node.is_stateful())
            .all(|node| node.holds(fields, &remembered));
        if advance.fires {
            for node in nodes {
                let ConditionNode::Rate(test) = node else { continue };
                let state = advance.states.iter_mut().find(|(name, _)| *name == test.state_name);
                if let (true, Some((_, StoredConditionState::Window(window)))) =
                    (test.reset_on_trigger, state)
                {
                    window.clear();
                }
            }
        }
        advance
    }

    /// The state after an event's contribution is reversed.
    pub(crate) fn reverse(
        &self,
        facts: &EventFacts,
        reversal: ConditionStateReversal,
        recall: impl Fn(&ConditionStateName, ConditionStateKind) -> StoredConditionState,
    ) -> Vec<(ConditionStateName, StoredConditionState)> {
        let key = contribution_key(facts);
        let mut nodes = Vec::new();
        self.conditions.iter().for_each(|node| node.collect_stateful(&mut nodes));
        let mut states = Vec::new();
        for node in nodes {
            let (memory, fallback, alpha) = match node {
                ConditionNode::Average(test) => (&test.state_name, ConditionStateKind::Average, test.alpha()),
                ConditionNode::Rate(test) => (&test.state_name, ConditionStateKind::Window, 0.0),
                ConditionNode::All(_)
                | ConditionNode::Any(_)
                | ConditionNode::Not(_)
                | ConditionNode::Test(_) => continue,
            };
            let before = recall(memory, fallback);
            let mut state = before.clone();
            match (&mut state, reversal) {
                (StoredConditionState::Average(average), ConditionStateReversal::Remove) => {
                    average.remove(&key, alpha)
                }
                (StoredConditionState::Average(average), ConditionStateReversal::Revoke(revoked)) => {
                    average.revoke(&key, revoked, alpha)
                }
                (StoredConditionState::Window(window), ConditionStateReversal::Remove) => window.remove(&key),
                (StoredConditionState::Window(window), ConditionStateReversal::Revoke(revoked)) => {
                    window.revoke(&key, revoked)
                }
            }
            if state != before {
                states.push((memory.clone(), state));
            }
        }
        states
    }
}

/// Interns a registry name. Nearly all triggers use one of a few names.
pub(super) fn intern_registry(name: &str) -> Cow<'static, str> {
    const SHARED: [&str; 6] = [LINE, CASPER, CHAIN, "identity", "reputation", "validation"];
    let shared = SHARED.into_iter().find(|known| *known == name);
    shared.map_or_else(|| Cow::Owned(name.to_owned()), Cow::Borrowed)
}

/// Computes the key of an event's contribution. Feedback is keyed by agent, client and index, so that its
/// revocation can find it.
fn contribution_key(facts: &EventFacts) -> String {
    let text = |name: &str| facts.get(name).and_then(serde_json::Value::as_str);
    let name = match (text("client_address"), text("feedback_index")) {
        (Some(client), Some(index)) if facts.event_type == "NewFeedback" => {
            Uuid::new_v5(&CONTRIBUTION_NAMESPACE, format!("{} {client} {index}", facts.subject).as_bytes())
        }
        _ => facts.occurrence,
    };
    name.simple().to_string().chars().take(16).collect()
}
