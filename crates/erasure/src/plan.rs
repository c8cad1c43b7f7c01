//! Decides what a request erases: the selected events, and everything that native actions derived from them.
//!
//! An event that the node must be able to read again keeps its payload and is reported. The plan is stored before anything is
//! removed, because the links between events are in their payloads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bowline_causation::{AutomationRegistry, CausationJournal, CausedBy, call, names};
use bowline_store::erasures::{EntityRef, ErasureSubject, StoredErasureRequest};
use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{EventId, StoreId, StreamId, TenantId, public_tenant};
use bowline_ves::erasure::is_erasure;
use bowline_ves::{Envelope, Hash};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use uuid::Uuid;

use crate::responses::AffectedEvent;

/// The plan size at which an entity's remaining events are left for another request.
const SELECTED_MAX: usize = 500;
/// The plan size at which no more effects (events derived from the selected ones) are added.
const EVENTS_MAX: usize = 5_000;
/// The maximum number of direct effects that are followed per event.
const EFFECTS_MAX: usize = 1_000;
/// The number of events that are read or erased per batch.
pub(crate) const BATCH_EVENTS: usize = 64;

pub(crate) const STEP_RETAINED_REASON: &str =
    "an approval is erased only whole, once it has ended: `bowline events erase --approval ID --whole`";

/// A request's plan, which is stored as JSON with the request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ErasurePlan {
    pub(crate) reason: String,
    pub(crate) requested_by: String,
    pub(crate) entity: Option<EntityRef>,
    pub(crate) events: Vec<AffectedEvent>,
    pub(crate) rejected_events: Vec<EventId>,
    /// The summary that is kept for each approval that is erased completely.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) summaries: BTreeMap<Uuid, Value>,
    pub(crate) next: Option<u64>,
    /// Whether the database was rewritten before the request completed.
    #[serde(default)]
    pub(crate) is_compacted: bool,
}

impl ErasurePlan {
    pub(crate) fn from_request(request: &StoredErasureRequest) -> Result<Self, StoreError> {
        serde_json::from_str(&request.details)
            .map_err(|_| StoreError::damaged_row("erasure_requests", request.id))
    }

    pub(crate) fn to_json(&self) -> Result<String, StoreError> {
        serde_json::to_string(self).map_err(|error| StoreError::Internal(error.to_string()))
    }
}

/// What an erasure does with an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ErasureTreatment {
    Payload,
    /// The payload is erased, but an agent has received it.
    Message,
    Document,
    /// A step or the outcome of an approval, which is erased only together with the approval's other events.
    Step,
    /// The payload is kept for the given reason.
    Retained(&'static str),
    /// The event is kept, and contains no data from other payloads.
    Bookkeeping,
}

impl ErasureTreatment {
    pub(crate) fn for_envelope(envelope: &Envelope) -> Self {
        if envelope.stream.tenant_id == public_tenant() {
            return Self::Retained("chain data is public and permanent");
        }
        if is_erasure(envelope) {
            return Self::Bookkeeping;
        }
        match (envelope.stream.store_id, envelope.event_type.as_str()) {
            (names::APPROVALS_STORE, names::APPROVAL_ERASED) => Self::Bookkeeping,
            (names::APPROVALS_STORE, names::APPROVAL_DOCUMENT) if !envelope.payload.is_removed() => {
                Self::Document
            }
            (names::APPROVALS_STORE, _)
                if [names::APPROVAL, names::APPROVAL_OUTCOME].contains(&&*envelope.entity_type) =>
            {
                Self::Step
            }
            (names::APPROVALS_STORE, _) => Self::Retained("approvals and their proofs replay this event"),
            (names::JOURNAL_STORE, names::MESSAGE_ISSUED) => Self::Message,
            (
                names::JOURNAL_STORE,
                names::CONTRACT_SIGNED | names::CONTRACT_CALLED | names::CONTRACT_FAILED,
            ) => Self::Retained("the transaction is part of a chain block"),
            (names::JOURNAL_STORE, event_type) if event_type.starts_with(names::ACTION_PREFIX) => {
                Self::Payload
            }
            (names::AGENTS_STORE, _) if envelope.entity_type == names::CONVERSATION => Self::Message,
            (names::JOURNAL_STORE | names::AGENTS_STORE, _) => Self::Bookkeeping,
            _ => Self::Payload,
        }
    }
}

/// Collects a request's events.
pub(crate) struct ErasurePlanner<'j> {
    automation: &'j AutomationRegistry,
    journal: &'j CausationJournal,
    tenant_id: TenantId,
    /// For each approval encountered so far, whether it is erased completely.
    approvals: BTreeMap<String, bool>,
    pub(crate) summaries: BTreeMap<Uuid, Value>,
    seen: BTreeSet<(StoreId, EventId)>,
    pub(crate) events: Vec<AffectedEvent>,
    /// The subjects that are checked against legal holds.
    pub(crate) subjects: Vec<ErasureSubject>,
    /// The tenant's streams that the plan names.
    pub(crate) streams: BTreeSet<StreamId>,
}

