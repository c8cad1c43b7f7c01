//! A counter that everyone may change: the smallest contract that is good for something.
//!
//! `increment` and `decrement` take an optional `amount`, which is 1 without one. The count never leaves the numbers from 0 to 2^64 - 1.
#![no_std]

use accumen::{ensure, event, export, object, storage::Item};

const COUNT: Item<u64> = Item::new("count");

fn change(count: Option<u64>, problem: &str) -> u64 {
    ensure!(count.is_some(), "{}", problem);
    let count = count.unwrap_or_default();
    COUNT.set(&count);
    event("Changed", &object! { count });
    count
}

export! {
    /// Adds to the count and returns it.
    fn increment(amount: Option<u64>) -> u64 {
        let count = COUNT.get().unwrap_or(0);
        change(count.checked_add(amount.unwrap_or(1)), "the count would be too large")
    }

    /// Takes from the count and returns it.
    fn decrement(amount: Option<u64>) -> u64 {
        let count = COUNT.get().unwrap_or(0);
        change(count.checked_sub(amount.unwrap_or(1)), "the count would be less than 0")
    }

    /// The count.
    fn get() -> u64 {
        COUNT.get().unwrap_or(0)
    }
}
