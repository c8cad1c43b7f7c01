//! The witness and its monitor against a log whose operator signs anything.

#![allow(clippy::unwrap_used)]

mod evidence;
mod log;
mod monitor;
mod protocol;
