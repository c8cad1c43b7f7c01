//! The HTTP API for triggers: creating and testing them, inspecting their deliveries, and retrying those.
//!
//! These routes determine which organization owns a trigger or delivery and render the response. The `rules`
//! module validates triggers, and the gateway serves the routes.

mod adoption;
mod anchored;
pub(crate) mod breaker;
mod checks;
pub(crate) mod deliveries;
mod delivery_control;
mod delivery_outcome;
pub(crate) mod delivery_request;
pub(crate) mod endpoint;
pub(crate) mod endpoint_deliveries;
pub(crate) mod endpoints;
mod errors;
mod imports;
mod parts;
pub(crate) mod queue;
mod receiver_page;
pub(crate) mod trials;
mod trigger_pages;
pub(crate) mod triggers;
mod written;

pub(crate) use self::receiver_page::page_routes;
pub use self::trials::ActionTestResult;
use bowline_causation::{ActionKind, AutomationRegistry, CausationJournal};
use bowline_deliveries::{ActionAuthor, RedisQueue};
use bowline_http::{ApiError, AuditAction, OrganizationPrincipal, Routes, routes};
use bowline_store::Permission;
use bowline_types::{Code, TenantId};
use uuid::Uuid;

use crate::handle::TriggerEditor;
use crate::{ActionInput, DeliveryService, Handle, MissingTriggerResource, TriggerError};

/// The state shared by the trigger and delivery routes.
#[derive(Debug, Clone)]
pub struct TriggerRoutes {
    /// The operations on triggers.
    pub triggers: Handle,
    /// Deliveries, for test sends.
    pub deliveries: DeliveryService,
    /// The event log, whose store also holds the deliveries.
    pub line: bowline_event_log::EventLogHandle,
    /// The record of native actions.
    pub journal: CausationJournal,
    /// Provides access to the calls of named actions.
    pub automation: AutomationRegistry,
    /// Redis, if the node has one.
    pub redis: Option<RedisQueue>,
}

impl TriggerRoutes {
    /// The handle through which a member writes triggers and endpoints.
    fn triggers_as(&self, member: &OrganizationPrincipal) -> Handle {
        let key = member.principal.api_key_prefix();
        self.triggers.on_behalf_of(match author_of(member) {
            ActionAuthor::Administrator => TriggerEditor::Administrator { key },
            ActionAuthor::Unknown | ActionAuthor::Writer => {
                TriggerEditor::Writer { deliveries: self.deliveries.clone(), key }
            }
        })
    }

    /// Checks the member's permission and returns the organization in which to look up a trigger.
    async fn organization_of(
        &self,
        member: &OrganizationPrincipal,
        permission: Permission,
        trigger_id: Uuid,
    ) -> Result<TenantId, ApiError> {
        match member.require_organization_or_all(permission)? {
            Some(organization) => Ok(organization),
            None => Ok(self.triggers.owner(trigger_id).await?),
        }
    }

    /// Checks that the member may change the trigger or run its actions, and returns its organization.
    async fn authorize_change(
        &self,
        member: &OrganizationPrincipal,
        trigger_id: Uuid,
    ) -> Result<TenantId, ApiError> {
        let organization = self.organization_of(member, Permission::Write, trigger_id).await?;
        if member.principal.require(Permission::Admin).is_err() {
            authorize_actions(member, &self.triggers.get(organization, trigger_id).await?.actions)?;
            self.triggers_as(member).authorize_stored(organization, trigger_id).await?;
        }
        Ok(organization)
    }

    /// Checks that the member may change the endpoint or send to it, and returns its organization.
    async fn authorize_endpoint_change(
        &self,
        member: &OrganizationPrincipal,
        id: Uuid,
    ) -> Result<TenantId, ApiError> {
        let organization = self.organization_of_endpoint(member, Permission::Write, id).await?;
        self.triggers_as(member).authorize_stored(organization, id).await?;
        Ok(organization)
    }

