//! Agent policies: the event types, entity types and payload sizes that an agent may append.
//!
//! Policies are cached with the agents' keys, and a change raises the same epoch. After [`put`] returns, no process writes an
//! event that was checked against the previous policy. A damaged policy is an error, never an absent one.

use bowline_types::{AgentId, TenantId};
use serde::{Deserialize, Serialize};

use crate::continuity::{CarryOverTable, ContinuityEntry, LastingChange};
use crate::sql::sql;
use crate::{AGENT_RECORDS_MAX, ChangeKind, Engine, StoreError};

/// The latest policy of each agent, which applies after a restore too.
pub const CARRIED: CarryOverTable = crate::lasting_changes!("agent_policy");

/// What one agent may append. A rule is an exact type, or a prefix followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentPolicy {
    /// The event types that the agent may append. An empty list allows none.
    pub allowed_event_types: Vec<String>,
    /// The entity types that the agent's events may refer to. An empty list allows none.
    pub allowed_entity_types: Vec<String>,
    /// Whether events need a `base_version`, unless their type ends in `.created`.
    pub require_base_version: bool,
    /// The limit on a payload's JSON text.
    pub max_payload_bytes: Option<u32>,
    /// Whether the policy is enforced. A disabled policy allows everything.
    pub enabled: bool,
}

/// The agent's policy, if it has one.
pub async fn get(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<Option<AgentPolicy>, StoreError> {
    let select = sql("SELECT policy FROM agent_policies WHERE tenant_id = $1 AND agent_id = $2");
    let row = select.bind(tenant_id).bind(agent_id).read_one(engine).await?;
    let json: Option<String> = row.map(|row| row.get("policy")).transpose()?;
    json.map(|json| serde_json::from_str(&json)).transpose().map_err(|error| {
        StoreError::Internal(format!("the stored policy of agent {agent_id} is damaged: {error}"))
    })
}

/// Creates or replaces a policy. Returns `false` if the tenant already has [`AGENT_RECORDS_MAX`] other
/// policies.
pub async fn put(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
    policy: &AgentPolicy,
) -> Result<bool, StoreError> {
    write(engine, agent_id, policy, LastingChange::new(tenant_id, agent_id, policy)).await
}

/// Applies a policy that was set after the restored state.
pub async fn carry_over(engine: &Engine, entry: &ContinuityEntry) -> Result<(), StoreError> {
    let Some(change) = LastingChange::if_lost(engine, CARRIED, entry).await? else { return Ok(()) };
    let agent_id = change.name.parse().map_err(StoreError::damaged)?;
    write(engine, agent_id, &change.value()?, change).await.map(drop)
}

async fn write(
    engine: &Engine,
    agent_id: AgentId,
    policy: &AgentPolicy,
    change: LastingChange,
) -> Result<bool, StoreError> {
    let tenant_id = change.tenant_id;
    let json = serde_json::to_string(policy).map_err(|error| StoreError::Internal(error.to_string()))?;
    let upsert = sql("INSERT INTO agent_policies (tenant_id, agent_id, policy)
         SELECT $1, $2, $3 WHERE EXISTS (SELECT 1 FROM agent_policies WHERE tenant_id = $1 AND agent_id = $2)
             OR (SELECT count(*) FROM agent_policies WHERE tenant_id = $1) < $4
         ON CONFLICT (tenant_id, agent_id) DO UPDATE SET policy = excluded.policy");
    let upsert = upsert.bind(tenant_id).bind(agent_id).bind(json).bind(AGENT_RECORDS_MAX);
    let written = engine.transact(move |tx| {
        Box::pin(async move {
            if upsert.execute(tx).await? == 0 {
                return Ok(false);
            }
            tx.raise_epoch(ChangeKind::AGENT_KEYS);
            change.record(tx, CARRIED).await.map(|()| true)
        })
    });
    written.await
}
