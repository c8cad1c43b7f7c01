//! OpenAPI schemas for the JSON that lower-level crates serialize, for the fragments that reference them.
//!
//! These types are only documentation, and no response is built from them. `bowline-ves`, `bowline-event-log` and
//! [`crate::ApiError`] produce the actual bytes, and a test validates a live node's responses against these
//! schemas.

use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

/// An error response body. In every format, the `X-Error-Code` header contains the code.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub enum Refusal {
    /// The standard format.
    Standard(StandardErrorSchema),
    /// The format for authentication, permission and credential rate limit errors.
    Credential(CredentialErrorSchema),
    /// The format used by the agent endpoints.
    Agents(AgentsErrorSchema),
}

/// An error response in the standard format.
#[derive(Debug, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = StandardRefusal)]
pub struct StandardErrorSchema {
    /// The error.
    pub error: ErrorDetailSchema,
}

/// A request error.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RefusalReason)]
pub struct ErrorDetailSchema {
    /// A stable code, such as `EVENT_NOT_FOUND`.
    pub code: String,
    /// The numeric error code.
    pub numeric_code: u16,
    /// A human-readable message.
    pub message: String,
    /// The request ID, which also appears in the server's log.
    pub request_id: String,
    /// Machine-readable details; the structure depends on the code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub details: Option<Value>,
    /// Seconds to wait before retrying.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry_after: Option<u64>,
}

/// A credential error.
#[derive(Debug, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = CredentialRefusal)]
pub struct CredentialErrorSchema {
    /// A human-readable message.
    pub error: String,
    /// A stable code, such as `invalid_api_key`.
    pub code: String,
    /// The request's id.
    pub request_id: String,
}

/// An error from an agent endpoint.
#[derive(Debug, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentsRefusal)]
pub struct AgentsErrorSchema {
    /// `false`.
    pub success: bool,
    /// A human-readable message.
    pub error: String,
    /// A stable code.
    pub code: String,
    /// The request's id.
    pub request_id: String,
}

/// A stream.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = Stream)]
pub struct StreamIdSchema {
    /// Its tenant.
    pub tenant_id: Uuid,
    /// Its store.
    pub store_id: Uuid,
}

/// A chain's RPC endpoint.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Endpoint)]
pub struct RpcEndpointStatus {
    /// Its name.
    pub name: String,
    /// The state of its circuit breaker: `closed`, `half_open` or `open`.
    pub breaker: String,
}

/// An event as signed by its agent. Other fields are accepted, but are neither stored nor signed.
#[derive(Debug, Serialize, ToSchema)]
pub struct Envelope {
    /// The signing version: 1, or 2, which also signs `command_id` and `base_version`.
    pub ves_version: u32,
    /// The event's id, chosen by its author.
    pub event_id: Uuid,
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The agent that signed.
    pub source_agent_id: Uuid,
    /// The ID of the agent's signing key.
    pub agent_key_id: u32,
    /// The type of the entity that the event is about, 1 to 128 bytes.
    pub entity_type: String,
    /// The id of that entity, 1 to 512 bytes.
    pub entity_id: String,
    /// The type of the event, 1 to 256 bytes.
    pub event_type: String,
    /// The author's timestamp, RFC 3339; signed byte for byte, and never used for ordering.
    pub created_at: String,
    /// 0 for a plain payload, 1 for an encrypted one.
    pub payload_kind: u32,
    /// The plain payload: any JSON value.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// The encrypted payload, VES-ENC-1.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub payload_encrypted: Option<Value>,
    /// SHA-256 over the canonical JSON of the payload, `0x` and 64 hex digits.
    pub payload_plain_hash: String,
    /// The hash of the encrypted payload; zeros if it is plain.
    pub payload_cipher_hash: String,
    /// The agent's signature, `0x` and 128 hex digits.
    pub agent_signature: String,
    /// 0, 1 or absent: Ed25519. 3: Ed25519 and ML-DSA-65.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_signature_scheme: Option<u32>,
    /// For scheme 3: `ed25519_signature`, which equals `agent_signature`, and `ml_dsa_65_signature`, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub agent_signature_bundle: Option<Value>,
    /// The command that caused the event; signed only in version 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_id: Option<Uuid>,
    /// The version of the entity that the author saw; signed only in version 2.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_version: Option<u64>,
}

