//! Takes as long as it is told: `{"ms":250}`, or 10 ms.
//!
//! It is busy all the time, so it uses gas: a million or more for each millisecond. 100 ms may need more than a
//! manifest allows by itself.
#![no_std]

use caxton::{agent, context::now_us, object, Agent, Message, Outcome};

struct Slow;

impl Agent for Slow {
    const NEW: Self = Slow;

    fn handle(&mut self, message: &Message) -> Outcome {
        let ms: u32 = message.content.field("ms").unwrap_or(10);
        let end = now_us() + i64::from(ms) * 1_000;
        while now_us() < end {}
        message.answer(&object! { ms })
    }
}

agent!(Slow);
