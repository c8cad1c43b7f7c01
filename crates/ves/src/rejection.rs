//! The closed set of reasons why one event of a batch is rejected, as clients and metrics see them.
//!
//! Clients may match on `reason`, which is never reworded; `message` is for people and may change. This file refuses
//! to hold internals: no database text, no key material, no payload.

/// Why an agent's key does not count for an event, with the text that a client sees.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KeyObjection {
    /// It is not registered, but may be later.
    #[error("{0}")]
    NotRegistered(String),
    /// Its time has not come yet.
    #[error("{0}")]
    NotValidYet(String),
    /// It is revoked, it has run out, or it is no key.
    #[error("{0}")]
    Invalid(String),
}

/// Why one event was rejected; the rest of its batch is not affected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.message())]
pub enum Rejection {
    /// A field is missing or has a value that it can't have; `field` is empty if it is no JSON object.
    MalformedEvent {
        /// The envelope field.
        field: &'static str,
        /// The expected and the found value.
        problem: String,
    },
    /// `ves_version` is unknown, or is 1 where the sequencer requires 2.
    UnsupportedVersion {
        /// The version that was sent.
        found: u64,
    },
    /// `agent_signature_scheme` is neither Ed25519 nor hybrid.
    UnsupportedScheme {
        /// The scheme that was sent.
        scheme: u32,
    },
    /// A number of the payload is not exact in a double, so its hash would not bind it.
    InexactNumber {
        /// The number as it was sent.
        literal: String,
    },
    /// An object of the payload has two members of one name, so readers may take either.
    DuplicateName {
        /// The name.
        name: String,
    },
    /// The payload is larger than the limit.
    PayloadTooLarge {
        /// Bytes of the payload as sent.
        bytes: usize,
        /// Bytes that one payload may have.
        max: usize,
    },
    /// `source_agent_id` is not the agent of the request.
    AgentMismatch,
    /// `payload_plain_hash` is not the hash of the payload.
    InvalidPayloadHash,
    /// `payload_cipher_hash` is not the hash of the encrypted payload.
    InvalidCipherHash,
    /// The agent's key is unknown, revoked, or not valid now.
    AgentKeyInvalid(
        /// The reason.
        KeyObjection,
    ),
    /// The signature is not the agent's over this event.
    InvalidSignature,
    /// Another event with this `event_id` is in the stream.
    DuplicateEventId,
    /// Another event with this `command_id` is in the stream.
    DuplicateCommandId,
    /// The entity is not at `base_version`.
    VersionConflict {
        /// The `base_version` that was sent.
        expected: u64,
        /// The version that the entity has.
        actual: u64,
    },
    /// The payload does not satisfy the schema of its event type.
    SchemaValidation {
        /// The faulty field of the payload, if it is one.
        field: Option<String>,
        /// The broken rule, and where.
        problem: String,
    },
}

/// Marks a policy violation. Released programs match [`Rejection`] exhaustively, so it cannot have a variant of its own.
const POLICY: &str = "policy";

