//! Backups of the store, as a node's administrators see and begin them over the API.
//!
//! The node makes and judges them; here are the questions and the answers. No backup is brought back over the API, since that puts
//! another store under the node.

use std::fmt::Debug;

use async_trait::async_trait;
use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

/// A backup of the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct Backup {
    /// Its id.
    pub id: String,
    /// The moment of the store that it has.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// `sqlite` or `postgres`.
    pub engine: String,
    /// The store's schema version.
    pub schema_version: i64,
    /// Streams in it.
    pub streams: u64,
    /// Events in it.
    pub events: u64,
    /// Its size, packed.
    pub bytes: u64,
    /// Whether it has the node's secret keys.
    pub has_keys: bool,
}

/// Something that is done with a backup. A process does one thing at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct BackupWork {
    /// `create` or `verify`.
    pub kind: &'static str,
    /// The backup's id; null until it is made.
    pub backup_id: Option<String>,
    /// `running`, `done` or `failed`.
    pub state: &'static str,
    /// The outcome in words; null while it runs.
    pub outcome: Option<String>,
    /// Bytes that are done.
    pub done_bytes: u64,
    /// Bytes in all, if that is known.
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
    #[error("the work can't begin: {0}")]
    NoThread(String),
}

/// Makes and verifies backups beside the node's other work.
#[async_trait]
pub trait BackupKeeper: Debug + Send + Sync {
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
