//! The caller of a request: a person with a session, or a machine with an API key of the node.
//!
//! Roles are read for each request, so a removed role has no effect from the next one on. The approval decides whether an action
//! is allowed; this file asks it, for the person and for the absent people whom the person represents.

use bowline_types::TenantId;
use serde::Serialize;
use utoipa::ToSchema;

use crate::definition::Outcome;
use crate::instance::{Instance, of_person, of_role};
use crate::objection::Objection;
use crate::people::{ADMIN, AUDITOR};
use crate::record::{Absent, Action, Actor, Record};
use crate::refusal::Refusal;

/// The signer of the caller's events.
#[derive(Debug, Clone)]
pub(crate) enum Signer {
    /// The node, with the person's key.
    Held { sealed: String, key_id: u32 },
    /// The person.
    Own { key_id: u32 },
    /// The node, with its own key.
    Node,
}

/// The caller of a request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub(crate) tenant_id: TenantId,
    pub(crate) actor: Actor,
    /// The absent people whom the caller represents now.
    pub(crate) absent: Vec<Absent>,
    /// Whether an API key makes the caller an administrator.
    pub(crate) has_admin_key: bool,
    pub(crate) signer: Signer,
}

/// A transition that a caller may take now.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct AllowedTransition {
    /// The state that it leads to.
    to_state: u8,
    /// Its name for people.
    name: String,
    /// The name of that state.
    state_name: Option<String>,
    /// How the approval ends there; null if it goes on.
    outcome: Option<Outcome>,
    /// The number of people who must decide for it before it takes effect.
    quorum: u32,
    /// Whether the person's own wallet must sign it.
    needs_wallet: bool,
}

impl Caller {
    fn is_machine(&self) -> bool {
        matches!(self.signer, Signer::Node)
    }

    /// Refuses a caller without the role of an administrator.
    pub(crate) fn require_admin(&self) -> Result<(), Refusal> {
        match self.has_admin_key || self.actor.roles.contains(ADMIN) {
            true => Ok(()),
            false => Err(Refusal::forbidden("only an administrator of the organization may do this")),
        }
    }

    /// Whether the caller may read every approval of the organization.
    pub(crate) fn sees_all(&self) -> bool {
        self.is_machine() || [ADMIN, AUDITOR].iter().any(|role| self.actor.roles.contains(*role))
    }

    /// Refuses a caller who may not read every approval.
    pub(crate) fn require_all(&self) -> Result<(), Refusal> {
        match self.sees_all() {
            true => Ok(()),
            false => Err(Refusal::forbidden("this takes the role ADMIN or AUDITOR")),
        }
    }

    /// The keys by which the caller may read: person and roles, also those of the absent people.
    pub(crate) fn places(&self) -> Vec<String> {
        let own = [(self.actor.id, &self.actor.roles)].into_iter();
        let people = own.chain(self.absent.iter().map(|absent| (absent.id, &absent.roles)));
        let places = people.flat_map(|(id, roles)| {
            [of_person(id)].into_iter().chain(roles.iter().map(|role| of_role(role)))
        });
        places.collect()
    }

    /// Whether the caller may read an approval.
    pub(crate) fn may_read(&self, instance: &Instance) -> bool {
        self.sees_all() || self.places().iter().any(|place| instance.readers().contains(place))
    }

    /// The caller's event: in the caller's own name, or else for the first absent person who is allowed to act.
    pub(crate) fn record(&self, instance: &Instance, action: Action) -> Result<Record, Objection> {
        let (actor, seen) = (self.actor.clone(), instance.seen());
        let own = Record { actor, on_behalf_of: None, seen, action, wallet: None };
        let Err(mut objection) = instance.judge_action(&own) else { return Ok(own) };
        let is_shared = matches!(own.action, Action::Transition { .. });
        for absent in self.absent.iter().filter(|_| is_shared) {
            let record = Record { on_behalf_of: Some(absent.clone()), ..own.clone() };
            match instance.judge_action(&record) {
                Ok(()) => return Ok(record),
                // The objection to the absent person says more than that the caller lacks the role.
                Err(other) if matches!(objection, Objection::Role { .. }) => objection = other,
                Err(_) => {}
            }
        }
        Err(objection)
    }

    /// The transitions that the caller may take now.
    pub(crate) fn allowed(&self, instance: &Instance) -> Vec<AllowedTransition> {
        let may_take =
            |to_state| self.record(instance, Action::Transition { to_state, comment: None }).is_ok();
        let allowed = instance.transitions().filter(|transition| may_take(transition.to_state));
        let shown = allowed.map(|transition| {
            let to = instance.definition.state(transition.to_state);
            AllowedTransition {
                to_state: transition.to_state,
                name: transition.name.clone(),
                state_name: to.map(|state| state.name.clone()),
                outcome: to.filter(|state| state.is_terminal).map(|state| state.outcome),
                quorum: transition.quorum,
                needs_wallet: transition.needs_wallet,
            }
        });
        shown.collect()
    }

    /// Whether an approval still waits for the caller: for a decision that the caller may take, or because the caller
    /// was asked to look at it.
    pub(crate) fn is_awaited_at(&self, instance: &Instance) -> bool {
        let (places, awaited) = (self.places(), instance.awaited());
        let people = instance.assignees.iter().map(|named| of_person(named.id));
        let mut asked = people.chain(instance.assigned_roles.iter().map(|role| of_role(role)));
        let may_take =
            |to_state| self.record(instance, Action::Transition { to_state, comment: None }).is_ok();
        places.iter().any(|place| awaited.contains(place))
            && instance.vote_of(self.actor.id).is_none()
            && (asked.any(|who| places.contains(&who))
                || instance.decisions().any(|transition| may_take(transition.to_state)))
    }

    /// The refusal of an action.
    pub(crate) fn objected(&self, objection: &Objection, instance: &Instance) -> Refusal {
        Refusal::objected(objection, &self.allowed(instance))
    }
}
