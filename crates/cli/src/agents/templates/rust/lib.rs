//! The agent `{{name}}`: greets whom it is told to greet, and counts how often it did.
#![no_std]

use caxton::{agent, log, object, storage, Agent, Message, Outcome, Text};

struct Greeter;

impl Agent for Greeter {
    const NEW: Self = Greeter;

    fn handle(&mut self, message: &Message) -> Outcome {
        let name: Text = message.content.field("name").unwrap_or_else(|| "world".into());
        let greetings = storage::get("greetings").unwrap_or(0_u64) + 1;
        storage::set("greetings", &greetings)?;
        log::info(format_args!("greeting {} is for {}", greetings, message.sender));
        message.answer(&object! { hello: name, greetings })
    }
}

agent!(Greeter);
