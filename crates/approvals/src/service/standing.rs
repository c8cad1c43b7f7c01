//! Revalidates requests and callers against the current time, people and workflows.
//!
//! Every step does this before it is written, so no rule depends on a background task or on when the HTTP request
//! arrived.

use std::collections::HashMap;
use std::collections::hash_map::Entry;

use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, TenantId};
use bowline_ves::Hash;
use uuid::Uuid;

use super::{ApprovalService, WRITE_ATTEMPTS_MAX, write_contention_error};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::definition::Outcome;
use crate::entity::{NODE_AGENT, Workflow};
use crate::instance::Instance;
use crate::people::Person;
use crate::record::{Absent, Action, Affiliation, Method, Roles};
use crate::tables::{self, ApprovalListQuery, ApprovalRowKind};

const PAGE_REQUESTS: usize = 100;

/// A cache of the people and workflows that one operation has read.
pub(super) struct RevalidationCache<'d> {
    service: &'d ApprovalService,
    tenant_id: TenantId,
    people: HashMap<AgentId, Option<Person>>,
    /// The hash of each published definition; `None` for a retired workflow.
    workflows: HashMap<Uuid, Option<Hash>>,
}

impl RevalidationCache<'_> {
    /// The step that the node must record before anyone acts on the request, if any.
    async fn due_action(&mut self, instance: &mut Instance) -> Result<Option<Action>, StoreError> {
        if let Some(affiliation) = self.revalidate(instance).await? {
            return Ok(Some(Action::Reroute { affiliation }));
        }
        for id in instance.votes.iter().flat_map(|vote| &vote.people) {
            if let Some(voter) =
                self.service.person(self.tenant_id, *id).await?.filter(|voter| !voter.is_active)
            {
                return Ok(Some(Action::VoidVote { person: voter.id_and_name() }));
            }
        }
        Ok(None)
    }

    /// Updates the request's `standing`: whether its workflow was replaced or its requester deactivated. Returns the
    /// requester's current affiliation if the request must be rerouted.
    pub(super) async fn revalidate(
        &mut self,
        instance: &mut Instance,
    ) -> Result<Option<Affiliation>, StoreError> {
        let is_published = instance.workflow_id != bowline_workflow::call::REVIEW_WORKFLOW_ID;
        if is_published && (instance.is_draft() || instance.outcome() == Some(Outcome::Rejected)) {
            let published = match self.workflows.entry(instance.workflow_id) {
                Entry::Occupied(known) => *known.get(),
                Entry::Vacant(unknown) => {
                    let found: Option<Workflow> =
                        self.service.load_current(self.tenant_id, instance.workflow_id).await?;
                    *unknown
                        .insert(found.filter(|workflow| !workflow.is_retired).map(|workflow| workflow.hash))
                }
            };
            instance.standing.is_workflow_replaced = published != Some(instance.workflow_hash);
        }
        if instance.outcome().is_some() || instance.requester.id == NODE_AGENT {
            return Ok(None);
        }
        let requester = match self.people.entry(instance.requester.id) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                unknown.insert(self.service.person(self.tenant_id, instance.requester.id).await?)
            }
        };
        Ok(revalidate_requester(instance, requester.as_ref()))
    }
}

/// Why a stored request needs an administrator's attention, given all active people.
pub(crate) fn stuck_reason(instance: &mut Instance, people: &[Person]) -> Option<String> {
    let requester = people.iter().find(|person| person.id == instance.requester.id);
    match revalidate_requester(instance, requester) {
        Some(_) => Some(
            "it has not reached the requester's new manager or department; comment on it to reroute it"
                .to_owned(),
        ),
        None => instance.blocked_reason(people),
    }
}

/// The part of [`RevalidationCache::revalidate`] that depends on the requester. A missing person counts as deactivated.
fn revalidate_requester(instance: &mut Instance, requester: Option<&Person>) -> Option<Affiliation> {
    instance.standing.is_requester_deactivated =
        instance.requester.id != NODE_AGENT && requester.is_none_or(|person| !person.is_active);
    requester.map(Person::affiliation).filter(|current| instance.is_misrouted(current))
}

