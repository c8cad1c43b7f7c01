//! The built-in workflow for `approval: {role: …}` in a named action: a single review that approves or
//! rejects.
//!
//! It is never published, so nobody can edit it or start other requests under it. Like any workflow, it is
//! embedded in each request's first event. The verifier compares that copy with this function's result, so
//! the result must never change.

use uuid::Uuid;

use crate::MACHINE;
use crate::definition::{Definition, Outcome, State, Transition};
use crate::record::Roles;

/// The workflow ID of review requests. No published workflow has this ID.
pub const REVIEW_WORKFLOW_ID: Uuid = Uuid::nil();

const DRAFT: u8 = 0;
const REVIEW: u8 = 1;
const APPROVED: u8 = 10;
const REJECTED: u8 = 11;
const EXPIRED: u8 = 12;

/// Builds the workflow for a review by `quorum` people who have `role`.
pub fn review_workflow(role: &str, quorum: u32, expiry_hours: Option<u32>) -> Definition {
    let mut states = vec![
        State { is_initial: true, ..state(DRAFT, "Draft") },
        State {
            escalate_to: expiry_hours.map(|_| EXPIRED),
            escalation_hours: expiry_hours,
            ..state(REVIEW, "Review")
        },
        final_state(APPROVED, "Approved", Outcome::Approved),
        final_state(REJECTED, "Rejected", Outcome::Rejected),
    ];
    if expiry_hours.is_some() {
        states.push(final_state(EXPIRED, "Expired", Outcome::Expired));
    }
    let transitions = vec![
        Transition { from_state: DRAFT, ..decision("Submit", REVIEW, MACHINE) },
        Transition { quorum, ..decision("Approve", APPROVED, role) },
        decision("Reject", REJECTED, role),
    ];
    let definition = Definition {
        name: format!("Review by {role}"),
        description: String::new(),
        states,
        transitions,
        sla_days: 7,
        escalation_days: 14,
        on_chain: false,
        fields: Vec::new(),
        require_version: false,
        distinct_approvers: None,
        require_passkey: false,
        document_roles: Roles::new(),
        explicit_outcomes: false,
    };
    definition.with_resolved_outcomes()
}

fn state(id: u8, name: &str) -> State {
    State {
        id,
        name: name.to_owned(),
        is_initial: false,
        is_terminal: false,
        outcome: Outcome::default(),
        escalate_to: None,
        sla_hours: None,
        escalation_hours: None,
    }
}

fn final_state(id: u8, name: &str, outcome: Outcome) -> State {
    State { is_terminal: true, outcome, ..state(id, name) }
}

fn decision(name: &str, to_state: u8, role: &str) -> Transition {
    Transition {
        from_state: REVIEW,
        to_state,
        name: name.to_owned(),
        required_roles: Roles::from([role.to_owned()]),
        conditions: Vec::new(),
        quorum: 1,
        four_eyes: true,
        needs_wallet: false,
        approvers: None,
        requester_only: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn call_review_workflow_is_valid_for_any_quorum_and_expiry() {
        for quorum in [1, 3] {
            for expiry_hours in [None, Some(1), Some(24 * 365)] {
                let review = review_workflow("FINANCE", quorum, expiry_hours);
                assert_eq!(review.problems(), [], "{quorum} {expiry_hours:?}");
            }
        }
    }
}
