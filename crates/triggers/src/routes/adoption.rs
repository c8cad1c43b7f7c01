//! Lets an administrator adopt a trigger or an endpoint, so that it may reach protected destinations and outlives its author's keys.
//!
//! Adoption changes nothing but the author and the revision. It does not retry the deliveries that have already failed.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use bowline_http::{ApiError, EmptyJsonBody, ItemResponse, OrganizationPrincipal, PathParams, data};
use bowline_store::Permission;
use serde::Serialize;
use utoipa::ToSchema;
use uuid::Uuid;

use super::TriggerRoutes;
use super::triggers::expected_revision;

/// A trigger or an endpoint that an administrator has adopted.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AdoptedTrigger {
    /// Its ID.
    id: Uuid,
    /// Its new revision.
    revision: u64,
}

/// Adopt a trigger or an endpoint as it is, so that it may reach protected destinations, and delivers although its author's keys are revoked.
#[utoipa::path(post, path = "/api/v1/triggers/{id}/adopt", operation_id = "adopt_trigger", tag = "triggers",
    params(("id" = String, Path, description = "The trigger or endpoint"),
        ("If-Match" = Option<String>, Header, description = "The expected current revision")),
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "It was adopted", body = ItemResponse<AdoptedTrigger>),
    (status = 404, description = "`TRIGGER_NOT_FOUND`"),
    (status = 409, description = "`TRIGGER_CHANGED`: the revision does not match `If-Match`")))]
pub(super) async fn adopt(
    State(state): State<TriggerRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<Uuid>,
    headers: HeaderMap,
    _: EmptyJsonBody,
) -> Result<Json<ItemResponse<AdoptedTrigger>>, ApiError> {
    let organization = state.organization_of(&member, Permission::Admin, id).await?;
    let record = state.triggers_as(&member).adopt(organization, id, expected_revision(&headers)?).await?;
    let name = if record.is_endpoint() { "endpoint.adopted" } else { "trigger.adopted" };
    state.record_audit_entry(&member, organization, name, id).await;
    Ok(data(AdoptedTrigger { id, revision: record.revision }))
}
