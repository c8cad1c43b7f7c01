//! The two forms of a message: the sender's draft, and the copy that one receiver gets.
//!
//! A draft is addressed to an agent or a capability, and the router creates one message from it for each
//! receiver. The content is any JSON value, kept exactly as the sender wrote it. An accepted message is
//! immutable.

use std::fmt;
use std::sync::Arc;

use bowline_types::{AgentId, TenantId, Timestamp};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::{Capability, ConversationId, MessageId, Performative};

/// The maximum size of a message's content, in bytes of JSON text.
pub const CONTENT_BYTES_MAX: usize = 10 << 20;

/// A JSON value as its sender wrote it. Cheap to clone.
#[derive(Clone)]
pub struct MessageContent(Arc<RawValue>);

impl MessageContent {
    /// The value `null`.
    pub fn null() -> Self {
        Self(Arc::from(RawValue::NULL.to_owned()))
    }

    /// Serializes a value as message content.
    ///
    /// # Errors
    /// Fails if the value cannot be serialized as JSON.
    pub fn of(value: &impl Serialize) -> serde_json::Result<Self> {
        serde_json::value::to_raw_value(value).map(|raw| Self(raw.into()))
    }

    /// The JSON text.
    pub fn as_str(&self) -> &str {
        self.0.get()
    }
}

impl fmt::Debug for MessageContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.as_str().len())
    }
}

impl PartialEq for MessageContent {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for MessageContent {}

impl Serialize for MessageContent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.as_ref().serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for MessageContent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Box::<RawValue>::deserialize(deserializer).map(|raw| Self(raw.into()))
    }
}

/// A message's delivery guarantee.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentMessageDelivery)]
pub enum DeliveryGuarantee {
    /// Kept in memory, and lost if the node crashes.
    #[default]
    AtMostOnce,
    /// Written to disk before it is acknowledged. Redelivered if the node crashes while handling it.
    AtLeastOnce,
    /// Written to disk before it is acknowledged. Its consumption, the agent's key changes and the resulting messages are committed
    /// atomically.
    ExactlyOnce,
}

impl DeliveryGuarantee {
    /// Whether the message is written to disk before it is acknowledged.
    pub const fn is_durable(self) -> bool {
        !matches!(self, Self::AtMostOnce)
    }
}

/// A message's priority in the mailbox.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema,
)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentMessagePriority)]
pub enum MessagePriority {
    /// After all others.
    Low,
    /// The default.
    #[default]
    Normal,
    /// Before normal messages.
    High,
    /// Before all others.
    Critical,
}

impl MessagePriority {
    /// All priorities, in ascending order.
    pub const ALL: [Self; 4] = [Self::Low, Self::Normal, Self::High, Self::Critical];
}

/// The sender or the receiver of a message.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageParty {
    /// An agent of the organization.
    Agent(AgentId),
    /// An API client, identified by the name of its credential.
    Client(Arc<str>),
    /// A tool, identified by its name in the agent's manifest.
    Tool(Arc<str>),
    /// The router, which sends failures and timeouts.
    Router,
}

impl MessageParty {
    /// Returns the agent's ID, if this party is an agent.
    pub const fn agent(&self) -> Option<AgentId> {
        match self {
            Self::Agent(id) => Some(*id),
            Self::Client(_) | Self::Tool(_) | Self::Router => None,
        }
    }
}

/// Which agents with a capability receive a message.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentSelection)]
pub enum ReceiverSelection {
    /// The agent with the highest priority; ties go to the one with the fewest queued messages.
    #[default]
    BestMatch,
    /// All agents with the capability.
    Broadcast,
    /// Each agent in rotation.
    RoundRobin,
    /// The agent with the fewest queued messages.
    LeastLoaded,
}

