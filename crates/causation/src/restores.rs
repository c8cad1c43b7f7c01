//! Reads the restore records in an organization's journal.
//!
//! A proof includes only the records that concern it, so that earlier verifiers can still read all other proofs.

use std::collections::BTreeSet;

pub use bowline_records::restore::{FILE_PREFIX, RestoreRecord, Survivor, VERSION};
use bowline_store::{EventLogStore, ReadQuery, StoreError, StoredEvent};
use bowline_types::TenantId;
use serde_json::value::RawValue;

use crate::{CausationJournal, names};

/// The page size. It is small because a record can be as large as 100 KiB.
const PAGE_RECORDS: usize = 16;

/// The envelopes of the wanted records, oldest first.
///
/// # Errors
/// The store failed, or a record is damaged.
pub async fn find(
    store: &dyn EventLogStore,
    tenant_id: TenantId,
    mut is_wanted: impl FnMut(&RestoreRecord) -> bool + Send,
) -> Result<Vec<Box<RawValue>>, StoreError> {
    let mut found = Vec::new();
    let mut next = Some(1);
    while let Some(from) = next {
        let all = ReadQuery::from(CausationJournal::stream(tenant_id), from, PAGE_RECORDS);
        let page = store.read(ReadQuery { event_type: Some(names::RESTORED.to_owned()), ..all }).await?;
        next = page.next;
        for event in page.events {
            if is_wanted(&CausationJournal::payload(&event)?) {
                found.push(RawValue::from_string(event.envelope.to_json()).map_err(StoreError::damaged)?);
            }
        }
    }
    Ok(found)
}

/// Returns the restore records that a proof needs: those for a loss between two of its events, and those
/// whose lost sequence numbers its events reuse.
///
/// # Errors
/// See [`find`].
pub async fn relevant_records(
    store: &dyn EventLogStore,
    events: &[StoredEvent],
) -> Result<Vec<Box<RawValue>>, StoreError> {
    let mut found = Vec::new();
    if store.engine().continuity().restored_at().is_none() {
        return Ok(found);
    }
    let tenants: BTreeSet<TenantId> = events.iter().map(|event| event.receipt.stream.tenant_id).collect();
    for tenant_id in tenants {
        found.extend(find(store, tenant_id, |record| concerns(record, tenant_id, events)).await?);
    }
    Ok(found)
}

fn concerns(record: &RestoreRecord, tenant_id: TenantId, events: &[StoredEvent]) -> bool {
    let earlier = events.iter().filter(|event| event.receipt.sequenced_at < record.at).count();
    let is_interrupted = (1..events.len()).contains(&earlier);
    events.iter().map(|event| &event.receipt).filter(|receipt| receipt.stream.tenant_id == tenant_id).any(
        |receipt| {
            record.survivor(receipt.stream.store_id).is_some_and(|Survivor { head, lost_through, .. }| {
                is_interrupted || (head + 1..=lost_through.unwrap_or(0)).contains(&receipt.sequence_number)
            })
        },
    )
}
