//! A table in parts with a lock each, so that threads that route different conversations don't wait for each other.
//!
//! A part is locked for as long as its guard lives. A thread MUST NOT lock a second part while it holds one. This file
//! refuses to lock two at once.

use std::hash::{BuildHasher as _, Hash, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// Parts of a table. There are more parts than threads, so two threads seldom want the same one.
pub(super) const SHARDS: usize = 64;

/// Parts of one table.
#[derive(Debug)]
pub(super) struct Shards<T> {
    parts: Box<[Shard<T>]>,
    hashing: RandomState,
}

/// A part, on cache lines of its own.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Shard<T>(Mutex<T>);

impl<T: Default> Default for Shards<T> {
    fn default() -> Self {
        Self { parts: (0..SHARDS).map(|_| Shard::default()).collect(), hashing: RandomState::new() }
    }
}

impl<T> Shards<T> {
    /// The part that has this key.
    pub(super) fn of(&self, key: &impl Hash) -> MutexGuard<'_, T> {
        let [low, ..] = self.hashing.hash_one(key).to_ne_bytes();
        self.at(usize::from(low))
    }

    /// The part with this number; after the last one comes the first one again.
    pub(super) fn at(&self, number: usize) -> MutexGuard<'_, T> {
        self.parts[number % self.parts.len()].0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// All parts, each locked when it is its turn.
    pub(super) fn iter(&self) -> impl Iterator<Item = MutexGuard<'_, T>> {
        (0..self.parts.len()).map(move |number| self.at(number))
    }
}
