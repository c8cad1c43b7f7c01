//! The audit of triggers, their jobs and the marks of matching.
//!
//! It reads one moment of the store and changes nothing. What must hold of any owner's jobs is the audit of deliveries to
//! say.

use bowline_store::tables::postgres::refuse;
use bowline_store::{Snapshot, SnapshotConnection, StoreError};
use bowline_types::StreamId;

pub use crate::tables::audit::{TriggerBreak, TriggerFault};
use crate::tables::{postgres, sqlite};

/// Rows that break a rule, `limit` at most of each kind; of one stream, or of all.
///
/// # Errors
/// The store can't be read.
pub async fn breaks(
    snapshot: &mut dyn Snapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerBreak>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| sqlite::audit::breaks(connection, of, limit)).await
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::audit::breaks(connection, of, limit).await.map_err(|error| refuse(&error))
        }
    }
}
