//! Workflows: checked as a whole, published as events, and retired. An approval keeps the version that it began with.
//!
//! A version follows the one that its publisher saw; of two at the same moment one is refused.

use bowline_store::StoreError;
use bowline_types::{EventId, TenantId};
use uuid::Uuid;

use super::{Desk, Statement, Written, busy, payload};
use crate::caller::Caller;
use crate::definition::{Definition, Problem};
use crate::entity::{Entity as _, Workflow};
use crate::instance::{Instance, Named};
use crate::metrics;
use crate::people::Person;
use crate::record::Publication;
use crate::refusal::Refusal;
use crate::tables::{self, Listing};

impl Desk {
    /// Problems of a workflow, in itself and with the people of the organization.
    pub(crate) async fn problems(
        &self,
        tenant_id: TenantId,
        definition: &Definition,
    ) -> Result<Vec<Problem>, StoreError> {
        let problems = definition.problems();
        if !problems.is_empty() {
            return Ok(problems);
        }
        let staff = self.staff(tenant_id, |_| true).await?;
        let with_wallets = self.staff(tenant_id, Person::has_wallet).await?;
        let mut problems = definition.problems_of_staff(&staff, &with_wallets);
        if definition.on_chain && !self.0.config.casper.registers() {
            let message =
                "this node registers nothing: `approvals.casper` needs a chain, a contract and a key";
            problems.push(Problem::new("onChain", message));
        }
        Ok(problems)
    }

    /// Publishes a workflow, or the next version of one.
    ///
    /// # Errors
    /// The caller is no administrator, something is wrong with the workflow, or the line refuses.
    pub async fn publish(
        &self,
        caller: &Caller,
        id: Option<Uuid>,
        definition: Definition,
    ) -> Result<Workflow, Refusal> {
        caller.require_admin()?;
        let problems = self.problems(caller.tenant_id, &definition).await?;
        if !problems.is_empty() {
            return Err(Refusal::invalid(&problems));
        }
        let before = match id {
            Some(id) => Some(self.workflow(caller.tenant_id, id).await?),
            None => None,
        };
        let (id, version) =
            (id.unwrap_or_else(Uuid::new_v4), before.as_ref().map_or(1, |known| known.version + 1));
        self.put_workflow(caller, id, before, version, Some(definition)).await
    }

    /// Retires a workflow: no approval can begin with it any more, and those that have go on.
    ///
    /// # Errors
    /// The caller is no administrator, there is no such workflow, or the line refuses.
    pub async fn retire(&self, caller: &Caller, id: Uuid) -> Result<Workflow, Refusal> {
        caller.require_admin()?;
        let before = self.workflow(caller.tenant_id, id).await?;
        let version = before.version;
        self.put_workflow(caller, id, Some(before), version, None).await
    }

    pub(crate) async fn workflow(&self, tenant_id: TenantId, id: Uuid) -> Result<Workflow, Refusal> {
        self.at_head(tenant_id, id).await?.ok_or_else(|| Refusal::not_found("workflow"))
    }

    async fn put_workflow(
        &self,
        caller: &Caller,
        id: Uuid,
        before: Option<Workflow>,
        version: u32,
        definition: Option<Definition>,
    ) -> Result<Workflow, Refusal> {
        let publication = Publication { actor: caller.actor.clone(), version, definition };
        let statement = Statement {
            entity_type: Workflow::TYPE,
            id,
            event_type: publication.event_type(),
            payload: payload(&publication),
            base_version: Some(before.as_ref().map_or(0, |workflow| workflow.events)),
        };
        let Written { number, at, .. } =
            self.write(caller, EventId::random(), statement).await?.ok_or_else(busy)?;
        metrics::count(publication.event_type());
        let retired = before.clone().map(|workflow| Workflow {
            is_retired: true,
            events: workflow.events + 1,
            number,
            ..workflow
        });
        let Some(definition) = publication.definition else { return retired.ok_or_else(busy) };
        Ok(Workflow {
            id,
            version,
            is_retired: false,
            hash: definition.hash(),
            definition,
            published_by: Named { id: caller.actor.id, name: caller.actor.name.clone() },
            published_at: at,
            events: before.as_ref().map_or(1, |workflow| workflow.events + 1),
            first_number: before.as_ref().map_or(number, |workflow| workflow.first_number),
            number,
        })
    }

    /// Workflows, the newest first.
    pub(crate) async fn workflows(
        &self,
        tenant_id: TenantId,
        listing: Listing,
    ) -> Result<Vec<Workflow>, StoreError> {
        self.catch_up(tenant_id).await?;
        tables::list(&self.0.engine, tenant_id, listing).await
    }

    /// How many approvals that the caller may read have each status.
    pub(crate) async fn counts(&self, caller: &Caller) -> Result<Vec<(String, u64)>, StoreError> {
        self.catch_up(caller.tenant_id).await?;
        let readers = (!caller.sees_all()).then(|| caller.places());
        tables::counts(&self.0.engine, caller.tenant_id, readers).await
    }

    /// Approvals that wait for the caller; the newest first, `limit` at most.
    ///
    /// # Errors
    /// The store failed.
    pub async fn inbox(&self, caller: &Caller, limit: usize) -> Result<Vec<Instance>, StoreError> {
        self.instances(caller, Listing { limit, ..Listing::default() }, true).await
    }

    /// Approvals that the caller may read, or is waited for at; the newest first.
    pub(crate) async fn instances(
        &self,
        caller: &Caller,
        listing: Listing,
        is_inbox: bool,
    ) -> Result<Vec<Instance>, StoreError> {
        self.catch_up(caller.tenant_id).await?;
        let who = (is_inbox || !caller.sees_all()).then(|| (caller.places(), is_inbox));
        tables::list(&self.0.engine, caller.tenant_id, Listing { who, ..listing }).await
    }
}
