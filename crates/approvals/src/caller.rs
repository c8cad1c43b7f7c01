//! The caller of a request: a person with a session, or a machine with an API key of the node.
//!
//! Roles are read for each request, so a removed role has no effect from the next one on. The approval decides whether an action
//! is allowed; this file asks it, for the person and for the absent people whom the person represents.

mod permissions;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bowline_types::{AgentId, TenantId};
use bowline_ves::SecretKey;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

pub(crate) use self::permissions::Permissions;
use crate::definition::{Definition, Outcome};
use crate::instance::{Instance, Intent, Voter, of_person, of_role};
use crate::objection::Objection;
use crate::passkeys::Passkeys;
use crate::people::{ADMIN, AUDITOR};
use crate::record::{Absent, Action, Actor, Affiliation, Record};
use crate::refusal::Refusal;

/// The signer of the caller's events.
#[derive(Debug, Clone)]
pub(crate) enum Signer {
    /// The node, with the person's key.
    Held { sealed: String, key_id: u32 },
    /// The person.
    Own { key_id: u32 },
    /// The node, with the key that the actor names, even if a rotation has replaced it since.
    Node(Arc<SecretKey>),
}

/// The caller of a request.
#[derive(Debug, Clone)]
pub struct Caller {
    pub(crate) tenant_id: TenantId,
    pub(crate) actor: Actor,
    /// The absent people whom the caller represents now.
    pub(crate) absent: Vec<Absent>,
    /// The affiliations of the caller and of the absent people.
    pub(crate) affiliations: BTreeMap<AgentId, Affiliation>,
    /// Whether an API key makes the caller an administrator.
    pub(crate) has_admin_key: bool,
    pub(crate) passkeys: Arc<Passkeys>,
    pub(crate) signer: Signer,
}

/// A transition that a caller may take now.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct AllowedTransition {
    /// The target state.
    pub to_state: u8,
    /// The display name.
    pub name: String,
    /// The name of the target state.
    pub state_name: Option<String>,
    /// The outcome in the target state; null if that state is not terminal.
    pub outcome: Option<Outcome>,
    /// The transition's intent.
    #[serde(default)]
    #[schema(required = true)]
    pub intent: Intent,
    /// The number of votes required for the transition to take effect.
    pub quorum: u32,
    /// Whether the person's own wallet must sign it.
    pub needs_wallet: bool,
    /// Whether the person's passkey must sign it.
    #[serde(default)]
    #[schema(required = true)]
    pub needs_passkey: bool,
}

impl Caller {
    fn is_machine(&self) -> bool {
        matches!(self.signer, Signer::Node(_))
    }

    pub(crate) fn is_admin(&self) -> bool {
        self.has_admin_key || self.actor.roles.contains(ADMIN)
    }

    /// Refuses a caller without the role of an administrator.
    pub(crate) fn require_admin(&self) -> Result<(), Refusal> {
        match self.is_admin() {
            true => Ok(()),
            false => Err(Refusal::forbidden("only an administrator of the organization may do this")),
        }
    }

    pub(crate) fn require_self_or_admin(&self, person: AgentId) -> Result<(), Refusal> {
        if self.actor.id == person { Ok(()) } else { self.require_admin() }
    }

    /// Whether the workflow requires a passkey, or the person has enrolled one. Their own signing key also suffices for the latter.
    pub(crate) fn needs_passkey(&self, instance: &Instance, action: &Action) -> bool {
        let is_protected = self.passkeys.is_enrolled() && !matches!(self.signer, Signer::Own { .. });
        (is_protected || instance.definition.require_passkey) && instance.is_decision(self.actor.id, action)
    }

    /// Whether the caller may read every approval of the organization.
    pub(crate) fn sees_all(&self) -> bool {
        self.is_machine() || [ADMIN, AUDITOR].iter().any(|role| self.actor.roles.contains(*role))
    }

    /// Refuses a caller who may not read every approval.
    pub(crate) fn require_all(&self) -> Result<(), Refusal> {
        match self.sees_all() {
            true => Ok(()),
            false => Err(Refusal::forbidden("this requires the role ADMIN or AUDITOR")),
        }
    }

    /// The keys by which the caller may read, including those of the absent people.
    pub(crate) fn places(&self) -> Vec<String> {
        self.voters().flat_map(Voter::keys).collect()
    }

