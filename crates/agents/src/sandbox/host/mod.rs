//! The host functions of the table in `abi`: the effects that each one notes, and its price.
//!
//! Nothing leaves while a module runs: its requests are limited and noted, and the caller gets them when the call has
//! ended. Of a failed call only the log lines remain. This module refuses to answer from anything but the agent's own
//! keys, its manifest, the clock and the system's randomness.

mod border;
mod requests;
mod storage;

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::mem;
use std::time::{Duration, Instant};

use bowline_wasm::{Arguments, Guest, Host, Span, Trap, Value};

use self::border::{Answer, Refusal, Stop, fill, read};
use super::abi::{self, Function, PRICES};
use super::{AgentKeys, Effects, Event, Identity, LogLevel, LogLine};
use crate::model::MessageId;

/// Bytes of a key, and of a name in the environment.
const KEY_BYTES_MAX: usize = 1_024;

/// Random bytes of one call.
const RANDOM_BYTES_MAX: u32 = 64 << 10;

/// Bytes of a log line, and of the text that ends a call. Longer ones are cut.
const LINE_BYTES_MAX: u32 = 4 << 10;

/// Log lines of one call: as many as an agent's log has.
pub(super) const LINES_MAX: usize = 1_000;

/// The kind of a call, which decides what the module may do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// A message, which it may reply to.
    Message,
    /// Its start, a timer or its end.
    Event,
    /// The export of its state, in which it may read only the time and the environment.
    Export,
}

/// The host of one agent's instance.
#[derive(Debug)]
pub(super) struct AgentHost {
    identity: Identity,
    /// Whether the module can handle a timer; otherwise it may set none.
    has_timers: bool,
    phase: Phase,
    keys: AgentKeys,
    effects: Effects,
    /// Bytes of the messages and tool calls that the call under way asked for.
    request_bytes: usize,
    host_calls: u32,
    line_rate: LineRate,
    /// Ids to reuse for the timers that the first call sets, by their order in that call.
    pub(super) timer_ids: BTreeMap<u16, u64>,
    /// What the IDs of the current call's timers and tool calls derive from; `None` for random ones.
    seed: Option<MessageId>,
}

impl AgentHost {
    pub(super) fn new(identity: Identity, has_timers: bool) -> Self {
        Self {
            identity,
            has_timers,
            phase: Phase::Event,
            keys: AgentKeys::default(),
            effects: Effects::default(),
            request_bytes: 0,
            host_calls: 0,
            timer_ids: BTreeMap::new(),
            seed: None,
            line_rate: LineRate { since: Instant::now(), lines: 0 },
        }
    }

    /// Makes the IDs of the next call repeatable.
    pub(super) fn seed_ids(&mut self, event: &Event<'_>) {
        self.seed = match event {
            Event::Message { message, .. } => message.seed(self.identity.id),
            Event::Timer(id) => Some(MessageId::of_timer(self.identity.id, *id)),
            Event::Shutdown => None,
        };
    }

    /// Begins a call. The host has the agent's keys until its end.
    pub(super) fn begin(&mut self, phase: Phase, keys: AgentKeys) {
        (self.phase, self.keys) = (phase, keys);
        (self.request_bytes, self.host_calls) = (0, 0);
    }

    /// Ends a call, and returns the keys, the effects, and the number of host calls.
    pub(super) fn end(&mut self, has_succeeded: bool) -> (AgentKeys, Effects, u32) {
        let mut keys = mem::take(&mut self.keys);
        let mut effects = mem::take(&mut self.effects);
        if has_succeeded {
            effects.keys = keys.settle();
        } else {
            keys.revert();
            let Effects { logs, logs_dropped, .. } = effects;
            effects = Effects { logs, logs_dropped, ..Effects::default() };
        }
        (keys, effects, self.host_calls)
    }

    /// Adds a line to the agent's log. A line beyond the limit is only counted, and the answer is false.
    pub(super) fn log(&mut self, level: LogLevel, text: impl Into<String>) -> bool {
        let is_admitted = self.line_rate.admits(self.identity.manifest.resources.log_lines)
            && self.effects.logs.len() < LINES_MAX;
        if is_admitted {
            self.effects.logs.push(LogLine { level, text: text.into() });
        } else {
            self.effects.logs_dropped = self.effects.logs_dropped.saturating_add(1);
        }
        is_admitted
    }

    /// Logs a line of any length, truncating it.
    pub(super) fn log_truncated(&mut self, level: LogLevel, text: &str) {
        self.log(level, &text[..text.floor_char_boundary(LINE_BYTES_MAX as usize)]);
    }

