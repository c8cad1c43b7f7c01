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
        for (name, value) in whole.fields_up_to(r#""content""#) {
            // The host writes these names without escapes.
            match name.as_str() {
                r#""message_id""# => message.id = value.as_name().unwrap_or_default(),
                r#""conversation_id""# => message.conversation = value.as_name().unwrap_or_default(),
                r#""performative""# => performative = value.as_name().and_then(Performative::read),
                r#""sender""# => message.sender = value.read().unwrap_or_default(),
                r#""in_reply_to""# => message.in_reply_to = value.read(),
                r#""content""# => message.content = value,
                _ => {}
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
