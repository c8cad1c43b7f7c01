//! What an agent of a Bowline node is written with.
//!
//! [`Agent`] has a function for each thing that can happen, and [`agent!`] makes a module of it. [`Message`] is what
//! comes, [`Draft`] what is sent, [`storage`] keeps values under keys, [`timer`] wakes the agent later, [`tool`]
//! calls what the manifest allows, and [`context`] has the clock, chance and the manifest's variables.
//!
//! An agent is one instance with a memory of its own, and handles one call after the other. What a call sends, stores
//! and sets happens when the call has succeeded, all of it or nothing. An [`Error`] takes it back and keeps the
//! instance; a panic takes it back, and the agent starts anew. With Rust 1.68 or newer the crate
//! `alloc` works, too: the memory is freed as usual.
//!
//! The feature `std` adds the standard library, serde (`Json::parse`, `storage::parse`, `Serde`) and the module `testing`.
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
#![cfg_attr(not(feature = "std"), no_std)]
#![warn(missing_docs)]
// Native tests replace the host and the heap, which leaves parts of `buffer` unused.
#![cfg_attr(not(target_arch = "wasm32"), allow(dead_code, unused_unsafe))]

#[cfg(not(any(target_arch = "wasm32", feature = "std")))]
compile_error!(
    "an agent runs as WebAssembly only: compile it with `--target wasm32v1-none`, or enable `std`"
);

mod buffer;
pub mod context;
mod draft;
mod failure;
#[cfg(feature = "std")]
mod finite;
#[cfg(target_arch = "wasm32")]
mod heap;
#[cfg(target_arch = "wasm32")]
mod host;
pub mod json;
pub mod log;
mod message;
mod module;
mod performative;
#[cfg(feature = "std")]
mod serde_support;
pub mod storage;
#[cfg(all(feature = "std", not(target_arch = "wasm32")))]
pub mod testing;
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
#[cfg(feature = "std")]
pub use serde_support::Serde;
#[cfg(all(feature = "std", not(target_arch = "wasm32")))]
use testing::{host, host as heap};
