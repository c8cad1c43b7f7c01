//! Frames of the cluster protocol and records of its log.
//!
//! No input may panic a decoder, and whatever is accepted must survive another round trip.
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| assert!(bowline_cluster::check_decoders(bytes)));