    fn answer(&mut self, function: Function, arguments: Arguments<'_>, guest: &mut Guest<'_>) -> Answer {
        if !self.allows(function) {
            return Err(Refusal::NotAllowed.into());
        }
        match function {
            Function::Send => self.send(guest, arguments.span(0)?, false),
            Function::Reply => self.send(guest, arguments.span(0)?, true),
            Function::TimerSet => self.set_timer(arguments.i64(0)?),
            Function::TimerCancel => self.cancel_timer(arguments.i64(0)?),
            Function::ToolCall => self.call_tool(guest, arguments.span(0)?, arguments.span(2)?),
            Function::Store => self.store(guest, arguments.span(0)?, arguments.span(2)?),
            Function::Load => self.load(guest, arguments.span(0)?, arguments.span(2)?),
            Function::Delete => self.delete(guest, arguments.span(0)?),
            Function::List => self.list(guest, arguments.span(0)?, arguments.span(2)?),
            Function::Now => Ok(self.identity.clock.now().micros()),
            Function::Random => randomize(guest, arguments.span(0)?),
            Function::Log => self.log_text(guest, arguments.i32(0)?, arguments.span(1)?),
            Function::Environment => self.environment(guest, arguments.span(0)?, arguments.span(2)?),
            Function::Abort => Err(Trap::Abort(line(guest, arguments.span(0)?)?).into()),
        }
    }

    fn allows(&self, function: Function) -> bool {
        match function {
            Function::Now | Function::Random | Function::Environment | Function::Abort => true,
            Function::Reply => self.phase == Phase::Message,
            _ => self.phase != Phase::Export,
        }
    }

    fn log_text(&mut self, guest: &mut Guest<'_>, level: i32, text: Span) -> Answer {
        let level = match level {
            0 => LogLevel::Debug,
            1 => LogLevel::Info,
            2 => LogLevel::Warn,
            3 => LogLevel::Error,
            _ => return Err(Refusal::Invalid.into()),
        };
        let text = line(guest, text)?;
        if self.log(level, text) { Ok(0) } else { Err(Refusal::LimitReached.into()) }
    }

    fn environment(&self, guest: &mut Guest<'_>, name: Span, buffer: Span) -> Answer {
        let Identity { id, name: agent, tenant_id, manifest, .. } = &self.identity;
        let name = str::from_utf8(read(guest, name, KEY_BYTES_MAX)?).map_err(|_| Refusal::NotFound)?;
        let value: Cow<'_, str> = match name {
            "CAXTON_AGENT_ID" => Cow::Owned(id.to_string()),
            "CAXTON_AGENT_NAME" => Cow::Borrowed(agent.as_str()),
            "CAXTON_TENANT_ID" => Cow::Owned(tenant_id.to_string()),
            name => Cow::Borrowed(manifest.environment.get(name).ok_or(Refusal::NotFound)?.as_str()),
        };
        fill(guest, value.as_bytes(), buffer)
    }
}

impl Host for AgentHost {
    fn call(
        &mut self,
        function: usize,
        arguments: &[Value],
        guest: &mut Guest<'_>,
    ) -> Result<Option<Value>, Trap> {
        let Some(function) = abi::function(function) else {
            return Err(Trap::Host(format!("the engine called unknown function {function}")));
        };
        self.host_calls = self.host_calls.saturating_add(1);
        let number = match self.answer(function, Arguments(arguments), guest) {
            Ok(number) => number,
            Err(Stop::Refused(refusal)) => refusal as i64,
            Err(Stop::Trapped(trap)) => return Err(trap),
        };
        Ok(Some(match function {
            Function::Now | Function::TimerSet => Value::I64(number),
            _ => Value::I32(i32::try_from(number).unwrap_or(i32::MAX)),
        }))
    }
}

/// Lines that an agent wrote in the present second.
#[derive(Debug)]
struct LineRate {
    since: Instant,
    lines: u32,
}

impl LineRate {
    fn admits(&mut self, lines_max: u32) -> bool {
        let now = Instant::now();
        if now.saturating_duration_since(self.since) >= Duration::from_secs(1) {
            *self = Self { since: now, lines: 0 };
        }
        self.lines = self.lines.saturating_add(1);
        self.lines <= lines_max
    }
}

/// A text for people: cut if it is too long, and always valid UTF-8.
fn line(guest: &mut Guest<'_>, text: Span) -> Result<String, Stop> {
    let text = Span { length: text.length.min(LINE_BYTES_MAX), ..text };
    read(guest, text, LINE_BYTES_MAX as usize).map(|bytes| String::from_utf8_lossy(bytes).into_owned())
}

fn randomize(guest: &mut Guest<'_>, buffer: Span) -> Answer {
    if buffer.length > RANDOM_BYTES_MAX {
        return Err(Refusal::TooLarge.into());
    }
    // The system makes random bytes about as fast as it hashes.
    guest.charge(PRICES.hash_byte.saturating_mul(buffer.length.into()))?;
    let mut bytes = vec![0; buffer.length as usize];
    getrandom::fill(&mut bytes).map_err(no_randomness)?;
    fill(guest, &bytes, buffer)
}

fn no_randomness(error: getrandom::Error) -> Trap {
    Trap::Host(format!("cannot generate random bytes: {error}"))
}
