//! Agents' keys other than Ed25519, and the ML-DSA signatures of hybrid events.
//!
//! A hybrid key is a row of `agent_keys` with algorithm 5 and a row here, written together. A hybrid event's
//! signature is committed before the event. If the ML-DSA half of a key or of a signature is missing, reading
//! it is an error: nothing falls back to Ed25519 alone.

use std::collections::{BTreeMap, HashMap};

use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::{Hash, MlDsaPublicKey, MlDsaSignature};

use crate::keys::agents;
use crate::migrations::HYBRID_SINCE;
use crate::sql::{SqlRow, Statement, by_engine, decode, dialects, sql};
use crate::{
    AGENT_RECORDS_MAX, AgentKeyIdentifier, AgentKeyRecord, Engine, KeyRegistrationOutcome, StoreError,
    StoreSnapshot, StoredEvent,
};

/// Selects the ML-DSA halves of hybrid keys. A missing half is returned as null.
const ML_DSA_KEYS: &str = "SELECT k.key_id, b.public_key FROM agent_keys k
    LEFT JOIN agent_key_bundles b ON b.tenant_id = k.tenant_id AND b.agent_id = k.agent_id AND b.key_type = 1 AND b.key_id = k.key_id
    WHERE k.tenant_id = $1 AND k.agent_id = $2 AND k.key_id BETWEEN $3 AND $4 AND k.key_algorithm = 5";

const ENCRYPTION_KEYS: &str = "SELECT key_id, public_key FROM agent_key_bundles
    WHERE tenant_id = $1 AND agent_id = $2 AND key_type = 2 AND key_id BETWEEN $3 AND $4 ORDER BY key_id";

/// ML-DSA signatures by the signing hash of their event.
pub type MlDsaSignatures = HashMap<Hash, MlDsaSignature>;

/// A verified signature to store.
#[derive(Debug, Clone)]
pub struct MlDsaSignatureRecord {
    /// The event's stream.
    pub stream: StreamId,
    /// The event's signing hash.
    pub signing_hash: Hash,
    /// The signature over it.
    pub signature: MlDsaSignature,
}

/// Which of an agent's keys to read.
#[derive(Debug, Clone, Copy)]
struct AgentKeyIdRange {
    tenant_id: TenantId,
    agent_id: AgentId,
    first: u32,
    last: u32,
}

impl AgentKeyIdRange {
    fn single(AgentKeyIdentifier { tenant_id, agent_id, key_id }: AgentKeyIdentifier) -> Self {
        Self { tenant_id, agent_id, first: key_id, last: key_id }
    }

    fn select(self, text: &'static str) -> Statement {
        sql(text).bind(self.tenant_id).bind(self.agent_id).bind(self.first).bind(self.last)
    }
}

/// The maximum number of encryption keys per agent.
pub const ENCRYPTION_KEYS_MAX: i64 = 1_000;

/// Inserts both halves of a key; `false` if its ID is taken or its Ed25519 half was revoked.
pub async fn insert_hybrid_key(
    engine: &Engine,
    key: AgentKeyRecord,
    ml_dsa: MlDsaPublicKey,
) -> Result<bool, StoreError> {
    let mark =
        "UPDATE agent_keys SET key_algorithm = 5 WHERE tenant_id = $1 AND agent_id = $2 AND key_id = $3";
    let insert = "INSERT INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key) VALUES ($1, $2, 1, $3, $4)
         ON CONFLICT (tenant_id, agent_id, key_type, key_id) DO UPDATE SET public_key = excluded.public_key";
    let half = dialects(format!("{mark};\n{insert}"), format!("WITH marked AS ({mark}) {insert}"));
    let half = half.bind(key.tenant_id).bind(key.agent_id).bind(key.key_id).bind(ml_dsa.as_bytes());
    let inserted = engine.transact(move |tx| {
        Box::pin(async move {
            Ok(!agents::insert(&key).query(tx).await?.is_empty() && half.execute(tx).await? > 0)
        })
    });
    inserted.await
}

/// The ML-DSA half of a key; `None` unless the key is hybrid.
pub async fn ml_dsa_key(
    engine: &Engine,
    name: AgentKeyIdentifier,
) -> Result<Option<MlDsaPublicKey>, StoreError> {
    Ok(read_ml_dsa_keys(engine, AgentKeyIdRange::single(name)).await?.remove(&name.key_id))
}

