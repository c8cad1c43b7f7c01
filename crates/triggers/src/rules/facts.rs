//! The representation of an event that rules evaluate.
//!
//! Nothing is guessed. A field that the event lacks is treated as absent, and a chain event without the
//! required fields is an error.

use std::sync::Arc;

use bowline_causation::{EVENT_RETRACTED, is_bookkeeping, names};
use bowline_event_log::authorship::is_node_event;
use bowline_store::StoredEvent;
use bowline_types::{
    FieldPath, JSON_TREE_BYTES_MAX, TenantId, Timestamp, block_seconds, json_tree_bytes, json_value,
    public_tenant,
};
use bowline_ves::{EVENT_TYPE_BYTES_MAX, Envelope, Payload};
use serde_json::{Map, Value};
use sha2::{Digest, Sha256};
use uuid::Uuid;

use super::decimal::Decimal;
use super::outline::{LazyPayload, build_outline};
use super::{CASPER, CHAIN, LINE, is_evm_registry, signer};

/// The envelope type of an event that records the retraction of another by a reorg.
pub(crate) const RETRACTED_EVENT_TYPE: &str = "Retracted";

/// The type of an event that revokes a feedback.
pub(crate) const REVOKED_EVENT_TYPE: &str = "FeedbackRevoked";

/// The field that marks a Casper transaction that is also in the event log without its contract messages.
pub(super) const COMPLETES_FIELD: &str = "completes";

/// The fields that are derived from contract messages.
pub(super) const MESSAGE_FIELDS: [&str; 3] = ["topics", "contracts", "messages"];

/// The event type and entity type of an event that holds part of a block's transactions. No other chain event
/// has both.
const BLOCK_BODY: (&str, &str) = ("BlockTransactions", "block");

/// The longest agent name that is used as a key without hashing.
const SUBJECT_CHARS_MAX: usize = 128;

/// The facts of an event that rules may use.
#[derive(Debug, Clone)]
pub(crate) struct EventFacts {
    /// The payload's fields.
    pub(crate) fields: Map<String, Value>,
    /// The organization that owns the stream, or `None` for a chain's stream.
    pub(crate) tenant_id: Option<TenantId>,
    /// The chain.
    pub(crate) chain_id: Option<u64>,
    /// The registry; `line` on an organization's own stream.
    pub(crate) registry: String,
    /// The type.
    pub(crate) event_type: String,
    /// The event's agent as text, or an empty string if the event has none.
    pub(crate) subject: String,
    /// When the event happened, in Unix seconds.
    pub(crate) happened_at: i64,
    /// Identifies the event's occurrence, regardless of which block contains it.
    pub(crate) occurrence: Uuid,
    /// Whether this event retracts an earlier one.
    pub(crate) is_retraction: bool,
    /// Whether the node itself wrote the event to an organization's stream.
    pub(crate) is_node_event: bool,
    /// The approximate memory that the fully parsed payload takes, in bytes. It is 0 for a sample event.
    pub(crate) tree_bytes: usize,
    /// The nested values, if the fields are only an outline.
    pub(crate) lazy_payload: Option<Arc<LazyPayload>>,
}

