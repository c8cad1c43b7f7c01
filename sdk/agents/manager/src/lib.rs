//! Gives work to the cheapest of those who offer it: the initiator of a contract net.
//!
//! A request `{"capability":"deliver","content":…,"within_ms":500}` becomes a call for proposals to all agents with
//! the capability. The lowest `cost` that came in time is accepted, and its bidder gets the content again. The others
//! are rejected, and the result goes to whom asked. The task is under keys and the end of its time is a timer, so a
//! restart of the node changes nothing.
#![no_std]

use core::fmt::Display;

use caxton::{
    agent, object, storage, timer, Agent, Asker, Draft, Json, Message, Outcome, Performative, Text,
};

const PROPOSALS_WITHIN_MS: i64 = 500;
const RESULT_WITHIN_MS: u32 = 60_000;

struct Manager;

impl Agent for Manager {
    const NEW: Self = Manager;

    fn handle(&mut self, message: &Message) -> Outcome {
        match (message.performative, &message.in_reply_to) {
            (Performative::Request, _) => call(message),
            (Performative::Propose, Some(task)) => compare(message, task),
            (Performative::Inform | Performative::Failure, Some(award)) => conclude(message, award),
            _ => Ok(()),
        }
    }

    fn timer(&mut self, id: i64) -> Outcome {
        storage::take::<Text>(&key("timer", id)).map_or(Ok(()), |task| award(&task))
    }
}

/// Under `task/ID` is who asked while proposals are taken, and under `award/ID` afterwards. `work/ID` has the content.
/// `cost/ID` and `bidder/ID` are those of the best proposal so far, and `timer/TIMER` has the task whose time is over
/// then.
fn key(kind: &str, of: impl Display) -> Text {
    Text::from(format_args!("{}/{}", kind, of))
}

fn call(message: &Message) -> Outcome {
    let capability: Text = match message.content.field("capability") {
        Some(capability) => capability,
        None => {
            return message
                .reply(Performative::NotUnderstood, &object! { problem: "`capability` is missing" })
        }
    };
    let task = message.id;
    let end = timer::set(message.content.field("within_ms").unwrap_or(PROPOSALS_WITHIN_MS))?;
    storage::set(&key("timer", end), &task)?;
    storage::set(&key("task", task), &message.asker())?;
    let work = message.content.get("content");
    storage::set(&key("work", task), &work)?;
    let call = Draft::to_all(&capability, Performative::Cfp).with("protocol", &"contract-net");
    call.with("reply_with", &task).content(&work).send()
}

fn compare(message: &Message, task: &str) -> Outcome {
    let is_open = storage::get::<Asker>(&key("task", task)).is_some();
    let best = storage::get(&key("cost", task)).unwrap_or(u64::MAX);
    let cost = match message.content.field::<u64>("cost") {
        Some(cost) if is_open && cost < best => cost,
        _ => return message.reply(Performative::RejectProposal, &()),
    };
    if let Some(loser) = storage::get::<Asker>(&key("bidder", task)) {
        loser.answer(Performative::RejectProposal).send()?;
    }
    storage::set(&key("cost", task), &cost)?;
    storage::set(&key("bidder", task), &message.asker())
}

fn award(task: &str) -> Outcome {
    let asker: Asker = match storage::take(&key("task", task)) {
        Some(asker) => asker,
        None => return Ok(()),
    };
    storage::delete(&key("cost", task));
    let work = storage::load(&key("work", task)).unwrap_or_default();
    storage::delete(&key("work", task));
    let winner: Asker = match storage::take(&key("bidder", task)) {
        Some(winner) => winner,
        None => {
            let content = object! { problem: "no proposal came in time" };
            return asker.answer(Performative::Failure).content(&content).send();
        }
    };
    let award = key("award", task);
    storage::set(&award, &asker)?;
    let work = core::str::from_utf8(work.as_bytes()).map_or(Json::NULL, Json::of);
    let acceptance = winner.answer(Performative::AcceptProposal).with("reply_with", &award);
    acceptance.content(&work).within_ms(RESULT_WITHIN_MS).send()
}

fn conclude(message: &Message, award: &str) -> Outcome {
    match storage::take::<Asker>(award) {
        Some(asker) => {
            let result = object! { agent: message.sender, result: message.content };
            asker.answer(message.performative).content(&result).send()
        }
        // A failure of one that was asked for a proposal.
        None => Ok(()),
    }
}

agent!(Manager);
