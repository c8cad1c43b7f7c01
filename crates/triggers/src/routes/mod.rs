//! Triggers over HTTP: make and try them, see what they set off, and have it done again.
//!
//! These routes say whose a trigger or a delivery is, and render. What a trigger may be is decided by the rules, and the
//! gateway serves the routes.

mod breaker;
mod deliveries;
mod endpoint;
mod endpoint_deliveries;
mod endpoints;
mod parts;
mod queue;
mod receiver_page;
mod refusal;
mod trials;
mod trigger_pages;
mod triggers;
mod written;

pub(crate) use self::receiver_page::pages;
pub use self::trials::ActionTest;
use bowline_deliveries::RedisQueue;
use bowline_http::{Action, ApiError, Member};
use bowline_store::Permission;
use bowline_types::{Code, TenantId};
use utoipa_axum::router::OpenApiRouter;
use utoipa_axum::routes;
use uuid::Uuid;

use crate::{Deliveries, Handle, Missing, TriggerError};

/// The state of the routes of triggers and deliveries.
#[derive(Debug, Clone)]
pub struct TriggerRoutes {
    /// Triggers over the line.
    pub triggers: Handle,
    /// Deliveries, for test sends.
    pub deliveries: Deliveries,
    /// The line, whose store has the deliveries.
    pub line: bowline_line::Handle,
    /// Redis, if the node has one.
    pub redis: Option<RedisQueue>,
}

impl TriggerRoutes {
    /// The organization of a trigger, if the member may do that to it.
    async fn organization_of(
        &self,
        member: &Member,
        permission: Permission,
        trigger_id: Uuid,
    ) -> Result<TenantId, ApiError> {
        match member.any(permission)? {
            Some(organization) => Ok(organization),
            None => Ok(self.triggers.owner(trigger_id).await?),
        }
    }

    /// Writes what a member did into the audit log.
    async fn record(&self, member: &Member, tenant_id: TenantId, name: &'static str, subject: impl ToString) {
        let action = Action { tenant_id, name, subject: subject.to_string() };
        member.principal.record(self.line.store.as_ref(), self.line.clock.now(), action).await;
    }

    /// The organization of an endpoint, if the member may do that to it.
    async fn organization_of_endpoint(
        &self,
        member: &Member,
        permission: Permission,
        id: Uuid,
    ) -> Result<TenantId, ApiError> {
        match self.organization_of(member, permission, id).await {
            Err(error) if error.code() == Code::TriggerNotFound => {
                Err(TriggerError::Absent(Missing::Endpoint).into())
            }
            found => found,
        }
    }
}

/// The routes and their description, which needs no state.
pub fn routes() -> OpenApiRouter<TriggerRoutes> {
    OpenApiRouter::new()
        .routes(routes!(triggers::create, triggers::list))
        .routes(routes!(triggers::get, triggers::update, triggers::delete))
        .routes(routes!(breaker::get, breaker::set))
        .routes(routes!(breaker::reset))
        .routes(routes!(parts::add_condition, parts::conditions))
        .routes(routes!(parts::update_condition, parts::delete_condition))
        .routes(routes!(parts::add_action, parts::actions))
        .routes(routes!(parts::update_action, parts::delete_action))
        .routes(routes!(trials::test))
        .routes(routes!(trials::dry_run))
        .routes(routes!(trials::dry_run_given))
        .routes(routes!(trials::backtest))
        .routes(routes!(trials::backtest_given))
        .routes(routes!(trials::state))
        .routes(routes!(deliveries::list, deliveries::purge))
        .routes(routes!(deliveries::redeliver_many))
        .routes(routes!(endpoint::create, endpoint::list))
        .routes(routes!(endpoint::get, endpoint::update, endpoint::delete))
        .routes(routes!(endpoint::rotate))
        .routes(routes!(endpoint::test))
        .routes(routes!(endpoint::link))
        .routes(routes!(endpoint_deliveries::messages))
        .routes(routes!(endpoint_deliveries::attempts))
        .routes(routes!(endpoint_deliveries::replay))
        .routes(routes!(endpoints::list))
        .routes(routes!(endpoints::reset))
        .routes(routes!(deliveries::get))
        .routes(routes!(deliveries::redeliver))
        .routes(routes!(queue::stats))
}
