//! Writes the lines that precede a call's first event in an audit file: its definition, its approval and its
//! outcome count.
//!
//! The count lets the verifier discard a call after its last outcome. This writer does the same, so both keep
//! only the calls that are in progress at the current journal position.

use std::collections::{HashMap, HashSet};

use bowline_causation::call::approval_id;
use bowline_causation::{CausationJournal, CausedBy, names};
use bowline_event_log::CheckpointKind;
use bowline_http::ApiError;
use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId};
use bowline_verify::audit::{EvidenceLine, event_of_line};
use bowline_verify::call::{definition_entity, is_outcome, is_request, requested};
use bowline_ves::Envelope;
use serde_json::value::RawValue;

use super::range::AuditRange;
use crate::definitions;
use crate::prove::{ProofBundleKind, assemble};
use crate::story::Story;

const PAGE_EVENTS: usize = 100;

type StepsWithCauses = Vec<(StoredEvent, Option<usize>)>;

pub(super) struct EvidenceWriter {
    journal: CausationJournal,
    tenant_id: TenantId,
    range: AuditRange,
    may_commit: bool,
    checkpoint: Option<CheckpointKind>,
    /// The lowest sequence number written so far for each definition, keyed by entity ID.
    definitions: HashMap<String, u64>,
    /// Sequence numbers of outcomes that have been counted but not yet written.
    announced: HashSet<u64>,
}

impl EvidenceWriter {
    pub(super) fn new(
        journal: CausationJournal,
        tenant_id: TenantId,
        range: AuditRange,
        may_commit: bool,
        checkpoint: Option<CheckpointKind>,
    ) -> Self {
        Self {
            journal,
            tenant_id,
            range,
            may_commit,
            checkpoint,
            definitions: HashMap::new(),
            announced: HashSet::new(),
        }
    }

    /// Returns the evidence lines that must precede the export line `line`.
    pub(super) async fn lines_before(&mut self, line: &[u8]) -> Result<Vec<u8>, ApiError> {
        let Some((envelope, receipt)) = event_of_line(line).map_err(StoreError::damaged)? else {
            return Ok(Vec::new());
        };
        let number = receipt.sequence_number;
        if envelope.event_type == names::ACTION_DEFINED {
            self.definitions.entry(envelope.entity_id).or_insert(number);
        } else if is_request(&envelope) {
            return self.call_lines(&envelope, number).await;
        } else if is_outcome(&envelope) && !self.announced.remove(&number) {
            let request = self.request_of(&envelope).await?;
            let lines = self.call_lines(&request.envelope, request.receipt.sequence_number).await?;
            if !self.announced.remove(&number) {
                return Err(
                    StoreError::damaged(format!("event {number} of the journal belongs to no call")).into()
                );
            }
            return Ok(lines);
        }
        Ok(Vec::new())
    }

    async fn call_lines(&mut self, request: &Envelope, number: u64) -> Result<Vec<u8>, ApiError> {
        let mut lines = Vec::new();
        let requested = requested(request).map_err(StoreError::damaged)?;
        if let Some(requested) = requested.as_ref().filter(|requested| requested.details.is_some())
            && self.definitions.get(&definition_entity(requested)).is_none_or(|known| *known > number)
        {
            let found =
                definitions::find_before(self.journal.line(), request.stream, number, requested).await?;
            let found = found.ok_or_else(|| {
                StoreError::damaged(format!("call {} has no definition", requested.call_id))
            })?;
            self.definitions.insert(definition_entity(requested), found.receipt.sequence_number);
            push(&mut lines, &EvidenceLine::AuditDefinition(self.excerpt(vec![(found, None)]).await?));
        }

        let mut approval = Vec::new();
        if requested.is_none_or(|requested| requested.requires_approval) {
            approval = self.approval_steps(request).await?;
        }
        // The request is the first step, and each approval event is caused by the previous step.
        let mut causes = vec![(0, request.event_id)];
        if let Some(end) = approval.last().filter(|last| last.envelope.entity_type == names::APPROVAL_OUTCOME)
        {
            causes.push((approval.len(), end.envelope.event_id));
        }
        let mut steps: StepsWithCauses = approval.into_iter().zip((0..).map(Some)).collect();
        let mut outcomes = 0;
        for (position, cause) in causes {
            let listed =
                self.entity_events(request.stream, names::CAUSE, cause.to_string(), self.range.end).await?;
            for outcome in listed.into_iter().filter(|event| is_outcome(&event.envelope)) {
                if outcome.receipt.sequence_number < self.range.start {
                    steps.push((outcome, Some(position)));
                } else {
                    self.announced.insert(outcome.receipt.sequence_number);
                    outcomes += 1;
                }
            }
        }

        let mut bundle = None;
        if !steps.is_empty() || number < self.range.start {
            steps.insert(0, (self.stored(request).await?, None));
            bundle = Some(self.excerpt(steps).await?);
        }
        push(&mut lines, &EvidenceLine::AuditCall { outcomes, bundle });
        Ok(lines)
    }

