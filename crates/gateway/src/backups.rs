//! Backups of the store, as a node's administrators see and begin them over the API.
//!
//! The node makes and judges them; here are the questions and the answers. No backup is brought back over the API, since that puts
//! another store under the node.

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_line::checks::BackupFacts;
use bowline_runtime::Fact;
use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

/// A backup of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct Backup {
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
pub struct BackupWork {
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

/// Why nothing is begun.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum BackupRefusal {
    /// The process is busy with another backup.
    #[error("this process is busy with a backup: wait until it is done")]
    Busy,
    /// The id is none.
    #[error("{0}")]
    NoId(String),
    /// The system gives no thread.
    #[error("the operation cannot start: {0}")]
    NoThread(String),
}

/// Makes and verifies backups beside the node's other work.
#[async_trait]
pub trait BackupKeeper: Debug + Send + Sync {
    /// The time of the newest backup, for the `backups` check.
    async fn facts(&self) -> Fact<BackupFacts> {
        Err(crate::examination::FROM_OUTSIDE.to_owned())
    }

    /// The folder or the bucket of the backups.
    fn place(&self) -> &str;

    /// The newest backups, the newest first.
    ///
    /// # Errors
    /// The place can't be read; the text says why.
    async fn newest(&self) -> Result<Vec<Backup>, String>;

    /// What is done now, or was done last.
    fn work(&self) -> Option<BackupWork>;

    /// Begins to make a backup, or to verify the one with that id.
    ///
    /// # Errors
    /// See [`BackupRefusal`].
    fn begin(&self, verified: Option<&str>) -> Result<BackupWork, BackupRefusal>;
}
