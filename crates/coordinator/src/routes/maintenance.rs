//! Routes for upgrades, restarts, stops and certificate rotation.
//!
//! A request names a version but never a source or a signing key, and no private key crosses the network.

use std::collections::BTreeMap;

use axum::Json;
use bowline_http::{ApiError, EmptyJsonBody, JsonBody, Routes, routes};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{ClusterAdminRequest, ClusterRoutes, JsonResult};
use crate::model::{AdminOperation, AdminOperationOutcome, StatusResponse, UnresponsiveNode};
use crate::peers::CoordinatorRequest;
use crate::releases::parse_version;
use crate::rollout::RolloutPlanKind;

const DAY_SECS: u64 = 86_400;
const REASON_BYTES_MAX: usize = 256;
const CERTIFICATE_BYTES_MAX: usize = 64 << 10;

pub(super) fn add_routes(all: Routes<ClusterRoutes>) -> Routes<ClusterRoutes> {
    all.with(routes!(upgrade))
        .with(routes!(rollback))
        .with(routes!(restart))
        .with(routes!(stop))
        .with(routes!(signing_requests))
        .with(routes!(certificate))
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ClusterUpgradeRequest)]
struct UpgradeRequest {
    /// A release in `cluster.upgrade.source`, such as `v1.2.0`.
    version: String,
    /// How long the first node must stay healthy: a day by default, and 30 days at most.
    canary_secs: Option<u64>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ClusterRestartRequest)]
struct RollingRestartRequest {
    /// For the audit log; 256 bytes at most.
    reason: Option<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = ClusterCertificateRequest)]
struct CertificateRequest {
    /// The member.
    node: String,
    /// The PEM certificate for the member's latest signing request.
    certificate: String,
}

/// The members' certificate signing requests.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ClusterSigningRequests)]
pub struct SigningRequests {
    /// A PEM signing request for each member, by name.
    pub requests: BTreeMap<String, String>,
    /// The members that did not complete the request.
    pub silent: Vec<UnresponsiveNode>,
}

/// Start a rolling upgrade. The status reports its progress.
#[utoipa::path(post, path = "/api/v1/cluster/upgrade", operation_id = "start_cluster_upgrade", tag = "cluster",
    request_body = UpgradeRequest,
    responses((status = 200, description = "The status", body = StatusResponse),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn upgrade(
    admin: ClusterAdminRequest,
    JsonBody(request): JsonBody<UpgradeRequest>,
) -> JsonResult<StatusResponse> {
    let version = parse_version(&request.version).map_err(|error| ApiError::field("version", error))?;
    let canary_secs = request.canary_secs.unwrap_or(DAY_SECS);
    if canary_secs > 30 * DAY_SECS {
        return Err(ApiError::field("canary_secs", "must be at most 30 days"));
    }
    admin.member.require_release_source()?;
    admin.member.start_plan(RolloutPlanKind::Upgrade, version.clone(), canary_secs).await?;
    audit_and_return_status(&admin, "cluster.upgrade_started", version).await
}

/// Reverse the current or last upgrade, or cancel a rolling restart.
#[utoipa::path(post, path = "/api/v1/cluster/upgrade/rollback", operation_id = "roll_back_cluster_upgrade", tag = "cluster",
    request_body = ref("#/components/schemas/NoMembers"),
    responses((status = 200, description = "The status", body = StatusResponse),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn rollback(admin: ClusterAdminRequest, _: EmptyJsonBody) -> JsonResult<StatusResponse> {
    admin.member.roll_back().await?;
    audit_and_return_status(&admin, "cluster.rollback_started", String::new()).await
}

/// Restart all members, one at a time.
#[utoipa::path(post, path = "/api/v1/cluster/rolling-restart", operation_id = "restart_cluster", tag = "cluster",
    request_body = RollingRestartRequest,
    responses((status = 200, description = "The status", body = StatusResponse),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn restart(
    admin: ClusterAdminRequest,
    JsonBody(request): JsonBody<RollingRestartRequest>,
) -> JsonResult<StatusResponse> {
    let reason = request.reason.unwrap_or_default();
    if reason.len() > REASON_BYTES_MAX || reason.contains(char::is_control) {
        return Err(ApiError::field("reason", "must be one line of at most 256 bytes"));
    }
    admin.member.start_plan(RolloutPlanKind::Restart, reason.clone(), 0).await?;
    audit_and_return_status(&admin, "cluster.restart_started", reason).await
}

async fn audit_and_return_status(
    admin: &ClusterAdminRequest,
    action: &'static str,
    subject: String,
) -> JsonResult<StatusResponse> {
    admin.audit(action, subject).await;
    Ok(Json(StatusResponse { data: Some(admin.member.status()?) }))
}

/// Stop all reachable members until `cluster start` is run on one of their machines.
#[utoipa::path(post, path = "/api/v1/cluster/stop", operation_id = "stop_cluster", tag = "cluster",
    request_body = ref("#/components/schemas/NoMembers"),
    responses((status = 200, description = "The operation", body = AdminOperation),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn stop(admin: ClusterAdminRequest, _: EmptyJsonBody) -> JsonResult<AdminOperation> {
    admin.start_operation(Some("cluster.stopped"), |member| async move { member.stop_all().await }).await
}

/// Have every member create its next private key.
#[utoipa::path(post, path = "/api/v1/cluster/signing-requests", operation_id = "create_cluster_signing_requests", tag = "cluster",
    request_body = ref("#/components/schemas/NoMembers"),
    responses((status = 200, description = "The result", body = SigningRequests),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn signing_requests(
    ClusterAdminRequest { member, .. }: ClusterAdminRequest,
    _: EmptyJsonBody,
) -> JsonResult<SigningRequests> {
    let (requests, silent) =
        member.call_peers(member.member_names(), &CoordinatorRequest::BeginRotation).await;
    Ok(Json(SigningRequests { requests: requests.into_iter().collect(), silent }))
}

/// Install a member's certificate without a restart.
#[utoipa::path(post, path = "/api/v1/cluster/certificates", operation_id = "install_cluster_certificate", tag = "cluster",
    request_body = CertificateRequest,
    responses((status = 200, description = "The operation", body = AdminOperation),
        (status = 501, description = "`SUBSYSTEM_DISABLED`: the node is unclustered"),
        (status = 404, description = "`RESOURCE_NOT_FOUND`"),
        (status = 409, description = "`AGENT_STATE_CONFLICT`: the cluster's state does not allow it")))]
async fn certificate(
    admin: ClusterAdminRequest,
    JsonBody(request): JsonBody<CertificateRequest>,
) -> JsonResult<AdminOperation> {
    if request.certificate.len() > CERTIFICATE_BYTES_MAX {
        return Err(ApiError::field("certificate", "must be at most 64 KiB"));
    }
    let node = admin.target(Some(request.node))?;
    admin
        .start_operation(Some("cluster.certificate_rotated"), |member| async move {
            member.call_peer::<()>(&node, &CoordinatorRequest::FinishRotation(request.certificate)).await?;
            Ok(AdminOperationOutcome::for_changed_node(node))
        })
        .await
}