/// A sequenced event: the envelope with its sequence number and time.
#[derive(Debug, Serialize, ToSchema)]
pub struct SequencedEvent {
    /// The signing version: 1, or 2, which also signs `command_id` and `base_version`.
    pub ves_version: u32,
    /// The event's id, chosen by its author.
    pub event_id: Uuid,
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The agent that signed.
    pub source_agent_id: Uuid,
    /// The ID of the agent's signing key.
    pub agent_key_id: u32,
    /// The type of the entity that the event is about.
    pub entity_type: String,
    /// The id of that entity.
    pub entity_id: String,
    /// The type of the event.
    pub event_type: String,
    /// The author's timestamp, as signed.
    pub created_at: String,
    /// 0 for a plain payload, 1 for an encrypted one.
    pub payload_kind: u32,
    /// The plain payload, as it was signed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<Value>,
    /// `true` if the payload was pruned or erased; its hash remains.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_removed: Option<bool>,
    /// The signed erasure event that accounts for an erased payload. Live streams and consumers omit it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub erasure: Option<Value>,
    /// The encrypted payload.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub payload_encrypted: Option<Value>,
    /// The hash of the payload, `0x` and 64 hex digits.
    pub payload_plain_hash: String,
    /// The hash of the encrypted payload; zeros if it is plain.
    pub payload_cipher_hash: String,
    /// The agent's signature, `0x` and 128 hex digits.
    pub agent_signature: String,
    /// 0, 1 or absent: Ed25519. 3: Ed25519 and ML-DSA-65.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agent_signature_scheme: Option<u32>,
    /// For scheme 3: `ed25519_signature`, which equals `agent_signature`, and `ml_dsa_65_signature`, in hex.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    pub agent_signature_bundle: Option<Value>,
    /// The command that caused the event.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command_id: Option<Uuid>,
    /// The version of the entity that the author saw.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub base_version: Option<u64>,
    /// Its sequence number in the stream, starting at 1.
    pub sequence_number: u64,
    /// When the event was sequenced.
    #[schema(format = "date-time")]
    pub sequenced_at: String,
    /// Its receipt, if requested.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub receipt: Option<Receipt>,
}

/// The sequencer's signed statement of an event's sequence number and when it was assigned. Hashes and signatures are unprefixed hex.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Receipt {
    /// The sequencer that assigned the sequence number.
    pub sequencer_id: Uuid,
    /// The event.
    pub event_id: Uuid,
    /// Its sequence number in the stream.
    pub sequence_number: u64,
    /// When the event was sequenced.
    #[schema(format = "date-time")]
    pub sequenced_at: String,
    /// The hash of the stream, event, sequence number and signing hash.
    pub receipt_hash: String,
    /// `ed25519`.
    pub signature_alg: String,
    /// The signature over `receiptHash`.
    pub sequencer_signature: String,
    /// The version of the sequencer's signing key.
    pub sequencer_key_version: u32,
    /// 1: Ed25519.
    pub receipt_signature_scheme: u32,
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// A second signature that covers the time, which the first does not.
    pub attestation: Attestation,
}

/// A signature over a receipt's sequence number, time, sequencer and key version.
#[derive(Debug, Serialize, ToSchema)]
pub struct Attestation {
    /// 2 if the signature covers `hash` itself, 3 if it covers the root that `path` leads to.
    pub version: u32,
    /// The hash of what is attested.
    pub hash: String,
    /// The siblings from `hash` to the signed root; absent in version 2.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub path: Vec<String>,
    /// The signature.
    pub signature: String,
}

/// A Merkle root over a range of a stream, chained to the previous commitment. Roots are unprefixed hex.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct Commitment {
    /// Its id.
    pub batch_id: Uuid,
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The encoding version.
    pub ves_version: u32,
    /// Levels of the tree above its leaves.
    pub tree_depth: u32,
    /// Events in the tree.
    pub leaf_count: u32,
    /// The number of leaves, including padding.
    pub padded_leaf_count: u32,
    /// The root over the events.
    pub merkle_root: String,
    /// The `new_state_root` of the previous commitment.
    pub prev_state_root: String,
    /// The state root after this commitment.
    pub new_state_root: String,
    /// The first sequence number.
    pub sequence_start: u64,
    /// The last sequence number.
    pub sequence_end: u64,
    /// When it was created.
    #[schema(format = "date-time")]
    pub committed_at: String,
    /// The incorrect commitment that this one replaces.
    pub corrects: Option<Uuid>,
    /// The correction that replaces this commitment.
    pub corrected_by: Option<Uuid>,
    /// The reason for the correction.
    pub correction_reason: Option<String>,
    /// `valid`, or `corrected`.
    pub status: String,
    /// Its position in the stream's chain of commitments, from 1.
    pub chain_position: u64,
    /// Whether a client requested it or the node created it automatically.
    pub origin: String,
    /// The external chain on which it is anchored.
    pub chain_id: Option<u64>,
    /// The anchor's transaction.
    pub chain_tx_hash: Option<String>,
    /// The anchor's block.
    pub chain_block_number: Option<u64>,
    /// The time of the anchor.
    #[schema(format = "date-time")]
    pub anchored_at: Option<String>,
    /// Whether it is anchored on an external chain.
    pub is_anchored: bool,
}

/// A commitment in a proof, without the fields that the node adds later. Roots are unprefixed hex.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProvenCommitment {
    /// Its id.
    pub batch_id: Uuid,
    /// The stream's tenant.
    pub tenant_id: Uuid,
    /// The stream's store.
    pub store_id: Uuid,
    /// The encoding version.
    pub ves_version: u32,
    /// Levels of the tree above its leaves.
    pub tree_depth: u32,
    /// Events in the tree.
    pub leaf_count: u32,
    /// The number of leaves, including padding.
    pub padded_leaf_count: u32,
    /// The root over the events.
    pub merkle_root: String,
    /// The `new_state_root` of the previous commitment.
    pub prev_state_root: String,
    /// The state root after this commitment.
    pub new_state_root: String,
    /// The first sequence number.
    pub sequence_start: u64,
    /// The last sequence number.
    pub sequence_end: u64,
    /// When it was created.
    #[schema(format = "date-time")]
    pub committed_at: String,
    /// The incorrect commitment that this one replaces; absent if it is not a correction.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub corrects: Option<Uuid>,
}
