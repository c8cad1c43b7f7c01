//! Agents' subscriptions to events, each of which is a trigger with one `send_to_agent` action.
//!
//! They therefore have the retries, dead letters and loop limit of any trigger. The trigger's ID follows from the agent's, so
//! processes that set the same subscription concurrently create one trigger.

use async_trait::async_trait;
use bowline_causation::{ActionKind, Subscriptions};
use bowline_types::{AgentId, TenantId};
use serde_json::{Map, json};
use uuid::Uuid;

use crate::input::{ActionInput, ConditionInput, SignedBy, TriggerChanges, TriggerInput};
use crate::{Handle, TriggerError};

/// A deleted trigger's ID cannot be used again, so each agent has this many.
const IDS_MAX: u8 = 32;

#[async_trait]
impl Subscriptions for Handle {
    async fn set(
        &self,
        tenant_id: TenantId,
        agent: (AgentId, &str),
        patterns: &[String],
        is_node_only: bool,
    ) -> Result<(), String> {
        self.subscribe(tenant_id, agent, patterns, is_node_only).await.map_err(|error| match error {
            TriggerError::Absent(_) => {
                format!("its trigger was deleted {IDS_MAX} times; remove the agent and deploy it again")
            }
            other => other.to_string(),
        })
    }
}

impl Handle {
    async fn subscribe(
        &self,
        tenant_id: TenantId,
        (agent_id, name): (AgentId, &str),
        patterns: &[String],
        is_node_only: bool,
    ) -> Result<(), TriggerError> {
        let (input, mut result) = (subscription_trigger(name, patterns, is_node_only).expanded(), Ok(()));
        let is_current = |stored: &[ConditionInput]| {
            stored.len() == input.conditions.len()
                && stored.iter().zip(&input.conditions).all(|(old, new)| old.says_the_same(new))
        };
        for id in (0..IDS_MAX).map(|number| Uuid::new_v5(&agent_id.uuid(), &[b'e', number])) {
            result = match (self.get(tenant_id, id).await, patterns) {
                (Err(TriggerError::Absent(_)), []) => continue,
                (Err(TriggerError::Absent(_)), _) => self.create_with_id(tenant_id, id, input.clone()).await,
                (Err(error), _) => Err(error),
                (Ok(_), []) => self.delete(tenant_id, id).await,
                (Ok(stored), _) if is_current(&stored.conditions) => Ok(()),
                (Ok(_), _) => {
                    let changes = TriggerChanges {
                        conditions: Some(input.conditions.clone()),
                        ..TriggerChanges::default()
                    };
                    self.change(tenant_id, id, changes, None).await.map(drop)
                }
            };
            if !matches!(result, Err(TriggerError::Absent(_))) {
                break;
            }
        }
        result
    }
}

/// The trigger that delivers the `events` of an agent's manifest.
pub fn subscription_trigger(agent: &str, patterns: &[String], is_node_only: bool) -> TriggerInput {
    let (action_type, config) =
        (ActionKind::SendToAgent.as_str().to_owned(), Map::from_iter([("agent".to_owned(), json!(agent))]));
    TriggerInput {
        name: format!("agent {agent}: events"),
        description: Some("Maintained from `events` in the agent's manifest.".to_owned()),
        chain_id: None,
        registry: Some("line".to_owned()),
        enabled: true,
        signed_by: is_node_only.then_some(SignedBy::Node),
        conditions: vec![ConditionInput::new("event_type_matches", json!(patterns))],
        actions: vec![ActionInput { id: None, action_type, priority: 0, config }],
        breaker: None,
    }
}