impl EventFacts {
    /// Extracts the facts of a stored event.
    ///
    /// An event whose payload was removed has no fields, so no trigger matches it. The same goes for an event
    /// with a block's transactions, which is large and whose effects are recorded in separate events.
    ///
    /// # Errors
    /// The event is a chain event in a form that no indexer writes, or its payload is too large even for an
    /// outline.
    pub(crate) fn from_event(event: &StoredEvent) -> Result<Self, String> {
        let envelope = &event.envelope;
        if is_hidden(envelope) {
            // Use the creation time, because a follower receives a block some time after it was produced.
            let created_at = envelope.created_at.parse().unwrap_or(event.receipt.sequenced_at);
            return Ok(Self::blank(event, created_at));
        }
        let mut tree_bytes = 0;
        let payload = match &envelope.payload {
            Payload::Plain(text) => {
                tree_bytes = json_tree_bytes(text.as_bytes());
                match tree_bytes > JSON_TREE_BYTES_MAX {
                    true => Some(build_outline(text)?),
                    false => json_value(text).ok(),
                }
            }
            Payload::Encrypted(_) if !envelope.payload.is_removed() => None,
            Payload::Encrypted(_) | Payload::Removed => {
                return Ok(Self::blank(event, event.receipt.sequenced_at));
            }
        };
        let lazy =
            (tree_bytes > JSON_TREE_BYTES_MAX).then(|| Arc::new(LazyPayload::new(envelope.payload.text())));
        if envelope.stream.tenant_id == public_tenant() {
            let Some(Value::Object(fields)) = payload else {
                return Err("a chain's event whose payload is not an object".to_owned());
            };
            let facts = match fields.get("registry").and_then(Value::as_str) == Some(CASPER) {
                true => Self::from_casper_fields(
                    fields,
                    &envelope.event_type,
                    event.receipt.sequenced_at,
                    envelope.event_id.uuid(),
                ),
                false => Self::from_chain_fields(fields, envelope.event_type == RETRACTED_EVENT_TYPE)?,
            };
            return Ok(Self { tree_bytes, lazy_payload: lazy, ..facts });
        }
        let mut fields = match payload {
            Some(Value::Object(fields)) => fields,
            _ => Map::new(),
        };
        let happened_at = event.receipt.sequenced_at.micros().div_euclid(1_000_000);
        fields.entry("agent_id").or_insert_with(|| envelope.source_agent_id.to_string().into());
        for (name, value) in [
            ("event_type", Value::from(envelope.event_type.as_str())),
            ("entity_type", envelope.entity_type.as_str().into()),
            ("entity_id", envelope.entity_id.as_str().into()),
            ("source_agent_id", envelope.source_agent_id.to_string().into()),
            ("registry", LINE.into()),
            ("timestamp", happened_at.into()),
        ] {
            fields.insert(name.to_owned(), value);
        }
        let is_outcome = envelope.stream.store_id == names::APPROVALS_STORE
            && envelope.entity_type == names::APPROVAL_OUTCOME;
        let named = is_outcome.then(|| fields.get("occurrence")?.as_str()?.parse().ok()).flatten();
        let occurrence = named.unwrap_or(envelope.event_id.uuid());
        let facts = Self::from_line_fields(fields, envelope.stream.tenant_id, happened_at, occurrence);
        Ok(Self { is_node_event: is_node_event(envelope), tree_bytes, lazy_payload: lazy, ..facts })
    }

    /// Extracts the facts of a sample payload that a user supplied for an organization.
    ///
    /// # Errors
    /// A required field is missing, or the event type is longer than a stored event's can be.
    pub(crate) fn from_sample(payload: Value, tenant_id: TenantId, now: Timestamp) -> Result<Self, String> {
        let Value::Object(fields) = payload else { return Err("is not an object".to_owned()) };
        let event_type = fields.get("event_type").and_then(Value::as_str);
        // Limit the length, because each pattern of a trigger scans the whole event type.
        if event_type.is_some_and(|text| text.len() > EVENT_TYPE_BYTES_MAX) {
            return Err(format!("has an event_type of more than {EVENT_TYPE_BYTES_MAX} bytes"));
        }
        if fields.get("registry").and_then(Value::as_str) == Some(LINE) {
            let seconds = fields.get("timestamp").and_then(Value::as_i64);
            let happened_at = seconds.unwrap_or_else(|| now.micros().div_euclid(1_000_000));
            let is_node_event = fields.get(signer::SIGNED_BY).is_some_and(|signer| signer == "node");
            return Ok(Self {
                is_node_event,
                ..Self::from_line_fields(fields, tenant_id, happened_at, Uuid::new_v4())
            });
        }
        if fields.get("registry").and_then(Value::as_str) == Some(CASPER) {
            let Some(event_type) = fields.get("event_type").and_then(scalar_to_string) else {
                return Err("has no event_type".to_owned());
            };
            return Ok(Self::from_casper_fields(fields, &event_type, now, Uuid::new_v4()));
        }
        let mut fields = fields;
        fields.entry("timestamp").or_insert_with(|| now.micros().div_euclid(1_000_000).into());
        fields.entry("occurrence").or_insert_with(|| Uuid::new_v4().to_string().into());
        let retracts = fields.contains_key("retracts");
        Self::from_chain_fields(fields, retracts)
    }

    /// Whether the fields are only the outline of the payload.
    pub(crate) const fn is_outline(&self) -> bool {
        self.tree_bytes > JSON_TREE_BYTES_MAX
    }

