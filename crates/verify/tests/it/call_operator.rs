//! An operator who holds the sequencer's key and signs any history of calls, as bundles or as an audit file.
//!
//! Every signature, receipt, link and inclusion proof is correct, so only the rules of calls can reject its files.

use bowline_records::call::{Requested, approval_id, request_id, success_id};
use bowline_records::{CausedBy, EventRef, names};
use bowline_types::{AgentId, BatchId, EventId, StoreId, StreamId, TenantId, Timestamp};
use bowline_verify::bundle::manifest_hash;
use bowline_ves::erasure::{self, ErasureRequest};
use bowline_ves::{
    Commitment, Draft, Envelope, ExportHeader, ExportedKey, Hash, Placement, Receipt, SecretKey,
    SequencerKeyRecord, SequencerSigner, Tree, event_signing_hash, leaf_hash, sign_envelope,
};
use bowline_workflow::call::review_workflow;
use bowline_workflow::{Action, Actor, EventPosition, Instance, Method, Record, hash_of};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::earlier_export::VersionedExportWriter;

pub(crate) const TENANT: TenantId = TenantId::from_bytes([1; 16]);
const JOURNAL: StreamId = StreamId::new(TENANT, names::JOURNAL_STORE);

pub(crate) fn sequencer() -> SecretKey {
    SecretKey::from_seed([9; 32])
}

pub(crate) fn time(secs: i64) -> Timestamp {
    Timestamp::from_micros((1_800_000_000 + secs) * 1_000_000)
}

/// An event's position among all that the operator has signed.
pub(crate) type SignedEventIndex = usize;

#[derive(Clone)]
struct OperatorSignedEvent {
    envelope: Envelope,
    receipt: Receipt,
    key: SecretKey,
    cause: Option<SignedEventIndex>,
    erasure: Option<Envelope>,
}

#[derive(Clone, Default)]
pub(crate) struct ForgingOperator {
    events: Vec<OperatorSignedEvent>,
    /// The time of the next event.
    pub(crate) secs: i64,
}

/// The result of an approval.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ApprovalScenario {
    Open,
    Approved,
    Rejected,
    /// Approved, but for a different amount than the call's.
    ApprovedOtherAmount,
    /// Approved, but by a role that the rule does not name.
    ApprovedByIntern,
}

/// The terms of `refund`, which needs approval above the limit.
pub(crate) fn refund_definition(limit: u64) -> Value {
    let when = json!({"field": "amount", "op": "gt", "value": limit});
    json!({"action_type": "rest", "config": {}, "approval": {"role": "FINANCE", "when": when}})
}

/// Builds a refund request. Without `is_recorded`, it has the format of version 0.4.0.
pub(crate) fn refund(
    call: u128,
    amount: u64,
    definition: Hash,
    requires_approval: bool,
    is_recorded: bool,
) -> Requested {
    let mut request = json!({
        "call_id": Uuid::from_u128(call), "action": "refund", "definition": definition, "caller": "client:unbound",
        "arguments": {"amount": amount}, "requires_approval": requires_approval,
    });
    if is_recorded {
        let content =
            json!({"url": ["https://pay.example/refunds"], "body": [format!("{{\"amount\":{amount}}}")]});
        request["details"] = json!({"request": {
            "format": 1, "protocol": "http", "operation": "POST", "destination": "https://pay.example", "content": content,
        }});
    }
    serde_json::from_str(&request.to_string()).unwrap()
}

impl ForgingOperator {
    /// Records a definition of the `refund` action. With `is_bound`, the record claims that `hash` is the
    /// hash of its terms.
    pub(crate) fn define(&mut self, terms: &Value, hash: Hash, is_bound: bool) -> SignedEventIndex {
        let mut payload = json!({
            "action": "refund", "hash": hash, "terms": terms.to_string(), "callers": ["client:*"],
            "change": {"by": "administrator", "at": time(self.secs)},
        });
        if is_bound {
            payload["revision"] = json!(0);
        }
        let mut draft = self.draft(names::JOURNAL_STORE, names::ACTION_DEFINED, &payload);
        draft.entity_type = names::ACTION_DEFINITION.to_owned();
        draft.entity_id = format!("refund/{hash}");
        self.append(draft, sequencer(), None)
    }

    pub(crate) fn request(&mut self, requested: &Requested) -> SignedEventIndex {
        let mut payload = json!(requested);
        payload["caused_by"] = json!({});
        let mut draft = self.draft(names::JOURNAL_STORE, names::ACTION_REQUESTED, &payload);
        draft.event_id = request_id(requested.call_id);
        draft.entity_id = draft.event_id.to_string();
        self.append(draft, sequencer(), None)
    }

