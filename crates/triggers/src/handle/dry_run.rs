//! Dry runs: evaluates a trigger against one event without side effects.
//!
//! Condition state is read from the store and advanced only in memory.

use std::collections::HashMap;

use bowline_store::StoredEvent;
use bowline_types::{EventId, StreamId, TenantId};
use serde_json::Value;
use uuid::Uuid;

use super::{EventSummary, Explanation, Handle, ScopeCheck, compose};
use crate::rules::signer::EventTypeOwners;
use crate::rules::{self, EventFacts, StoredConditionState};
use crate::streams::tenant_streams;
use crate::tables::TriggerRecord;
use crate::{MissingTriggerResource, TriggerError, TriggerInput};

/// The note on condition state for a dry run of a stored trigger against a stored event.
const CURRENT_STATE_NOTE: &str = "conditions use their current state, which may include this event and later ones; a back-test uses the state as of each event";

/// The note on condition state for any other dry run.
const EMPTY_STATE_NOTE: &str = "conditions are evaluated without state from earlier events";

/// The trigger to evaluate, either stored or supplied by the caller.
#[derive(Debug, Clone, PartialEq)]
pub enum DryRunTrigger {
    /// The ID of a stored trigger.
    Stored(Uuid),
    /// A trigger definition that has not been saved.
    Given(Box<TriggerInput>),
}

/// The event to evaluate, either stored or supplied by the caller.
#[derive(Debug, Clone, PartialEq)]
pub enum DryRunEvent {
    /// An event on a chain's stream or on one of the organization's streams.
    Stored {
        /// The stream to search. If absent, all such streams are searched.
        stream: Option<StreamId>,
        /// The event.
        event_id: EventId,
    },
    /// An event payload in the form that a chain's indexer writes, or that the organization writes if
    /// `registry` is `line`.
    Given(Value),
}

impl Handle {
    /// Reports whether a trigger would fire on an event, and why. Nothing is written.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], [`TriggerError::Invalid`], or a store error.
    pub async fn dry_run(
        &self,
        tenant_id: TenantId,
        rule: DryRunTrigger,
        event: DryRunEvent,
    ) -> Result<Explanation, TriggerError> {
        let is_stored = matches!(rule, DryRunTrigger::Stored(_));
        let (record, rule) = self.compile_trigger(tenant_id, rule).await?;
        let (facts, stored) = self.load_event_facts(tenant_id, event).await?;
        let mut memories = HashMap::new();
        if let (true, Some(event)) = (is_stored, &stored) {
            let stream = event.envelope.stream;
            let names = rule.state_slots().into_iter();
            let keys = names
                .map(|(name, fallback)| (rule.state_key(name, stream, &facts), (name.clone(), fallback)));
            let keys: HashMap<_, _> = keys.collect();
            for (key, text) in self.0.tables.trigger_state(keys.keys().cloned().collect()).await? {
                if let Some((name, fallback)) = keys.get(&key) {
                    memories.insert(
                        name.clone(),
                        StoredConditionState::or_empty(
                            Some(StoredConditionState::decode_stored(key.trigger_id, &text)?),
                            *fallback,
                        ),
                    );
                }
            }
        }
        let recall = |name: &_, fallback| {
            memories.get(name).cloned().unwrap_or_else(|| StoredConditionState::or_empty(None, fallback))
        };
        let (conditions, advance) = rules::explain(&rule, &record.conditions, &facts, recall);
        let mut scope = scope_checks(&record, &facts, if is_stored { stored.as_ref() } else { None });
        let owners = EventTypeOwners::read(&self.0.dependencies.ports, tenant_id).await?;
        // An example stands for a genuine event, unless it names another signer.
        let has_signer = facts.get("source_agent_id").is_some();
        if has_signer
            && !rule.chooses_signer()
            && let Some(told) = owners.signer_problem(&facts)
        {
            scope.push(ScopeCheck { name: "signer", holds: false, told });
        }
        let would_fire = advance.fires && scope.iter().all(|check| check.holds);
        let memory = match (is_stored, &stored) {
            _ if rule.state_slots().is_empty() => None,
            (true, Some(_)) => Some(CURRENT_STATE_NOTE),
            _ => Some(EMPTY_STATE_NOTE),
        };
        Ok(Explanation {
            would_fire,
            jobs: if would_fire { rule.actions.len() } else { 0 },
            event: summarize_event(&facts, stored.as_ref()),
            scope,
            conditions,
            memory: memory.map(str::to_owned),
        })
    }

