//! Agent policies: the event types, entity types and payload sizes that an agent may append.
//!
//! Policies are cached with the agents' keys, and a change raises the same epoch. After [`put`] returns, no process writes an
//! event that was checked against the previous policy. A damaged policy is an error, never an absent one.

use bowline_types::{AgentId, TenantId};
use serde::{Deserialize, Serialize};

use crate::features::{self, Feature};
use crate::postgres::error::refuse;
use crate::{AGENT_RECORDS_MAX, ChangeKind, Engine, StoreError, TxConnection, reading};

/// What one agent may append. A rule is an exact type, or a prefix followed by `*`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AgentPolicy {
    /// An empty list allows nothing.
    pub allowed_event_types: Vec<String>,
    /// An empty list allows nothing.
    pub allowed_entity_types: Vec<String>,
    /// Whether events need a `base_version`, unless their type ends in `.created`.
    pub require_base_version: bool,
    /// The limit on a payload's JSON text.
    pub max_payload_bytes: Option<u32>,
    /// A disabled policy allows everything.
    pub enabled: bool,
}

/// The agent's policy, if it has one.
pub async fn get(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<Option<AgentPolicy>, StoreError> {
    let json = reading!(engine, get(tenant_id, agent_id))?;
    json.map(|json| serde_json::from_str(&json)).transpose().map_err(|error| {
        StoreError::Internal(format!("the stored policy of agent {agent_id} is damaged: {error}"))
    })
}

/// Creates or replaces a policy; `false` if the tenant has [`AGENT_RECORDS_MAX`] others.
pub async fn put(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
    policy: &AgentPolicy,
) -> Result<bool, StoreError> {
    let json = serde_json::to_string(policy).map_err(|error| StoreError::Internal(error.to_string()))?;
    features::require(engine, Feature::AGENT_POLICIES).await?;
    engine
        .transact(move |tx| {
            Box::pin(async move {
                tx.raise(ChangeKind::AGENT_KEYS);
                Ok(match tx.connection() {
                    TxConnection::Sqlite(connection) => sqlite::put(connection, tenant_id, agent_id, &json)?,
                    TxConnection::Postgres(connection) => {
                        postgres::put(connection, tenant_id, agent_id, &json).await.map_err(|e| refuse(&e))?
                    }
                })
            })
        })
        .await
}

mod sqlite {
    use rusqlite::{Connection, OptionalExtension as _, Result};

    use super::{AGENT_RECORDS_MAX, AgentId, TenantId};

    pub(super) fn get(connection: &Connection, tenant: TenantId, agent: AgentId) -> Result<Option<String>> {
        let sql = "SELECT policy FROM agent_policies WHERE tenant_id = ?1 AND agent_id = ?2";
        connection
            .prepare_cached(sql)?
            .query_row((tenant.as_bytes(), agent.as_bytes()), |row| row.get(0))
            .optional()
    }

    pub(super) fn put(connection: &Connection, tenant: TenantId, agent: AgentId, json: &str) -> Result<bool> {
        let sql = "INSERT INTO agent_policies (tenant_id, agent_id, policy)
             SELECT ?1, ?2, ?3 WHERE (SELECT count(*) FROM agent_policies WHERE tenant_id = ?1 AND agent_id <> ?2) < ?4
             ON CONFLICT (tenant_id, agent_id) DO UPDATE SET policy = excluded.policy";
        Ok(connection.execute(sql, (tenant.as_bytes(), agent.as_bytes(), json, AGENT_RECORDS_MAX))? > 0)
    }
}

mod postgres {
    use sqlx::{PgConnection, Result};

    use super::{AGENT_RECORDS_MAX, AgentId, TenantId};
    use crate::postgres::pool::Pool;

    pub(super) async fn get(pool: &Pool, tenant: TenantId, agent: AgentId) -> Result<Option<String>> {
        let sql = "SELECT policy FROM agent_policies WHERE tenant_id = $1 AND agent_id = $2";
        sqlx::query_scalar(sql).bind(tenant.uuid()).bind(agent.uuid()).fetch_optional(pool).await
    }

    pub(super) async fn put(
        connection: &mut PgConnection,
        tenant: TenantId,
        agent: AgentId,
        json: &str,
    ) -> Result<bool> {
        let sql = "INSERT INTO agent_policies (tenant_id, agent_id, policy)
             SELECT $1, $2, $3 WHERE EXISTS (SELECT FROM agent_policies WHERE tenant_id = $1 AND agent_id = $2)
                 OR (SELECT count(*) FROM agent_policies WHERE tenant_id = $1) < $4
             ON CONFLICT (tenant_id, agent_id) DO UPDATE SET policy = excluded.policy";
        let upsert =
            sqlx::query(sql).bind(tenant.uuid()).bind(agent.uuid()).bind(json).bind(AGENT_RECORDS_MAX);
        Ok(upsert.execute(connection).await?.rows_affected() > 0)
    }
}