    /// Returns the steps of a call's approval, up to and including its first outcome.
    async fn approval_steps(&self, request: &Envelope) -> Result<Vec<StoredEvent>, StoreError> {
        let stream = StreamId::new(self.tenant_id, names::APPROVALS_STORE);
        let id = approval_id(request.event_id).to_string();
        let last = self.range.approvals_end;
        let end =
            self.entity_events(stream, names::APPROVAL_OUTCOME, id.clone(), last).await?.into_iter().next();
        let last = end.as_ref().map_or(last, |end| end.receipt.sequence_number);
        let mut events = self.entity_events(stream, names::APPROVAL, id, last).await?;
        events.retain(|step| step.envelope.event_type != names::APPROVAL_ERASED);
        // Drop any comment that was added between the deciding step and the outcome event.
        let deciding = end.as_ref().and_then(|end| CausedBy::of(&end.envelope)?.event);
        if let Some(deciding) = deciding
            && let Some(position) = events.iter().position(|step| step.envelope.event_id == deciding.event_id)
        {
            events.truncate(position + 1);
        }
        events.extend(end);
        Ok(events)
    }

    /// Finds the request of a call that started before the range.
    async fn request_of(&self, outcome: &Envelope) -> Result<StoredEvent, StoreError> {
        let path = self.journal.path_to(self.tenant_id, self.stored(outcome).await?).await?;
        let request = path.into_iter().rfind(|cause| is_request(&cause.envelope));
        request.ok_or_else(|| StoreError::damaged(format!("event {} has no request", outcome.event_id)))
    }

    async fn stored(&self, envelope: &Envelope) -> Result<StoredEvent, StoreError> {
        let event = self.journal.get(self.tenant_id, envelope.event_id).await?;
        event.ok_or_else(|| StoreError::damaged(format!("event {} is missing", envelope.event_id)))
    }

    /// Reads all events of an entity up to sequence number `last`.
    async fn entity_events(
        &self,
        stream: StreamId,
        entity_type: &str,
        entity_id: String,
        last: u64,
    ) -> Result<Vec<StoredEvent>, StoreError> {
        let query = CausationJournal::entity_query(stream, entity_type, entity_id, PAGE_EVENTS);
        let mut events = Vec::new();
        let mut next = Some(1);
        while let Some(from) = next.filter(|from| *from <= last) {
            let page =
                self.journal.line().store.read(ReadQuery { from, to: Some(last), ..query.clone() }).await?;
            events.extend(page.events);
            next = page.next;
        }
        Ok(events)
    }

    async fn excerpt(&self, steps: StepsWithCauses) -> Result<Box<RawValue>, ApiError> {
        let subject = steps[0].0.envelope.event_id;
        let story = Story { tenant_id: self.tenant_id, subject, steps, is_complete: true };
        let assembled =
            assemble(self.journal.line(), story, ProofBundleKind::Excerpt, self.may_commit, self.checkpoint);
        Ok(RawValue::from_string(Box::pin(assembled).await?).map_err(StoreError::damaged)?)
    }
}

fn push(lines: &mut Vec<u8>, line: &EvidenceLine) {
    lines.extend(line.to_json().into_bytes());
    lines.push(b'\n');
}
