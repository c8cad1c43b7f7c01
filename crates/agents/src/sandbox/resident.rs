//! An agent's live instance: how an event becomes calls of the module's functions, within one budget of gas and time.
//!
//! The agent's keys are with the instance during a call only. After a trap an instance can't be called again, and its
//! owner makes another one. This file refuses to retry.

use std::mem;
use std::time::{Duration, Instant};

use bowline_wasm::{Instance, Trap, Value};

use super::abi::{ALLOC, EXPORT_STATE, HANDLE_MESSAGE, HANDLE_TIMER, IMPORT_STATE, INIT, SHUTDOWN};
use super::engine::AgentModule;
use super::envelope;
use super::host::{AgentHost, Phase};
use super::ticker::ticks_in;
use super::{AgentKeys, CallFailure, CallReport, Effects, Event, Identity, LogLevel};
use crate::model::{CALL_MS_MAX, Resources};

/// Bytes of the buffer into which a module writes a pointer and a length.
const SPAN_BYTES: u32 = 8;

/// Less gas than this takes microseconds, which no tick shows, so the clock is not read for it.
const TIMELESS_GAS: u64 = 1_000;

/// A live instance of an agent's module.
#[derive(Debug)]
pub(crate) struct Resident {
    module: AgentModule,
    live: Live,
}

impl Resident {
    /// Makes an instance: calls its start function, `agent_init`, and `import_state` if there is a former state, all in
    /// one budget. After a failure there is no instance.
    pub(crate) fn start(
        module: &AgentModule,
        identity: &Identity,
        keys: &mut AgentKeys,
        state: Option<&[u8]>,
    ) -> (CallReport, Option<Self>) {
        let _running = module.ticker.running();
        let resources = &identity.manifest.resources;
        let mut budget = CallBudget::new(resources);
        let host = AgentHost::new(identity.clone(), module.exports(HANDLE_TIMER));
        let memory_bytes_max = usize::try_from(resources.memory_mib << 20).unwrap_or(usize::MAX);
        let made = module.module.limited_instance(host, budget.ticks(), budget.gas, memory_bytes_max);
        let instance = match made {
            Ok(instance) => instance,
            Err(trap) => {
                if trap == Trap::OutOfGas {
                    budget.gas = 0;
                }
                return (budget.report(Err(trap.into()), Effects::default(), 0), None);
            }
        };
        budget.spend(instance.gas_used());
        let mut live = Live { instance, resources: resources.clone(), is_broken: false };
        let report = live.run(Phase::Event, keys, budget, |live, budget| live.begin(module, state, budget));
        let resident = report.result.is_ok().then(|| Self { module: module.clone(), live });
        (report, resident)
    }

    /// Calls the module for an event. If the call fails, the keys are as before. An event for which the module has no
    /// function is a success.
    pub(crate) fn call(&mut self, event: Event<'_>, keys: &mut AgentKeys) -> CallReport {
        let Self { module, live } = self;
        let _running = module.ticker.running();
        let budget = CallBudget::new(&live.resources);
        match event {
            Event::Message { message, sender, deployment_version } => {
                live.run(Phase::Message, keys, budget, |live, budget| {
                    let head = envelope::head(message, sender, deployment_version)?;
                    let text = [head.as_slice(), message.content.as_str().as_bytes(), envelope::END];
                    let arguments = live.pass(&text, budget)?;
                    live.ask(HANDLE_MESSAGE, &arguments, budget)
                })
            }
            Event::Timer(id) => live.run(Phase::Event, keys, budget, |live, budget| {
                if module.exports(HANDLE_TIMER) {
                    return live.ask(HANDLE_TIMER, &[Value::I64(id.cast_signed())], budget);
                }
                // A former version has set the timer.
                let problem =
                    format!("timer {id} is due, and the module exports no function `{HANDLE_TIMER}`");
                live.instance.host().log(LogLevel::Warn, problem);
                Ok(())
            }),
            Event::Shutdown => live.run(Phase::Event, keys, budget, |live, budget| {
                if module.exports(SHUTDOWN) { live.ask(SHUTDOWN, &[], budget) } else { Ok(()) }
            }),
        }
    }

    /// The agent's state for the next instance; `None` if the module does not export `export_state`.
    pub(crate) fn export_state(&mut self) -> Result<Option<Vec<u8>>, CallFailure> {
        let Self { module, live } = self;
        if !module.exports(EXPORT_STATE) {
            return Ok(None);
        }
        let _running = module.ticker.running();
        let budget = CallBudget::new(&live.resources);
        let mut state = Vec::new();
        let report = live.run(Phase::Export, &mut AgentKeys::default(), budget, |live, budget| {
            state = live.export(budget)?;
            Ok(())
        });
        report.result.map(|()| Some(state))
    }

    /// Bytes of the instance's memory. Untouched pages use no memory of the machine.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.live.instance.memory_bytes() as u64
    }

    /// Whether a call has trapped, so that the instance can't be called again.
    pub(crate) fn is_broken(&self) -> bool {
        self.live.is_broken
    }
}

/// The instance, apart from the other parts that its calls need.
#[derive(Debug)]
struct Live {
    instance: Instance<AgentHost>,
    resources: Resources,
    is_broken: bool,
}

