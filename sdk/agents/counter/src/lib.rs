//! Counts twice: in the memory of its instance, and under a key.
//!
//! A request `{"add":2}` adds to both, and so does one without `add`, by 1. `query-ref` only asks. The answer
//! `{"count":2,"total":2}` has both: after a failure `count` begins anew and `total` does not. New versions and
//! restarts of the node take both along.
#![no_std]

use caxton::json::{Json, ToJson};
use caxton::{agent, object, storage, Agent, Buffer, Error, Message, Outcome, Performative, State};

struct Counter {
    count: u64,
}

impl Agent for Counter {
    const NEW: Self = Counter { count: 0 };

    fn handle(&mut self, message: &Message) -> Outcome {
        let mut total: u64 = storage::get("total").unwrap_or(0);
        if message.performative != Performative::QueryRef {
            let added: u64 = message.content.field("add").unwrap_or(1);
            self.count += added;
            total += added;
            storage::set("total", &total)?;
        }
        message.answer(&object! { count: self.count, total })
    }
}

impl State for Counter {
    fn export(&self, out: &mut Buffer) {
        self.count.write_json(out);
    }

    fn import(&mut self, state: &[u8]) -> Outcome {
        let count = core::str::from_utf8(state).ok().and_then(|state| Json::of(state).read());
        self.count = count.ok_or(Error::Invalid)?;
        Ok(())
    }
}

agent!(Counter with state);
