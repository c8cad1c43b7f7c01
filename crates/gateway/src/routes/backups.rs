//! Routes for the node's administrators to list, create and verify backups.
//!
//! Creating and verifying both take longer than a request, so a request only starts the operation, and the
//! list reports its progress.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_http::{ApiError, EmptyJsonBody, PathParams, Principal};
use bowline_types::Code;
use serde::Serialize;
use utoipa::ToSchema;

use crate::backups::{BackupOperation, BackupService, BackupStartError, BackupSummary};
use crate::state::GatewayState;

/// The newest backups of the store.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct BackupList {
    /// The destination folder or bucket.
    place: String,
    /// Up to 20 backups, newest first.
    data: Vec<BackupSummary>,
    /// This process's current or most recent backup operation; null if there has been none.
    work: Option<BackupOperation>,
}

/// List the newest backups and the progress of the current backup operation.
#[utoipa::path(get, path = "/api/v1/backups", operation_id = "list_backups", tag = "operate", responses(
    (status = 200, description = "The backups", body = BackupList),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `backup.destination` is not set"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: the backup destination cannot be read")))]
pub(super) async fn list(
    State(api): State<GatewayState>,
    principal: Principal,
) -> Result<Json<BackupList>, ApiError> {
    let keeper = authorized_backup_service(&api, &principal)?;
    let data = keeper.list_newest().await;
    let data = data.map_err(|problem| ApiError::new(Code::ServiceUnavailable, problem))?;
    Ok(Json(BackupList { place: keeper.location().to_owned(), data, work: keeper.current_operation() }))
}

/// Start a backup of the store and of this process's agents. Nodes continue to accept writes. The key files are encrypted, to
/// `backup.recipients` or else to the data folder's `recovery.key`.
#[utoipa::path(post, path = "/api/v1/backups", operation_id = "create_backup", tag = "operate", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 202, description = "The backup has started", body = BackupOperation),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `backup.destination` is not set"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: this process is busy with another backup")))]
pub(super) async fn create(
    State(api): State<GatewayState>,
    principal: Principal,
    _: EmptyJsonBody,
) -> Result<(StatusCode, Json<BackupOperation>), ApiError> {
    begin(&api, &principal, None).await
}

/// Start verifying a backup by reading it in full and checking the store it contains.
#[utoipa::path(post, path = "/api/v1/backups/{backup_id}/verify", operation_id = "verify_backup", tag = "operate",
    params(("backup_id" = String, Path, description = "The backup")), request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 202, description = "Verification has started; the backup list reports the result", body = BackupOperation),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `backup.destination` is not set"),
    (status = 503, description = "`SERVICE_UNAVAILABLE`: this process is busy with another backup")))]
pub(super) async fn verify(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(backup_id): PathParams<String>,
    _: EmptyJsonBody,
) -> Result<(StatusCode, Json<BackupOperation>), ApiError> {
    begin(&api, &principal, Some(&backup_id)).await
}

async fn begin(
    api: &GatewayState,
    principal: &Principal,
    verified: Option<&str>,
) -> Result<(StatusCode, Json<BackupOperation>), ApiError> {
    let operation =
        authorized_backup_service(api, principal)?.begin(verified).map_err(|error| match error {
            BackupStartError::NoId(problem) => ApiError::field("backup_id", problem),
            error => ApiError::new(Code::ServiceUnavailable, error.to_string()),
        })?;
    let action = if verified.is_some() { "backup.verified" } else { "backup.created" };
    api.record_audit_action(principal, principal.tenant_id, action, verified.unwrap_or_default()).await;
    Ok((StatusCode::ACCEPTED, Json(operation)))
}

fn authorized_backup_service<'a>(
    api: &'a GatewayState,
    principal: &Principal,
) -> Result<&'a Arc<dyn BackupService>, ApiError> {
    principal.require_global_admin()?;
    api.backups.as_ref().ok_or_else(|| {
        let message = "no backup destination is configured: set `backup.destination` and restart the node";
        ApiError::new(Code::SubsystemDisabled, message)
    })
}
