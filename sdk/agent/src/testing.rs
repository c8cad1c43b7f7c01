//! Runs an agent natively under `cargo test`, against an in-memory host.
//!
//! A failed call changes no keys, as on a node. The manifest and its limits are not enforced: `bowline agent test`
//! runs the real module in the real sandbox.

pub(crate) mod host;

use std::collections::BTreeMap;

use serde_json::{json, Value};

use crate::{Agent, Error, Message, Outcome};

/// An agent and its surroundings.
pub struct Harness<A> {
    /// The agent. Call `run(A::start)` if it has startup code.
    pub agent: A,
    /// What the agent can read from its host.
    pub world: World,
}

/// The host's data, which a test may read and change between calls.
#[derive(Clone, Debug, Default)]
pub struct World {
    /// The agent's keys.
    pub keys: BTreeMap<String, Vec<u8>>,
    /// The manifest's variables.
    pub environment: BTreeMap<String, String>,
    /// The clock, in microseconds since 1970.
    pub now_us: i64,
    last_id: i64,
}

/// What a successful call did.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Effects {
    /// Messages and replies.
    pub sent: Vec<Value>,
    /// Tool calls, each with `id`, `tool` and `arguments`.
    pub tool_calls: Vec<Value>,
    /// The id and the delay in milliseconds of each new timer.
    pub timers: Vec<(i64, i64)>,
    /// The ids of cancelled timers.
    pub cancelled_timers: Vec<i64>,
    /// Log lines. They are printed too.
    pub log: Vec<String>,
}

impl<A: Agent> Harness<A> {
    /// A new agent without keys.
    pub fn new() -> Self {
        Self { agent: A::NEW, world: World::default() }
    }

    /// Delivers a client's request.
    pub fn request(&mut self, content: Value) -> Result<Effects, Error> {
        self.deliver(json!({ "sender": "client:test", "performative": "request" }), content)
    }

    /// Delivers the result for an entry of [`Effects::tool_calls`].
    pub fn tool_result(&mut self, call: &Value, result: Value) -> Result<Effects, Error> {
        let sender = format!("tool:{}", call["tool"].as_str().ok_or(Error::Invalid)?);
        self.deliver(json!({ "sender": sender, "performative": "inform", "in_reply_to": call["id"] }), result)
    }

    /// Delivers any message. `fields` needs `sender` and `performative`.
    pub fn deliver(&mut self, mut fields: Value, content: Value) -> Result<Effects, Error> {
        let members = fields.as_object_mut().ok_or(Error::Invalid)?;
        members.entry("message_id").or_insert(format!("message-{}", self.world.next_id()).into());
        members.entry("conversation_id").or_insert("test".into());
        // The content must be the last member.
        let head = fields.to_string();
        let text = format!(r#"{},"content":{content}}}"#, &head[..head.len() - 1]);
        self.run(|agent| agent.handle(&Message::read(&text)?))
    }

    /// Makes any call, such as `run(|agent| agent.timer(id))`.
    pub fn run(&mut self, call: impl FnOnce(&mut A) -> Outcome) -> Result<Effects, Error> {
        host::with(|world, effects| (*world, *effects) = (self.world.clone(), Effects::default()));
        call(&mut self.agent)?;
        Ok(host::with(|world, effects| {
            self.world = std::mem::take(world);
            std::mem::take(effects)
        }))
    }
}

impl<A: Agent> Default for Harness<A> {
    fn default() -> Self {
        Self::new()
    }
}

impl World {
    fn next_id(&mut self) -> i64 {
        self.last_id += 1;
        self.last_id
    }
}
