//! A message that is sent once the call has succeeded.
//!
//! Nothing is checked here: the host refuses a draft that breaks the format, and what can't be delivered comes back
//! as a `failure`.

use crate::context;
use crate::failure::Outcome;
use crate::host;
use crate::json::{Object, ToJson};
use crate::performative::Performative;
use crate::timer;

/// Bytes that most drafts stay within.
const ROOM: usize = 512;

/// A message as its sender writes it.
#[must_use = "a draft goes nowhere before `send`"]
pub struct Draft {
    fields: Object,
    is_reply: bool,
}

impl Draft {
    /// A message to an agent by its name or id, or to whom a message's `sender` names.
    pub fn to(receiver: &str, performative: Performative) -> Self {
        Self::new(performative, false).known(b"\"to\":", &receiver)
    }

    /// A message to the best of the agents that can do this.
    pub fn to_one(capability: &str, performative: Performative) -> Self {
        Self::new(performative, false).known(b"\"capability\":", &capability)
    }

    /// A message to all agents that can do this.
    pub fn to_all(capability: &str, performative: Performative) -> Self {
        Self::to_one(capability, performative).known(b"\"selection\":", &"broadcast")
    }

    /// An answer to the sender of the message that this call handles.
    pub fn reply(performative: Performative) -> Self {
        Self::new(performative, true)
    }

    fn new(performative: Performative, is_reply: bool) -> Self {
        let draft = Self { fields: Object::with_room(ROOM), is_reply };
        draft.known(b"\"performative\":", &performative.as_str())
    }

    /// What it says; `null` without it.
    pub fn content(self, content: &dyn ToJson) -> Self {
        self.known(b"\"content\":", content)
    }

    /// The message is on the disk before anything that this call does is seen, and has its effects once, whatever
    /// dies.
    pub fn exactly_once(self) -> Self {
        self.known(b"\"delivery\":", &"exactly_once")
    }

    /// Without an answer in this time a `failure` comes.
    pub fn within_ms(self, milliseconds: u32) -> Self {
        let time = context::now_us() + i64::from(milliseconds) * 1_000;
        self.known(b"\"reply_by\":", &timer::rfc3339(time))
    }

    /// Any other field, such as `reply_with`, which an answer names in `in_reply_to`. Each field may be set once.
    pub fn with(mut self, field: &str, value: &dyn ToJson) -> Self {
        self.fields.field(field, value);
        self
    }

    #[inline(always)]
    fn known(mut self, name: &[u8], value: &dyn ToJson) -> Self {
        self.fields.known_field(name, value);
        self
    }

    /// Sends it, when the call has succeeded.
    pub fn send(self) -> Outcome {
        let text = self.fields.close();
        if self.is_reply {
            host::reply(text.as_bytes())
        } else {
            host::send(text.as_bytes())
        }
    }
}
