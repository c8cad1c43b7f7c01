//! The text of a message as a module gets it: a JSON object whose last member is the content.
//!
//! The content is not copied here: it goes from the message straight into the module's memory, between [`head`] and
//! [`END`]. Fields for the router only, such as the receiver, are left out.

use bowline_types::Timestamp;
use bowline_wasm::Trap;
use serde::Serialize;

use super::abi::API_VERSION;
use crate::model::{Delivery, Message, MessageId, MessagePriority, Performative};

/// The text after the content.
pub(super) const END: &[u8] = b"}";

/// Bytes that are enough for most heads.
const HEAD_BYTES: usize = 512;

#[derive(Serialize)]
struct Head<'m> {
    api_version: u32,
    message_id: MessageId,
    conversation_id: &'m str,
    performative: Performative,
    sender: &'m str,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_with: Option<&'m str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    in_reply_to: Option<&'m str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    reply_by: Option<Timestamp>,
    #[serde(skip_serializing_if = "Option::is_none")]
    protocol: Option<&'m str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    language: Option<&'m str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ontology: Option<&'m str>,
    delivery: Delivery,
    priority: MessagePriority,
    created_at: Timestamp,
    deployment_version: u32,
}

/// Everything before the content.
///
/// # Errors
/// The message has no JSON form, which is a fault of this build.
pub(super) fn head(message: &Message, sender: &str, deployment_version: u32) -> Result<Vec<u8>, Trap> {
    let head = Head {
        api_version: API_VERSION,
        message_id: message.id,
        conversation_id: message.conversation_id.as_str(),
        performative: message.performative,
        sender,
        reply_with: message.reply_with.as_deref(),
        in_reply_to: message.in_reply_to.as_deref(),
        reply_by: message.reply_by,
        protocol: message.protocol.as_deref(),
        language: message.language.as_deref(),
        ontology: message.ontology.as_deref(),
        delivery: message.delivery,
        priority: message.priority,
        created_at: message.created_at,
        deployment_version,
    };
    let mut text = Vec::with_capacity(HEAD_BYTES);
    serde_json::to_writer(&mut text, &head).map_err(|error| Trap::Host(error.to_string()))?;
    // The object stays open for its last member.
    text.pop();
    text.extend_from_slice(b",\"content\":");
    Ok(text)
}
