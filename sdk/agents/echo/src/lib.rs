//! Answers each message with its content: the smallest agent.
//!
//! A message that wants no answer gets none, so two of these never talk for ever.
#![no_std]

use caxton::{agent, Agent, Message, Outcome};

struct Echo;

impl Agent for Echo {
    const NEW: Self = Echo;

    fn handle(&mut self, message: &Message) -> Outcome {
        message.answer(&message.content)
    }
}

agent!(Echo);
