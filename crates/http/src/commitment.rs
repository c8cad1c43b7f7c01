//! Looks up the commitment named in a request path and checks read access to its stream.
//!
//! The event log's routes and every subsystem that acts on commitments share this lookup, so they all return
//! the same error. A principal that may not read the stream cannot learn that the commitment exists.

use bowline_store::{CommitmentRecord, EventLogStore};
use bowline_types::{BatchId, Code};

use crate::auth::Principal;
use crate::error::ApiError;

/// Returns the commitment if the principal may read its stream.
///
/// # Errors
/// `BATCH_NOT_FOUND`, or a store error.
pub async fn readable_commitment(
    store: &dyn EventLogStore,
    principal: &Principal,
    batch_id: BatchId,
) -> Result<CommitmentRecord, ApiError> {
    let record = store.commitment(batch_id).await?;
    let record = record.filter(|record| principal.is_readable_in_scope(record.commitment.stream));
    record.ok_or_else(|| ApiError::new(Code::BatchNotFound, format!("there is no commitment {batch_id}")))
}