impl Live {
    /// Lends the keys to the host while `act` calls the module, and collects the effects.
    fn run(
        &mut self,
        phase: Phase,
        keys: &mut AgentKeys,
        mut budget: CallBudget,
        act: impl FnOnce(&mut Self, &mut CallBudget) -> Result<(), CallFailure>,
    ) -> CallReport {
        // Two versions of an agent may work with the same keys, each under its own manifest.
        keys.allow(self.resources.storage_kib.saturating_mul(1 << 10));
        self.instance.host().begin(phase, mem::take(keys));
        let result = act(self, &mut budget);
        let (returned, effects, host_calls) = self.instance.host().end(result.is_ok());
        *keys = returned;
        self.is_broken |= matches!(result, Err(CallFailure::Trap(_)));
        budget.report(result, effects, host_calls)
    }

    fn begin(
        &mut self,
        module: &AgentModule,
        state: Option<&[u8]>,
        budget: &mut CallBudget,
    ) -> Result<(), CallFailure> {
        if module.exports(INIT) {
            self.ask(INIT, &[], budget)?;
        }
        let Some(state) = state else { return Ok(()) };
        if !module.exports(IMPORT_STATE) {
            let problem =
                format!("the former state is dropped: the module exports no function `{IMPORT_STATE}`");
            self.instance.host().log(LogLevel::Warn, problem);
            return Ok(());
        }
        let arguments = self.pass(&[state], budget)?;
        self.ask(IMPORT_STATE, &arguments, budget)
    }

    fn export(&mut self, budget: &mut CallBudget) -> Result<Vec<u8>, CallFailure> {
        let place = self.allocate(SPAN_BYTES, budget)?;
        self.ask(EXPORT_STATE, &[Value::I32(place.cast_signed())], budget)?;
        let (pointer, length) = (self.word(place)?, self.word(place.saturating_add(4))?);
        Ok(self.instance.read(pointer, length)?)
    }

    fn word(&self, place: u32) -> Result<u32, Trap> {
        let bytes = self.instance.read(place, 4)?;
        bytes.try_into().map(u32::from_le_bytes).map_err(|_| Trap::BadPointer)
    }

    /// Copies pieces of bytes, one after the other, into memory that the module allocates. Returns its address and
    /// length.
    fn pass(&mut self, pieces: &[&[u8]], budget: &mut CallBudget) -> Result<[Value; 2], CallFailure> {
        let length = pieces.iter().map(|piece| piece.len()).sum::<usize>();
        let length = i32::try_from(length).map_err(|_| Trap::Memory)?;
        let place = self.allocate(length.cast_unsigned(), budget)?;
        let mut at = place;
        for piece in pieces {
            self.instance.write(at, piece)?;
            // All pieces together have fewer than 2^31 bytes, and a memory is far smaller than that.
            at = at.saturating_add(piece.len() as u32);
        }
        Ok([Value::I32(place.cast_signed()), Value::I32(length)])
    }

    fn allocate(&mut self, length: u32, budget: &mut CallBudget) -> Result<u32, CallFailure> {
        match self.invoke(ALLOC, &[Value::I32(length.cast_signed())], budget)? {
            0 => Err(Trap::Memory.into()),
            place => Ok(place.cast_unsigned()),
        }
    }

    /// Calls a function whose answer is 0 for success, or an error code.
    fn ask(&mut self, export: &str, arguments: &[Value], budget: &mut CallBudget) -> Result<(), CallFailure> {
        match self.invoke(export, arguments, budget)? {
            0 => Ok(()),
            code => Err(CallFailure::Refused(code)),
        }
    }

    fn invoke(&mut self, export: &str, arguments: &[Value], budget: &mut CallBudget) -> Result<i32, Trap> {
        let outcome = self.instance.call(export, arguments, budget.gas, Some(budget.ticks()));
        budget.spend(outcome.gas_used);
        match outcome.result? {
            Some(Value::I32(answer)) => Ok(answer),
            _ => Err(Trap::Host(format!("{export} answered with a value of another type"))),
        }
    }
}

/// The gas and the time of one event, for all function calls that it needs.
#[derive(Debug)]
struct CallBudget {
    gas_max: u64,
    gas: u64,
    time_max: Duration,
    began: Instant,
}

impl CallBudget {
    fn new(resources: &Resources) -> Self {
        // A manifest from before this limit may have more.
        let time_max = Duration::from_millis(resources.call_ms.min(CALL_MS_MAX));
        Self { gas_max: resources.gas, gas: resources.gas, time_max, began: Instant::now() }
    }

    fn spend(&mut self, gas: u64) {
        self.gas = self.gas.saturating_sub(gas);
    }

    /// Ticks until the deadline.
    fn ticks(&self) -> u64 {
        let spent =
            if self.gas_max - self.gas < TIMELESS_GAS { Duration::ZERO } else { self.began.elapsed() };
        ticks_in(self.time_max.saturating_sub(spent))
    }

    fn report(&self, result: Result<(), CallFailure>, effects: Effects, host_calls: u32) -> CallReport {
        CallReport {
            result,
            effects,
            gas_used: self.gas_max - self.gas,
            took: self.began.elapsed(),
            host_calls,
        }
    }
}
