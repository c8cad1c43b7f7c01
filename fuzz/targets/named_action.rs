//! Named actions: a definition, a caller and a call's arguments, on one line each.
//!
//! Only listed callers are permitted, and neither storing the definition nor signing the arguments changes a decision.
#![no_main]

libfuzzer_sys::fuzz_target!(|text: &str| {
    bowline_actions::fuzzing::check(text);
});
