//! WebAssembly that gives the same result, the same gas and the same trap on every machine.
//!
//! A module is audited ([`audit()`]), gets instructions that count gas and call depth ([`meter()`]), and is then compiled
//! ([`Engine`]). Gas is counted by the module itself, so no engine, version or processor has a say in it: `bowline-wasm-oracle`
//! executes the same bytes on a second engine, and the tests compare both. A host hands its functions in as an [`Abi`] and
//! answers calls of guests as a [`Host`].
//!
//! This crate knows no contract, no agent and no state. It refuses threads, vectors, and every import that is not the
//! host's. Floating point depends on the version of the [`Rules`].

mod abi;
mod audit;
mod engine;
mod guest;
mod limits;
mod meter;
mod rules;
mod schedule;
mod session;
mod symbols;
mod ticker;
mod trap;

pub use abi::{Abi, Arguments, HostFunction, Span, Value, ValueType};
pub use audit::{AuditCode, AuditError, Audited, ExportedFunction, admit, audit, audit_under};
pub use engine::{
    CacheFigures, CallOutcome, Engine, EngineError, EngineSettings, Instance, Module, ModuleError, Outcome,
};
pub use guest::{Guest, Host};
pub use limits::Limits;
pub use meter::meter;
pub use rules::{Rules, SignatureRule};
pub use schedule::Schedule;
pub use symbols::Symbols;
pub use ticker::{Ticker, TickerGuard, TickerSettings};
pub use trap::Trap;

/// What another engine needs to execute metered modules exactly as [`Engine`] does.
pub mod backend {
    pub use crate::meter::{DEPTH, GAS, MEMORY, START};
    pub use crate::session::{Counters, Session, Stopped, counter, used};
}

/// For hosts that also run unaudited, nondeterministic code on a Wasmtime engine of their own.
pub mod embedding {
    pub use crate::engine::{BACKTRACE_FRAMES_MAX, backtrace_lines, trap_of};
    #[cfg(feature = "components")]
    pub use crate::engine::{CodeCache, CompiledCode};
}
