//! Reapplies key revocations, shortened expiries, agent policies and sequencer key successions after a data loss.
//!
//! Private keys are never copied. A node finds a successor's private key in its own `rotated.key`.

use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry};
use bowline_store::key_rotations::{self, NodeKeyKind, NodeKeyRotationRecord, RotationStage};
use bowline_store::{
    AgentKeyChange, AgentKeyRecord, AgentKeyStatus, ApiKeyRecord, ChangeKind, DescendantKeyPolicy,
    EventLogStore, StoreError, policies,
};
use bowline_subsystem::CarryOverHandler;
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::{Hash, KeySuccession};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

const AGENT_KEY: &str = "agent_key";
const API_KEY: &str = "api_key";

pub(super) const TABLES: &[CarryOverTable] = &[
    CarryOverTable {
        kind: AGENT_KEY,
        since_version: 3,
        change_kind: ChangeKind::AGENT_KEYS,
        sqlite: "SELECT json_array(hex(tenant_id), hex(agent_id), key_id, lower(hex(public_key)), status, revoked_reason,
                 valid_to, coalesce(revoked_at, created_at), created_at)
             FROM agent_keys WHERE status NOT IN ('active', 'expired') OR valid_to IS NOT NULL",
        postgres: "SELECT json_build_array(tenant_id, agent_id, key_id, encode(public_key, 'hex'), status, revoked_reason,
                 (extract(epoch FROM valid_to) * 1e6)::bigint, (extract(epoch FROM coalesce(revoked_at, created_at)) * 1e6)::bigint,
                 (extract(epoch FROM created_at) * 1e6)::bigint)::text
             FROM agent_keys WHERE status NOT IN ('active', 'expired') OR valid_to IS NOT NULL",
        parse_entry: |row| {
            let key: RevokedOrExpiringKey = serde_json::from_str(row)?;
            // An expiry is unversioned because it can be extended again, and the row does not record when it
            // was set.
            let version = if key.is_revoked() { 1 } else { ContinuityEntry::UNVERSIONED };
            Ok(ContinuityEntry::new(format!("{}/{}/{}/{}", key.tenant_id, key.agent_id, key.key_id, key.public_key), version, key))
        },
    },
    CarryOverTable {
        kind: API_KEY,
        since_version: 4,
        change_kind: ChangeKind::API_KEYS,
        sqlite: "SELECT json_array(lower(hex(key_hash)), coalesce(revoked_at, created_at)) FROM api_keys WHERE NOT active",
        postgres: "SELECT json_build_array(encode(key_hash, 'hex'), (extract(epoch FROM coalesce(revoked_at, created_at)) * 1e6)::bigint)::text
             FROM api_keys WHERE NOT active",
        parse_entry: |row| {
            let (hash, revoked_micros): (Hash, i64) = serde_json::from_str(row)?;
            Ok(ContinuityEntry::new(hash, 1, (hash, revoked_micros)))
        },
    },
    policies::CARRIED,
    CarryOverTable {
        kind: "key_succession",
        since_version: 82,
        change_kind: key_rotations::CHANGES,
        sqlite: "SELECT json_array(key_version, hex(sequencer_id), stage, json(succession), created_at)
             FROM key_rotations JOIN sequencer_keys ON next_id = '0x' || lower(hex(public_key)) WHERE kind = 'sequencer' AND stage > 0",
        postgres: "SELECT json_build_array(key_version, sequencer_id, stage, succession::json, (extract(epoch FROM created_at) * 1e6)::bigint)::text
             FROM key_rotations JOIN sequencer_keys ON next_id = '0x' || encode(public_key, 'hex') WHERE kind = 'sequencer' AND stage > 0",
        parse_entry: |row| {
            let successor: CarriedKeySuccession = serde_json::from_str(row)?;
            Ok(ContinuityEntry::new(format!("{:010}/{}", successor.key_version, successor.succession.next_key), successor.stage, successor))
        },
    },
];

#[derive(Debug)]
pub(super) struct KeyCarryOver(pub(super) Arc<dyn EventLogStore>);

/// A revoked or expiring agent key. The fields are in the order of the query's array.
#[derive(Serialize, Deserialize)]
struct RevokedOrExpiringKey {
    tenant_id: TenantId,
    agent_id: AgentId,
    key_id: u32,
    public_key: Hash,
    status: String,
    reason: Option<String>,
    valid_to_micros: Option<i64>,
    revoked_micros: i64,
    created_micros: i64,
}

/// A succession of the sequencer key. The fields are in the order of the query's array.
#[derive(Serialize, Deserialize)]
struct CarriedKeySuccession {
    key_version: u32,
    sequencer_id: Uuid,
    stage: i64,
    succession: KeySuccession,
    created_micros: i64,
}

