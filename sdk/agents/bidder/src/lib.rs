//! Offers its work for a price: the contractor of a contract net.
//!
//! Its price is the variable `COST` of the manifest, or another random one from 1 to 100 each time. It refuses a call
//! for proposals whose `cost_max` is lower, and answers an accepted proposal with its result.
#![no_std]

use caxton::{agent, context, object, Agent, Message, Outcome, Performative};

struct Bidder;

impl Agent for Bidder {
    const NEW: Self = Bidder;

    fn handle(&mut self, message: &Message) -> Outcome {
        match message.performative {
            Performative::Cfp => {
                let cost = cost();
                let cost_max = message.content.field("cost_max").unwrap_or(u64::MAX);
                let performative = if cost > cost_max { Performative::Refuse } else { Performative::Propose };
                message.reply(performative, &object! { cost })
            }
            Performative::AcceptProposal => message.answer(&object! { done: true, task: message.content }),
            _ => Ok(()),
        }
    }
}

fn cost() -> u64 {
    let fixed = context::environment("COST").and_then(|cost| cost.parse().ok());
    fixed.unwrap_or_else(|| u64::from(context::random::<1>()[0]) % 100 + 1)
}

agent!(Bidder);
