//! A hostile contract that never ends. Gas must stop it, and its call must cost all of it.
//!
//! `run` does nothing for ever, `run_host` asks the host for ever.
#![no_std]

use accumen::{export, gas};

export! {
    /// The shortest loop that there is.
    fn run() {
        loop {}
    }

    /// Each turn is a call of the host.
    fn run_host() {
        loop {
            gas::remaining();
        }
    }
}
