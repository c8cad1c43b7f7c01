//! Fails as it is told, and works otherwise: what supervision and dead letters are tried out with.
//!
//! `{"how":"panic"}` and `{"how":"loop"}` end the instance, `{"how":"error"}` only the call. With the variable
//! `CRASH` in its manifest it does not even start.
#![no_std]

use caxton::{agent, context, Agent, Error, Message, Outcome, Text};

struct Crasher;

impl Agent for Crasher {
    const NEW: Self = Crasher;

    fn start(&mut self) -> Outcome {
        assert!(context::environment("CRASH").is_none(), "the crasher is told not to start");
        Ok(())
    }

    fn handle(&mut self, message: &Message) -> Outcome {
        match message.content.field::<Text>("how").as_deref() {
            Some("panic") => panic!("the crasher is told to panic"),
            Some("loop") => loop {},
            Some("error") => Err(Error::Failed),
            _ => message.answer(&message.content),
        }
    }
}

agent!(Crasher);