    /// Records a restore that removed two events of the journal.
    pub(crate) fn restore(&mut self) {
        let last = &self.events[*self.journal_from(1).last().unwrap()].receipt;
        let survivor = json!({
            "head": last.sequence_number, "head_at": last.sequenced_at, "lost_through": last.sequence_number + 2, "reused_at": null,
        });
        let record = json!({
            "version": 1, "epoch": Uuid::from_u128(self.events.len() as u128), "predecessor": null, "abandoned": {}, "cause": "restore",
            "at": time(self.secs), "sources": [], "sequencer_key": sequencer().public(),
            "stores": [names::JOURNAL_STORE, names::JOURNAL_STORE], "streams": {names::JOURNAL_STORE.to_string(): survivor},
        });
        self.append(self.draft(names::JOURNAL_STORE, names::RESTORED, &record), sequencer(), None);
    }

    /// Appends an existing event again under a new sequence number.
    pub(crate) fn repeat(&mut self, index: SignedEventIndex) -> SignedEventIndex {
        let OperatorSignedEvent { envelope, key, cause, .. } = self.events[index].clone();
        self.sequence(envelope, key, cause)
    }

    /// Returns the approval's events. The last one is its outcome, unless it is open.
    pub(crate) fn approval(
        &mut self,
        request: SignedEventIndex,
        requested: &Requested,
        decision: ApprovalScenario,
    ) -> Vec<SignedEventIndex> {
        let id = approval_id(request_id(requested.call_id));
        let role = if decision == ApprovalScenario::ApprovedByIntern { "INTERN" } else { "FINANCE" };
        let mut data = requested.approval_data();
        if decision == ApprovalScenario::ApprovedOtherAmount {
            data["amount"] = json!(1);
        }
        let definition = Box::new(review_workflow(role, 1, None));
        let unseen = Instance::unseen(definition.hash());
        let title = "refund".to_owned();
        let start = Action::Start { workflow_id: Uuid::nil(), workflow_version: 1, definition, title, data };
        let node = actor(names::APPROVALS_SIGNER, "the node", "MACHINE", &sequencer(), Method::ApiKey);
        let record = Record::new(node.clone(), unseen, start);
        let mut steps = vec![self.step(id, &record, sequencer(), request)];
        let mut instance = Instance::begin(id, &record, self.position(steps[0], 1)).unwrap();

        let key = SecretKey::from_seed([4; 32]);
        let person = actor(AgentId::from_bytes([4; 16]), "Reviewer", role, &key, Method::OwnKey);
        let mut transitions = vec![(node, sequencer(), 1)];
        match decision {
            ApprovalScenario::Open => {}
            ApprovalScenario::Rejected => transitions.push((person, key, 11)),
            _ => transitions.push((person, key, 10)),
        }
        for (actor, key, to_state) in transitions {
            let record = Record::new(actor, instance.seen(), Action::Transition { to_state, comment: None });
            let step = self.step(id, &record, key, *steps.last().unwrap());
            instance.take(&record, self.position(step, instance.version + 1)).unwrap();
            steps.push(step);
        }
        if let Some(outcome) = instance.outcome() {
            let last = *steps.last().unwrap();
            let payload = json!({
                "outcome": outcome, "status": outcome.status(), "title": instance.title, "data": instance.data,
                "documents": {}, "caused_by": self.caused_by(last),
            });
            let event_type = format!("approval.{}", outcome.status().to_lowercase());
            let mut draft = self.draft(names::APPROVALS_STORE, &event_type, &payload);
            draft.source_agent_id = names::APPROVALS_SIGNER;
            draft.entity_type = names::APPROVAL_OUTCOME.to_owned();
            draft.entity_id = id.to_string();
            steps.push(self.append(draft, sequencer(), Some(last)));
        }
        steps
    }

    /// `kind` is a state, or `resolved:STATE`.
    pub(crate) fn outcome(
        &mut self,
        cause: SignedEventIndex,
        call: u128,
        action: &str,
        kind: &str,
    ) -> SignedEventIndex {
        let (name, state) = kind.split_once(':').unwrap_or((kind, kind));
        let call_id = Uuid::from_u128(call);
        let payload =
            json!({"call_id": call_id, "action": action, "state": state, "caused_by": self.caused_by(cause)});
        let mut draft = self.draft(names::JOURNAL_STORE, &format!("action.{name}"), &payload);
        draft.entity_id = self.events[cause].envelope.event_id.to_string();
        if name == "succeeded" {
            draft.event_id = success_id(call_id);
        }
        self.append(draft, sequencer(), Some(cause))
    }

    /// The event of a native action.
    pub(crate) fn effect(&mut self, cause: SignedEventIndex, action: &str) -> SignedEventIndex {
        let mut caused_by = json!(self.caused_by(cause));
        caused_by["via"] = json!({"kind": "action", "id": Uuid::nil(), "name": action});
        let mut draft = self.draft(names::DERIVED_STORE, "refund.paid", &json!({"caused_by": caused_by}));
        draft.source_agent_id = names::DERIVED_SIGNER;
        self.append(draft, sequencer(), Some(cause))
    }

