//! A hostile contract that takes all memory that it can get and writes to every page of it.
//!
//! The answer is the number of pages, which must never exceed the chain's limit.
#![no_std]

use core::arch::wasm32::{memory_grow, memory_size};

use accumen::export;

const PAGE_BYTES: usize = 65_536;

export! {
    /// Grows page by page until it is refused.
    fn run() -> u32 {
        loop {
            let page = memory_grow(0, 1);
            if page == usize::MAX {
                return memory_size(0) as u32;
            }
            let start = (page * PAGE_BYTES) as *mut u8;
            // SAFETY: the page is new, so it belongs to nothing else.
            unsafe { start.write_volatile(1) };
        }
    }
}
