//! Sends messages on, and their answers back: `{"to":"echo","content":…}`.
//!
//! Without `to` the next agent is that of the variable `TO` in the manifest, and the whole content goes on. A ring of
//! such relays is cut by the node, which ends chains of causes that are too long.
#![no_std]

use caxton::{
    agent, context, object, storage, Agent, Asker, Draft, Json, Message, Outcome, Performative, Text,
};

struct Relay;

impl Agent for Relay {
    const NEW: Self = Relay;

    fn handle(&mut self, message: &Message) -> Outcome {
        if let Some(key) = &message.in_reply_to {
            return match storage::take::<Asker>(key) {
                Some(asker) => asker.answer(message.performative).content(&message.content).send(),
                None => Ok(()),
            };
        }
        match next(message) {
            Some((receiver, content)) => send_on(message, &receiver, content),
            None if message.performative.wants_reply() => {
                message.reply(Performative::NotUnderstood, &object! { problem: "`to` is missing" })
            }
            None => Ok(()),
        }
    }
}

fn next<'a>(message: &Message<'a>) -> Option<(Text, Json<'a>)> {
    match message.content.field("to") {
        Some(receiver) => Some((receiver, message.content.get("content").unwrap_or(Json::NULL))),
        None => context::environment("TO").map(|receiver| (receiver, message.content)),
    }
}

fn send_on(message: &Message, receiver: &str, content: Json) -> Outcome {
    if message.performative.wants_reply() {
        storage::set(message.id, &message.asker())?;
    }
    Draft::to(receiver, message.performative).with("reply_with", &message.id).content(&content).send()
}

agent!(Relay);
