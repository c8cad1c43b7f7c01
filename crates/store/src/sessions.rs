//! Browser sessions. Each signed-in browser has a row with the hashes of its cookie and of the credential
//! used to sign in.
//!
//! A row grants no permission by itself. Callers decide whether a session has expired and what its credential
//! may do.

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::Timestamp;
use bowline_ves::Hash;

use crate::StoreError;
use crate::sql::{EngineBackedStore, dialects, sql};

/// The maximum number of expired sessions that one new session removes.
const EXPIRED_REMOVALS_MAX: i64 = 100;

/// The session of a signed-in browser.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BrowserSessionRecord {
    /// SHA-256 of the cookie's value.
    pub cookie_hash: Hash,
    /// SHA-256 of the API key or the token that the person signed in with.
    pub credential_hash: Hash,
    /// When it began.
    pub started_at: Timestamp,
    /// When it was last used, accurate to about a minute.
    pub last_used_at: Timestamp,
}

/// Determines which sessions are removed when a new one begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SessionLimits {
    /// Sessions last used before this time have expired.
    pub idle_cutoff: Timestamp,
    /// The maximum number of sessions per credential, including the new one. The least recently used are
    /// removed.
    pub sessions_max: u32,
}

/// Storage for browser sessions.
#[async_trait]
pub trait SessionStore: Debug + Send + Sync + 'static {
    /// Stores a new session. It also removes all of the credential's sessions beyond the limit, and a bounded
    /// number of expired ones. Concurrent calls may each leave one session too many, which the next call
    /// removes.
    async fn create_browser_session(
        &self,
        session: BrowserSessionRecord,
        limits: SessionLimits,
    ) -> Result<(), StoreError>;

    /// Looks up a session by its cookie's hash.
    async fn browser_session(&self, cookie_hash: Hash) -> Result<Option<BrowserSessionRecord>, StoreError>;

    /// Records that a session was used. This MUST NOT recreate a removed session.
    async fn touch_browser_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError>;

    /// Removes a session: no process finds it once this returns.
    async fn delete_browser_session(&self, cookie_hash: Hash) -> Result<(), StoreError>;
}

#[async_trait]
impl<S: EngineBackedStore> SessionStore for S {
    async fn create_browser_session(
        &self,
        session: BrowserSessionRecord,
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
        let BrowserSessionRecord { cookie_hash, credential_hash, started_at, last_used_at: used_at } =
            session;
        let write = write.bind(cookie_hash).bind(credential_hash).bind(started_at).bind(used_at);
        let write = write
            .bind(limits.idle_cutoff)
            .bind(EXPIRED_REMOVALS_MAX)
            .bind(limits.sessions_max.saturating_sub(1));
        write.autocommit(&self.database()).await.map(drop)
    }

    async fn browser_session(&self, cookie_hash: Hash) -> Result<Option<BrowserSessionRecord>, StoreError> {
        let select =
            sql("SELECT credential_hash, begun_at, used_at FROM page_sessions WHERE cookie_hash = $1");
        let Some(row) = select.bind(cookie_hash).read_one(&self.database()).await? else { return Ok(None) };
        Ok(Some(BrowserSessionRecord {
            cookie_hash,
            credential_hash: row.get("credential_hash")?,
            started_at: row.get("begun_at")?,
            last_used_at: row.get("used_at")?,
        }))
    }

    async fn touch_browser_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError> {
        let update = sql("UPDATE page_sessions SET used_at = $2 WHERE cookie_hash = $1 AND used_at < $2");
        update.bind(cookie_hash).bind(now).autocommit(&self.database()).await.map(drop)
    }

    async fn delete_browser_session(&self, cookie_hash: Hash) -> Result<(), StoreError> {
        let delete = sql("DELETE FROM page_sessions WHERE cookie_hash = $1");
        delete.bind(cookie_hash).autocommit(&self.database()).await.map(drop)
    }
}
