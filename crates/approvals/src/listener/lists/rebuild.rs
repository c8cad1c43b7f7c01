//! The route that rebuilds an organization's rows from their events.
//!
//! Each call does one bounded step and the client holds the position, so a rebuild can stop and resume at any time.

use axum::Extension;
use axum::extract::State;
use bowline_http::{AccessControl, JsonBody, LongWorkKind, routes};
use serde::Deserialize;
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use crate::caller::Caller;
use crate::listener::NoQueryParamsMarker;
use crate::listener::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::service::{ApprovalService, RebuildProgress};

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(rebuild).into()).layer(Extension(NoQueryParamsMarker))
}

/// Where a rebuild continues.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = RebuildStep)]
struct RebuildStepRequest {
    /// The `next` value from the previous step. Omit it for the first step.
    cursor: Option<u64>,
}

/// Rebuild the next batch of requests and workflows from their events. Repeat until `next` is null. For administrators.
#[utoipa::path(post, path = "/rebuild", operation_id = "rebuild_approvals", tag = "approvals",
    request_body = RebuildStepRequest, responses(
    (status = 200, description = "The result of the step", body = SuccessResponse<RebuildProgress>)))]
async fn rebuild(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    JsonBody(step): JsonBody<RebuildStepRequest>,
) -> ApprovalApiResult<RebuildProgress> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    Ok(success_response(service.rebuild(&caller, step.cursor.unwrap_or_default()).await?))
}
