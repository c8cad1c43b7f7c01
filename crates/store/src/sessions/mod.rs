//! Sessions of pages: a row for each browser in which a person is signed in, with the hashes of its cookie and of the credential
//! behind it.
//!
//! A row gives no right. Whether a session has ended, and what its credential may do, is decided by the callers.

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::Timestamp;
use bowline_ves::Hash;

use crate::StoreError;

/// Unused sessions that one new session removes at most.
const REMOVED_MAX: i64 = 100;

/// A browser in which a person is signed in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PageSession {
    /// SHA-256 of the cookie's value.
    pub cookie_hash: Hash,
    /// SHA-256 of the API key or the token that the person signed in with.
    pub credential_hash: Hash,
    /// When it began.
    pub begun_at: Timestamp,
    /// When it was last used, to a minute or so.
    pub used_at: Timestamp,
}

/// Which sessions make room for a new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLimits {
    /// Sessions that were last used before this moment are over.
    pub unused_since: Timestamp,
    /// Sessions of one credential, the new one among them; those that were unused for longest end.
    pub sessions_max: u32,
}

/// Where sessions are kept.
#[async_trait]
pub trait SessionStore: Debug + Send + Sync + 'static {
    /// Keeps a new session, and removes those that `limits` ends: all of its credential's, and some of the others. Of several that
    /// begin at one moment each may leave one too many, which the next one removes.
    async fn begin_page_session(&self, session: PageSession, limits: SessionLimits)
    -> Result<(), StoreError>;

    /// The session of that cookie.
    async fn page_session(&self, cookie_hash: Hash) -> Result<Option<PageSession>, StoreError>;

    /// Notes that a session was used. One that was removed MUST stay so.
    async fn use_page_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError>;

    /// Removes a session: no process finds it once this returns.
    async fn end_page_session(&self, cookie_hash: Hash) -> Result<(), StoreError>;
}