    pub(crate) fn erase(&mut self, index: SignedEventIndex) {
        let request = ErasureRequest {
            event_id: EventId::new(Uuid::from_u128(1 << 100 | index as u128)),
            agent_key_id: 1,
            reason: "on request".to_owned(),
            requested_by: "administrator".to_owned(),
            at: time(self.secs),
        };
        let event = &mut self.events[index];
        let draft = erasure::draft(&event.envelope, event.receipt.sequence_number, &request);
        event.erasure = Some(sign_envelope(draft, &sequencer()).unwrap());
        event.envelope.payload = event.envelope.payload.erased();
    }

    pub(crate) fn number(&self, index: SignedEventIndex) -> u64 {
        self.events[index].receipt.sequence_number
    }

    /// Builds a bundle of `steps`, which list causes first. The first step is the bundle's subject.
    pub(crate) fn bundle(
        &self,
        format: u8,
        steps: &[SignedEventIndex],
        definitions: &[SignedEventIndex],
    ) -> Value {
        let listed = |index: &SignedEventIndex| {
            let OperatorSignedEvent { envelope, key, cause, .. } = &self.events[*index];
            let cause = cause.map(|cause| self.events[cause].envelope.event_id);
            let cause = steps.iter().position(|step| Some(self.events[*step].envelope.event_id) == cause);
            json!({
                "event_id": envelope.event_id, "event_type": envelope.event_type, "hash": event_signing_hash(envelope),
                "public_key": key.public(), "cause": cause,
            })
        };
        let commitments = steps.iter().chain(definitions).map(|index| self.commitment(&[*index]).to_json());
        let mut manifest = json!({
            "tenant_id": TENANT, "subject": self.events[steps[0]].envelope.event_id, "created_at": time(self.secs),
            "key_version": 1, "sequencer_keys": {"1": sequencer().public()}, "anchors": [],
            "steps": steps.iter().map(listed).collect::<Value>(), "commitments": commitments.collect::<Value>(),
        });
        let mut bundle = json!({
            "format": format!("bowline-proof-bundle/{format}"),
            "events": steps.iter().map(|index| self.proven_event_json(*index)).collect::<Value>(),
        });
        if !definitions.is_empty() {
            manifest["definitions"] = definitions.iter().map(listed).collect();
            bundle["definitions"] = definitions.iter().map(|index| self.proven_event_json(*index)).collect();
        }
        let hash = manifest_hash(&serde_json::value::to_raw_value(&manifest).unwrap()).unwrap();
        bundle["signature"] = json!(sequencer().sign(&hash));
        bundle["manifest"] = manifest;
        bundle
    }

    /// An audit file of the journal from the event `start` on. Each line of `evidence` precedes its event.
    pub(crate) fn audit(&self, period: &Value, start: u64, evidence: &[(SignedEventIndex, Value)]) -> String {
        let range = self.journal_from(start);
        let public_key = sequencer().public();
        let header = ExportHeader {
            stream: JOURNAL,
            sequence_start: start,
            sequence_end: self.number(*range.last().unwrap()),
            exported_at: time(self.secs),
            sequencer_keys: vec![SequencerKeyRecord {
                key_version: 1,
                sequencer_id: Uuid::nil(),
                public_key,
            }],
        };
        let mut writer = VersionedExportWriter::new(3, &header, &[], None).unwrap();
        writer
            .agent_key(&ExportedKey {
                agent_id: names::JOURNAL_SIGNER,
                agent_key_id: 1,
                public_key,
                ml_dsa_65_public_key: None,
            })
            .unwrap();
        for event in range.iter().map(|index| &self.events[*index]) {
            if let Some(erasure) = &event.erasure {
                writer.erasure(erasure).unwrap();
            }
            writer.event(&event.envelope, &event.receipt).unwrap();
        }
        writer.commitment(&self.commitment(&range)).unwrap();
        let export = String::from_utf8(writer.finish(header.sequence_end).unwrap().0).unwrap();

        let mut text = format!("{{\"bowline_audit\":1,\"period\":{period}}}\n");
        let mut events = range.iter();
        for line in export.split_inclusive('\n') {
            if line.starts_with("{\"event\":") {
                let index = events.next().unwrap();
                for (_, evidence) in evidence.iter().filter(|(before, _)| before == index) {
                    text.push_str(&format!("{evidence}\n"));
                }
            }
            text.push_str(line);
        }
        text
    }

    /// The state root of an audit file from the event `start` on, as a monitor would have it.
    pub(crate) fn state_root(&self, start: u64) -> Hash {
        self.commitment(&self.journal_from(start)).new_state_root
    }

