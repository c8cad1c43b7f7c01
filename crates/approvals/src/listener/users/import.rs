//! The route that imports people from a CSV file.
//!
//! The request body is the unmodified file, so that the node, rather than each client, decides how to parse
//! it.

use axum::extract::State;
use bowline_http::{AccessControl, LongWorkKind, QueryStringParams, RawBody, routes};
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use crate::caller::Caller;
use crate::listener::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::service::{ApprovalService, ImportOptions, PeopleImportReport};

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new().routes(routes!(import).into())
}

/// Options of an import.
#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct PeopleImportQuery {
    /// Only validate the file, and report what would change.
    #[serde(default)]
    dry_run: bool,
    /// Mail an invitation to each listed person who has an address, no way to sign in and no open invitation.
    #[serde(default)]
    invite: bool,
}

/// Create and update people from a CSV file. An invalid file changes nothing. Repeat the request while `remaining` is above 0.
#[utoipa::path(post, path = "/import", operation_id = "import_people", tag = "people", params(PeopleImportQuery),
    request_body(content = String, content_type = "text/csv"), responses(
    (status = 200, description = "The changes", body = SuccessResponse<PeopleImportReport>),
    (status = 409, description = "`NO_SENDER`: invitations cannot be mailed. After another code, send the file again.")))]
async fn import(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    QueryStringParams(PeopleImportQuery { dry_run, invite }): QueryStringParams<PeopleImportQuery>,
    RawBody(file): RawBody,
) -> ApprovalApiResult<PeopleImportReport> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    let options = ImportOptions { is_dry_run: dry_run, invites: invite };
    Ok(success_response(service.import_people_with(&caller, file.to_vec(), options).await?))
}
