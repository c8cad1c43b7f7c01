//! Reports which of the chain's events may be archived: those before its oldest retained snapshot.
//!
//! The last event of the block before that snapshot is also kept, so that the audit can tell where the first
//! complete local block begins.

use bowline_store::{EntityFilter, EventLogStore, ReadQuery, StoreError, StoredEvent, archive};
use bowline_types::StreamId;

use super::events::{BLOCK, BLOCK_ENTITY};
use crate::state::StateSnapshotStore;

pub(super) async fn publish_archival_limit(
    store: &dyn EventLogStore,
    stream: StreamId,
    snapshots: &StateSnapshotStore,
) -> Result<(), StoreError> {
    let heights = snapshots.list().map_err(|error| StoreError::Internal(error.to_string()))?;
    let Some(height) = heights.first().and_then(|oldest| oldest.checked_sub(1)) else { return Ok(()) };
    let query = ReadQuery {
        entity: Some(EntityFilter {
            entity_type: BLOCK_ENTITY.to_owned(),
            entity_id: Some(height.to_string()),
        }),
        event_type: Some(BLOCK.to_owned()),
        ..ReadQuery::from(stream, 1, 1)
    };
    let Some(event) = store.read(query).await?.events.pop() else { return Ok(()) };
    archive::set_source_limit(&store.engine(), stream, event.receipt.sequence_number - 1).await
}

/// Whether this is the last event of a block.
pub(crate) fn ends_block(event: &StoredEvent) -> bool {
    event.envelope.event_type == BLOCK
}
