//! The customer's step: a draft that is sent to a customer reaches review only through that person's
//! confirmation.
//!
//! It works with every workflow, because the customer takes the requester's own step and signs it on the
//! requester's behalf. The customer is recorded as an ordinary assignee whose name has the suffix
//! [`CUSTOMER_NAME_SUFFIX`], so the verifier needs no special rule for these events.

use std::collections::BTreeSet;

use crate::caller::Caller;
use crate::definition::Outcome;
use crate::instance::{Instance, Named, Voter};
use crate::objection::Objection;

/// A person needs one of these roles to be a customer.
pub(crate) const CUSTOMER_ROLES: [&str; 2] = ["CUSTOMER", "USER"];

/// The suffix of the assignee's name that marks a customer assignment. The node rejects any other assignment with this
/// suffix.
const CUSTOMER_NAME_SUFFIX: &str = " (as the customer)";

/// The name under which a person is assigned as the customer.
pub(crate) fn assigned_name(name: &str) -> String {
    format!("{name}{CUSTOMER_NAME_SUFFIX}")
}

/// Returns the person's own name if the assignment is a customer assignment.
pub(crate) fn strip_customer_suffix(assigned_name: &str) -> Option<&str> {
    assigned_name.strip_suffix(CUSTOMER_NAME_SUFFIX)
}

/// The customer whom a draft is waiting for, which is the most recently assigned one. Leaving the draft state ends all
/// assignments.
pub(crate) fn awaited_customer(instance: &Instance) -> Option<Named> {
    if !instance.is_draft() {
        return None;
    }
    instance.assignees.iter().rev().find_map(|assignee| {
        let name = strip_customer_suffix(&assignee.name)?;
        Some(Named { id: assignee.id, name: name.to_owned() })
    })
}

/// Whether a vote under these rules is a requester's step that a customer may take instead. A transition that approves
/// the request never qualifies.
pub(crate) fn is_customer_step(instance: &Instance, voter: Voter<'_>, rules: &BTreeSet<usize>) -> bool {
    rules.iter().all(|index| {
        let rule = &instance.definition.transitions[*index];
        let outcome = instance.analysis().outcome(rule.to_state);
        matches!(outcome, None | Some(Outcome::Rejected | Outcome::Cancelled)) && !rule.needs_wallet
    }) && rules.iter().any(|index| instance.is_own_step(&instance.definition.transitions[*index], voter))
}

impl Caller {
    pub(crate) fn is_customer_of(&self, instance: &Instance) -> bool {
        awaited_customer(instance).is_some_and(|customer| customer.id == self.actor.id)
    }

    /// Enforces the restrictions on a draft that is waiting for its customer: the customer may take only the
    /// requester's steps, and anyone else may only reject or cancel it.
    pub(crate) fn check_customer_step(
        &self,
        instance: &Instance,
        voter: Voter<'_>,
        to_state: u8,
        rules: &BTreeSet<usize>,
    ) -> Result<(), Objection> {
        let Some(customer) = awaited_customer(instance) else { return Ok(()) };
        if customer.id == self.actor.id {
            if is_customer_step(instance, voter, rules) {
                return Ok(());
            }
            return Err(Objection::RestrictedTo("someone other than the customer"));
        }
        match instance.analysis().outcome(to_state) {
            Some(Outcome::Rejected | Outcome::Cancelled) => Ok(()),
            _ => Err(Objection::RestrictedTo("the assigned customer")),
        }
    }
}