    /// The caller in their own name, then as the delegate of each absent person.
    fn voters(&self) -> impl Iterator<Item = Voter<'_>> {
        let own = [(self.actor.id, &self.actor.roles)].into_iter();
        let people = own.chain(self.absent.iter().map(|absent| (absent.id, &absent.roles)));
        people.map(|(id, roles)| {
            Voter::new(id, roles, self.affiliations.get(&id)).represented_by(self.actor.id)
        })
    }

    fn is_among(&self, keys: &BTreeSet<String>) -> bool {
        self.places().iter().any(|place| keys.contains(place))
    }

    /// Whether the caller may read an approval.
    pub(crate) fn may_read(&self, instance: &Instance) -> bool {
        self.sees_all() || self.is_among(&instance.readers())
    }

    /// The affiliation that a record for this principal carries.
    pub(crate) fn affiliation(&self, principal: AgentId, definition: &Definition) -> Option<Affiliation> {
        self.affiliations.get(&principal).filter(|_| definition.uses_affiliations()).cloned()
    }

    /// The caller's event: in the caller's own name, or else for the first absent person who is allowed to act.
    pub(crate) fn record(&self, instance: &Instance, action: Action) -> Result<Record, Objection> {
        self.authorize(instance, &action)?;
        let principal = match action {
            Action::Transition { to_state, .. } => self.vote(instance, to_state)?.0,
            _ => self.actor.id,
        };
        let record = Record {
            on_behalf_of: self.absent.iter().find(|absent| absent.id == principal).cloned(),
            affiliation: self.affiliation(principal, &instance.definition),
            ..Record::new(self.actor.clone(), instance.seen(), action)
        };
        instance.judge_action(&record).map(|()| record)
    }

    /// The person for whom the caller's vote would count, and the rules that it would match.
    fn vote(&self, instance: &Instance, to_state: u8) -> Result<(AgentId, BTreeSet<usize>), Objection> {
        if instance.outcome().is_some() {
            return Err(Objection::Ended);
        }
        let mut objection = Objection::NoTransition(to_state);
        // A customer votes only for the requester.
        for voter in self.voters().skip(usize::from(self.is_customer_of(instance))) {
            match self.authorize_vote(instance, voter, to_state) {
                Ok(rules) => return Ok((voter.principal, rules)),
                // The objection to the absent person says more than that the caller lacks the role.
                Err(other) if matches!(objection, Objection::NoTransition(_) | Objection::Role { .. }) => {
                    objection = other
                }
                Err(_) => {}
            }
        }
        Err(objection)
    }

    /// The transitions that the caller may take now, one for each target state.
    pub(crate) fn allowed(&self, instance: &Instance) -> Vec<AllowedTransition> {
        if instance.outcome().is_some() || !self.takes_part(instance) {
            return Vec::new();
        }
        let (intents, rules) = (LazyCell::new(|| instance.intents()), &instance.definition.transitions);
        let mut listed = BTreeSet::new();
        let targets =
            instance.transitions().map(|rule| rule.to_state).filter(|to_state| listed.insert(*to_state));
        let shown = targets.filter_map(|to_state| {
            let (_, matching) = self.vote(instance, to_state).ok()?;
            let index = matching
                .into_iter()
                .min_by_key(|index| (rules[*index].needs_wallet, rules[*index].quorum))?;
            Some(AllowedTransition {
                to_state,
                name: rules[index].name.clone(),
                state_name: instance.definition.state(to_state).map(|state| state.name.clone()),
                outcome: instance.analysis().outcome(to_state),
                intent: *intents.get(&index)?,
                quorum: rules[index].quorum,
                needs_wallet: rules[index].needs_wallet,
                needs_passkey: !rules[index].needs_wallet
                    && self.needs_passkey(instance, &Action::Transition { to_state, comment: None }),
            })
        });
        shown.collect()
    }

    /// Whether an approval still waits for the caller: for a decision that the caller may take, or because the caller
    /// was asked to look at it.
    pub(crate) fn is_awaited_at(&self, instance: &Instance) -> bool {
        let (places, awaited) = (self.places(), instance.awaited());
        let people = instance.assignees.iter().map(|named| of_person(named.id));
        let mut asked = people.chain(instance.assigned_roles.iter().map(|role| of_role(role)));
        let may_take = |to_state| self.vote(instance, to_state).is_ok();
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
