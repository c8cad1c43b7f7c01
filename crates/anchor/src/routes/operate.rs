//! How anchoring is doing, and what an operator may do about it.
//!
//! Figures are of all streams, and for administrators of every tenant; others learn of their own streams.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, JsonBody, NoMembers, Principal};
use bowline_store::Permission;
use bowline_types::{EvmAddress, StoreId, StreamId, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::AnchorRoutes;
use crate::status::VisibleStatus;

/// Which stream to try again.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RetryAnchoringRequest {
    /// The tenant; all streams if both are absent.
    #[schema(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// The store.
    #[schema(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
}

/// How anchoring is doing: what waits, what is on its way, who does it, and what is in the way.
#[utoipa::path(get, path = "/api/v1/anchors/status", operation_id = "anchoring_status", tag = "anchor", responses(
    (status = 200, description = "An administrator of one tenant gets `configured`, `chain_id`, `contract`, and `blocked` of its \
        own streams", body = VisibleStatus)))]
pub(super) async fn status(
    State(state): State<AnchorRoutes>,
    principal: Principal,
) -> Result<Json<VisibleStatus>, ApiError> {
    principal.require(Permission::Admin)?;
    let mut status = state.anchors.status().await?;
    status.blocked.retain(|blocked| principal.selects(blocked.stream));
    if principal.require_everything().is_ok() {
        return Ok(Json(VisibleStatus::Node(Box::new(status))));
    }
    Ok(Json(VisibleStatus::Tenant(status.into())))
}

/// Streams that are tried again.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct UnblockedStreams {
    /// How many were set aside.
    unblocked: u64,
}

/// The contract that anchors go to.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct AnchorContract {
    /// Its chain.
    chain_id: u64,
    /// Its address.
    #[schema(value_type = String)]
    contract: EvmAddress,
}

/// Let a stream that was set aside be tried again at once; without a stream all of them, which needs a credential for
/// every tenant.
#[utoipa::path(post, path = "/api/v1/anchors/retry", operation_id = "retry_anchoring", tag = "anchor", request_body = RetryAnchoringRequest, responses(
    (status = 200, description = "They are tried again", body = UnblockedStreams),
    (status = 400, description = "Only one of `tenant_id` and `store_id` is given")))]
pub(super) async fn retry(
    State(state): State<AnchorRoutes>,
    principal: Principal,
    JsonBody(request): JsonBody<RetryAnchoringRequest>,
) -> Result<Json<UnblockedStreams>, ApiError> {
    principal.require(Permission::Admin)?;
    let stream = match (request.tenant_id, request.store_id) {
        (Some(tenant_id), Some(store_id)) => Some(StreamId::new(tenant_id, store_id)),
        (None, None) => None,
        (Some(_), None) => return Err(ApiError::field("store_id", "it belongs to a stream's tenant_id")),
        (None, Some(_)) => return Err(ApiError::field("tenant_id", "it belongs to a stream's store_id")),
    };
    match stream {
        Some(stream) => principal.require_stream(Permission::Admin, stream)?,
        None => principal.require_everything()?,
    }
    let unblocked = state.anchors.retry(stream).await?;
    Ok(Json(UnblockedStreams { unblocked }))
}

/// Make the configured contract the one that anchors go to from now on. What it does not know is anchored there from
/// the beginning, so it costs gas for every commitment there is.
#[utoipa::path(post, path = "/api/v1/anchors/switch", operation_id = "switch_anchoring", tag = "anchor", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "Anchors go there", body = AnchorContract),
    (status = 502, description = "`ANCHOR_FAILED`: the chain can't be asked, or there is no such contract"),
    (status = 503, description = "`ANCHOR_NOT_CONFIGURED`, or `SERVICE_UNAVAILABLE`: another process anchors")))]
pub(super) async fn switch(
    State(state): State<AnchorRoutes>,
    principal: Principal,
    _: NoMembers,
) -> Result<Json<AnchorContract>, ApiError> {
    principal.require_everything()?;
    let target = state.anchors.switch().await?;
    Ok(Json(AnchorContract { chain_id: target.chain_id, contract: target.contract }))
}
