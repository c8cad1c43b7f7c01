//! The contract's storage: values under keys that no other contract sees.
//!
//! [`Item`] is one value, [`Map`] one for each of many keys; both keep JSON. The functions below them keep any bytes. A key has at most
//! 512 bytes, a value 1 MiB. Give every holder a key of its own instead of one value for all: transactions that touch different
//! keys are executed at the same time, and each one pays for the bytes that it reads and writes. During a query every write ends the call.

use core::fmt::{self, Write as _};
use core::marker::PhantomData;

use crate::json::{self, FromJson, ToJson};
use crate::memory::Buffer;
use crate::party::Pair;
use crate::{abort, host};

/// One value.
pub struct Item<T> {
    key: &'static str,
    kind: PhantomData<T>,
}

impl<T: FromJson + ToJson> Item<T> {
    /// The value under this key.
    pub const fn new(key: &'static str) -> Self {
        Self { key, kind: PhantomData }
    }

    /// The value, if there is one.
    pub fn get(&self) -> Option<T> {
        get(self.key.as_bytes()).map(|value| read(self.key.as_bytes(), value))
    }

    /// Puts a value in the place of the former one.
    pub fn set(&self, value: &T) {
        set(self.key.as_bytes(), json::write(value));
    }

    /// Removes the value.
    pub fn delete(&self) {
        delete(self.key.as_bytes());
    }
}

/// A value for each key. The storage's keys begin with a text that no other item or map has; `balance/` and the like are easily read.
pub struct Map<K, T> {
    prefix: &'static str,
    kind: PhantomData<(K, T)>,
}

impl<K: fmt::Display, T: FromJson + ToJson> Map<K, T> {
    /// The values whose keys begin with this text.
    pub const fn new(prefix: &'static str) -> Self {
        Self { prefix, kind: PhantomData }
    }

    /// The value of a key, if it has one.
    pub fn get(&self, key: &K) -> Option<T> {
        let key = self.place(key);
        get(key).map(|value| read(key, value))
    }

    /// Gives a key a value.
    pub fn set(&self, key: &K, value: &T) {
        set(self.place(key), json::write(value));
    }

    /// Removes a key and its value.
    pub fn delete(&self, key: &K) {
        delete(self.place(key));
    }

    /// All keys, as texts in their order, with their values. Each one costs gas, so a large map does not fit into a call.
    pub fn entries(&self) -> impl Iterator<Item = (&'static str, T)> {
        typed_entries(self.prefix.as_bytes())
    }

    fn place(&self, key: &K) -> &'static [u8] {
        place(self.prefix, key)
    }
}

impl<A: fmt::Display, B: fmt::Display, T: FromJson + ToJson> Map<Pair<A, B>, T> {
    /// The keys with this first part, as the texts of their second parts, with their values.
    pub fn entries_of(&self, first: &A) -> impl Iterator<Item = (&'static str, T)> {
        typed_entries(place(self.prefix, &Pair(first, "")))
    }
}

fn place(prefix: &str, key: &dyn fmt::Display) -> &'static [u8] {
    let mut place = Buffer::new();
    place.push(prefix.as_bytes());
    // A buffer takes every text.
    let _ = write!(place, "{}", key);
    place.into_bytes()
}

fn typed_entries<T: FromJson>(prefix: &[u8]) -> impl Iterator<Item = (&'static str, T)> {
    let length = prefix.len();
    let text = move |key: &'static [u8]| core::str::from_utf8(&key[length..]).unwrap_or_default();
    entries(prefix).map(move |(key, value)| (text(key), read(key, value)))
}

fn read<T: FromJson>(key: &[u8], value: &'static [u8]) -> T {
    json::read(value).unwrap_or_else(|error| {
        let key = core::str::from_utf8(key).unwrap_or_default();
        abort!("the storage's value of `{}`: {}", key, error)
    })
}

/// The bytes under a key, if there are any.
pub fn get(key: &[u8]) -> Option<&'static [u8]> {
    host::get(key)
}

/// Puts bytes under a key.
pub fn set(key: &[u8], value: &[u8]) {
    host::set(key, value);
}

/// Removes a key.
pub fn delete(key: &[u8]) {
    host::delete(key);
}

/// All keys that begin with a prefix, in their order, with their values. At most 16 of these may be open at once.
pub fn entries(prefix: &[u8]) -> Entries {
    Entries { iterator: host::open_iterator(prefix) }
}

/// Goes through keys and values.
pub struct Entries {
    iterator: i32,
}

impl Iterator for Entries {
    type Item = (&'static [u8], &'static [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        host::next_entry(self.iterator)
    }
}

impl Drop for Entries {
    fn drop(&mut self) {
        host::close_iterator(self.iterator);
    }
}
