//! Checks that a call that needs approval was executed only after a person approved exactly its arguments.
//!
//! The parent module replays the approval and compares its outcome with the decisions. This one ties that outcome to the call.

use std::collections::BTreeMap;

use bowline_records::call::{Requested, approval_id, request_id, success_id};
use bowline_records::{CausedBy, names};
use bowline_types::{EventId, parse_foreign};
use bowline_ves::{Envelope, Hash};
use bowline_workflow::hash_of;
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

use crate::bundle::require;

/// The state of a call after each of its steps, by position.
#[derive(Default)]
pub(super) struct CallCheck(BTreeMap<usize, Progress>);

#[derive(Clone, Copy)]
struct Progress {
    request_id: EventId,
    /// The call's ID and the hash of its approval's data, unless the request was erased.
    request: Option<(Uuid, Hash)>,
    is_step_of_person: bool,
    may_execute: bool,
}

#[derive(Deserialize)]
struct Approved {
    data: Value,
}

impl CallCheck {
    pub(super) fn check(
        &mut self,
        position: usize,
        cause: Option<usize>,
        envelope: &Envelope,
    ) -> Result<(), String> {
        let before = cause.and_then(|cause| self.0.get(&cause)).copied();
        let after = match (envelope.stream.store_id, envelope.event_type.as_str(), before) {
            (names::JOURNAL_STORE, names::ACTION_REQUESTED, _) => Progress::requested(envelope)?,
            (names::APPROVALS_STORE, _, Some(call))
                if envelope.entity_id == approval_id(call.request_id).to_string() =>
            {
                call.after_step(envelope)?
            }
            (names::JOURNAL_STORE, names::ACTION_SUCCEEDED, _) => {
                let is_own =
                    |call: &Progress| call.request.is_none_or(|(id, _)| success_id(id) == envelope.event_id);
                return require_permit(before.filter(is_own));
            }
            _ if CausedBy::of(envelope)
                .and_then(|cause| cause.via)
                .is_some_and(|via| via.kind == "action") =>
            {
                return require_permit(before);
            }
            _ => return Ok(()),
        };
        self.0.insert(position, after);
        Ok(())
    }
}

fn require_permit(call: Option<Progress>) -> Result<(), String> {
    require(
        call.is_some_and(|call| call.may_execute),
        "it executes a call that no person approved with these arguments",
    )
}

impl Progress {
    fn requested(envelope: &Envelope) -> Result<Self, String> {
        let erased = Self {
            request_id: envelope.event_id,
            request: None,
            is_step_of_person: false,
            may_execute: true,
        };
        if envelope.payload.is_removed() {
            return Ok(erased);
        }
        let request: Requested =
            parse_foreign(envelope.payload.text().as_bytes()).map_err(|error| error.to_string())?;
        require(request_id(request.call_id) == envelope.event_id, "its ID is not that of its call")?;
        Ok(Self {
            request: Some((request.call_id, hash_of(&request.approval_data()))),
            may_execute: !request.requires_approval,
            ..erased
        })
    }

    fn after_step(self, envelope: &Envelope) -> Result<Self, String> {
        let mut may_execute = self.is_step_of_person
            && envelope.entity_type == names::APPROVAL_OUTCOME
            && envelope.event_type == "approval.approved";
        if may_execute && let Some((_, expected)) = self.request {
            let Approved { data } =
                parse_foreign(envelope.payload.text().as_bytes()).map_err(|error| error.to_string())?;
            may_execute = hash_of(&data) == expected;
        }
        Ok(Self {
            is_step_of_person: envelope.source_agent_id != names::APPROVALS_SIGNER,
            may_execute,
            ..self
        })
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{AgentId, StoreId, StreamId, TenantId};
    use bowline_ves::{Draft, SecretKey, sign_envelope};
    use serde_json::json;

    use super::*;

    const CALL: Uuid = Uuid::from_u128(7);

    fn event(store: StoreId, event_id: EventId, event_type: &str, payload: Value) -> Envelope {
        let draft = Draft {
            stream: StreamId::new(TenantId::from_bytes([1; 16]), store),
            event_id,
            source_agent_id: AgentId::from_bytes([2; 16]),
            agent_key_id: 1,
            entity_type: names::APPROVAL_OUTCOME.to_owned(),
            entity_id: approval_id(request_id(CALL)).to_string(),
            event_type: event_type.to_owned(),
            created_at: "2026-01-01T00:00:00Z".to_owned(),
            payload: payload.to_string().into(),
            command_id: None,
            base_version: None,
        };
        sign_envelope(draft, &SecretKey::from_seed([3; 32])).unwrap()
    }

    /// Checks an approved call after one change to the approved data, and one to the steps.
    fn is_valid(edit: fn(&mut Value), change: fn(&mut Vec<Envelope>)) -> bool {
        let request = json!({
            "call_id": CALL, "action": "refund", "definition": Hash::ZERO, "caller": "agent:a", "arguments": {"amount": 5}, "requires_approval": true,
        });
        let (mut data, other) =
            (Requested::deserialize(&request).unwrap().approval_data(), EventId::new(CALL));
        edit(&mut data);
        let mut steps = vec![
            event(names::JOURNAL_STORE, request_id(CALL), names::ACTION_REQUESTED, request),
            event(names::APPROVALS_STORE, other, "approval.transition", json!({})),
            event(names::APPROVALS_STORE, other, "approval.approved", json!({ "data": data })),
            event(names::JOURNAL_STORE, success_id(CALL), names::ACTION_SUCCEEDED, json!({})),
        ];
        change(&mut steps);
        let mut check = CallCheck::default();
        steps
            .iter()
            .enumerate()
            .all(|(position, step)| check.check(position, position.checked_sub(1), step).is_ok())
    }

    #[test]
    fn a_dishonest_node_cannot_prove_an_unapproved_call() {
        assert!(is_valid(|_| {}, |_| {}));
        assert!(!is_valid(|data| data["amount"] = json!(1), |_| {}));
        assert!(!is_valid(|data| data["_call"]["definition"] = json!(Hash::new([1; 32])), |_| {}));
        assert!(!is_valid(|data| data["_call"]["id"] = json!(Uuid::nil()), |_| {}));
        assert!(!is_valid(|_| {}, |steps| drop(steps.drain(1..3))));
        assert!(!is_valid(|_| {}, |steps| steps[1].source_agent_id = names::APPROVALS_SIGNER));
        assert!(!is_valid(|_| {}, |steps| steps[2].event_type = "approval.rejected".to_owned()));
        assert!(!is_valid(|_| {}, |steps| steps[3].event_id = success_id(Uuid::nil())));
    }
}
