//! What a contract of an Accumen chain is written with.
//!
//! [`export!`] makes functions that transactions and other contracts call. Their arguments come from the call's input, a JSON
//! object, and what they return becomes its answer. [`storage`] keeps values between calls, [`context`] says who calls and in which
//! block, [`event`] reports, [`call`] reaches other contracts, [`bridge`] the outside ledger.
//!
//! A contract has an instance of its own for each call, so memory is never freed and texts live as long as the call: they are
//! `&'static str`. A failure takes back everything that the call did: [`abort!`], [`ensure!`] and panics end in one. There is no
//! clock but the block's and no randomness, because every node must come to the same result.
//!
//! The `alloc` feature adds `String` and `Vec`. The `std` feature also adds floats, serde types and the mock host in `testing`.
//!
//! ```text
//! #![no_std]
//! use accumen::{event, export, object, storage::Item};
//!
//! const COUNT: Item<u64> = Item::new("count");
//!
//! export! {
//!     fn increment(amount: u64) -> u64 {
//!         let count = COUNT.get().unwrap_or(0) + amount;
//!         COUNT.set(&count);
//!         event("Incremented", &object! { amount, count });
//!         count
//!     }
//! }
//! ```
#![cfg_attr(not(feature = "std"), no_std)]
#![warn(missing_docs)]

#[cfg(not(any(target_arch = "wasm32", feature = "std")))]
compile_error!(
    "a contract runs as WebAssembly only: compile it with `--target wasm32v1-none`, or enable `std`"
);

#[cfg(feature = "alloc")]
extern crate alloc;

pub mod bridge;
pub mod call;
pub mod context;
pub mod crypto;
mod exports;
mod failure;
pub mod gas;
#[cfg(target_arch = "wasm32")]
mod heap;
#[cfg(target_arch = "wasm32")]
mod host;
pub mod json;
pub mod log;
mod memory;
mod party;
mod report;
pub mod storage;
#[cfg(all(feature = "std", not(target_arch = "wasm32")))]
pub mod testing;
pub mod tokens;

pub use call::call;
#[doc(hidden)]
pub use exports::{answer, argument, arguments};
pub use failure::abort;
#[cfg(feature = "std")]
pub use json::Serde;
pub use memory::Buffer;
pub use party::{Pair, Party};
pub use report::event;
#[cfg(all(feature = "std", not(target_arch = "wasm32")))]
use testing::{host, host as heap};
