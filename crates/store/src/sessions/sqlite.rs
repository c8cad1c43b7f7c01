//! Sessions of pages in SQLite.

use async_trait::async_trait;
use bowline_types::Timestamp;
use bowline_ves::Hash;
use rusqlite::{Connection, OptionalExtension};

use super::REMOVED_MAX;
use crate::sqlite::SqliteStore;
use crate::sqlite::rows::{hash, moment};
use crate::{PageSession, SessionLimits, SessionStore, StoreError};

#[async_trait]
impl SessionStore for SqliteStore {
    async fn begin_page_session(
        &self,
        session: PageSession,
        limits: SessionLimits,
    ) -> Result<(), StoreError> {
        let write = move |connection: &mut Connection| {
            let transaction = connection.transaction()?;
            transaction
                .prepare_cached(
                    "DELETE FROM page_sessions WHERE cookie_hash IN
                     (SELECT cookie_hash FROM page_sessions WHERE used_at < ?1 LIMIT ?2)",
                )?
                .execute((limits.unused_since.micros(), REMOVED_MAX))?;
            transaction
                .prepare_cached(
                    "DELETE FROM page_sessions WHERE cookie_hash IN
                     (SELECT cookie_hash FROM page_sessions WHERE credential_hash = ?1
                      ORDER BY used_at DESC, cookie_hash LIMIT -1 OFFSET ?2)",
                )?
                .execute((session.credential_hash.as_bytes(), limits.sessions_max.saturating_sub(1)))?;
            transaction
                .prepare_cached(
                    "INSERT INTO page_sessions (cookie_hash, credential_hash, begun_at, used_at)
                     VALUES (?1, ?2, ?3, ?4)",
                )?
                .execute((
                    session.cookie_hash.as_bytes(),
                    session.credential_hash.as_bytes(),
                    session.begun_at.micros(),
                    session.used_at.micros(),
                ))?;
            transaction.commit()?;
            Ok(())
        };
        self.with_writer(write).await
    }

    async fn page_session(&self, cookie_hash: Hash) -> Result<Option<PageSession>, StoreError> {
        self.with_reader(move |connection| {
            let found = connection
                .prepare_cached(
                    "SELECT credential_hash, begun_at, used_at FROM page_sessions WHERE cookie_hash = ?1",
                )?
                .query_row([cookie_hash.as_bytes()], |row| {
                    Ok(PageSession {
                        cookie_hash,
                        credential_hash: hash(row, 0)?,
                        begun_at: moment(row, 1)?,
                        used_at: moment(row, 2)?,
                    })
                })
                .optional()?;
            Ok(found)
        })
        .await
    }

    async fn use_page_session(&self, cookie_hash: Hash, now: Timestamp) -> Result<(), StoreError> {
        self.with_writer(move |connection| {
            connection
                .prepare_cached(
                    "UPDATE page_sessions SET used_at = ?2 WHERE cookie_hash = ?1 AND used_at < ?2",
                )?
                .execute((cookie_hash.as_bytes(), now.micros()))?;
            Ok(())
        })
        .await
    }

    async fn end_page_session(&self, cookie_hash: Hash) -> Result<(), StoreError> {
        self.with_writer(move |connection| {
            connection
                .prepare_cached("DELETE FROM page_sessions WHERE cookie_hash = ?1")?
                .execute([cookie_hash.as_bytes()])?;
            Ok(())
        })
        .await
    }
}
