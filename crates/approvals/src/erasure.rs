//! Erases documents and, when a whole request is erased, the data about it that approvals keep outside the
//! event log.
//!
//! Before a request's first payload is removed, the node appends `approval.erased` as its last step. That
//! event states the outcome, and makes every concurrent or later step fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_causation::{CausationJournal, CausedBy, ErasedPayloadCopyRemover, NewJournalEvent, names};
use bowline_runtime::async_trait;
use bowline_store::{Engine, StoreError, StoredEvent};
use bowline_types::{EventId, StreamId, TenantId};
use bowline_ves::Hash;
use serde_json::{Value, json};
use uuid::Uuid;

use crate::archive::{DocumentArchive, document_key};
use crate::entity::{APPROVAL, STORE_ID, approvals_stream};
use crate::instance::Instance;
use crate::projection::{FOLLOWER, refold};
use crate::tables;

pub(crate) struct ApprovalEraser {
    pub(crate) journal: CausationJournal,
    /// The object store for documents. While approvals are disabled, invalid bucket settings fail an erasure
    /// instead of preventing the node from starting.
    pub(crate) archive: Result<Option<Arc<dyn DocumentArchive>>, String>,
    /// Whether a projection follows the approvals' streams.
    pub(crate) is_projected: bool,
}

#[async_trait]
impl ErasedPayloadCopyRemover for ApprovalEraser {
    async fn summarize_approval(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<Value>, StoreError> {
        if let Some(step) = self.last_step(tenant_id, id).await? {
            return CausationJournal::payload(&step).map(Some);
        }
        let ended = self.instance(tenant_id, id).await?.filter(|instance| instance.outcome().is_some());
        let first = self.first_step(tenant_id, id).await?;
        Ok(ended.zip(first).map(|(instance, first)| erased_event_payload(id, &instance, &first)))
    }

    /// Appends `approval.erased`. A request that was reopened after the erasure was planned, or by a restore,
    /// is still erased.
    async fn close_approval(&self, tenant_id: TenantId, id: Uuid, planned: &Value) -> Result<(), StoreError> {
        if self.last_step(tenant_id, id).await?.is_some() {
            return Ok(());
        }
        let Some(first) = self.first_step(tenant_id, id).await? else { return Ok(()) };
        // After a database restore, the steps in the archive may already be erased, so there may be no
        // instance.
        let instance = self.instance(tenant_id, id).await?;
        let event = NewJournalEvent {
            stream: approvals_stream(tenant_id),
            signer: names::JOURNAL_SIGNER,
            event_id: CausationJournal::erased_approval_id(id),
            event_type: names::APPROVAL_ERASED.to_owned(),
            entity: (APPROVAL.to_owned(), id.to_string()),
            base_version: instance.as_ref().map(|instance| instance.version),
            payload: instance
                .map_or_else(|| planned.clone(), |instance| erased_event_payload(id, &instance, &first)),
        };
        let appended = Box::pin(self.journal.append(event)).await;
        appended
            .map(drop)
            .map_err(|error| StoreError::Unavailable(format!("cannot close approval {id}: {error}")))
    }

    async fn erase_copies(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        for id in approval_ids(stream, events) {
            // The projection may have read the payloads before their removal, and would write them back.
            let cursor = self.journal.line().store.cursor(FOLLOWER, stream).await?;
            let last =
                self.last_step(stream.tenant_id, id).await?.map_or(0, |step| step.receipt.sequence_number);
            tables::retention::delete_with_notifications(&self.engine(), stream.tenant_id, id).await?;
            if self.is_projected && cursor < last {
                return Err(StoreError::Unavailable(
                    "the list of approvals has not caught up yet".to_owned(),
                ));
            }
        }
        Ok(())
    }

    async fn erase_document(&self, tenant_id: TenantId, sha256: Hash) -> Result<(), StoreError> {
        tables::delete_document(&self.engine(), tenant_id, sha256).await?;
        let deleted = match &self.archive {
            Ok(None) => Ok(()),
            Ok(Some(archive)) => archive.delete(&document_key(tenant_id, sha256)).await,
            Err(problem) => Err(problem.clone()),
        };
        deleted.map_err(|problem| {
            StoreError::Unavailable(format!("the object store for documents failed: {problem}"))
        })
    }
}

impl ApprovalEraser {
    fn engine(&self) -> Engine {
        self.journal.line().store.engine()
    }

    async fn last_step(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<StoredEvent>, StoreError> {
        self.journal
            .line()
            .store
            .event(approvals_stream(tenant_id), CausationJournal::erased_approval_id(id))
            .await
    }

    async fn instance(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<Instance>, StoreError> {
        Ok(refold::<Instance>(&self.engine(), tenant_id, id, i64::MAX as u64).await?.0)
    }

    async fn first_step(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<StoredEvent>, StoreError> {
        self.journal.line().store.event(approvals_stream(tenant_id), EventId::new(id)).await
    }
}

/// The payload of `approval.erased`.
fn erased_event_payload(id: Uuid, instance: &Instance, first: &StoredEvent) -> Value {
    let ended = instance.outcome().map(|_| instance);
    json!({
        "approvalId": id,
        "status": instance.status(),
        "workflowId": instance.workflow_id,
        "decidedAt": ended.map(|instance| instance.entered_at),
        "proofHash": ended.map(Instance::fingerprint),
        "startedBy": CausedBy::of(&first.envelope).and_then(|caused_by| caused_by.event),
    })
}

fn approval_ids(stream: StreamId, events: &[StoredEvent]) -> BTreeSet<Uuid> {
    if stream.store_id != STORE_ID {
        return BTreeSet::new();
    }
    events.iter().filter_map(|event| event.envelope.entity_id.parse().ok()).collect()
}
