//! Receipts for replays of archived events.
//!
//! The store rejects every archived event ID, so that its writer never waits for the archive. The request that sent the event
//! then reads the original itself.

use bowline_store::{AppendOutcome, EventLogStore, StoreError};
use bowline_types::{EventId, StreamId};
use bowline_ves::{Hash, Rejection, Signature, VerifiedEvent};
use metrics::counter;

use crate::metrics::{EVENTS_REPLAYED, count_rejection};

/// The fields that determine whether two events are the same.
pub(crate) struct EventIdentity {
    stream: StreamId,
    event_id: EventId,
    signing_hash: Hash,
    signature: Signature,
}

impl EventIdentity {
    pub(crate) fn from_event(VerifiedEvent { envelope, signing_hash, .. }: &VerifiedEvent) -> Self {
        Self {
            stream: envelope.stream,
            event_id: envelope.event_id,
            signing_hash: *signing_hash,
            signature: envelope.agent_signature,
        }
    }
}

/// Replaces each `duplicate_event_id` rejection with the original's receipt, if the original is the same
/// event.
pub(crate) async fn resolve_archived_replays(
    store: &dyn EventLogStore,
    events: &[EventIdentity],
    outcomes: &mut [AppendOutcome],
) -> Result<(), StoreError> {
    for (sent, outcome) in events.iter().zip(outcomes) {
        if !matches!(outcome, AppendOutcome::Rejected(Rejection::DuplicateEventId)) {
            continue;
        }
        let original = store.event(sent.stream, sent.event_id).await.map_err(|error| match error {
            StoreError::ArchiveUnavailable(_) => error,
            // Any other error would wrongly tell the client that none of the batch was written.
            _ => StoreError::OutcomeUnknown(error.to_string()),
        })?;
        let same = original.filter(|stored| {
            (stored.signing_hash, stored.envelope.agent_signature) == (sent.signing_hash, sent.signature)
        });
        match same.and_then(|stored| stored.receipt.to_signed()) {
            Some(receipt) => {
                counter!(EVENTS_REPLAYED).increment(1);
                *outcome = AppendOutcome::Replayed(receipt);
            }
            None => count_rejection(&Rejection::DuplicateEventId),
        }
    }
    Ok(())
}