impl RevokedOrExpiringKey {
    fn is_revoked(&self) -> bool {
        AgentKeyStatus::parse(&self.status).is_none_or(|status| status == AgentKeyStatus::Revoked)
    }
}

#[async_trait]
impl CarryOverHandler for KeyCarryOver {
    fn tables(&self) -> &'static [CarryOverTable] {
        TABLES
    }

    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        match kind {
            AGENT_KEY => self.revoke_or_expire_agent_key(entry.parse()?).await,
            API_KEY => {
                let (hash, revoked_micros) = entry.parse()?;
                self.revoke_api_key(hash, Timestamp::from_micros(revoked_micros)).await
            }
            _ if kind == policies::CARRIED.kind => policies::carry_over(&self.0.engine(), entry).await,
            _ => self.add_successor(entry.parse()?).await,
        }
    }
}

impl KeyCarryOver {
    async fn revoke_api_key(&self, key_hash: Hash, at: Timestamp) -> Result<(), StoreError> {
        match self.0.api_key(key_hash).await? {
            // The descendant keys that were revoked with this key have their own entries.
            Some(key) if key.active => {
                self.0.revoke_api_key(key_hash, DescendantKeyPolicy::Keep, at).await.map(drop)
            }
            Some(_) => Ok(()),
            // The database predates the key, which an import could reintroduce. Only its hash is known.
            None => {
                let key = ApiKeyRecord {
                    key_hash,
                    tenant_id: TenantId::NIL,
                    agent_id: None,
                    permissions: Vec::new(),
                    store_ids: Vec::new(),
                    active: false,
                    expires_at: None,
                    revoked_at: Some(at),
                    rate_limit: None,
                    ancestors: Vec::new(),
                    created_at: at,
                };
                self.0.put_api_key(key).await
            }
        }
    }

    async fn revoke_or_expire_agent_key(&self, ended: RevokedOrExpiringKey) -> Result<(), StoreError> {
        let is_revoked = ended.is_revoked();
        let at = Timestamp::from_micros(ended.revoked_micros);
        let RevokedOrExpiringKey { tenant_id, agent_id, key_id, reason, .. } = ended;
        let public_key = *ended.public_key.as_bytes();
        let valid_to = ended.valid_to_micros.map(Timestamp::from_micros);
        match self.0.agent_key(tenant_id, agent_id, key_id).await? {
            Some(key) if key.public_key != public_key || key.status == AgentKeyStatus::Revoked => Ok(()),
            Some(key) if is_revoked => {
                self.0.change_agent_key(key.name(), AgentKeyChange::Revoke { reason }, at).await.map(drop)
            }
            Some(key) if key.valid_to.is_none() || key.valid_to > valid_to => {
                let change = AgentKeyChange::Validity {
                    valid_from: Some(key.valid_from.min(valid_to)),
                    valid_to: Some(valid_to),
                };
                self.0.change_agent_key(key.name(), change, at).await.map(drop)
            }
            // The database predates the key, but the key must still never be registered again.
            None if is_revoked => {
                let key = AgentKeyRecord {
                    tenant_id,
                    agent_id,
                    key_id,
                    public_key,
                    status: AgentKeyStatus::Revoked,
                    valid_from: None,
                    valid_to,
                    revoked_at: Some(at),
                    revoked_reason: reason,
                    created_at: Timestamp::from_micros(ended.created_micros),
                };
                self.0.register_agent_key(key).await.map(drop)
            }
            Some(_) | None => Ok(()),
        }
    }

    async fn add_successor(&self, successor: CarriedKeySuccession) -> Result<(), StoreError> {
        let CarriedKeySuccession { sequencer_id, stage, succession, created_micros, .. } = successor;
        let engine = self.0.engine();
        let keys = self.0.sequencer_keys().await?;
        // A database that never had the previous key belongs to another sequencer.
        if !keys.is_empty() && keys.iter().all(|key| key.public_key != succession.previous_key.to_bytes()) {
            return Ok(());
        }
        self.0
            .register_sequencer_key(
                sequencer_id,
                succession.next_key.to_bytes(),
                Timestamp::from_micros(created_micros),
            )
            .await?;
        let rotation = NodeKeyRotationRecord {
            previous_id: format!("0x{}", succession.previous_key),
            next_id: format!("0x{}", succession.next_key),
            stage: if stage == RotationStage::Finished as i64 {
                RotationStage::Finished
            } else {
                RotationStage::Active
            },
            succession: Some(serde_json::json!(succession).to_string()),
            sealed_next: None,
            sealed_previous: None,
        };
        key_rotations::put(&engine, NodeKeyKind::Sequencer, rotation).await
    }
}
