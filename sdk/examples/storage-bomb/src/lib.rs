//! A hostile contract that fills the chain's state for ever. Gas must stop it, and nothing of it may stay.
//!
//! `bytes` is the size of each value, 65,536 without it.
#![no_std]

use accumen::{export, storage, Buffer};

/// A piece of a value.
const PIECE: [u8; 256] = [0xff; 256];

export! {
    /// Writes one value after the other, each under a new key.
    fn run(bytes: Option<u32>) {
        let bytes = bytes.unwrap_or(65_536) as usize;
        let mut value = Buffer::new();
        while value.as_bytes().len() < bytes {
            value.push(&PIECE);
        }
        let value = &value.into_bytes()[..bytes];
        for key in 0_u64.. {
            storage::set(&key.to_be_bytes(), value);
        }
    }
}
