//! The bodies of the checkpoint log's routes, which the CLI reads too.

use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The state of the checkpoint log.
#[derive(Debug, Default, Serialize, Deserialize, ToSchema)]
pub struct CheckpointStatus {
    /// The log's name; null if the node has no log.
    pub origin: Option<String>,
    /// The verifier keys that sign, oldest first. There are two during a rotation.
    pub keys: Vec<String>,
    /// The entries under the latest checkpoint.
    pub size: u64,
    /// The entries under the latest checkpoint that has the quorum.
    pub witnessed_size: Option<u64>,
    /// The cosignatures that a witnessed proof needs.
    pub quorum: usize,
    /// The configured witnesses.
    pub witnesses: Vec<WitnessStatus>,
    /// Why the log does not grow.
    pub problem: Option<String>,
    /// The age of a commitment that the log does not have yet, or 0.
    pub lag_secs: u64,
    /// Clients' streams with events that no commitment covers, and therefore no checkpoint.
    pub uncovered_streams: u64,
}

/// One witness.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct WitnessStatus {
    /// Its name.
    pub name: String,
    /// Its verifier key.
    pub key: String,
    /// The size that it cosigned last.
    pub size: Option<u64>,
    /// When it did so.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub cosigned_at: Option<Timestamp>,
    /// Why the last request failed.
    pub problem: Option<String>,
}

/// The statements behind a range of entries.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CheckpointStatements {
    /// Ascending by index.
    pub(crate) data: Vec<IndexedStatement>,
    /// The number of the stream's commitments and corrections, including those that the log does not have yet.
    pub(crate) chain_length: u64,
}

/// What one entry stands for.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct IndexedStatement {
    /// The entry's index in the log.
    pub(crate) index: u64,
    /// An object with one member: `commitment`, `rewind` or `restore`.
    #[schema(value_type = Object)]
    pub(crate) statement: bowline_tlog::Statement,
}

/// How far a recovery has come.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CheckpointRecovery {
    /// The entries in the database.
    pub size: u64,
    /// The entries that it needs, if it still lacks some.
    pub required_size: Option<u64>,
}