    /// Writes what a member did into the audit log.
    async fn record_audit_entry(
        &self,
        member: &OrganizationPrincipal,
        tenant_id: TenantId,
        name: &'static str,
        subject: impl ToString,
    ) {
        let action = AuditAction { tenant_id, name, subject: subject.to_string() };
        member.principal.record_audit_entry(self.line.store.as_ref(), self.line.clock.now(), action).await;
    }

    /// Checks the member's permission and returns the organization in which to look up an endpoint.
    async fn organization_of_endpoint(
        &self,
        member: &OrganizationPrincipal,
        permission: Permission,
        id: Uuid,
    ) -> Result<TenantId, ApiError> {
        match self.organization_of(member, permission, id).await {
            Err(error) if error.code() == Code::TriggerNotFound => {
                Err(TriggerError::Absent(MissingTriggerResource::Endpoint).into())
            }
            found => found,
        }
    }
}

fn author_of(member: &OrganizationPrincipal) -> ActionAuthor {
    if member.principal.require(Permission::Admin).is_ok() {
        ActionAuthor::Administrator
    } else {
        ActionAuthor::Writer
    }
}

/// Checks that the member may manage these actions. Native actions act for the whole organization, so a
/// credential bound to one agent needs the `admin` permission for them.
fn authorize_actions(member: &OrganizationPrincipal, actions: &[ActionInput]) -> Result<(), ApiError> {
    if actions.iter().any(|action| action.action_type == ActionKind::Named.as_str()) {
        // Only an administrator may add a named action to a trigger, because the trigger's name is what
        // authorizes its calls.
        member.principal.require(Permission::Admin)?;
    }
    let native =
        actions.iter().map(|action| &action.action_type).find(|name| ActionKind::parse(name).is_some());
    let bound =
        if member.principal.require(Permission::Admin).is_err() { member.principal.agent_id } else { None };
    let Some((agent_id, action)) = bound.zip(native) else { return Ok(()) };
    let message = format!(
        "the credential is bound to agent {agent_id}, so it needs the `admin` permission to manage a trigger with the action `{action}`"
    );
    Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
}

/// The routes, from which the OpenAPI document can be generated without any state.
pub fn routes() -> Routes<TriggerRoutes> {
    Routes::default()
        .with(routes!(triggers::create, triggers::list))
        .with(routes!(triggers::get, triggers::update, triggers::delete))
        .with(routes!(adoption::adopt))
        .with(routes!(breaker::get, breaker::set))
        .with(routes!(breaker::reset))
        .with(routes!(parts::add_condition, parts::conditions))
        .with(routes!(parts::update_condition, parts::delete_condition))
        .with(routes!(parts::add_action, parts::actions))
        .with(routes!(parts::update_action, parts::delete_action))
        .with(routes!(checks::trigger))
        .with(routes!(checks::trigger_update))
        .with(routes!(checks::endpoint))
        .with(routes!(checks::endpoint_update))
        .with(routes!(trials::test))
        .with(routes!(trials::dry_run))
        .with(routes!(trials::dry_run_given))
        .with(routes!(trials::backtest))
        .with(routes!(trials::backtest_given))
        .with(routes!(trials::state))
        .with(routes!(deliveries::list, deliveries::purge))
        .with(routes!(deliveries::redeliver_many))
        .with(routes!(endpoint::create, endpoint::list))
        .with(routes!(endpoint::get, endpoint::update, endpoint::delete))
        .with(routes!(endpoint::rotate))
        .with(routes!(endpoint::test))
        .with(routes!(endpoint::link))
        .with(routes!(endpoint_deliveries::messages))
        .with(routes!(endpoint_deliveries::attempts))
        .with(routes!(endpoint_deliveries::replay))
        .with(routes!(endpoints::list))
        .with(routes!(endpoints::reset))
        .with(routes!(deliveries::get))
        .with(routes!(deliveries::redeliver))
        .with(routes!(delivery_control::retry_now))
        .with(routes!(delivery_control::skip))
        .with(routes!(imports::announce))
        .with(routes!(queue::stats))
}
