//! Routes for the node's administrator. A compaction may outlast any request, so the client polls for its result.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use bowline_http::{ApiError, AuditAction, EmptyJsonBody, Principal};
use bowline_store::erasures;
use bowline_types::TenantId;

use super::audit;
use crate::reconciler::ErasureReconciler;
use crate::responses::{CompactionStatus, ErasureHealth};

/// Summarize the incomplete erasures of all tenants.
#[utoipa::path(get, path = "/api/v1/erasures/health", operation_id = "get_erasure_health", tag = "erasure", responses(
    (status = 200, description = "The summary", body = ErasureHealth)))]
pub(super) async fn health(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
) -> Result<Json<ErasureHealth>, ApiError> {
    principal.require_global_admin()?;
    let engine = reconciler.engine();
    let pending = erasures::pending(&engine).await?;
    let mut health = ErasureHealth { pending: pending.len() as u64, oldest_secs: 0, problem: None };
    if let Some((id, _)) = pending.first()
        && let Some(oldest) = erasures::request(&engine, *id).await?
    {
        let age_micros = reconciler.line().clock.now().micros().saturating_sub(oldest.requested_at.micros());
        health.oldest_secs = u64::try_from(age_micros / 1_000_000).unwrap_or(0);
        health.problem = reconciler.progress().problems.get(id).cloned();
    }
    Ok(Json(health))
}

/// Show the last requested compaction.
#[utoipa::path(get, path = "/api/v1/compaction", operation_id = "get_compaction", tag = "erasure", responses(
    (status = 200, description = "Its state", body = CompactionStatus)))]
pub(super) async fn compaction(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
) -> Result<Json<CompactionStatus>, ApiError> {
    principal.require_global_admin()?;
    Ok(Json(reconciler.progress().manual_compaction.clone()))
}

/// Start rewriting the database without its deleted data. Writes wait meanwhile, and on PostgreSQL reads do too.
#[utoipa::path(post, path = "/api/v1/compaction", operation_id = "start_compaction", tag = "erasure", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The compaction is queued or running", body = CompactionStatus)))]
pub(super) async fn compact(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
    _: EmptyJsonBody,
) -> Result<Json<CompactionStatus>, ApiError> {
    principal.require_global_admin()?;
    let action = AuditAction {
        tenant_id: TenantId::NIL,
        name: "compaction.requested",
        subject: "database".to_owned(),
    };
    audit(&reconciler, &principal, action).await;
    let status = CompactionStatus { is_running: true, ..CompactionStatus::default() };
    reconciler.progress().manual_compaction = status.clone();
    reconciler.wake.notify_one();
    Ok(Json(status))
}
