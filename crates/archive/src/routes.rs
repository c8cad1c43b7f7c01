//! The archive's routes. The storage belongs to the operator, so all of them require a node administrator.
//!
//! Each request moves or verifies one file, and the client repeats it. This lets the client show progress
//! without any state on the node.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use bowline_http::{
    ApiError, EmptyJsonBody, JsonBody, PathParams, Principal, QueryStringParams, Routes, StreamQuery, limit,
    routes,
};
use bowline_store::archive::{self, ArchivalPolicy, ArchivedStream};
use bowline_store::{Permission, StoreError};
use bowline_types::{Code, StoreId, TenantId, public_tenant};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use crate::Archiver;
use crate::responses::{
    ArchiveHealth, ArchivePage, ArchiveStatus, ArchiveStep, ArchiveVerification, OrganizationArchiveStatus,
    UnreferencedFilePage,
};

/// The largest integer that every JSON client represents exactly.
const LIMIT_MAX: u64 = (1 << 53) - 1;

pub(crate) fn routes() -> Routes<Arc<Archiver>> {
    Routes::default()
        .with(routes!(list))
        .with(routes!(set_policy))
        .with(routes!(set_organization_policy))
        .with(routes!(run))
        .with(routes!(verify))
        .with(routes!(unreferenced))
        .with(routes!(health))
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ArchiveListQuery {
    /// Only this tenant's streams.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Only this store.
    #[param(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// List the streams that have an archival policy or archived events.
#[utoipa::path(get, path = "/api/v1/archive/streams", operation_id = "list_archived_streams", tag = "archive", params(ArchiveListQuery), responses(
    (status = 200, description = "The streams, ascending by ID", body = ArchivePage)))]
async fn list(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<ArchiveListQuery>,
) -> Result<Json<ArchivePage>, ApiError> {
    authorize(&principal)?;
    let limit = limit(query.limit)?;
    let after = query.cursor.unwrap_or_default();
    if let Some(tenant_id) = query.tenant_id {
        // `entries` omits a damaged policy. Read it here so that the organization's own list fails instead of
        // showing no policy.
        archive::organization_policy(&archiver.engine(), tenant_id).await?;
    }
    let mut entries = archiver.entries().await?;
    entries.retain(|ArchivedStream { stream, .. }| {
        query.tenant_id.is_none_or(|id| id == stream.tenant_id)
            && query.store_id.is_none_or(|id| id == stream.store_id)
            && stream.to_string().gt(&after)
    });
    let next = (entries.len() > limit).then(|| entries[limit - 1].stream.to_string());
    let mut data = Vec::new();
    for entry in entries.iter().take(limit) {
        data.push(status(&archiver, entry).await?);
    }
    Ok(Json(ArchivePage { data, next }))
}

/// An archival policy. An event is due once it exceeds either limit; without limits, archival stops.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct ArchivePolicyRequest {
    /// The age in seconds up to which events stay in the database.
    keep_secs: Option<u64>,
    /// The estimated size in bytes of the newest events that stay in the database.
    keep_bytes: Option<u64>,
    /// Report the policy's effect without saving it.
    #[serde(default)]
    dry_run: bool,
}