impl ApprovalService {
    pub(super) fn revalidation_cache(&self, tenant_id: TenantId) -> RevalidationCache<'_> {
        RevalidationCache { service: self, tenant_id, people: HashMap::new(), workflows: HashMap::new() }
    }

    /// Loads a request, first writing any escalation, rerouting or voiding of a vote that is due.
    pub(super) async fn load_up_to_date(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Instance, ApprovalApiError> {
        for _ in 0..WRITE_ATTEMPTS_MAX {
            let found: Option<Instance> = self.load_current(tenant_id, id).await?;
            let Some(mut instance) = found else {
                return Err(self.missing_approval_error(tenant_id, id).await);
            };
            if self.is_overdue(&instance) {
                Box::pin(self.apply_deadline(tenant_id, id, self.now())).await?;
            } else if let Some(action) = self.revalidation_cache(tenant_id).due_action(&mut instance).await? {
                let node = self.node_caller(tenant_id, Method::Node, "the node".to_owned(), Roles::new());
                Box::pin(self.write_node_action(&node, &instance, EventId::random(), action)).await?;
            } else {
                return Ok(instance);
            }
        }
        Err(write_contention_error())
    }

    pub(super) fn is_overdue(&self, instance: &Instance) -> bool {
        instance.escalates_at().is_some_and(|due| due <= self.now())
    }

    /// Moves a person's open requests to the inboxes of their current manager and department.
    pub(super) async fn reroute_requests(
        &self,
        tenant_id: TenantId,
        person: &Person,
    ) -> Result<(), ApprovalApiError> {
        self.wait_for_projection(tenant_id).await?;
        let own = ApprovalListQuery {
            requester_id: Some(person.id),
            limit: PAGE_REQUESTS,
            ..ApprovalListQuery::default()
        };
        let drafts = ApprovalListQuery { status: Some("DRAFT".to_owned()), ..own.clone() };
        for mut listing in [drafts, ApprovalListQuery { is_pending: true, ..own }] {
            loop {
                let rows =
                    tables::list(&self.0.engine, tenant_id, ApprovalRowKind::Approval, listing.clone())
                        .await?;
                let is_last = rows.len() < PAGE_REQUESTS;
                let instances: Vec<Instance> = self.entities(tenant_id, rows).await?;
                for instance in &instances {
                    listing.before = Some(instance.first_number);
                    if instance.is_misrouted(&person.affiliation()) {
                        self.load_up_to_date(tenant_id, instance.id).await?;
                    }
                }
                if is_last {
                    break;
                }
            }
        }
        Ok(())
    }

    /// Checks that the caller, and the absent person whom they represent, still have the rights that they had when the
    /// HTTP request was authenticated.
    pub(super) async fn require_same_access(
        &self,
        caller: &Caller,
        absent: Option<&Absent>,
    ) -> Result<(), ApprovalApiError> {
        let actor = &caller.actor;
        if actor.id == NODE_AGENT {
            return Ok(());
        }
        let is_unchanged = |person: &Person, roles: &Roles| {
            person.is_active
                && roles.is_subset(&person.roles)
                && caller.affiliations.get(&person.id) == Some(&person.affiliation())
        };
        let mut holds = self.person(caller.tenant_id, actor.id).await?.is_some_and(|person| {
            is_unchanged(&person, &actor.roles) && person.passkeys.state_at(self.now()) == *caller.passkeys
        });
        if let Some(absent) = absent {
            holds &= self.person(caller.tenant_id, absent.id).await?.is_some_and(|person| {
                is_unchanged(&person, &absent.roles) && person.delegate_at(self.now()) == Some(actor.id)
            });
        }
        holds.then_some(()).ok_or_else(|| {
            ApprovalApiError::forbidden("your access changed while this request was in flight")
        })
    }
}
