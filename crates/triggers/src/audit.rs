//! The audit of triggers, their jobs and the marks of matching.
//!
//! It reads one moment of the store and changes nothing. What must hold of any owner's jobs is the audit of deliveries to
//! say.

use bowline_store::{Snapshot, StoreError};
use bowline_types::StreamId;

pub use crate::tables::audit::{TriggerBreak, TriggerFault};

/// Rows that break a rule, `limit` at most of each kind; of one stream, or of all.
///
/// # Errors
/// The store can't be read.
pub async fn breaks(
    snapshot: &mut dyn Snapshot,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerBreak>, StoreError> {
    crate::tables::audit::breaks(snapshot, of, limit).await
}