impl Rejection {
    /// Every label that `kind` can return: the bounded set for metrics.
    pub const KINDS: &'static [&'static str] = &[
        "malformed_event",
        "unsupported_version",
        "unsupported_signature_scheme",
        "inexact_number",
        "duplicate_name",
        "payload_too_large",
        "source_agent_mismatch",
        "invalid_payload_hash",
        "invalid_cipher_hash",
        "agent_key_invalid",
        "invalid_signature",
        "duplicate_event_id",
        "duplicate_command_id",
        "version_conflict",
        "schema_validation",
        "policy_violation",
    ];

    /// The agent's policy does not allow the event.
    pub fn policy_violation(problem: String) -> Self {
        Self::MalformedEvent { field: POLICY, problem }
    }

    /// Whether a valid event was rejected by an agent's policy or by the requirement of signing version 2.
    pub fn is_by_policy(&self) -> bool {
        matches!(self, Self::MalformedEvent { field: POLICY, .. } | Self::UnsupportedVersion { found: 1 })
    }

    /// The label without any detail, one of `KINDS`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::MalformedEvent { field: POLICY, .. } => "policy_violation",
            Self::MalformedEvent { .. } => "malformed_event",
            Self::UnsupportedVersion { .. } => "unsupported_version",
            Self::UnsupportedScheme { .. } => "unsupported_signature_scheme",
            Self::InexactNumber { .. } => "inexact_number",
            Self::DuplicateName { .. } => "duplicate_name",
            Self::PayloadTooLarge { .. } => "payload_too_large",
            Self::AgentMismatch => "source_agent_mismatch",
            Self::InvalidPayloadHash => "invalid_payload_hash",
            Self::InvalidCipherHash => "invalid_cipher_hash",
            Self::AgentKeyInvalid(_) => "agent_key_invalid",
            Self::InvalidSignature => "invalid_signature",
            Self::DuplicateEventId => "duplicate_event_id",
            Self::DuplicateCommandId => "duplicate_command_id",
            Self::VersionConflict { .. } => "version_conflict",
            Self::SchemaValidation { .. } => "schema_validation",
        }
    }

    /// The reason on the wire: the label, for some with a detail after a colon.
    pub fn reason(&self) -> String {
        match self {
            Self::AgentKeyInvalid(problem) => format!("agent_key_invalid: {problem}"),
            Self::VersionConflict { expected, actual } => {
                format!("version_conflict: expected {expected}, actual {actual}")
            }
            Self::SchemaValidation { field: Some(field), .. } => format!("schema_validation: {field}"),
            _ => self.kind().to_owned(),
        }
    }

    /// One sentence for people: the fault and, where there is one, the remedy.
    pub fn message(&self) -> String {
        match self {
            Self::MalformedEvent { field: "", problem } => format!("the event is malformed: {problem}"),
            Self::MalformedEvent { field, problem } => format!("{field}: {problem}"),
            Self::UnsupportedVersion { found: 1 } => "this sequencer requires signing version 2, which also covers command_id and base_version".to_owned(),
Self::UnsupportedVersion { found } => format!("ves_version {found} is not supported; send 1 or 2"),
            Self::UnsupportedScheme { scheme } => {
                format!(
                    "signature scheme {scheme} is not supported; this sequencer accepts Ed25519 (scheme 1) and Ed25519 with ML-DSA-65 (scheme 3)"
                )
            }
            Self::InexactNumber { literal } => format!(
                "payload: the number {literal} has more digits than a double can represent, so the payload hash would \
                 not bind it; send it as a string"
            ),
            Self::DuplicateName { name } => {
                format!(
                    "payload: an object has the member `{name}` twice, and the hash would bind only one of them"
                )
            }
            Self::PayloadTooLarge { bytes, max } => {
                format!("the payload has {bytes} bytes; the maximum is {max}")
            }
            Self::AgentMismatch => "source_agent_id is not the agentId of the request".to_owned(),
            Self::InvalidPayloadHash => {
                "payload_plain_hash is not the hash of the payload's canonical JSON".to_owned()
            }
            Self::InvalidCipherHash => {
                "payload_cipher_hash is not the hash of the encrypted payload".to_owned()
            }
            Self::AgentKeyInvalid(problem) => format!("the agent's key is not valid: {problem}"),
            Self::InvalidSignature => {
                "signature verification failed: agent_signature, or the ML-DSA half of a hybrid signature, is not that key's signature over this event"
                    .to_owned()
            }
            Self::DuplicateEventId => "the stream has another event with this event_id".to_owned(),
            Self::DuplicateCommandId => "the stream has another event with this command_id".to_owned(),
            Self::VersionConflict { expected, actual } => {
                format!("base_version is {expected} and the entity is at version {actual}")
            }
            Self::SchemaValidation { problem, .. } => problem.clone(),
        }
    }

    /// The faulty field of the envelope, if it is one.
    pub fn field(&self) -> Option<&str> {
        match self {
            Self::MalformedEvent { field: "" | POLICY, .. } => None,
            Self::MalformedEvent { field, .. } => Some(field),
            Self::UnsupportedVersion { .. } => Some("ves_version"),
            Self::UnsupportedScheme { .. } => Some("agent_signature_scheme"),
            Self::InexactNumber { .. } | Self::DuplicateName { .. } | Self::PayloadTooLarge { .. } => {
                Some("payload")
            }
            Self::AgentMismatch => Some("source_agent_id"),
            Self::InvalidPayloadHash => Some("payload_plain_hash"),
            Self::InvalidCipherHash => Some("payload_cipher_hash"),
            Self::AgentKeyInvalid(_) => Some("agent_key_id"),
            Self::InvalidSignature => Some("agent_signature"),
            Self::DuplicateEventId => Some("event_id"),
            Self::DuplicateCommandId => Some("command_id"),
            Self::VersionConflict { .. } => Some("base_version"),
            Self::SchemaValidation { field, .. } => field.as_deref(),
        }
    }
}
