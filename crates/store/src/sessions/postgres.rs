//! Sessions of pages in PostgreSQL.

use async_trait::async_trait;
use bowline_types::Timestamp;
use bowline_ves::Hash;
use sqlx::postgres::PgRow;

use super::REMOVED_MAX;
use crate::postgres::PostgresStore;
use crate::postgres::error::{refuse, refuse_commit};
use crate::postgres::rows::{hash, moment};
use crate::{PageSession, SessionLimits, SessionStore, StoreError};

#[async_trait]
impl SessionStore for PostgresStore {
    async fn begin_page_session(
        &self,
        session: PageSession,
        limits: SessionLimits,
    ) -> Result<(), StoreError> {
        let written = sqlx::query(
            "WITH removed AS (
                 DELETE FROM page_sessions WHERE cookie_hash IN (
                     (SELECT cookie_hash FROM page_sessions WHERE used_at < $5 LIMIT $6)
                     UNION
                     (SELECT cookie_hash FROM page_sessions WHERE credential_hash = $2
                      ORDER BY used_at DESC, cookie_hash OFFSET $7)))
             INSERT INTO page_sessions (cookie_hash, credential_hash, begun_at, used_at) VALUES ($1, $2, $3, $4)",
        )
        .bind(&session.cookie_hash.as_bytes()[..])
        .bind(&session.credential_hash.as_bytes()[..])
        .bind(session.begun_at.to_chrono())
        .bind(session.used_at.to_chrono())
        .bind(limits.unused_since.to_chrono())
        .bind(REMOVED_MAX)
        .bind(i64::from(limits.sessions_max.saturating_sub(1)))
        .execute(self.pool()?)
        .await;
        self.counted(written.map(drop).map_err(|e| refuse_commit(&e)))
    }

    async fn page_session(&self, cookie_hash: Hash) -> Result<Option<PageSession>, StoreError> {
        let found = sqlx::query(
            "SELECT cookie_hash, credential_hash, begun_at, used_at FROM page_sessions WHERE cookie_hash = $1",
        )
        .bind(&cookie_hash.as_bytes()[..])
        .fetch_optional(self.pool()?)
        .await;
        let found = found.and_then(|row| row.as_ref().map(session).transpose());
        self.counted(found.map_err(|e| refuse(&e)))
    }

    async fn use_page_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError> {
        let written =
            sqlx::query("UPDATE page_sessions SET used_at = $2 WHERE cookie_hash = $1 AND used_at < $2")
                .bind(&cookie_hash.as_bytes()[..])
                .bind(now.to_chrono())
                .execute(self.pool()?)
                .await;
        self.counted(written.map(drop).map_err(|e| refuse_commit(&e)))
    }

    async fn end_page_session(&self, cookie_hash: Hash) -> Result<(), StoreError> {
        let removed = sqlx::query("DELETE FROM page_sessions WHERE cookie_hash = $1")
            .bind(&cookie_hash.as_bytes()[..])
            .execute(self.pool()?)
            .await;
        self.counted(removed.map(drop).map_err(|e| refuse_commit(&e)))
    }
}

fn session(row: &PgRow) -> sqlx::Result<PageSession> {
    Ok(PageSession {
        cookie_hash: hash(row, "cookie_hash")?,
        credential_hash: hash(row, "credential_hash")?,
        begun_at: moment(row, "begun_at")?,
        used_at: moment(row, "used_at")?,
    })
}
