//! The HTTP routes for consumers. Changing a consumer requires write permission, and reading it requires read
//! access to its stream.
//!
//! A consumer belongs to the tenant of the credential that created it. A principal that may not read its
//! stream cannot tell that it exists.

mod manage;
mod read;
pub(crate) mod views;

use bowline_http::{ApiError, LongPollLimit, Principal, Routes, routes};
use bowline_store::Permission;
use bowline_types::{Code, TenantId};
use serde::Deserialize;
use serde_json::json;
use utoipa::IntoParams;

use crate::tables::{ConsumerKey, ConsumerRecord};
use crate::{ConsumerError, ConsumerService};

/// The state of these routes.
#[derive(Debug, Clone)]
pub(crate) struct ConsumerRoutes {
    pub(crate) consumers: ConsumerService,
    pub(crate) line: bowline_event_log::EventLogHandle,
    /// Limits the number of long-polling requests.
    pub(crate) waiting: LongPollLimit,
}

/// Returns the routes and their OpenAPI document, which can be generated without state.
pub(crate) fn routes() -> Routes<ConsumerRoutes> {
    Routes::default()
        .with(routes!(manage::list, manage::create))
        .with(routes!(manage::get, manage::delete))
        .with(routes!(manage::reset))
        .with(routes!(read::next))
        .with(routes!(read::acknowledge))
        .with(routes!(read::give_back))
}

/// The owner of the consumer.
#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct OwnerQuery {
    /// The consumer's tenant. Defaults to the credential's; required if the credential covers all tenants.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
}

impl ConsumerRoutes {
    /// Looks up a consumer, requiring `permission` and read access to the consumer's stream.
    async fn find_authorized(
        &self,
        principal: &Principal,
        permission: Permission,
        owner: OwnerQuery,
        name: String,
    ) -> Result<ConsumerRecord, ApiError> {
        principal.require(permission)?;
        let key = ConsumerKey { tenant_id: owner_of(principal, owner.tenant_id)?, name };
        let record = self.consumers.find(&key).await?;
        let stream = record.selection.stream;
        match principal.may_read(stream) && principal.scope.includes_store(stream.store_id) {
            true => Ok(record),
            false => Err(ConsumerError::Absent { name: key.name }.into()),
        }
    }
}

/// Resolves the tenant whose consumers the request refers to. Unlike a public stream, a consumer is never
/// accessible to other tenants.
fn owner_of(principal: &Principal, named: Option<TenantId>) -> Result<TenantId, ApiError> {
    if principal.tenant_id == TenantId::NIL {
        return named.ok_or_else(|| {
            let message =
                "tenant_id: specify the consumer's tenant, because this credential covers all tenants";
            ApiError::new(Code::MissingRequiredField, message).with_details(json!({ "field": "tenant_id" }))
        });
    }
    match named {
        Some(named) if named != principal.tenant_id => {
            let message = format!("the credential is not for tenant {named}");
            Err(ApiError::auth(Code::InsufficientPermissions, "insufficient_permissions", message))
        }
        _ => Ok(principal.tenant_id),
    }
}

impl From<ConsumerError> for ApiError {
    fn from(error: ConsumerError) -> Self {
        let message = error.to_string();
        match error {
            ConsumerError::Absent { .. } => Self::new(Code::ConsumerNotFound, message),
            ConsumerError::Exists { .. } => Self::new(Code::AlreadyExists, message)
                .with_details(json!({ "fix": "choose another name, or delete that consumer first" })),
            ConsumerError::TooMany { .. } | ConsumerError::ShareUsed { .. } => {
                Self::new(Code::TooManyConsumers, message)
            }
            ConsumerError::LeaseLost => Self::new(Code::ConsumerLeaseLost, message),
            ConsumerError::BeyondBatch { .. } => Self::field("sequence_number", message),
            ConsumerError::BeyondHead { .. } => Self::field("start", message),
            ConsumerError::Store(error) => error.into(),
        }
    }
}
