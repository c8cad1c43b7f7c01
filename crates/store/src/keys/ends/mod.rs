//! The ends of keys that a restore carries over from the store that it replaces.
//!
//! A backup has the keys as they were when it was made: without this, a key that was revoked later would work again.

pub(crate) mod postgres;
pub(crate) mod sqlite;

/// The results for revocations of the replaced store.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum KeyEnds {
    /// There was no store before.
    NoStore,
    /// The restored store has them.
    CarriedOver(EndedKeys),
    /// The old store's keys can't be read, for this reason.
    Unreadable(String),
}

/// How many keys of the restored store end otherwise than the backup says.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EndedKeys {
    /// Agent keys that the old store had revoked, those included that were registered after the backup.
    pub agent_keys_revoked: u64,
    /// Agent keys whose validity ended earlier in the old store.
    pub agent_keys_shortened: u64,
    /// API keys that the old store had revoked.
    pub api_keys_revoked: u64,
}
