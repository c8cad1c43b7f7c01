//! Imports StateSet's signing keys, including the revoked and expired keys needed to verify its history.
//!
//! A key that must not sign is never stored as active, not even briefly between two writes. A later run can
//! shorten a key's validity or revoke it, but never reverses either change.

use std::collections::HashMap;

use bowline_event_log::authorship::is_node_agent;
use bowline_store::{
    AgentKeyChange, AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, KeyChangeOutcome,
    KeyRegistrationOutcome, key_bundles,
};
use bowline_types::{AgentId, TenantId, Timestamp, public_tenant};
use bowline_ves::{AgentPublicKey, MlDsaPublicKey};
use serde::Deserialize;

use super::StateSetDatabase;
use crate::known_schema::unknown_restriction;
use crate::source::{ByteaValue, SourceJsonRow};
use crate::{ImportError, ImportRun};

pub(super) const TABLE: &str = "agent_signing_keys";
pub(super) const COLUMNS: &[&str] = &[
    "tenant_id",
    "agent_id",
    "key_id",
    "public_key",
    "status",
    "valid_from",
    "valid_to",
    "revoked_at",
    "metadata",
    "created_at",
    "expires_at",
    "grace_until",
    "rotation_reason",
    "key_algorithm",
    "public_key_bundle",
    "proof_of_possession",
    "proof_of_possession_bundle",
];
const KEY: &[&str] = &["tenant_id", "agent_id", "key_id"];

const ED25519: i16 = 1;
const HYBRID: i16 = 5;

/// The imported keys, by tenant, agent and key ID.
pub(super) type ImportedAgentKeyMap = HashMap<(TenantId, AgentId, u32), AgentVerifyingKeys>;

/// The public keys that verify an agent's events.
#[derive(Debug, Clone)]
pub(super) struct AgentVerifyingKeys {
    pub(super) ed25519: AgentPublicKey,
    pub(super) ml_dsa: Option<MlDsaPublicKey>,
}

#[derive(Deserialize)]
struct StateSetAgentKeyRow {
    tenant_id: TenantId,
    agent_id: AgentId,
    key_id: u32,
    public_key: ByteaValue,
    status: String,
    valid_from: Option<Timestamp>,
    valid_to: Option<Timestamp>,
    revoked_at: Option<Timestamp>,
    created_at: Timestamp,
    expires_at: Option<Timestamp>,
    grace_until: Option<Timestamp>,
    rotation_reason: Option<String>,
    key_algorithm: Option<i16>,
    public_key_bundle: Option<ByteaValue>,
}

#[derive(Deserialize)]
struct KeyBundle {
    ed25519_public_key: Option<[u8; 32]>,
    ml_dsa_65_public_key: Vec<u8>,
}

/// A key read from the source and validated.
struct SourceKey {
    record: AgentKeyRecord,
    key: AgentVerifyingKeys,
    row_name: String,
    is_new: bool,
}

pub(super) async fn run(
    import: &mut ImportRun<'_>,
    database: &mut StateSetDatabase,
) -> Result<ImportedAgentKeyMap, ImportError> {
    let rows =
        database.source.rows("SELECT * FROM agent_signing_keys ORDER BY tenant_id, agent_id, key_id").await?;
    import.progress.begin("agent keys", rows.len() as u64);
    let mut registered = Vec::with_capacity(rows.len());
    for row in rows {
        import.progress.advance(1);
        let mut key = match read(import, &row) {
            Ok(key) => key,
            Err(cause) => {
                import.report.add_problem(TABLE, row.key_description(KEY), cause);
                continue;
            }
        };
        import.record_origin(key.record.tenant_id, &database.origin).await?;
        match register(import, &key).await? {
            KeyRegistrationOutcome::Created => key.is_new = true,
            KeyRegistrationOutcome::Unchanged => {}
            KeyRegistrationOutcome::Conflict => {
                import.report.add_problem(TABLE, key.row_name, "Bowline has another key with this ID");
                continue;
            }
            KeyRegistrationOutcome::Revoked => {
                let cause = "Bowline has revoked the same public key under another ID";
                import.report.add_problem(TABLE, key.row_name, cause);
                continue;
            }
        }
        registered.push(key);
    }
    // A revoked public key cannot be registered under another ID, so register all keys before revoking any.
    let mut keys = ImportedAgentKeyMap::new();
    for key in registered {
        let has_changed = restrict(import, &key).await?;
        import.report.count("agent keys", key.is_new || has_changed);
        keys.insert((key.record.tenant_id, key.record.agent_id, key.record.key_id), key.key);
    }
    Ok(keys)
}

