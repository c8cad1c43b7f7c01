//! The audit log, which records what operators and programs do to settings, keys, triggers and deliveries,
//! with the actor and subject of each action.
//!
//! An entry is written after its action, in a separate transaction. Entries are never modified, and are
//! deleted after [`AUDIT_LOG_KEEP_DAYS`].

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::StoreError;
use crate::sql::{EngineBackedStore, decode, dialects, sql};

/// Days after which an entry is deleted: a little more than a year.
pub const AUDIT_LOG_KEEP_DAYS: i64 = 400;

/// An audit log entry, which records one action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    /// The entry's unique ID.
    pub entry_id: Uuid,
    /// The time of the action.
    pub acted_at: Timestamp,
    /// The tenant that owns the subject, or nil if the subject belongs to the whole node.
    pub tenant_id: TenantId,
    /// The name of the credential that requested the action.
    pub actor: String,
    /// The kind of the subject and a verb, such as `trigger.deleted`.
    pub action: String,
    /// The id of the subject.
    pub subject: String,
}

/// A filter for audit entries, which are returned newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Only entries of this tenant.
    pub tenant_id: Option<TenantId>,
    /// Only entries about this subject.
    pub subject: Option<String>,
    /// Only entries that are older than this one.
    pub before: Option<Uuid>,
    /// The maximum number of entries to return.
    pub limit: usize,
}

/// Storage for the audit log.
#[async_trait]
pub trait AuditStore: Debug + Send + Sync + 'static {
    /// Stores an entry, and deletes entries that have expired as of its `acted_at`.
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError>;

    /// Returns the matching entries, newest first.
    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError>;
}

#[async_trait]
impl<S: EngineBackedStore> AuditStore for S {
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError> {
        let AuditEntry { entry_id, acted_at, tenant_id, actor, action, subject } = entry;
        let oldest = acted_at.micros().saturating_sub(AUDIT_LOG_KEEP_DAYS * 86_400 * 1_000_000);
        let expire = "DELETE FROM audit_log WHERE acted_at < $7";
        let insert = "INSERT INTO audit_log (entry_id, acted_at, tenant_id, actor, action, subject)
             VALUES ($1, $2, $3, $4, $5, $6)";
        let write = dialects(format!("{expire};\n{insert}"), format!("WITH expired AS ({expire}) {insert}"));
        let write =
            write.bind(entry_id).bind(acted_at).bind(tenant_id).bind(actor).bind(action).bind(subject);
        write.bind(Timestamp::from_micros(oldest)).autocommit(&self.database()).await.map(drop)
    }

    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError> {
        let select = sql("SELECT entry_id, acted_at, tenant_id, actor, action, subject FROM audit_log
             WHERE ($1 IS NULL OR tenant_id = $1) AND ($2 IS NULL OR subject = $2)
                 AND ($3 IS NULL OR (acted_at, entry_id) < (SELECT acted_at, entry_id FROM audit_log WHERE entry_id = $3))
             ORDER BY acted_at DESC, entry_id DESC LIMIT $4");
        let select = select.bind(query.tenant_id).bind(query.subject).bind(query.before).bind(query.limit);
        decode(&select.read(&self.database()).await?, |row| {
            Ok(AuditEntry {
                entry_id: row.get("entry_id")?,
                acted_at: row.get("acted_at")?,
                tenant_id: row.get("tenant_id")?,
                actor: row.get("actor")?,
                action: row.get("action")?,
                subject: row.get("subject")?,
            })
        })
    }
}
