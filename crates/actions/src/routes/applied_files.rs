//! Remembers which resources each applied file created, for `bowline apply --prune`.
//!
//! The node only stores the lists. The CLI deletes resources through their own routes.

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, ItemResponse, JsonBody, ListResponse, OrganizationPrincipal, PathParams, data};
use bowline_store::Permission;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::ActionRoutes;
use crate::tables::documents::{self, APPLIED_FILE, DOCUMENTS_MAX};

/// A file and the resources that it created.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub(super) struct AppliedFile {
    /// The file's identity.
    name: String,
    /// Its resources.
    resources: Vec<AppliedResource>,
}

/// The resources of a file.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AppliedResources {
    /// Up to 6,000, in 1 MiB. An empty list deletes the record.
    resources: Vec<AppliedResource>,
}

/// A resource that a file created.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct AppliedResource {
    /// Such as `trigger`.
    kind: String,
    /// Its name.
    name: String,
    /// Its ID, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    /// Whether it was disabled because the file no longer names it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    disabled: bool,
}

/// List the applied files, with the resources that each created.
#[utoipa::path(get, path = "/api/v1/applied-files", operation_id = "list_applied_files", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "All files", body = ListResponse<AppliedFile>)))]
pub(super) async fn list(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
) -> Result<Json<ListResponse<AppliedFile>>, ApiError> {
    Ok(Json(ListResponse {
        data: documents::list(
            &state.service.engine,
            member.require_single_organization(Permission::Read)?,
            APPLIED_FILE,
        )
        .await?,
    }))
}

/// Replace the list of resources that a file created. An organization can have 200 lists.
#[utoipa::path(put, path = "/api/v1/applied-files/{name}", operation_id = "put_applied_file", tag = "actions",
    params(("name" = String, Path, description = "The file's identity"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = AppliedResources,
    responses((status = 200, description = "The file", body = ItemResponse<AppliedFile>)))]
pub(super) async fn put(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
    JsonBody(AppliedResources { resources }): JsonBody<AppliedResources>,
) -> Result<Json<ItemResponse<AppliedFile>>, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    if name.len() > 255 || name.contains(char::is_control) {
        return Err(ApiError::field("name", "must be at most 255 bytes, without control characters"));
    }
    if resources.len() > 6_000 || json!(resources).to_string().len() > 1 << 20 {
        return Err(ApiError::field("resources", "are limited to 6,000 entries and 1 MiB"));
    }
    let file = AppliedFile { name, resources };
    let document = (!file.resources.is_empty()).then(|| json!(file));
    if !documents::set(&state.service.engine, tenant_id, APPLIED_FILE, &file.name, document).await? {
        return Err(ApiError::field(
            "name",
            format!("the organization already has {DOCUMENTS_MAX} applied files"),
        ));
    }
    Ok(data(file))
}