/// The ML-DSA halves of an agent's hybrid keys, by key ID.
pub async fn ml_dsa_keys(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<BTreeMap<u32, MlDsaPublicKey>, StoreError> {
    read_ml_dsa_keys(engine, AgentKeyIdRange { tenant_id, agent_id, first: 0, last: u32::MAX }).await
}

async fn read_ml_dsa_keys(
    engine: &Engine,
    range: AgentKeyIdRange,
) -> Result<BTreeMap<u32, MlDsaPublicKey>, StoreError> {
    let key = |row: &SqlRow| {
        let id: u32 = row.get("key_id")?;
        let half = ml_dsa_key_from_row(row)?
            .ok_or_else(|| damaged(format!("half of key {id} of agent {}", range.agent_id)))?;
        Ok((id, half))
    };
    range.select(ML_DSA_KEYS).read(engine).await?.iter().map(key).collect()
}

/// Registers an encryption key, whose ID is independent of signing keys' IDs; `None` if the agent or tenant is at its limit.
pub async fn register_encryption_key(
    engine: &Engine,
    name: AgentKeyIdentifier,
    key: Vec<u8>,
) -> Result<Option<KeyRegistrationOutcome>, StoreError> {
    let insert = sql("INSERT INTO agent_key_bundles (tenant_id, agent_id, key_type, key_id, public_key) SELECT $1, $2, 2, $3, $4
         WHERE (SELECT count(*) < $5 AND count(*) FILTER (WHERE agent_id = $2) < $6
                FROM agent_key_bundles WHERE tenant_id = $1 AND key_type = 2)
         ON CONFLICT DO NOTHING");
    let insert = insert.bind(name.tenant_id).bind(name.agent_id).bind(name.key_id).bind(key.as_slice());
    if insert.bind(AGENT_RECORDS_MAX).bind(ENCRYPTION_KEYS_MAX).change(engine).await? > 0 {
        return Ok(Some(KeyRegistrationOutcome::Created));
    }
    let Some(stored) = AgentKeyIdRange::single(name).select(ENCRYPTION_KEYS).read_one(engine).await? else {
        return Ok(None);
    };
    Ok(Some(if stored.get::<Vec<u8>>("public_key")? == key {
        KeyRegistrationOutcome::Unchanged
    } else {
        KeyRegistrationOutcome::Conflict
    }))
}

/// An agent's encryption keys with their IDs, ascending.
pub async fn encryption_keys(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<Vec<(u32, Vec<u8>)>, StoreError> {
    let select = AgentKeyIdRange { tenant_id, agent_id, first: 0, last: u32::MAX }.select(ENCRYPTION_KEYS);
    decode(&select.read(engine).await?, |row| Ok((row.get("key_id")?, row.get("public_key")?)))
}

/// Stores signatures. If an event already has one, the existing signature is kept.
pub async fn insert_signatures(
    engine: &Engine,
    mut records: Vec<MlDsaSignatureRecord>,
) -> Result<(), StoreError> {
    engine.check_disk_space()?;
    // Concurrent batches with the same events must lock their rows in the same order.
    records.sort_unstable_by_key(|record| record.signing_hash);
    let insert = by_engine(|dialect| {
        let columns = "tenant_id, store_id, event_signing_hash, signature";
        format!(
            "INSERT INTO ml_dsa_signatures ({columns}) SELECT * FROM {} WHERE true ON CONFLICT DO NOTHING",
            dialect.list_table(1, columns)
        )
    });
    let insert = insert
        .bind_each(records.iter().map(|record| record.stream.tenant_id))
        .bind_each(records.iter().map(|record| record.stream.store_id))
        .bind_each(records.iter().map(|record| record.signing_hash))
        .bind_each(records.iter().map(|record| record.signature.as_bytes()));
    insert.change(engine).await.map(drop)
}

/// Returns the ML-DSA signatures of the hybrid events among `events`, which all belong to one stream. If
/// there are no hybrid events, the database is not queried.
pub async fn signatures(engine: &Engine, events: &[StoredEvent]) -> Result<MlDsaSignatures, StoreError> {
    let hybrid: Vec<&StoredEvent> = events.iter().filter(|event| event.envelope.is_hybrid()).collect();
    let Some(stream) = hybrid.first().map(|event| event.envelope.stream) else { return Ok(HashMap::new()) };
    let hashes: Vec<Hash> = hybrid.iter().map(|event| event.signing_hash).collect();
    let found = select_signatures(stream, hashes).read(engine).await?;
    let entry = |(event, row): (&StoredEvent, SqlRow)| match signature_from_row(&row)? {
        Some(signature) => Ok((event.signing_hash, signature)),
        None => Err(damaged(format!("signature of event {}", event.envelope.event_id))),
    };
    hybrid.into_iter().zip(found).map(entry).collect()
}

/// A hybrid event's key and signature in a snapshot; `None` if either is missing or has the wrong length.
pub async fn key_and_signature_in_snapshot(
    snapshot: &mut dyn StoreSnapshot,
    event: &StoredEvent,
) -> Result<Option<(MlDsaPublicKey, MlDsaSignature)>, StoreError> {
    if snapshot.schema_version() < HYBRID_SINCE {
        return Ok(None);
    }
    let stream = event.envelope.stream;
    let agent_id = event.envelope.source_agent_id;
    let key_id = event.envelope.agent_key_id;
    let range = AgentKeyIdRange::single(AgentKeyIdentifier { tenant_id: stream.tenant_id, agent_id, key_id });
    let key = decode(&range.select(ML_DSA_KEYS).read_in_snapshot(snapshot).await?, ml_dsa_key_from_row)?
        .pop()
        .flatten();
    let found = select_signatures(stream, vec![event.signing_hash]).read_in_snapshot(snapshot).await?;
    Ok(key.zip(decode(&found, signature_from_row)?.pop().flatten()))
}

/// Returns one row for each hash, in their order.
fn select_signatures(stream: StreamId, hashes: Vec<Hash>) -> Statement {
    let select = "SELECT (SELECT signature FROM ml_dsa_signatures WHERE tenant_id = $1 AND store_id = $2 AND event_signing_hash";
    let select = dialects(
        format!("{select} = $3) AS signature"),
        format!(
            "{select} = wanted.hash) AS signature FROM UNNEST($3) WITH ORDINALITY AS wanted (hash, ordinal) ORDER BY ordinal"
        ),
    );
    select.bind_stream(stream).bind_each(hashes)
}

fn ml_dsa_key_from_row(row: &SqlRow) -> Result<Option<MlDsaPublicKey>, StoreError> {
    Ok(row.get::<Option<Vec<u8>>>("public_key")?.and_then(|bytes| MlDsaPublicKey::from_slice(&bytes)))
}

fn signature_from_row(row: &SqlRow) -> Result<Option<MlDsaSignature>, StoreError> {
    Ok(row.get::<Option<Vec<u8>>>("signature")?.and_then(|bytes| MlDsaSignature::from_slice(&bytes)))
}

fn damaged(record: String) -> StoreError {
    StoreError::Internal(format!("the stored ML-DSA {record} is missing or damaged"))
}