    fn journal_from(&self, start: u64) -> Vec<SignedEventIndex> {
        let is_in_range = |index: &SignedEventIndex| {
            self.events[*index].envelope.stream == JOURNAL && self.number(*index) >= start
        };
        (0..self.events.len()).filter(is_in_range).collect()
    }

    fn commitment(&self, range: &[SignedEventIndex]) -> Commitment {
        let leaves = range.iter().map(|index| {
            let envelope = &self.events[*index].envelope;
            leaf_hash(
                envelope.stream,
                self.number(*index),
                &event_signing_hash(envelope),
                &envelope.agent_signature,
            )
        });
        let stream = self.events[range[0]].envelope.stream;
        let start = self.number(range[0]);
        let end = self.number(*range.last().unwrap());
        let previous = if start == 1 { Hash::ZERO } else { hash_of(&start) };
        Commitment::seal(
            batch_id(range[0]),
            stream,
            &Tree::new(leaves.collect()),
            start,
            end,
            previous,
            time(self.secs),
        )
        .unwrap()
    }

    fn proven_event_json(&self, index: SignedEventIndex) -> Value {
        let OperatorSignedEvent { envelope, receipt, erasure, .. } = &self.events[index];
        let mut event: Value =
            serde_json::from_str(&envelope.sequenced_json(receipt.sequence_number, receipt.sequenced_at))
                .unwrap();
        event["receipt"] = receipt.to_json();
        if let Some(erasure) = erasure {
            event["erasure"] = serde_json::from_str(&erasure.to_json()).unwrap();
        }
        json!({"event": event, "batch_id": batch_id(index), "leaf_index": 0, "path": []})
    }

    fn step(
        &mut self,
        id: Uuid,
        record: &Record,
        key: SecretKey,
        cause: SignedEventIndex,
    ) -> SignedEventIndex {
        let mut payload = json!(record);
        if record.seen.version == 0 {
            payload["caused_by"] = json!(self.caused_by(cause));
        }
        let mut draft = self.draft(names::APPROVALS_STORE, record.action.event_type(), &payload);
        draft.source_agent_id = record.actor.id;
        draft.entity_type = names::APPROVAL.to_owned();
        draft.entity_id = id.to_string();
        self.append(draft, key, Some(cause))
    }

    fn position(&self, index: SignedEventIndex, version: u64) -> EventPosition {
        let OperatorSignedEvent { envelope, receipt, .. } = &self.events[index];
        EventPosition {
            version,
            number: receipt.sequence_number,
            at: receipt.sequenced_at,
            payload: envelope.payload_plain_hash,
            bytes: envelope.payload.text().len() as u64,
        }
    }

    fn caused_by(&self, cause: SignedEventIndex) -> CausedBy {
        CausedBy { event: Some(EventRef::of_envelope(&self.events[cause].envelope)), via: None }
    }

    fn draft(&self, store_id: StoreId, event_type: &str, payload: &Value) -> Draft {
        Draft {
            stream: StreamId::new(TENANT, store_id),
            event_id: EventId::new(Uuid::from_u128(1 << 96 | self.events.len() as u128)),
            source_agent_id: names::JOURNAL_SIGNER,
            agent_key_id: 1,
            entity_type: names::CAUSE.to_owned(),
            entity_id: "entity".to_owned(),
            event_type: event_type.to_owned(),
            created_at: time(self.secs).to_string(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version: None,
        }
    }

    fn append(&mut self, draft: Draft, key: SecretKey, cause: Option<SignedEventIndex>) -> SignedEventIndex {
        self.sequence(sign_envelope(draft, &key).unwrap(), key, cause)
    }

    fn sequence(
        &mut self,
        envelope: Envelope,
        key: SecretKey,
        cause: Option<SignedEventIndex>,
    ) -> SignedEventIndex {
        let previous = self.events.iter().rfind(|event| event.envelope.stream == envelope.stream);
        let placement = Placement {
            stream: envelope.stream,
            event_id: envelope.event_id,
            signing_hash: &event_signing_hash(&envelope),
            sequence_number: previous.map_or(1, |event| event.receipt.sequence_number + 1),
            sequenced_at: time(self.secs),
        };
        let signer = SequencerSigner { sequencer_id: Uuid::nil(), key_version: 1, key: sequencer() };
        let receipt = signer.seal_all(&[placement]).remove(0);
        self.events.push(OperatorSignedEvent { envelope, receipt, key, cause, erasure: None });
        self.secs += 1;
        self.events.len() - 1
    }
}

fn batch_id(index: SignedEventIndex) -> BatchId {
    BatchId::new(Uuid::from_u128(index as u128 + 1))
}

fn actor(id: AgentId, name: &str, role: &str, key: &SecretKey, method: Method) -> Actor {
    Actor { id, name: name.to_owned(), roles: [role.to_owned()].into(), key: key.public(), method }
}
