//! The interface through which a node's administrators list and start store backups over the API.
//!
//! The node creates and verifies the backups, and this module defines only the requests and responses.
//! Backups cannot be restored over the API, because that would replace the store underneath the running node.

use std::fmt::Debug;

use bowline_event_log::checks::BackupFacts;
use bowline_runtime::{Fact, async_trait};
use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

/// A backup of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Backup)]
pub struct BackupSummary {
    /// Its id.
    pub id: String,
    /// The time of the snapshot.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// `sqlite` or `postgres`.
    pub engine: String,
    /// The store's schema version.
    pub schema_version: i64,
    /// The number of streams.
    pub streams: u64,
    /// The number of events.
    pub events: u64,
    /// The compressed size.
    pub bytes: u64,
    /// Whether it includes the node's secret keys.
    pub has_keys: bool,
}

/// A backup operation. A process runs one at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = BackupWork)]
pub struct BackupOperation {
    /// `create` or `verify`.
    pub kind: &'static str,
    /// The backup's ID; null until it is created.
    pub backup_id: Option<String>,
    /// `running`, `done` or `failed`.
    pub state: &'static str,
    /// A description of the outcome; null while running.
    pub outcome: Option<String>,
    /// Bytes processed.
    pub done_bytes: u64,
    /// Total bytes, if known.
    pub all_bytes: Option<u64>,
    /// When it began.
    #[schema(value_type = String, format = "date-time")]
    pub begun_at: Timestamp,
    /// When it ended.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub ended_at: Option<Timestamp>,
}

/// Why a backup operation could not be started.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupStartError {
    /// The process is busy with another backup.
    #[error("this process is busy with a backup: wait until it is done")]
    Busy,
    /// The backup ID is invalid.
    #[error("{0}")]
    NoId(String),
    /// The operating system could not spawn a thread.
    #[error("the operation cannot start: {0}")]
    NoThread(String),
}

/// Creates and verifies backups concurrently with the node's other work.
#[async_trait]
pub trait BackupService: Debug + Send + Sync {
    /// The time of the newest backup, for the `backups` check.
    async fn facts(&self) -> Fact<BackupFacts> {
        Err(crate::examination::EXTERNAL_ONLY_REASON.to_owned())
    }

    /// The folder or bucket that holds the backups.
    fn location(&self) -> &str;

    /// Lists the most recent backups, newest first.
    ///
    /// # Errors
    /// The destination cannot be read. The message says why.
    async fn list_newest(&self) -> Result<Vec<BackupSummary>, String>;

    /// The running operation, or else the most recent one.
    fn current_operation(&self) -> Option<BackupOperation>;

    /// Starts creating a backup, or verifying the one whose ID is `verified`.
    ///
    /// # Errors
    /// See [`BackupStartError`].
    fn begin(&self, verified: Option<&str>) -> Result<BackupOperation, BackupStartError>;
}