impl ArchivePolicyRequest {
    fn policy(&self) -> Result<ArchivalPolicy, ApiError> {
        if self.keep_secs.max(self.keep_bytes) > Some(LIMIT_MAX) {
            let message = format!("keep_secs and keep_bytes must be at most {LIMIT_MAX}");
            return Err(ApiError::new(Code::InvalidFieldValue, message));
        }
        Ok(ArchivalPolicy { keep_secs: self.keep_secs, keep_bytes: self.keep_bytes })
    }
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct OrganizationQuery {
    /// The organization.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
}

/// Replace the archival policy of an organization.
///
/// It applies to every present and future stream of the tenant that has no policy of its own, including the node's internal streams.
#[utoipa::path(put, path = "/api/v1/archive/organization-policy", operation_id = "set_organization_archive_policy", tag = "archive", params(OrganizationQuery), request_body = ArchivePolicyRequest, responses(
    (status = 200, description = "The organization under that policy", body = OrganizationArchiveStatus),
    (status = 404, description = "`RESOURCE_NOT_FOUND`: the organization has no events"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `archive.destination` is not set")))]
async fn set_organization_policy(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    QueryStringParams(OrganizationQuery { tenant_id }): QueryStringParams<OrganizationQuery>,
    JsonBody(request): JsonBody<ArchivePolicyRequest>,
) -> Result<Json<OrganizationArchiveStatus>, ApiError> {
    authorize(&principal)?;
    let policy = request.policy()?;
    if tenant_id == public_tenant() {
        return Err(ApiError::field("tenant_id", "the streams of chains need a policy each"));
    }
    let entries = archiver.organization_streams(tenant_id, policy, &archiver.catalog().await?).await?;
    if entries.is_empty() && policy != ArchivalPolicy::default() {
        return Err(ApiError::new(Code::ResourceNotFound, format!("tenant {tenant_id} has no events")));
    }
    if !request.dry_run {
        if policy != ArchivalPolicy::default() {
            require_destination(&archiver)?;
        }
        archive::set_organization_policy(&archiver.engine(), tenant_id, policy).await?;
    }
    let ArchivalPolicy { keep_secs, keep_bytes } = policy;
    let mut total = OrganizationArchiveStatus {
        keep_secs,
        keep_bytes,
        streams: entries.len() as u64,
        ..Default::default()
    };
    for entry in &entries {
        let stream = status(&archiver, entry).await?;
        total.ready_events += stream.ready_events;
        total.ready_bytes += stream.ready_bytes;
        total.held_events += stream.held_events;
    }
    Ok(Json(total))
}

/// Replace a stream's archival policy. Without limits, that of its organization applies.
#[utoipa::path(put, path = "/api/v1/archive/policy", operation_id = "set_archive_policy", tag = "archive", params(StreamQuery), request_body = ArchivePolicyRequest, responses(
    (status = 200, description = "The stream under that policy", body = ArchiveStatus),
    (status = 404, description = "`RESOURCE_NOT_FOUND`: the stream has no events"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `archive.destination` is not set")))]
async fn set_policy(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
    JsonBody(request): JsonBody<ArchivePolicyRequest>,
) -> Result<Json<ArchiveStatus>, ApiError> {
    authorize(&principal)?;
    let engine = archiver.engine();
    let stream = query.stream();
    let policy = request.policy()?;
    if archiver.line.store.head(stream).await?.is_none() {
        return Err(ApiError::new(Code::ResourceNotFound, format!("stream {stream} has no events")));
    }
    if !archiver.supports(stream).await? {
        let message =
            "a Casper stream cannot be archived; remove its old payloads with `bowline casper prune`";
        return Err(ApiError::new(Code::InvalidFieldValue, message));
    }
    if !request.dry_run {
        if policy != ArchivalPolicy::default() {
            require_destination(&archiver)?;
        }
        archive::set_policy(&engine, stream, policy).await?;
    }
    let inherited = archive::organization_policy(&engine, stream.tenant_id).await?;
    let policy = if policy == ArchivalPolicy::default() { inherited } else { policy };
    let entry = ArchivedStream { policy, ..archive::stream(&engine, stream).await? };
    Ok(Json(status(&archiver, &entry).await?))
}

/// Archive the next file of a stream now. Repeat the request until `events` is 0.
#[utoipa::path(post, path = "/api/v1/archive/run", operation_id = "run_archival", tag = "archive", params(StreamQuery), request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "What was moved", body = ArchiveStep),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: `archive.destination` is not set")))]
async fn run(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
    _: EmptyJsonBody,
) -> Result<Json<ArchiveStep>, ApiError> {
    authorize(&principal)?;
    require_destination(&archiver)?;
    // Run the step in its own task, so that a client disconnect cannot release the stream's lock while an
    // upload is in flight.
    let step = bowline_runtime::spawn(async move { archiver.archive_next_segment(query.stream()).await });
    let moved = step.await.map_err(|error| StoreError::Internal(error.to_string()))?;
    let (events, bytes) = moved.map_err(error_with_cause)?.unwrap_or_default();
    Ok(Json(ArchiveStep { events, bytes }))
}

/// Download the file that contains an event, and verify its signatures and its index in the database.
#[utoipa::path(get, path = "/api/v1/archive/verification/{sequence_number}", operation_id = "verify_archive_file", tag = "archive", params(
    ("sequence_number" = u64, Path, description = "An archived event"), StreamQuery), responses(
    (status = 200, description = "The result", body = ArchiveVerification),
    (status = 404, description = "`EVENT_NOT_FOUND`: the event is not archived")))]