    /// Whether the event has no fields. Every event that has fields names a registry.
    pub(crate) fn is_blank(&self) -> bool {
        self.registry.is_empty() && self.event_type.is_empty()
    }

    /// Whether the event matches only triggers that name its type explicitly, because wildcard triggers
    /// predate these event types.
    pub(crate) fn is_opt_in(&self) -> bool {
        self.is_node_event
            && ([EVENT_RETRACTED, names::STORY_CANCELLED].contains(&self.event_type.as_str())
                || self.event_type.starts_with(names::ACTION_PREFIX))
    }

    /// Whether the event revokes feedback in an ERC-8004 registry. The type alone is not enough, because
    /// anyone who deploys a contract elsewhere chooses its event types.
    pub(crate) fn revokes(&self) -> bool {
        self.event_type == REVOKED_EVENT_TYPE && self.tenant_id.is_none() && is_evm_registry(&self.registry)
    }

    fn blank(event: &StoredEvent, happened_at: Timestamp) -> Self {
        Self {
            fields: Map::new(),
            tenant_id: None,
            chain_id: None,
            registry: String::new(),
            event_type: String::new(),
            subject: String::new(),
            happened_at: happened_at.micros().div_euclid(1_000_000),
            occurrence: event.envelope.event_id.uuid(),
            is_retraction: false,
            is_node_event: false,
            tree_bytes: 0,
            lazy_payload: None,
        }
    }

    fn from_chain_fields(fields: Map<String, Value>, retracts: bool) -> Result<Self, String> {
        let text = |name: &str| fields.get(name).and_then(Value::as_str).map(str::to_owned);
        let occurrence = text("occurrence").and_then(|id| Uuid::try_parse(&id).ok());
        let registry = text("registry").ok_or("the payload has no registry")?;
        // On a contract chain, use the sender, who signed the transaction. A contract can claim anything
        // about agents.
        let agent = if registry == CHAIN { "sender" } else { "agent_id" };
        Ok(Self {
            tenant_id: None,
            chain_id: fields.get("chain_id").and_then(Value::as_u64),
            registry,
            event_type: text("event_type").ok_or("the payload has no event_type")?,
            subject: fields.get(agent).and_then(subject_key).unwrap_or_default(),
            happened_at: fields
                .get("timestamp")
                .and_then(parse_timestamp_secs)
                .ok_or("the payload has no timestamp")?,
            occurrence: occurrence.ok_or("the payload's occurrence is not a UUID")?,
            is_retraction: retracts,
            is_node_event: false,
            tree_bytes: 0,
            lazy_payload: None,
            fields,
        })
    }

    /// Extracts the facts of a Casper event. It is final, and its time is when it was sequenced, because most
    /// of these events have no timestamp of their own.
    fn from_casper_fields(
        mut fields: Map<String, Value>,
        event_type: &str,
        sequenced_at: Timestamp,
        occurrence: Uuid,
    ) -> Self {
        fields.insert("event_type".to_owned(), event_type.into());
        Self {
            tenant_id: None,
            chain_id: None,
            registry: CASPER.to_owned(),
            event_type: event_type.to_owned(),
            subject: fields.get("account").and_then(subject_key).unwrap_or_default(),
            happened_at: sequenced_at.micros().div_euclid(1_000_000),
            occurrence,
            is_retraction: false,
            is_node_event: false,
            tree_bytes: 0,
            lazy_payload: None,
            fields,
        }
    }

    fn from_line_fields(
        fields: Map<String, Value>,
        tenant_id: TenantId,
        happened_at: i64,
        occurrence: Uuid,
    ) -> Self {
        Self {
            tenant_id: Some(tenant_id),
            chain_id: None,
            registry: LINE.to_owned(),
            event_type: fields.get("event_type").and_then(scalar_to_string).unwrap_or_default(),
            subject: fields.get("agent_id").and_then(subject_key).unwrap_or_default(),
            happened_at,
            occurrence,
            is_retraction: false,
            is_node_event: false,
            tree_bytes: 0,
            lazy_payload: None,
            fields,
        }
    }

    /// Returns the same Casper transaction without its contract messages, if the event log also contains it
    /// in that form. A trigger that matches that form acts on that event instead.
    pub(crate) fn without_messages(&self) -> Option<Self> {
        if self.registry != CASPER {
            return None;
        }
        self.fields.get(COMPLETES_FIELD)?;
        let mut first = self.clone();
        for name in MESSAGE_FIELDS {
            first.fields.insert(name.to_owned(), Value::Array(Vec::new()));
        }
        Some(first)
    }

