//! What an agent of a Bowline node is written with.
//!
//! [`Agent`] has a function for each thing that can happen, and [`agent!`] makes a module of it. [`Message`] is what
//! comes, [`Draft`] what is sent, [`storage`] keeps values under keys, [`timer`] wakes the agent later, [`tool`]
//! calls what the manifest allows, and [`context`] has the clock, chance and the manifest's variables.
//!
//! An agent is one instance with a memory of its own, and handles one call after the other. What a call sends, stores
//! and sets happens when the call has succeeded, all of it or nothing. An [`Error`] takes it back and keeps the
//! instance; a panic takes it back, and the agent starts anew. There are no floats. With Rust 1.68 or newer the crate
//! `alloc` works, too: the memory is freed as usual.
//!
//! ```text
//! #![no_std]
//! use caxton::{agent, Agent, Message, Outcome};
//!
//! struct Echo;
//!
//! impl Agent for Echo {
//!     const NEW: Self = Echo;
//!
//!     fn handle(&mut self, message: &Message) -> Outcome {
//!         message.answer(&message.content)
//!     }
//! }
//!
//! agent!(Echo);
//! ```
#![no_std]
#![warn(missing_docs)]

#[cfg(not(target_arch = "wasm32"))]
compile_error!("an agent runs as WebAssembly only: compile it with `--target wasm32v1-none`");

mod buffer;
pub mod context;
mod draft;
mod failure;
mod heap;
mod host;
pub mod json;
pub mod log;
mod message;
mod module;
mod performative;
pub mod storage;
pub mod timer;
pub mod tool;

pub use buffer::{Buffer, Text};
pub use draft::Draft;
pub use failure::{Error, Outcome};
pub use json::Json;
pub use message::{Asker, Message};
#[doc(hidden)]
pub use module::{room, Kept};
pub use module::{Agent, State};
pub use performative::Performative;
