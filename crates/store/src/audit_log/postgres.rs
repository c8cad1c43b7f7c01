//! The audit log in PostgreSQL.

use async_trait::async_trait;
use bowline_types::TenantId;
use sqlx::Row as _;
use sqlx::postgres::PgRow;

use super::oldest;
use crate::postgres::PostgresStore;
use crate::postgres::error::{refuse, refuse_commit};
use crate::postgres::rows::{moment, signed};
use crate::{AuditEntry, AuditQuery, AuditStore, StoreError};

#[async_trait]
impl AuditStore for PostgresStore {
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError> {
        let written = sqlx::query(
            "WITH expired AS (DELETE FROM audit_log WHERE acted_at < $7)
             INSERT INTO audit_log (entry_id, acted_at, tenant_id, actor, action, subject)
             VALUES ($1, $2, $3, $4, $5, $6)",
        )
        .bind(entry.entry_id)
        .bind(entry.acted_at.to_chrono())
        .bind(entry.tenant_id.uuid())
        .bind(&entry.actor)
        .bind(&entry.action)
        .bind(&entry.subject)
        .bind(oldest(entry.acted_at).to_chrono())
        .execute(self.pool()?)
        .await;
        self.counted(written.map(drop).map_err(|e| refuse_commit(&e)))
    }

    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError> {
        let found = sqlx::query(
            "SELECT entry_id, acted_at, tenant_id, actor, action, subject FROM audit_log
             WHERE ($1::uuid IS NULL OR tenant_id = $1) AND ($2::text IS NULL OR subject = $2)
                 AND ($3::uuid IS NULL
                     OR (acted_at, entry_id) < (SELECT acted_at, entry_id FROM audit_log WHERE entry_id = $3))
             ORDER BY acted_at DESC, entry_id DESC LIMIT $4",
        )
        .bind(query.tenant_id.map(TenantId::uuid))
        .bind(&query.subject)
        .bind(query.before)
        .bind(signed(query.limit as u64))
        .fetch_all(self.pool()?)
        .await;
        let found = found.and_then(|rows| rows.iter().map(entry).collect());
        self.counted(found.map_err(|e| refuse(&e)))
    }
}

fn entry(row: &PgRow) -> sqlx::Result<AuditEntry> {
    Ok(AuditEntry {
        entry_id: row.try_get("entry_id")?,
        acted_at: moment(row, "acted_at")?,
        tenant_id: TenantId::new(row.try_get("tenant_id")?),
        actor: row.try_get("actor")?,
        action: row.try_get("action")?,
        subject: row.try_get("subject")?,
    })
}
