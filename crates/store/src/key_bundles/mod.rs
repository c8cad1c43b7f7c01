//! Agents' keys other than Ed25519, and the ML-DSA signatures of hybrid events.
//!
//! A hybrid key is a row of `agent_keys` with algorithm 5 and a row here, written together. A hybrid event's signature is committed
//! before the event. If either second half is missing, reading it is an error: nothing falls back to Ed25519 alone.

mod postgres;
mod sqlite;

use std::collections::{BTreeMap, HashMap};

use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::{Hash, MlDsaPublicKey, MlDsaSignature};

use crate::features::{self, Feature};
use crate::migrations::HYBRID_SINCE;
use crate::postgres::error::refuse;
use crate::{
    AgentKeyName, AgentKeyRecord, Engine, RegisterKey, Snapshot, SnapshotConnection, StoreError, StoredEvent,
    reading, writing,
};

/// ML-DSA signatures by the signing hash of their event.
pub type MlDsaSignatures = HashMap<Hash, MlDsaSignature>;

/// A verified signature to store.
#[derive(Debug, Clone)]
pub struct SignatureRecord {
    /// The event's stream.
    pub stream: StreamId,
    /// The event's signing hash.
    pub signing_hash: Hash,
    /// The signature over it.
    pub signature: MlDsaSignature,
}

/// Which of an agent's keys to read.
#[derive(Debug, Clone, Copy)]
struct KeyRange {
    tenant_id: TenantId,
    agent_id: AgentId,
    first: u32,
    last: u32,
}

impl KeyRange {
    fn one(AgentKeyName { tenant_id, agent_id, key_id }: AgentKeyName) -> Self {
        Self { tenant_id, agent_id, first: key_id, last: key_id }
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
    features::require(engine, Feature::HYBRID_KEYS).await?;
    writing!(engine, insert_hybrid_key(&key, ml_dsa.as_bytes()))
}

/// The ML-DSA half of a key; `None` unless the key is hybrid.
pub async fn ml_dsa_key(engine: &Engine, name: AgentKeyName) -> Result<Option<MlDsaPublicKey>, StoreError> {
    Ok(read_ml_dsa_keys(engine, KeyRange::one(name)).await?.remove(&name.key_id))
}

/// The ML-DSA halves of an agent's hybrid keys, by key ID.
pub async fn ml_dsa_keys(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<BTreeMap<u32, MlDsaPublicKey>, StoreError> {
    read_ml_dsa_keys(engine, KeyRange { tenant_id, agent_id, first: 0, last: u32::MAX }).await
}

async fn read_ml_dsa_keys(
    engine: &Engine,
    range: KeyRange,
) -> Result<BTreeMap<u32, MlDsaPublicKey>, StoreError> {
    let decode = |(id, bytes): (u32, Vec<u8>)| match MlDsaPublicKey::from_slice(&bytes) {
        Some(key) => Ok((id, key)),
        None => Err(damaged(format!("half of key {id} of agent {}", range.agent_id))),
    };
    reading!(engine, ml_dsa_keys(range))?.into_iter().map(decode).collect()
}

/// Registers an encryption key, whose ID is independent of signing keys' IDs; `None` if the agent or tenant is at its limit.
pub async fn register_encryption_key(
    engine: &Engine,
    name: AgentKeyName,
    key: Vec<u8>,
) -> Result<Option<RegisterKey>, StoreError> {
    let inserted = key.clone();
    if writing!(engine, insert_encryption_key(name, &inserted))? {
        return Ok(Some(RegisterKey::Created));
    }
    let stored = reading!(engine, encryption_keys(KeyRange::one(name)))?.pop();
    Ok(stored.map(|(_, stored)| if stored == key { RegisterKey::Unchanged } else { RegisterKey::Conflict }))
}

/// An agent's encryption keys with their IDs, ascending.
pub async fn encryption_keys(
    engine: &Engine,
    tenant_id: TenantId,
    agent_id: AgentId,
) -> Result<Vec<(u32, Vec<u8>)>, StoreError> {
    reading!(engine, encryption_keys(KeyRange { tenant_id, agent_id, first: 0, last: u32::MAX }))
}

/// Stores signatures. An event keeps its first one.
pub async fn insert_signatures(engine: &Engine, mut records: Vec<SignatureRecord>) -> Result<(), StoreError> {
    engine.check_room()?;
    // Concurrent batches with the same events must lock their rows in the same order.
    records.sort_unstable_by_key(|record| record.signing_hash);
    writing!(engine, insert_signatures(&records))
}

/// Whether the stream may contain hybrid events.
pub async fn has_signatures(engine: &Engine, stream: StreamId) -> Result<bool, StoreError> {
    reading!(engine, has_signatures(stream))
}

/// The signatures of the hybrid events among `events`, which belong to one stream. Without any, no query is made.
pub async fn signatures(engine: &Engine, events: &[StoredEvent]) -> Result<MlDsaSignatures, StoreError> {
    let hybrid: Vec<&StoredEvent> = events.iter().filter(|event| event.envelope.is_hybrid()).collect();
    let Some(stream) = hybrid.first().map(|event| event.envelope.stream) else { return Ok(HashMap::new()) };
    let hashes: Vec<Hash> = hybrid.iter().map(|event| event.signing_hash).collect();
    let found = reading!(engine, signatures(stream, &hashes))?;
    let decode = |(event, bytes): (&StoredEvent, Vec<u8>)| match MlDsaSignature::from_slice(&bytes) {
        Some(signature) => Ok((event.signing_hash, signature)),
        None => Err(damaged(format!("signature of event {}", event.envelope.event_id))),
    };
    hybrid.into_iter().zip(found).map(decode).collect()
}

/// A hybrid event's key and signature in a snapshot; `None` if either is missing or has the wrong length.
pub async fn in_snapshot(
    snapshot: &mut dyn Snapshot,
    event: &StoredEvent,
) -> Result<Option<(MlDsaPublicKey, MlDsaSignature)>, StoreError> {
    if snapshot.schema_version() < HYBRID_SINCE {
        return Ok(None);
    }
    let (stream, hashes) = (event.envelope.stream, [event.signing_hash]);
    let (agent_id, key_id) = (event.envelope.source_agent_id, event.envelope.agent_key_id);
    let range = KeyRange::one(AgentKeyName { tenant_id: stream.tenant_id, agent_id, key_id });
    let (keys, signatures) = match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |file| {
                Ok((sqlite::ml_dsa_keys(file, range)?, sqlite::signatures(file, stream, &hashes)?))
            })
            .await?
        }
        SnapshotConnection::Postgres(connection) => (
            postgres::ml_dsa_keys(&mut *connection, range).await.map_err(|e| refuse(&e))?,
            postgres::signatures(connection, stream, &hashes).await.map_err(|e| refuse(&e))?,
        ),
    };
    let key = keys.first().and_then(|(_, bytes)| MlDsaPublicKey::from_slice(bytes));
    Ok(key.zip(signatures.first().and_then(|bytes| MlDsaSignature::from_slice(bytes))))
}

fn damaged(record: String) -> StoreError {
    StoreError::Internal(format!("the stored ML-DSA {record} is missing or damaged"))
}