/// The recipient that a draft is addressed to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Recipient<'d> {
    /// The agent with this name or ID.
    Agent(&'d str),
    /// Agents that have this capability.
    Capability(&'d Capability, ReceiverSelection),
}

/// A message to send to an agent or a capability.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentMessageRequest)]
pub struct MessageDraft {
    /// The message ID; random if omitted. Durable messages are deduplicated by ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "uuid")]
    pub message_id: Option<MessageId>,
    /// The recipient's name or ID. Specify either this or `capability`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// The capability that the recipient must have. Specify either this or `to`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub capability: Option<Capability>,
    /// Which agents with the capability receive the message.
    #[serde(default)]
    pub selection: ReceiverSelection,
    /// The message's intent.
    pub performative: Performative,
    /// Any JSON value.
    #[serde(default = "MessageContent::null")]
    #[schema(value_type = serde_json::Value)]
    pub content: MessageContent,
    /// The conversation. Defaults to a new one or, if an agent is sending, to that of the message being handled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub conversation_id: Option<ConversationId>,
    /// The value that a reply must set as `in_reply_to`. Defaults to the message ID.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reply_with: Option<String>,
    /// The `reply_with` or ID of the message being replied to.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub in_reply_to: Option<String>,
    /// The reply deadline. If it passes without a reply, the sender receives a `failure`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub reply_by: Option<Timestamp>,
    /// The protocol that the conversation follows, such as `contract-net`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub protocol: Option<String>,
    /// The language of the content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub language: Option<String>,
    /// The vocabulary of the content.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ontology: Option<String>,
    /// The delivery guarantee. It defaults to `exactly_once` for a client, and for an agent to that of the message being handled.
    #[serde(default)]
    pub delivery: DeliveryGuarantee,
    /// The message's priority.
    #[serde(default)]
    pub priority: MessagePriority,
    /// Whether this message, and those it causes in its conversation, are recorded as signed events in the event log. A manifest can also
    /// enable this.
    #[serde(default)]
    pub audit: bool,
}

impl MessageDraft {
    /// Whether the JSON text of a valid draft has a `delivery` field. It is parsed again only if it could contain that name.
    pub(crate) fn names_delivery(text: &[u8]) -> bool {
        #[derive(Deserialize)]
        struct DraftDeliveryField {
            delivery: Option<DeliveryGuarantee>,
        }
        str::from_utf8(text).is_ok_and(|text| text.contains("delivery") || text.contains("\\u"))
            && serde_json::from_slice(text)
                .is_ok_and(|members: DraftDeliveryField| members.delivery.is_some())
    }

    /// Creates a draft addressed to one agent, with defaults for all other fields.
    pub fn to(agent: impl Into<String>, performative: Performative, content: MessageContent) -> Self {
        Self {
            message_id: None,
            to: Some(agent.into()),
            capability: None,
            selection: ReceiverSelection::default(),
            performative,
            content,
            conversation_id: None,
            reply_with: None,
            in_reply_to: None,
            reply_by: None,
            protocol: None,
            language: None,
            ontology: None,
            delivery: DeliveryGuarantee::default(),
            priority: MessagePriority::default(),
            audit: false,
        }
    }

    /// Returns the recipient, or `None` if the draft specifies neither or both of an agent and a capability.
    pub fn recipient(&self) -> Option<Recipient<'_>> {
        match (&self.to, &self.capability) {
            (Some(agent), None) => Some(Recipient::Agent(agent)),
            (None, Some(capability)) => Some(Recipient::Capability(capability, self.selection)),
            (None, None) | (Some(_), Some(_)) => None,
        }
    }
}

/// A message addressed to one receiver.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Message {
    /// The message ID.
    pub id: MessageId,
    /// The organization of sender and receiver.
    pub tenant_id: TenantId,
    /// The conversation.
    pub conversation_id: ConversationId,
    /// The message's intent.
    pub performative: Performative,
    /// The sender.
    pub sender: MessageParty,
    /// The receiver.
    pub receiver: MessageParty,
    /// Any JSON value.
    pub content: MessageContent,
    /// The value that a reply must set as `in_reply_to`.
    pub reply_with: Option<String>,
    /// The message that this one replies to.
    pub in_reply_to: Option<String>,
    /// The reply deadline.
    pub reply_by: Option<Timestamp>,
    /// The protocol that the conversation follows.
    pub protocol: Option<String>,
    /// The language of the content.
    pub language: Option<String>,
    /// The vocabulary of the content.
    pub ontology: Option<String>,
    /// The delivery guarantee.
    pub delivery: DeliveryGuarantee,
    /// The message's priority in the mailbox.
    pub priority: MessagePriority,
    /// When the router accepted it.
    pub created_at: Timestamp,
    /// The message that its sender was handling.
    pub cause: Option<MessageId>,
    /// The number of messages that precede this one in its causal chain. The depth is limited so that no loop
    /// runs forever.
    pub depth: u32,
    /// Whether the message is recorded in the event log regardless of the manifests.
    pub is_audited: bool,
}

impl Message {
    /// The value that a reply sets as `in_reply_to`.
    pub fn reply_key(&self) -> String {
        self.reply_with.clone().unwrap_or_else(|| self.id.to_string())
    }

    /// The approximate size of the message in memory and on disk.
    pub fn bytes(&self) -> usize {
        const ENVELOPE_BYTES: usize = 512;
        ENVELOPE_BYTES + self.content.as_str().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draft_applies_defaults_and_rejects_unknown_fields() {
        let draft: MessageDraft =
            serde_json::from_str(r#"{"to":"echo","performative":"request","content":{"b":1, "a":2}}"#)
                .unwrap();
        assert_eq!(draft.content.as_str(), r#"{"b":1, "a":2}"#);
        assert_eq!(draft.recipient(), Some(Recipient::Agent("echo")));
        assert_eq!(draft.delivery, DeliveryGuarantee::AtMostOnce);
        assert!(
            serde_json::from_str::<MessageDraft>(r#"{"to":"echo","performative":"request","receiver":1}"#)
                .is_err()
        );
        let both = MessageDraft { capability: Some("x".parse().unwrap()), ..draft };
        assert_eq!(both.recipient(), None);
    }
}
