//! Agents' subscriptions to events, each of which is a trigger with one `send_to_agent` action.
//!
//! They therefore have the retries, dead letters and loop limit of any trigger. The trigger's ID follows from the agent's, so
//! processes that set the same subscription concurrently create one trigger.

use std::collections::HashSet;

use bowline_causation::{ActionKind, AgentSubscription, AgentSubscriptionService};
use bowline_runtime::async_trait;
use bowline_store::sql::{decode, sql};
use bowline_types::{AgentId, TenantId};
use serde_json::{Map, json};
use uuid::{Uuid, Version};

use crate::input::{ActionInput, ConditionInput, SignedBy, TriggerChanges, TriggerInput};
use crate::{Handle, TriggerError};

/// The number of trigger IDs available to each agent. Several are needed because a deleted trigger's ID
/// cannot be reused.
const IDS_MAX: u8 = 32;

/// This text identifies stored subscriptions, including those of earlier releases, so it MUST NOT change.
const DESCRIPTION: &str = "Maintained from `events` in the agent's manifest.";

#[async_trait]
impl AgentSubscriptionService for Handle {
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

    async fn list(&self) -> Result<Vec<AgentSubscription>, String> {
        const SQL: &str = "SELECT tenant_id, trigger_id FROM triggers
            WHERE deleted_at IS NULL AND description = $1 AND name LIKE 'agent %: events'";
        let read = async {
            let rows = sql(SQL).bind(DESCRIPTION).read(&self.engine()).await?;
            decode(&rows, |row| {
                Ok(AgentSubscription { tenant_id: row.get("tenant_id")?, id: row.get("trigger_id")? })
            })
        };
        let mut listed = read.await.map_err(|error| error.to_string())?;
        // A user's copy of such a trigger has a random ID.
        listed.retain(|subscription| subscription.id.get_version() == Some(Version::Sha1));
        Ok(listed)
    }

    async fn retain(&self, listed: Vec<AgentSubscription>, agents: &[AgentId]) -> Result<(), String> {
        let owned: HashSet<Uuid> = agents.iter().copied().flat_map(candidate_trigger_ids).collect();
        for AgentSubscription { tenant_id, id } in listed {
            if !owned.contains(&id) {
                match self.delete(tenant_id, id).await {
                    Ok(()) | Err(TriggerError::Absent(_)) => {}
                    Err(error) => return Err(error.to_string()),
                }
            }
        }
        Ok(())
    }
}

/// Whether the node maintains this trigger for an agent's manifest.
pub(crate) fn is_subscription(record: &crate::tables::TriggerRecord) -> bool {
    record.description.as_deref() == Some(DESCRIPTION)
}

fn candidate_trigger_ids(agent_id: AgentId) -> impl Iterator<Item = Uuid> {
    (0..IDS_MAX).map(move |number| Uuid::new_v5(&agent_id.uuid(), &[b'e', number]))
}

impl Handle {
    async fn subscribe(
        &self,
        tenant_id: TenantId,
        agent: (AgentId, &str),
        patterns: &[String],
        is_node_only: bool,
    ) -> Result<(), TriggerError> {
        let (agent_id, name) = agent;
        let input = subscription_trigger(name, patterns, is_node_only).expanded();
        let mut result = Ok(());
        let is_current = |stored: &[ConditionInput]| {
            stored.len() == input.conditions.len()
                && stored.iter().zip(&input.conditions).all(|(old, new)| old.is_equivalent(new))
        };
        for id in candidate_trigger_ids(agent_id) {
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
    let action_type = ActionKind::SendToAgent.as_str().to_owned();
    let config = Map::from_iter([("agent".to_owned(), json!(agent))]);
    TriggerInput {
        name: format!("agent {agent}: events"),
        description: Some(DESCRIPTION.to_owned()),
        chain_id: None,
        registry: Some("line".to_owned()),
        enabled: true,
        signed_by: is_node_only.then_some(SignedBy::Node),
        conditions: vec![ConditionInput::new("event_type_matches", json!(patterns))],
        actions: vec![ActionInput { id: None, action_type, priority: 0, config }],
        breaker: None,
    }
}