impl<'j> ErasurePlanner<'j> {
    /// Creates a planner that skips the events in `known`.
    pub(crate) fn new(
        automation: &'j AutomationRegistry,
        tenant_id: TenantId,
        known: &[AffectedEvent],
    ) -> Self {
        let seen = known.iter().map(|event| (event.store_id, event.event_id)).collect();
        Self {
            automation,
            journal: automation.journal(),
            tenant_id,
            approvals: BTreeMap::new(),
            summaries: BTreeMap::new(),
            seen,
            events: Vec::new(),
            subjects: Vec::new(),
            streams: BTreeSet::new(),
        }
    }

    /// Selects one event. If the request names a document directly, it is erased from every approval that
    /// contains it.
    pub(crate) async fn select_event(&mut self, event: StoredEvent) -> Result<(), StoreError> {
        if ErasureTreatment::for_envelope(&event.envelope) != ErasureTreatment::Document {
            return self.select(event).await;
        }
        let erases_document = Some(document_hash(&event)?);
        for upload in self.uploads_of_same_document(&event).await? {
            self.push(&upload, AffectedEvent { erases_document, ..unaffected(&upload) });
        }
        Ok(())
    }

    /// Selects a closed approval, and the call that it was requested for. Returns false if it has not ended.
    pub(crate) async fn select_approval(&mut self, first: StoredEvent) -> Result<bool, StoreError> {
        if !self.erases_approval(&first.envelope).await? {
            return Ok(false);
        }
        let cause = CausedBy::of(&first.envelope).and_then(|caused_by| caused_by.event);
        if let Some(cause) = cause.filter(|cause| cause.stream().tenant_id == self.tenant_id)
            && let Some(event) = self.journal.line().store.event(cause.stream(), cause.event_id).await?
        {
            if call::approval_id(cause.event_id) == first.envelope.event_id.uuid() {
                self.select(event).await?;
            } else if !event.envelope.payload.is_removed() {
                let remains =
                    "it started the approval and may have the same data; erase it by its ID and store";
                self.push(&event, AffectedEvent { remains: Some(remains.to_owned()), ..unaffected(&event) });
            }
        }
        if self.add(&first).await? {
            Box::pin(self.add_effects(first)).await?;
        }
        Ok(true)
    }

    /// Selects an entity's events, starting at sequence number `from`. For an approval, only its documents
    /// are erased.
    ///
    /// Returns the sequence number at which another request must continue, if any.
    pub(crate) async fn select_entity(
        &mut self,
        stream: StreamId,
        entity: &EntityRef,
        from: u64,
    ) -> Result<Option<u64>, StoreError> {
        self.subjects.push(ErasureSubject { stream, entity: entity.clone(), event: None });
        if stream.store_id == names::APPROVALS_STORE {
            self.approvals.insert(entity.entity_id.clone(), false);
        }
        let query = CausationJournal::entity_query(
            stream,
            &entity.entity_type,
            entity.entity_id.clone(),
            BATCH_EVENTS,
        );
        let mut next = Some(from);
        while let Some(from) = next {
            let page = self.journal.line().store.read(ReadQuery { from, ..query.clone() }).await?;
            next = page.next;
            for event in page.events {
                if self.seen.len() >= SELECTED_MAX {
                    return Ok(Some(event.receipt.sequence_number));
                }
                self.select(event).await?;
            }
        }
        Ok(None)
    }

    /// Adds the direct and indirect effects of an event.
    pub(crate) async fn add_effects(&mut self, first: StoredEvent) -> Result<(), StoreError> {
        let mut causes = VecDeque::from([first]);
        while let Some(cause) = causes.pop_front() {
            let mut effects = self.journal.effects(self.tenant_id, &cause, EFFECTS_MAX).await?;
            let mut is_truncated = effects.len() >= EFFECTS_MAX;
            effects.extend(self.approval_events(&cause).await?);
            for effect in effects {
                if self.seen.len() >= EVENTS_MAX {
                    is_truncated = true;
                } else if self.add(&effect).await? {
                    causes.push_back(effect);
                }
            }
            if is_truncated {
                let remains = Some("it has too many derived events; erase the rest separately".to_owned());
                self.push(&cause, AffectedEvent { remains, ..unaffected(&cause) });
            }
        }
        Ok(())
    }

    async fn select(&mut self, event: StoredEvent) -> Result<(), StoreError> {
        let loses_payload = matches!(
            ErasureTreatment::for_envelope(&event.envelope),
            ErasureTreatment::Payload | ErasureTreatment::Message
        );
        if self.add(&event).await? && loses_payload {
            Box::pin(self.add_effects(event)).await?;
        }
        Ok(())
    }