fn read(import: &mut ImportRun<'_>, row: &SourceJsonRow) -> Result<SourceKey, String> {
    let key: StateSetAgentKeyRow = row.parse()?;
    if is_node_agent(key.agent_id) || key.tenant_id == public_tenant() {
        return Err("its agent or tenant ID is reserved for the node".to_owned());
    }
    let status =
        AgentKeyStatus::parse(&key.status).ok_or_else(|| format!("unknown status `{}`", key.status))?;
    if status == AgentKeyStatus::Active
        && let Some(cause) = unknown_restriction(import, row, COLUMNS)
    {
        return Err(cause);
    }
    let public_key = key.public_key.to_array("public_key")?;
    let ed25519 =
        AgentPublicKey::from_bytes(&public_key).map_err(|error| format!("column `public_key`: {error}"))?;
    let ml_dsa = match key.key_algorithm.unwrap_or(ED25519) {
        ED25519 => None,
        HYBRID => Some(ml_dsa_public_key(key.public_key_bundle.as_ref(), public_key)?),
        other => {
            return Err(format!("key algorithm {other} is not supported, only Ed25519 (1) and hybrid (5)"));
        }
    };
    let mut valid_to = key.valid_to;
    if let Some(expiry) = key.expires_at.map(|at| key.grace_until.unwrap_or(at))
        && valid_to.is_none_or(|valid_to| expiry < valid_to)
    {
        valid_to = Some(expiry);
        if status == AgentKeyStatus::Active {
            let name = row.key_description(KEY);
            import
                .report
                .add_difference(format!("Key {name} ends at {expiry}, by `expires_at` and `grace_until`."));
        }
    }
    let record = AgentKeyRecord {
        tenant_id: key.tenant_id,
        agent_id: key.agent_id,
        key_id: key.key_id,
        public_key,
        status: if key.revoked_at.is_some() { AgentKeyStatus::Revoked } else { status },
        valid_from: key.valid_from,
        valid_to,
        revoked_at: key.revoked_at,
        revoked_reason: key.rotation_reason,
        created_at: key.created_at,
    };
    Ok(SourceKey {
        record,
        key: AgentVerifyingKeys { ed25519, ml_dsa },
        row_name: row.key_description(KEY),
        is_new: false,
    })
}

fn ml_dsa_public_key(bundle: Option<&ByteaValue>, public_key: [u8; 32]) -> Result<MlDsaPublicKey, String> {
    let bundle = bundle.and_then(|bundle| serde_json::from_slice::<KeyBundle>(&bundle.0).ok());
    bundle
        .filter(|bundle| bundle.ed25519_public_key.is_none_or(|key| key == public_key))
        .and_then(|bundle| MlDsaPublicKey::from_slice(&bundle.ml_dsa_65_public_key))
        .ok_or_else(|| "column `public_key_bundle` is not this key's hybrid bundle".to_owned())
}

const fn name_of(key: &AgentKeyRecord) -> AgentKeyIdentifier {
    AgentKeyIdentifier { tenant_id: key.tenant_id, agent_id: key.agent_id, key_id: key.key_id }
}

async fn register(import: &ImportRun<'_>, key: &SourceKey) -> Result<KeyRegistrationOutcome, ImportError> {
    let store = &import.line.store;
    let name = name_of(&key.record);
    if let Some(stored) = store.agent_key(name.tenant_id, name.agent_id, name.key_id).await? {
        let ml_dsa = key_bundles::ml_dsa_key(&store.engine(), name).await?;
        let is_same = stored.public_key == key.record.public_key && ml_dsa == key.key.ml_dsa;
        return Ok(if is_same {
            KeyRegistrationOutcome::Unchanged
        } else {
            KeyRegistrationOutcome::Conflict
        });
    }
    let mut record = AgentKeyRecord { revoked_at: None, revoked_reason: None, ..key.record.clone() };
    if record.status == AgentKeyStatus::Revoked {
        record.status = AgentKeyStatus::Expired;
    }
    let Some(ml_dsa) = key.key.ml_dsa.clone() else { return Ok(store.register_agent_key(record).await?) };
    let is_inserted = key_bundles::insert_hybrid_key(&store.engine(), record, ml_dsa).await?;
    Ok(if is_inserted { KeyRegistrationOutcome::Created } else { KeyRegistrationOutcome::Revoked })
}

/// Applies the source's revocation and validity period to the stored key. Returns whether the key changed.
async fn restrict(import: &mut ImportRun<'_>, key: &SourceKey) -> Result<bool, ImportError> {
    let store = &import.line.store;
    let source = &key.record;
    let name = name_of(source);
    let now = import.line.clock.now();
    if source.status == AgentKeyStatus::Revoked {
        let change = AgentKeyChange::Revoke { reason: source.revoked_reason.clone() };
        let changed = store.change_agent_key(name, change, source.revoked_at.unwrap_or(now)).await?;
        return Ok(matches!(changed, KeyChangeOutcome::Changed(_)));
    }
    let stored = store.agent_key(name.tenant_id, name.agent_id, name.key_id).await?;
    let Some(stored) = stored.filter(|stored| stored.status == AgentKeyStatus::Active) else {
        if source.status == AgentKeyStatus::Active {
            import
                .report
                .add_difference(format!("Key {} stays revoked or expired in Bowline.", key.row_name));
        }
        return Ok(false);
    };
    let expired_at = (source.status == AgentKeyStatus::Expired).then_some(now);
    let valid_to = [stored.valid_to, source.valid_to, expired_at].into_iter().flatten().min();
    let valid_from = stored.valid_from.max(source.valid_from);
    if source.status == AgentKeyStatus::Active
        && (valid_from != source.valid_from || valid_to != source.valid_to)
    {
        import.report.add_difference(format!("Key {} keeps its shorter validity in Bowline.", key.row_name));
    }
    if valid_from == stored.valid_from && valid_to == stored.valid_to {
        return Ok(false);
    }
    let change = match (valid_from, valid_to) {
        (Some(from), Some(to)) if to < from => {
            AgentKeyChange::Revoke { reason: Some("no valid period is left".to_owned()) }
        }
        _ => AgentKeyChange::Validity { valid_from: Some(valid_from), valid_to: Some(valid_to) },
    };
    store.change_agent_key(name, change, now).await?;
    Ok(true)
}