async fn verify(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    PathParams(number): PathParams<u64>,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
) -> Result<Json<ArchiveVerification>, ApiError> {
    authorize(&principal)?;
    let engine = archiver.engine();
    let stream = query.stream();
    let through = archive::stream(&engine, stream).await?.archived_through;
    let segment = archive::segment_at(&engine, stream, number).await?;
    let segment = if number <= through { segment } else { None };
    let segment = segment
        .ok_or_else(|| ApiError::new(Code::EventNotFound, format!("event {number} is not archived")))?;
    let verified = async {
        let file = archive::verify(&engine, &segment).await?;
        archive::verify_index(&engine, &file).await?;
        archive::verify_erasures(&engine, &file).await
    };
    let problem = match Box::pin(verified).await {
        Ok(()) => None,
        Err(StoreError::ArchiveUnavailable(problem)) => Some(problem),
        Err(error) => return Err(error.into()),
    };
    Ok(Json(ArchiveVerification { sequence_end: segment.end, problem }))
}

/// List the files that the database does not refer to, as after a restore. Erasure does not change them.
#[utoipa::path(get, path = "/api/v1/archive/unreferenced-files", operation_id = "list_unreferenced_archive_files", tag = "archive", params(ArchiveListQuery), responses(
    (status = 200, description = "The files", body = UnreferencedFilePage)))]
async fn unreferenced(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<ArchiveListQuery>,
) -> Result<Json<UnreferencedFilePage>, ApiError> {
    authorize(&principal)?;
    let limit = limit(query.limit)?;
    let after = query.cursor.unwrap_or_default();
    let mut data = Vec::new();
    for stream in archiver.streams_with_files(query.tenant_id).await.map_err(error_with_cause)? {
        if data.len() <= limit && query.store_id.is_none_or(|id| id == stream.store_id) {
            let files = archiver.unreferenced_files(stream).await.map_err(error_with_cause)?;
            data.extend(files.into_iter().map(|file| file.path).filter(|path| *path > after));
        }
    }
    let next = (data.len() > limit).then(|| data[limit - 1].clone());
    data.truncate(limit);
    Ok(Json(UnreferencedFilePage { data, next }))
}

/// Check whether this node can read the archive, on a sample of eight streams.
#[utoipa::path(get, path = "/api/v1/archive/health", operation_id = "get_archive_health", tag = "archive", responses(
    (status = 200, description = "The result", body = ArchiveHealth)))]
async fn health(
    State(archiver): State<Arc<Archiver>>,
    principal: Principal,
) -> Result<Json<ArchiveHealth>, ApiError> {
    authorize(&principal)?;
    Ok(Json(archiver.health().await?))
}

fn authorize(principal: &Principal) -> Result<(), ApiError> {
    principal.require(Permission::Admin)?;
    principal.require_global_admin()
}

/// Converts a store error and includes its cause. Unlike a tenant, an administrator may see why the
/// archive is unavailable, or which record is damaged.
fn error_with_cause(error: StoreError) -> ApiError {
    match error {
        StoreError::ArchiveUnavailable(_) | StoreError::Internal(_) => {
            tracing::warn!(component = "archive", %error, "An administrator's request failed");
            ApiError::new(error.code(), error.to_string())
        }
        other => other.into(),
    }
}

fn require_destination(archiver: &Archiver) -> Result<(), ApiError> {
    let message = "this node has no archive; set `archive.destination` and restart it";
    archive::files(&archiver.engine()).map(drop).map_err(|_| ApiError::new(Code::SubsystemDisabled, message))
}

async fn status(archiver: &Archiver, entry: &ArchivedStream) -> Result<ArchiveStatus, StoreError> {
    let plan = archiver.plan(entry).await?;
    let (files, archive_bytes) = archive::segment_totals(&archiver.engine(), entry.stream).await?;
    let ready_events = plan.ready_through - plan.archived_through;
    Ok(ArchiveStatus {
        tenant_id: entry.stream.tenant_id,
        store_id: entry.stream.store_id,
        keep_secs: entry.policy.keep_secs,
        keep_bytes: entry.policy.keep_bytes,
        head: plan.head,
        archived_through: plan.archived_through,
        files,
        archive_bytes,
        ready_events,
        ready_bytes: ready_events * archiver.bytes_per_event(entry, plan.ready_through).await?,
        held_events: plan.due_through - plan.ready_through,
        held_by: plan.blocked_by,
    })
}