    /// Adds an event, and returns whether it is new to the plan.
    async fn add(&mut self, event: &StoredEvent) -> Result<bool, StoreError> {
        let envelope = &event.envelope;
        if !self.seen.insert((envelope.stream.store_id, envelope.event_id)) {
            return Ok(false);
        }
        let (erases_payload, erases_document, remains) = match ErasureTreatment::for_envelope(envelope) {
            ErasureTreatment::Bookkeeping => return Ok(true),
            ErasureTreatment::Payload => (true, None, None),
            ErasureTreatment::Message => {
                (true, None, Some("the agent's mailbox, state and logs may have copies"))
            }
            ErasureTreatment::Retained(reason) => (false, None, Some(reason)),
            ErasureTreatment::Step if self.erases_approval(envelope).await? => (true, None, None),
            ErasureTreatment::Step => (false, None, Some(STEP_RETAINED_REASON)),
            ErasureTreatment::Document => {
                let uploads = self.uploads_of_same_document(event).await?;
                let is_whole = self.erases_approval(envelope).await?;
                if uploads.iter().all(|upload| upload.envelope.entity_id == envelope.entity_id) {
                    (is_whole, Some(document_hash(event)?), None)
                } else if is_whole {
                    (true, None, Some("other approvals have the same document"))
                } else {
                    let remains =
                        "other approvals have the same document; erase this event to delete it from all";
                    (false, None, Some(remains))
                }
            }
        };
        let remains = remains.map(str::to_owned);
        self.push(event, AffectedEvent { erases_payload, erases_document, remains, ..unaffected(event) });
        Ok(true)
    }

    async fn erases_approval(&mut self, step: &Envelope) -> Result<bool, StoreError> {
        if let Some(known) = self.approvals.get(&step.entity_id) {
            return Ok(*known);
        }
        let mut is_closed = false;
        if let Ok(id) = step.entity_id.parse() {
            for eraser in self.automation.erasers() {
                self.summaries.extend(
                    eraser.summarize_approval(self.tenant_id, id).await?.map(|summary| (id, summary)),
                );
            }
            is_closed = self.summaries.contains_key(&id);
        }
        self.approvals.insert(step.entity_id.clone(), is_closed);
        Ok(is_closed)
    }

    /// Returns all events of the approval that `first` begins. Following links would miss a step that comes
    /// after an erased one.
    async fn approval_events(&self, first: &StoredEvent) -> Result<Vec<StoredEvent>, StoreError> {
        let envelope = &first.envelope;
        let mut events = Vec::new();
        if (envelope.stream.store_id, &*envelope.entity_type, first.entity_version)
            != (names::APPROVALS_STORE, names::APPROVAL, 1)
        {
            return Ok(events);
        }
        for entity_type in [names::APPROVAL, names::APPROVAL_OUTCOME] {
            let query = CausationJournal::entity_query(
                envelope.stream,
                entity_type,
                envelope.entity_id.clone(),
                BATCH_EVENTS,
            );
            let mut next = Some(1);
            while let Some(from) = next {
                let page = self.journal.line().store.read(ReadQuery { from, ..query.clone() }).await?;
                events.extend(page.events);
                next = page.next;
            }
        }
        Ok(events)
    }

    fn push(&mut self, event: &StoredEvent, affected: AffectedEvent) {
        let envelope = &event.envelope;
        let stream = event.envelope.stream;
        if affected.erases_payload || affected.erases_document.is_some() {
            let entity = EntityRef {
                entity_type: envelope.entity_type.clone(),
                entity_id: envelope.entity_id.clone(),
            };
            self.subjects.push(ErasureSubject {
                stream,
                entity,
                event: Some((affected.event_id, affected.sequence_number)),
            });
        }
        if stream.tenant_id == self.tenant_id {
            self.streams.insert(stream);
        }
        self.events.push(affected);
    }

    /// Returns all steps that uploaded the same document as this one. A document is stored once per tenant.
    async fn uploads_of_same_document(&self, event: &StoredEvent) -> Result<Vec<StoredEvent>, StoreError> {
        let sha256 = document_hash(event)?;
        let mut uploads = vec![event.clone()];
        let mut next = Some(1);
        while let Some(from) = next {
            let query = ReadQuery {
                event_type: Some(names::APPROVAL_DOCUMENT.to_owned()),
                payload_contains: vec![sha256.to_string()],
                ..ReadQuery::from(event.envelope.stream, from, BATCH_EVENTS)
            };
            let page = self.journal.line().store.read(query).await?;
            next = page.next;
            for other in page.events {
                if other.envelope.event_id != event.envelope.event_id && document_hash(&other)? == sha256 {
                    uploads.push(other);
                }
            }
        }
        Ok(uploads)
    }
}

fn unaffected(event: &StoredEvent) -> AffectedEvent {
    AffectedEvent {
        store_id: event.envelope.stream.store_id,
        event_id: event.envelope.event_id,
        sequence_number: event.receipt.sequence_number,
        event_type: event.envelope.event_type.clone(),
        erases_payload: false,
        erases_document: None,
        remains: None,
    }
}

fn document_hash(event: &StoredEvent) -> Result<Hash, StoreError> {
    #[derive(Deserialize)]
    struct ApprovalStepFields {
        action: DocumentUploadFields,
    }
    #[derive(Deserialize)]
    struct DocumentUploadFields {
        sha256: Hash,
    }
    Ok(CausationJournal::payload::<ApprovalStepFields>(event)?.action.sha256)
}
