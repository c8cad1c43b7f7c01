//! Removes payloads, documents and copies.
//!
//! The signed erasure event is appended first, so no data is ever missing without a record. Its ID was
//! reserved with the request, so retries and other processes cannot append a second one.

use std::collections::BTreeMap;

use bowline_causation::{NewJournalEvent, names};
use bowline_event_log::NodeEventOutcome;
use bowline_store::erasures::{self, PayloadRemoval};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, TenantId};
use bowline_ves::Hash;
use bowline_ves::erasure::{self, ErasureRequest};
use serde_json::json;

use crate::plan::{BATCH_EVENTS, ErasurePlan};
use crate::reconciler::ErasureReconciler;
use crate::responses::AffectedEvent;

/// The IDs and numbers of the events whose payloads a request erases.
pub(crate) fn payloads(
    tenant_id: TenantId,
    details: &ErasurePlan,
) -> BTreeMap<StreamId, (Vec<EventId>, Vec<u64>)> {
    let mut streams = BTreeMap::<_, (Vec<_>, Vec<_>)>::new();
    for event in details.events.iter().filter(|event| event.erases_payload) {
        let (ids, numbers) = streams.entry(StreamId::new(tenant_id, event.store_id)).or_default();
        ids.push(event.event_id);
        numbers.push(event.sequence_number);
    }
    streams
}

impl ErasureReconciler {
    /// Erases everything in a plan. A copy that cannot be erased yet does not delay the others.
    pub(crate) async fn remove(&self, requested: StreamId, details: &ErasurePlan) -> Result<(), StoreError> {
        if !details.rejected_events.is_empty() {
            erasures::delete_dead_letters(&self.engine(), requested, details.rejected_events.clone()).await?;
        }
        for (id, summary) in &details.summaries {
            for eraser in self.automation.erasers() {
                eraser.close_approval(requested.tenant_id, *id, summary).await?;
            }
        }
        let mut result = Ok(());
        for (stream, (ids, _)) in payloads(requested.tenant_id, details) {
            for batch in ids.chunks(BATCH_EVENTS) {
                let mut events = Vec::with_capacity(batch.len());
                for id in batch {
                    events.push(self.event(stream, *id).await?);
                }
                Box::pin(self.remove_payloads(stream, &events, details)).await?;
                // Approvals turn their notifications into deliveries, so those need a second pass.
                let erasers = self.automation.erasers();
                let passes = 1 + usize::from(stream.store_id == names::APPROVALS_STORE);
                for eraser in std::iter::repeat_n(&erasers, passes).flatten() {
                    let erased = eraser.erase_copies(stream, &events).await;
                    result = result.and(erased);
                }
            }
        }
        for event in &details.events {
            if let Some(sha256) = event.erases_document {
                Box::pin(self.remove_document(requested.tenant_id, event, sha256, details)).await?;
            }
        }
        result
    }

    pub(crate) async fn event(&self, stream: StreamId, id: EventId) -> Result<StoredEvent, StoreError> {
        let found = self.line().store.event(stream, id).await?;
        found.ok_or_else(|| StoreError::Internal(format!("event {id} is not in stream {stream}")))
    }

    async fn remove_payloads(
        &self,
        stream: StreamId,
        events: &[StoredEvent],
        details: &ErasurePlan,
    ) -> Result<(), StoreError> {
        let engine = self.engine();
        let mut targets = Vec::new();
        for event in events {
            let number = event.receipt.sequence_number;
            // After a restore, a payload can be missing from the archive although this database has no record of it.
            if !event.envelope.payload.is_removed()
                || !erasures::any_erased(&engine, stream, number..=number).await?
            {
                targets.push((event, erasures::erasure_event_id(&engine, stream, number).await?));
            }
        }
        if targets.is_empty() {
            return Ok(());
        }
        Box::pin(self.append(stream.tenant_id, &targets, details)).await?;
        let mut removals = Vec::with_capacity(targets.len());
        for (event, id) in targets {
            // Read the event back, because the stored one may come from an earlier attempt.
            let record = self.event(stream, id).await?.envelope;
            if !erasure::is_erasure(&record) {
                return Err(append_failed_error("another event has its ID"));
            }
            removals.push(PayloadRemoval {
                sequence_number: event.receipt.sequence_number,
                event_id: event.envelope.event_id,
                record: record.to_json(),
            });
        }
        for eraser in self.automation.erasers() {
            eraser.before_removal(stream, events).await?;
        }
        erasures::remove_payloads(&engine, stream, removals).await
    }

    async fn append(
        &self,
        tenant_id: TenantId,
        targets: &[(&StoredEvent, EventId)],
        details: &ErasurePlan,
    ) -> Result<(), StoreError> {
        let line = self.line();
        let signer = line.current_signer();
        let at = line.clock.now();
        let registered = line.node_events.key_id(tenant_id, erasure::agent_id(), &signer.key).await;
        let agent_key_id = registered.map_err(append_failed_error)?;
        let mut drafts = Vec::with_capacity(targets.len());
        for &(target, event_id) in targets {
            let reason = details.reason.clone();
            let requested_by = details.requested_by.clone();
            let request = ErasureRequest { event_id, agent_key_id, reason, requested_by, at };
            drafts.push(erasure::draft(&target.envelope, target.receipt.sequence_number, &request));
        }
        for outcome in line.node_events.append(&signer.key, drafts).await.map_err(append_failed_error)? {
            if let NodeEventOutcome::Rejected(rejection) = outcome {
                return Err(append_failed_error(rejection.message()));
            }
        }
        Ok(())
    }

    /// Erases an approval document. The signed erasure event goes to the journal, so that the approval's own
    /// history is unchanged.
    async fn remove_document(
        &self,
        tenant_id: TenantId,
        upload: &AffectedEvent,
        sha256: Hash,
        details: &ErasurePlan,
    ) -> Result<(), StoreError> {
        let approvals = StreamId::new(tenant_id, upload.store_id);
        let event_id = erasures::erasure_event_id(&self.engine(), approvals, upload.sequence_number).await?;
        let event = NewJournalEvent {
            stream: StreamId::new(tenant_id, names::JOURNAL_STORE),
            signer: names::JOURNAL_SIGNER,
            event_id,
            event_type: names::DOCUMENT_ERASED.to_owned(),
            entity: ("document".to_owned(), sha256.to_string()),
            base_version: None,
            payload: json!({
                "event_id": upload.event_id, "sha256": sha256, "reason": details.reason, "requested_by": details.requested_by,
            }),
        };
        self.automation.journal().record(event).await.map_err(append_failed_error)?;
        for eraser in self.automation.erasers() {
            eraser.erase_document(tenant_id, sha256).await?;
        }
        Ok(())
    }
}

fn append_failed_error(problem: impl std::fmt::Display) -> StoreError {
    StoreError::Unavailable(format!("the erasure event cannot be appended: {problem}"))
}
