//! Sessions of pages: a row for each browser in which a person is signed in, with the hashes of its cookie and of the credential
//! behind it.
//!
//! A row gives no right. Whether a session has ended, and what its credential may do, is decided by the callers.

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::Timestamp;
use bowline_ves::Hash;

use crate::StoreError;
use crate::sql::{OnEngine, dialects, sql};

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

#[async_trait]
impl<S: OnEngine> SessionStore for S {
    async fn begin_page_session(
        &self,
        session: PageSession,
        limits: SessionLimits,
    ) -> Result<(), StoreError> {
        let delete = "DELETE FROM page_sessions WHERE cookie_hash IN";
        let unused = "SELECT cookie_hash FROM page_sessions WHERE used_at < $5 LIMIT $6";
        let own = "SELECT cookie_hash FROM page_sessions WHERE credential_hash = $2 ORDER BY used_at DESC, cookie_hash";
        let insert = "INSERT INTO page_sessions (cookie_hash, credential_hash, begun_at, used_at) VALUES ($1, $2, $3, $4)";
        let write = dialects(
            format!("{delete} ({unused});\n{delete} ({own} LIMIT -1 OFFSET $7);\n{insert}"),
            format!("WITH removed AS ({delete} (({unused}) UNION ({own} OFFSET $7))) {insert}"),
        );
        let PageSession { cookie_hash, credential_hash, begun_at, used_at } = session;
        let write = write.bind(cookie_hash).bind(credential_hash).bind(begun_at).bind(used_at);
        let write =
            write.bind(limits.unused_since).bind(REMOVED_MAX).bind(limits.sessions_max.saturating_sub(1));
        write.autocommit(&self.database()).await.map(drop)
    }

    async fn page_session(&self, cookie_hash: Hash) -> Result<Option<PageSession>, StoreError> {
        let select =
            sql("SELECT credential_hash, begun_at, used_at FROM page_sessions WHERE cookie_hash = $1");
        let Some(row) = select.bind(cookie_hash).read_one(&self.database()).await? else { return Ok(None) };
        Ok(Some(PageSession {
            cookie_hash,
            credential_hash: row.get("credential_hash")?,
            begun_at: row.get("begun_at")?,
            used_at: row.get("used_at")?,
        }))
    }

    async fn use_page_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError> {
        let update = sql("UPDATE page_sessions SET used_at = $2 WHERE cookie_hash = $1 AND used_at < $2");
        update.bind(cookie_hash).bind(now).autocommit(&self.database()).await.map(drop)
    }

    async fn end_page_session(&self, cookie_hash: Hash) -> Result<(), StoreError> {
        let delete = sql("DELETE FROM page_sessions WHERE cookie_hash = $1");
        delete.bind(cookie_hash).autocommit(&self.database()).await.map(drop)
    }
}
