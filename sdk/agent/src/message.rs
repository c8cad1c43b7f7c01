//! What an agent gets, and whom it answers: at once, or after another call.
//!
//! A message is read from the host's text without copies of its content, so it is there for one call only. An
//! [`Asker`] can be stored.

use crate::buffer::{Buffer, Text};
use crate::draft::Draft;
use crate::failure::{Error, Outcome};
use crate::json::{FromJson, Json, ToJson};
use crate::object;
use crate::performative::Performative;

/// A message to this agent.
pub struct Message<'a> {
    /// Its id.
    pub id: &'a str,
    /// The conversation that it belongs to.
    pub conversation: &'a str,
    /// Its purpose.
    pub performative: Performative,
    /// Who sent it: an agent's name, `client:NAME`, `tool:NAME`, or `router`.
    pub sender: Text,
    /// The `reply_with`, or the id, of the message that it answers.
    pub in_reply_to: Option<Text>,
    /// Any JSON value.
    pub content: Json<'a>,
    whole: Json<'a>,
}

impl<'a> Message<'a> {
    pub(crate) fn read(text: &'a str) -> Result<Self, Error> {
        let whole = Json::of(text);
        let mut performative = None;
        let mut message = Self {
            id: "",
            conversation: "",
            performative: Performative::Inform,
            sender: Text::new(),
            in_reply_to: None,
            content: Json::NULL,
            whole,
        };
        let mut fields = whole.unread_fields();
        // The host writes these names, ids and words without escapes.
        while let Some(name) = fields.next().and_then(Json::escaped) {
            if is(name, b"content") {
                // It is the last field, so its length costs nothing.
                message.content = fields.last_value().ok_or(Error::Invalid)?;
                break;
            }
            let value = fields.next().ok_or(Error::Invalid)?;
            if is(name, b"message_id") {
                message.id = value.escaped().unwrap_or_default();
            } else if is(name, b"conversation_id") {
                message.conversation = value.escaped().unwrap_or_default();
            } else if is(name, b"performative") {
                performative = value.escaped().and_then(Performative::read);
            } else if is(name, b"sender") {
                message.sender = value.read().unwrap_or_default();
            } else if is(name, b"in_reply_to") {
                message.in_reply_to = value.read();
            }
        }
        message.performative = performative.ok_or(Error::Invalid)?;
        Ok(message)
    }

    /// Another field of the message, such as `protocol` or `reply_by`.
    pub fn get(&self, name: &str) -> Option<Json<'a>> {
        self.whole.get(name)
    }

    /// Tells the sender something, if it waits for an answer.
    pub fn answer(&self, content: &dyn ToJson) -> Outcome {
        if !self.performative.wants_reply() {
            return Ok(());
        }
        self.reply(Performative::Inform, content)
    }

    /// Sends the sender any message.
    pub fn reply(&self, performative: Performative, content: &dyn ToJson) -> Outcome {
        Draft::reply(performative).content(content).send()
    }

    /// Who sent it, for an answer that comes with another call.
    pub fn asker(&self) -> Asker {
        let key = self.whole.field("reply_with").unwrap_or_else(|| self.id.into());
        Asker { name: self.sender.clone(), key, conversation: self.conversation.into() }
    }
}

/// Whether a text is this name. Arrays are compared word by word, and texts byte by byte.
#[inline(always)]
fn is<const N: usize>(text: &str, name: &[u8; N]) -> bool {
    <&[u8; N]>::try_from(text.as_bytes()).map_or(false, |text| text == name)
}

/// Who waits for an answer. It can be kept under a key until there is one.
pub struct Asker {
    name: Text,
    key: Text,
    conversation: Text,
}

impl Asker {
    /// An answer to what was asked.
    pub fn answer(&self, performative: Performative) -> Draft {
        let draft = Draft::to(&self.name, performative);
        draft.with("in_reply_to", &self.key).with("conversation_id", &self.conversation)
    }
}

impl ToJson for Asker {
    fn write_json(&self, out: &mut Buffer) {
        let Self { name, key, conversation } = self;
        let asker = object! { name, key, conversation };
        asker.write_json(out);
    }
}

impl FromJson for Asker {
    fn from_json(value: Json<'_>) -> Option<Self> {
        let field = |name| value.field(name);
        Some(Self { name: field("name")?, key: field("key")?, conversation: field("conversation")? })
    }
}