    /// Returns the top-level field called `name`, or else the value at the path `name`. Returns `None` if the
    /// value is absent or null.
    pub(crate) fn get(&self, name: &str) -> Option<&Value> {
        if name == signer::SIGNER_FIELD {
            return self.is_node_event.then_some(&signer::TRUE);
        }
        let own = self.fields.get(name).filter(|value| !value.is_null());
        own.or_else(|| match name {
            // Old registries had integer scores. New ones have decimal values, and their score is the nearest
            // number.
            "value" => self.fields.get("score").filter(|value| !value.is_null()),
            // The recipient of a transferred agent is its owner.
            "owner" if self.event_type == "Transfer" => {
                self.fields.get("to").filter(|value| !value.is_null())
            }
            _ => self.nested(FieldPath::new(name)).filter(|value| !value.is_null()),
        })
    }

    fn nested(&self, path: FieldPath<'_>) -> Option<&Value> {
        let mut steps = path.steps();
        let root = self.fields.get(&*steps.next()?)?;
        match &self.lazy_payload {
            // A scalar may come from the envelope, which overrides the payload.
            Some(lazy) if root.is_object() || root.is_array() => lazy.get(path),
            _ => steps.try_fold(root, |value, step| FieldPath::child(value, &step)),
        }
    }

    /// Returns the time at which the event happened.
    pub(crate) fn timestamp(&self) -> Timestamp {
        Timestamp::from_micros(self.happened_at.saturating_mul(1_000_000))
    }
}

/// Whether triggers ignore an event because it holds part of a block's transactions or only indexes other
/// events.
pub(super) fn is_hidden(envelope: &Envelope) -> bool {
    let is_block_body = (&*envelope.event_type, &*envelope.entity_type) == BLOCK_BODY
        && envelope.stream.tenant_id == public_tenant();
    is_block_body || is_bookkeeping(envelope)
}

/// Parses a block's timestamp in seconds. It is a string if it is too large to be an exact JSON number.
fn parse_timestamp_secs(value: &Value) -> Option<i64> {
    let timestamp = value.as_u64().or_else(|| value.as_str().and_then(|digits| digits.parse().ok()));
    timestamp.map(|timestamp| block_seconds(timestamp).cast_signed()).or_else(|| value.as_i64())
}

/// Converts a JSON number or numeric string to an exact decimal.
pub(crate) fn to_decimal(value: &Value) -> Option<Decimal> {
    match value {
        Value::Number(number) => Decimal::from_json_number(number),
        Value::String(text) => Decimal::parse(text),
        _ => None,
    }
}

/// Converts an agent ID to a state key. An organization can put anything in that field, so a name that is
/// long or contains control characters is hashed.
fn subject_key(value: &Value) -> Option<String> {
    let text = scalar_to_string(value)?;
    let is_kept = text.chars().nth(SUBJECT_CHARS_MAX).is_none() && !text.contains(char::is_control);
    Some(if is_kept { text } else { hex::encode(Sha256::digest(text.as_bytes())) })
}

fn scalar_to_string(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn subject_keys_are_distinct_and_storable() {
        let longest = "ä".repeat(SUBJECT_CHARS_MAX);
        let names = ["ab", &longest, "a\0b", "a\nb", &format!("{longest}1"), &format!("{longest}2")];
        let keys = names.map(|name| subject_key(&json!(name)).unwrap());
        assert_eq!(keys[..2], names[..2]);
        for (place, key) in keys.iter().enumerate().skip(2) {
            assert!(key.len() == 64 && !keys[..place].contains(key), "{key}");
        }
    }

    #[test]
    fn sample_event_type_length_is_limited() {
        for registry in [LINE, CASPER, CHAIN, "reputation"] {
            let is_taken = |bytes: usize| {
                let payload = json!({"registry": registry, "event_type": "a".repeat(bytes)});
                EventFacts::from_sample(payload, TenantId::random(), Timestamp::from_micros(0)).is_ok()
            };
            assert!(is_taken(EVENT_TYPE_BYTES_MAX) && !is_taken(EVENT_TYPE_BYTES_MAX + 1), "{registry}");
        }
    }
}
