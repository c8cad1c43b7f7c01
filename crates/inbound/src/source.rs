//! Inbound sources, their keys, and the conversion of messages to events.
//!
//! The sender controls only the payload's `body` and the suffix of the event type. It cannot specify a cause,
//! an agent or another source.

use bowline_runtime::{RotatingKey, SealError};
use bowline_store::sealed_columns::{ReencryptionResult, SealedRow};
use bowline_types::{AgentId, EventId, StreamId, TenantId, Timestamp};
use bowline_ves::{Draft, SecretKey};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use uuid::Uuid;

use crate::formats::{InboundMessage, hmac};
use crate::shared_keys::SourceSharedKeys;

/// A stored source.
#[derive(Debug, Clone)]
pub(crate) struct InboundSourceRecord {
    pub(crate) stream: StreamId,
    pub(crate) name: String,
    pub(crate) format: String,
    /// The encrypted key shared with the sender.
    pub(crate) sealed_key: Vec<u8>,
}

/// The node's secrets key, which seals shared keys and derives signing keys.
pub(crate) struct InboundSecretsKey(pub(crate) RotatingKey);

/// Returns the ID of the agent that signs a source's events.
pub(crate) fn agent_id(tenant_id: TenantId, name: &str) -> AgentId {
    AgentId::new(Uuid::new_v5(&tenant_id.uuid(), format!("inbound/{name}").as_bytes()))
}

/// Converts a subject to an entity ID. A subject that does not fit in an envelope is replaced by its hash,
/// but remains in the payload.
fn entity_id(subject: String) -> String {
    const BYTES_MAX: usize = 512;
    if subject.len() <= BYTES_MAX && !subject.contains('\0') {
        subject
    } else {
        format!("sha256:{}", hex::encode(Sha256::digest(subject)))
    }
}

impl InboundSourceRecord {
    pub(crate) fn agent_id(&self) -> AgentId {
        agent_id(self.stream.tenant_id, &self.name)
    }

    pub(crate) fn event_id(&self, message: &InboundMessage) -> EventId {
        let name = format!("{}/{}", self.stream.store_id, message.deduplication_key);
        EventId::new(Uuid::new_v5(&self.agent_id().uuid(), name.as_bytes()))
    }

    pub(crate) fn draft(
        &self,
        message: InboundMessage,
        key: &SecretKey,
        agent_key_id: u32,
        now: Timestamp,
    ) -> Draft {
        let event_id = self.event_id(&message);
        let InboundMessage { id, event_type, subject, body, .. } = message;
        let salt = bowline_causation::payload_salt(key, event_id);
        let origin = json!({ "source": self.name, "format": self.format, "id": id, "signed_by": "node", "salt": salt });
        Draft {
            stream: self.stream,
            event_id,
            source_agent_id: self.agent_id(),
            agent_key_id,
            entity_type: "inbound".to_owned(),
            entity_id: entity_id(subject.unwrap_or(id)),
            event_type: format!("{}.{event_type}", self.name),
            created_at: now.to_string(),
            payload: format!(r#"{{"body":{body},"inbound":{origin}}}"#).into(),
            command_id: None,
            base_version: None,
        }
    }
}

impl InboundSecretsKey {
    pub(crate) fn seal(&self, agent_id: AgentId, keys: &SourceSharedKeys) -> Result<Vec<u8>, SealError> {
        self.0.seal(&keys.encode(), &context(agent_id))
    }

    /// Decrypts the shared keys and derives the signing key from the current one, so setting a new secret
    /// replaces a revoked signing key.
    pub(crate) fn open(&self, source: &InboundSourceRecord) -> Option<(SourceSharedKeys, SecretKey)> {
        let context = context(source.agent_id());
        let keys = SourceSharedKeys::decode(&self.0.open(&source.sealed_key, &context).ok()?)?;
        // Derive from the original node key, so that rotating it does not replace a revoked signing key.
        let seed = hmac(&self.0.original(), &context, &keys.current)?;
        Some((keys, SecretKey::from_seed(seed)))
    }
}

/// Re-encrypts a source's shared key under the current node key.
pub(crate) fn reseal(key: &RotatingKey, row: &SealedRow) -> ReencryptionResult {
    let agent_id = agent_id(TenantId::new(row.tenant), &String::from_utf8_lossy(&row.name));
    key.reseal(&row.value, &context(agent_id))
}

fn context(agent_id: AgentId) -> Vec<u8> {
    format!("inbound|{agent_id}|").into_bytes()
}