    /// Returns a trigger's record and its compiled rule.
    pub(super) async fn compile_trigger(
        &self,
        tenant_id: TenantId,
        rule: DryRunTrigger,
    ) -> Result<(TriggerRecord, rules::TriggerRule), TriggerError> {
        let record = match rule {
            DryRunTrigger::Stored(trigger_id) => self.load_record(tenant_id, trigger_id).await?,
            DryRunTrigger::Given(input) => {
                self.check_registry(input.registry.as_deref())?;
                compose::new_record(tenant_id, *input, self.action_rules(), self.now())?
            }
        };
        let rule = rules::TriggerRule::compile(&record).map_err(TriggerError::Invalid)?;
        Ok((record, rule))
    }

    async fn load_event_facts(
        &self,
        tenant_id: TenantId,
        event: DryRunEvent,
    ) -> Result<(EventFacts, Option<StoredEvent>), TriggerError> {
        let (wanted, event_id) = match event {
            DryRunEvent::Given(payload) => {
                let facts = EventFacts::from_sample(payload, tenant_id, self.now());
                return Ok((facts.map_err(|problem| TriggerError::field("event", problem))?, None));
            }
            DryRunEvent::Stored { stream, event_id } => (stream, event_id),
        };
        let mut heads = tenant_streams(self.store(), tenant_id).await?;
        // Search the node's own stores first, because a client can reuse the ID of one of the node's events.
        heads.sort_by_key(|head| !bowline_event_log::authorship::is_node_store(head.stream.store_id));
        for head in heads {
            if wanted.is_some_and(|stream| stream != head.stream) {
                continue;
            }
            if let Some(event) = self.store().event(head.stream, event_id).await? {
                let facts = EventFacts::from_event(&event)
                    .map_err(|problem| TriggerError::field("event", problem))?;
                if facts.is_blank() {
                    return Err(TriggerError::field(
                        "event",
                        "no trigger applies to it: its payload was removed, or contains only a block's transactions or an index entry",
                    ));
                }
                return Ok((facts, Some(event)));
            }
        }
        Err(TriggerError::Absent(MissingTriggerResource::Event))
    }
}

fn summarize_event(facts: &EventFacts, stored: Option<&StoredEvent>) -> EventSummary {
    EventSummary {
        event_id: stored.map(|event| event.envelope.event_id),
        sequence_number: stored.map(|event| event.receipt.sequence_number),
        event_type: facts.event_type.clone(),
        chain_id: facts.chain_id,
        registry: facts.registry.clone(),
        agent_id: Some(facts.subject.clone()).filter(|subject| !subject.is_empty()),
        happened_at: facts.timestamp(),
        retraction: facts.is_retraction,
    }
}

/// Runs the checks that precede any condition. The `created_at` check applies only to a stored trigger.
fn scope_checks(record: &TriggerRecord, facts: &EventFacts, stored: Option<&StoredEvent>) -> Vec<ScopeCheck> {
    let check = |name, holds, told: String| ScopeCheck { name, holds, told };
    let any = |wanted: Option<String>| wanted.unwrap_or_else(|| "any".to_owned());
    let is_line = record.registry.as_deref() == Some(rules::LINE);
    let own = facts.tenant_id.is_some();
    let mut checks = vec![
        check(
            "enabled",
            record.enabled,
            format!("the trigger is {}", if record.enabled { "on" } else { "off" }),
        ),
        check(
            "retraction",
            !facts.is_retraction,
            match facts.is_retraction {
                true => "the event was retracted by a reorg".to_owned(),
                false => "the event is not retracted".to_owned(),
            },
        ),
        check(
            "stream",
            is_line == own,
            match (own, is_line) {
                (true, true) => "the event is on a stream of the organization".to_owned(),
                (true, false) => {
                    "the event is on a stream of the organization, but the trigger applies to chains: for the \
                     organization's own events, use the registry `line`"
                        .to_owned()
                }
                (false, false) => "the event is on a chain's stream".to_owned(),
                (false, true) => "the event is on a chain's stream, but the trigger applies to the organization's own streams".to_owned(),
            },
        ),
        check(
            "chain_id",
            record.chain_id.is_none_or(|chain_id| facts.chain_id == Some(chain_id)),
            format!(
                "the event's chain is {}; the trigger requires {}",
                facts.chain_id.map_or("none".to_owned(), |id| id.to_string()),
                any(record.chain_id.map(|id| id.to_string()))
            ),
        ),
        check(
            "registry",
            record
                .registry
                .as_deref()
                .map_or(rules::is_evm_registry(&facts.registry), |registry| registry == facts.registry),
            format!(
                "the event's registry is {}; the trigger requires {}",
                facts.registry,
                record.registry.as_deref().unwrap_or("any on EVM chains")
            ),
        ),
    ];
    if let Some(event) = stored {
        let sequenced_at = event.receipt.sequenced_at;
        let told = format!(
            "the event was sequenced at {sequenced_at}, and the trigger was created at {}",
            record.created_at
        );
        checks.push(check("created_at", sequenced_at >= record.created_at, told));
    }
    checks
}
