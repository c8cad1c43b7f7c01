//! The audit log in SQLite.

use async_trait::async_trait;
use bowline_types::TenantId;
use rusqlite::{Connection, Row};
use uuid::Uuid;

use super::oldest;
use crate::sqlite::SqliteStore;
use crate::sqlite::rows::{fixed, moment, signed};
use crate::{AuditEntry, AuditQuery, AuditStore, StoreError};

#[async_trait]
impl AuditStore for SqliteStore {
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError> {
        let write = move |connection: &mut Connection| {
            let transaction = connection.transaction()?;
            transaction
                .prepare_cached("DELETE FROM audit_log WHERE acted_at < ?1")?
                .execute([oldest(entry.acted_at).micros()])?;
            transaction
                .prepare_cached(
                    "INSERT INTO audit_log (entry_id, acted_at, tenant_id, actor, action, subject)
                     VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
                )?
                .execute((
                    entry.entry_id.as_bytes(),
                    entry.acted_at.micros(),
                    entry.tenant_id.as_bytes(),
                    &entry.actor,
                    &entry.action,
                    &entry.subject,
                ))?;
            transaction.commit()?;
            Ok(())
        };
        self.with_writer(write).await
    }

    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError> {
        self.with_reader(move |connection| {
            let mut statement = connection.prepare_cached(
                "SELECT entry_id, acted_at, tenant_id, actor, action, subject FROM audit_log
                 WHERE (?1 IS NULL OR tenant_id = ?1) AND (?2 IS NULL OR subject = ?2)
                     AND (?3 IS NULL
                         OR (acted_at, entry_id) < (SELECT acted_at, entry_id FROM audit_log WHERE entry_id = ?3))
                 ORDER BY acted_at DESC, entry_id DESC LIMIT ?4",
            )?;
            let values = (
                query.tenant_id.as_ref().map(TenantId::as_bytes),
                &query.subject,
                query.before.as_ref().map(Uuid::as_bytes),
                signed(query.limit as u64),
            );
            let found = statement.query_map(values, entry)?.collect::<rusqlite::Result<_>>()?;
            Ok(found)
        })
        .await
    }
}

fn entry(row: &Row<'_>) -> rusqlite::Result<AuditEntry> {
    Ok(AuditEntry {
        entry_id: Uuid::from_bytes(fixed(row, 0)?),
        acted_at: moment(row, 1)?,
        tenant_id: TenantId::from_bytes(fixed(row, 2)?),
        actor: row.get(3)?,
        action: row.get(4)?,
        subject: row.get(5)?,
    })
}
