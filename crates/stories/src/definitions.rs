//! Finds the signed definition under which a call was accepted.
//!
//! A call of an action that was stored before changes were signed has no definition.

use bowline_causation::call::Requested;
use bowline_causation::{CausationJournal, names};
use bowline_event_log::EventLogHandle;
use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::StreamId;
use bowline_verify::call::{definition_entity, is_request};

/// Page size. It is small because a definition can be up to 128 KiB.
const PAGE_DEFINITIONS: usize = 16;

/// Returns the distinct definitions of the calls in `events`.
pub(crate) async fn for_calls(
    line: &EventLogHandle,
    events: &[StoredEvent],
) -> Result<Vec<StoredEvent>, StoreError> {
    let mut definitions: Vec<StoredEvent> = Vec::new();
    for event in
        events.iter().filter(|event| is_request(&event.envelope) && !event.envelope.payload.is_removed())
    {
        let requested: Requested = CausationJournal::payload(event)?;
        if requested.details.is_none() {
            continue;
        }
        let found =
            find_before(line, event.envelope.stream, event.receipt.sequence_number, &requested).await?;
        let found = found
            .ok_or_else(|| StoreError::damaged(format!("call {} has no definition", requested.call_id)))?;
        if definitions.iter().all(|known| known.signing_hash != found.signing_hash) {
            definitions.push(found);
        }
    }
    Ok(definitions)
}

/// Returns the last event before `number` that has the requested definition. There can be several, because
/// changing the allowed callers does not change the hash.
pub(crate) async fn find_before(
    line: &EventLogHandle,
    journal: StreamId,
    number: u64,
    requested: &Requested,
) -> Result<Option<StoredEvent>, StoreError> {
    let query = CausationJournal::entity_query(
        journal,
        names::ACTION_DEFINITION,
        definition_entity(requested),
        PAGE_DEFINITIONS,
    );
    let mut last = None;
    let mut next = Some(1);
    while let Some(from) = next.filter(|from| *from < number) {
        let mut page = line.store.read(ReadQuery { from, to: Some(number - 1), ..query.clone() }).await?;
        last = page.events.pop().or(last);
        next = page.next;
    }
    Ok(last)
}
