//! The response bodies of the archive's routes.
//!
//! They contain no rules; the routes fill them from the store's records.

use bowline_types::{StoreId, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A stream's archival policy and progress.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveStatus {
    /// The tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// Events older than this are due.
    pub keep_secs: Option<u64>,
    /// The oldest events are due while the local ones exceed this size.
    pub keep_bytes: Option<u64>,
    /// The stream's last sequence number.
    pub head: u64,
    /// The last archived sequence number.
    pub archived_through: u64,
    /// The number of archive files.
    pub files: u64,
    /// Their compressed size when they were archived.
    pub archive_bytes: u64,
    /// Events that a run would archive now.
    pub ready_events: u64,
    /// Their estimated size in the database.
    pub ready_bytes: u64,
    /// Further events that are due, but held back.
    pub held_events: u64,
    /// What those events are waiting for.
    pub held_by: Option<String>,
}

/// An organization's archival policy, and its effect on all its streams.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct OrganizationArchiveStatus {
    /// Events older than this are due.
    pub keep_secs: Option<u64>,
    /// The oldest events of a stream are due while its local ones exceed this size.
    pub keep_bytes: Option<u64>,
    /// The organization's streams.
    pub streams: u64,
    /// Events that a run would archive now.
    pub ready_events: u64,
    /// Their estimated size in the database.
    pub ready_bytes: u64,
    /// Further events that are due, but held back.
    pub held_events: u64,
}

/// A page of streams, ascending by ID.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchivePage {
    /// The streams.
    pub data: Vec<ArchiveStatus>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The result of archiving one file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveStep {
    /// The number of events moved; 0 if none was ready.
    pub events: u64,
    /// The file's compressed size.
    pub bytes: u64,
}

/// The result of verifying one file.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveVerification {
    /// The file's last sequence number.
    pub sequence_end: u64,
    /// Why the file is unusable; null if it verifies.
    pub problem: Option<String>,
}

/// A page of archive files that the database does not refer to.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct UnreferencedFilePage {
    /// Their paths below the archive's destination, in ascending order.
    pub data: Vec<String>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

/// The archive as one node sees it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ArchiveHealth {
    /// Streams with a policy or archived events.
    pub streams: u64,
    /// Archived events of all streams.
    pub archived_events: u64,
    /// Why a file cannot be read, or the last automatic run failed.
    pub problem: Option<String>,
    /// A stream that has at least one file's worth of events held back.
    pub delay: Option<String>,
    /// The streams that have no policy.
    #[serde(default)]
    pub growth: Option<String>,
}
