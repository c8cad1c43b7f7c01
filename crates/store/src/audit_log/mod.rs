//! The audit log: the actions of operators and programs on settings, keys, triggers and deliveries, each with its actor and
//! subject.
//!
//! An entry is written after its action, in a transaction of its own. No entry is changed, and each is deleted after
//! [`AUDIT_LOG_KEEP_DAYS`].

pub(crate) mod postgres;
pub(crate) mod sqlite;

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use crate::StoreError;

/// Days after which an entry is deleted: a little more than a year.
pub const AUDIT_LOG_KEEP_DAYS: i64 = 400;

/// One action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AuditEntry {
    /// Tells it from other entries.
    pub entry_id: Uuid,
    /// The time of the action.
    pub acted_at: Timestamp,
    /// The tenant whose subject it was; nil for one that belongs to the whole node.
    pub tenant_id: TenantId,
    /// The name of the credential that asked for it.
    pub actor: String,
    /// The kind of the subject and a verb, such as `trigger.deleted`.
    pub action: String,
    /// The id of the subject.
    pub subject: String,
}

/// Which entries, the newest first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AuditQuery {
    /// Only of that tenant.
    pub tenant_id: Option<TenantId>,
    /// Only about that subject.
    pub subject: Option<String>,
    /// Only entries that are older than this one.
    pub before: Option<Uuid>,
    /// So many at most.
    pub limit: usize,
}

/// Where the audit log is kept.
#[async_trait]
pub trait AuditStore: Debug + Send + Sync + 'static {
    /// Keeps an entry, and deletes those that are too old at its time.
    async fn record_action(&self, entry: AuditEntry) -> Result<(), StoreError>;

    /// The entries that the query asks for, the newest first.
    async fn audit_log(&self, query: AuditQuery) -> Result<Vec<AuditEntry>, StoreError>;
}

/// The time before which entries are deleted when one of `now` is written.
fn oldest(now: Timestamp) -> Timestamp {
    Timestamp::from_micros(now.micros().saturating_sub(AUDIT_LOG_KEEP_DAYS * 86_400 * 1_000_000))
}
