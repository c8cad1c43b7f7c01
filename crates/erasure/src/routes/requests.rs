//! Accepts erasure requests and shows their progress.
//!
//! The caller must administer every stream that the plan reaches. Errors may name the node's files and servers, so only the
//! node's administrator sees their text.

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use bowline_causation::names::{APPROVAL, APPROVALS_STORE};
use bowline_http::{
    ApiError, AuditAction, JsonBody, PathParams, Principal, QueryStringParams, StreamQuery, limit,
};
use bowline_store::Permission;
use bowline_store::erasures::{
    self, ErasureSaveOutcome, ErasureStage, LegalHoldRecord, StoredErasureRequest,
};
use bowline_types::{Code, EventId, StoreId, StreamId, TenantId, public_tenant};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use uuid::Uuid;

use super::{audit, check_reason, find_event, parse_entity};
use crate::plan::{ErasurePlan, ErasurePlanner, ErasureTreatment, STEP_RETAINED_REASON};
use crate::reconciler::ErasureReconciler;
use crate::responses::{ErasurePage, ErasureStatus};

/// What to erase: either an event or an entity.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct NewErasure {
    /// The event.
    #[schema(value_type = Option<String>, format = "uuid")]
    event_id: Option<EventId>,
    /// The entity's type.
    entity_type: Option<String>,
    /// The entity's ID.
    entity_id: Option<String>,
    /// The `next_from` value of the previous request for this entity.
    from: Option<u64>,
    /// One line of up to 1,024 bytes. It is permanent, so it should contain no personal data.
    reason: String,
    /// Report the effect without erasing anything.
    #[serde(default)]
    dry_run: bool,
    /// For an approval that has ended: erase its steps, outcome events, notifications and call, not only its documents.
    #[serde(default)]
    whole: bool,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ErasureListQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// Erase payloads, their copies and the events derived from them. Poll the request until its stage is `complete`.
#[utoipa::path(post, path = "/api/v1/erasures", operation_id = "create_erasure", tag = "erasure", params(StreamQuery), request_body = NewErasure, responses(
    (status = 200, description = "The accepted request, which cannot be cancelled", body = ErasureStatus),
    (status = 404, description = "`EVENT_NOT_FOUND` or `ENTITY_NOT_FOUND`"),
    (status = 409, description = "`LEGAL_HOLD`: nothing was erased")))]
pub(super) async fn create(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
    JsonBody(new): JsonBody<NewErasure>,
) -> Result<Json<ErasureStatus>, ApiError> {
    let engine = reconciler.engine();
    let stream = query.stream();
    let dry_run = new.dry_run;
    principal.require_stream(Permission::Admin, stream)?;
    let (details, planner) = Box::pin(plan(&reconciler, stream, new, principal.actor_name())).await?;
    for reached in &planner.streams {
        principal.require_stream(Permission::Admin, *reached)?;
    }
    let request = StoredErasureRequest {
        id: Uuid::new_v4(),
        stream,
        requested_at: reconciler.line().clock.now(),
        stage: ErasureStage::Payloads,
        revision: 0,
        details: details.to_json()?,
    };
    let id = request.id;
    let response = status(&reconciler, &principal, &request)?;
    if dry_run {
        let holds = erasures::holds(&engine, stream.tenant_id).await?;
        return match holds.iter().find(|hold| hold.covers(&planner.subjects)) {
            Some(hold) => Err(legal_hold_error(hold)),
            None => Ok(Json(ErasureStatus { id: None, ..response })),
        };
    }
    if let ErasureSaveOutcome::Held(hold) = erasures::save(&engine, request, planner.subjects).await? {
        return Err(legal_hold_error(&hold));
    }
    let action =
        AuditAction { tenant_id: stream.tenant_id, name: "erasure.requested", subject: id.to_string() };
    audit(&reconciler, &principal, action).await;
    reconciler.wake.notify_one();
    Ok(Json(response))
}

/// List a stream's erasure requests.
#[utoipa::path(get, path = "/api/v1/erasures", operation_id = "list_erasures", tag = "erasure", params(ErasureListQuery), responses(
    (status = 200, description = "The requests, oldest first", body = ErasurePage)))]
pub(super) async fn list(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<ErasureListQuery>,
) -> Result<Json<ErasurePage>, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    principal.require_stream(Permission::Admin, stream)?;
    let limit = limit(query.limit)?;
    let offset = query.cursor.unwrap_or(0);
    let requests = erasures::requests(&reconciler.engine(), stream, limit + 1, offset).await?;
    let next = (requests.len() > limit).then_some(offset.saturating_add(limit as u64));
    let data = requests.iter().take(limit).map(|request| match ErasurePlan::from_request(request) {
        Ok(details) => status_with_plan(&reconciler, &principal, request, details),
        Err(_) => damaged_status(request),
    });
    Ok(Json(ErasurePage { data: data.collect(), next }))
}

/// Show an erasure request.
#[utoipa::path(get, path = "/api/v1/erasures/{id}", operation_id = "get_erasure", tag = "erasure", params(
    ("id" = Uuid, Path, description = "The request"), StreamQuery), responses(
    (status = 200, description = "The request", body = ErasureStatus), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn show(
    State(reconciler): State<Arc<ErasureReconciler>>,
    principal: Principal,
    PathParams(id): PathParams<Uuid>,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
) -> Result<Json<ErasureStatus>, ApiError> {
    principal.require_stream(Permission::Admin, query.stream())?;
    match erasures::request(&reconciler.engine(), id).await? {
        Some(request) if request.stream == query.stream() => {
            status(&reconciler, &principal, &request).map(Json)
        }
        _ => Err(ApiError::new(Code::ResourceNotFound, format!("the stream has no erasure request {id}"))),
    }
}

async fn plan(
    reconciler: &ErasureReconciler,
    stream: StreamId,
    new: NewErasure,
    requested_by: String,
) -> Result<(ErasurePlan, ErasurePlanner<'_>), ApiError> {
    check_reason(&new.reason)?;
    if stream.tenant_id == public_tenant() {
        return Err(ApiError::field("tenant_id", "the events of a public chain cannot be erased"));
    }
    let entity = parse_entity(new.entity_type, new.entity_id)?;
    let mut planner = ErasurePlanner::new(&reconciler.automation, stream.tenant_id, &[]);
    let mut rejected_events = Vec::new();
    let mut next = None;
    match (new.event_id, &entity, new.from) {
        (None, Some(entity), None)
            if new.whole && (stream.store_id, &*entity.entity_type) == (APPROVALS_STORE, APPROVAL) =>
        {
            let id = entity
                .entity_id
                .parse()
                .map_err(|_| ApiError::field("entity_id", "is not an approval's ID"))?;
            let first = find_event(reconciler, stream, id).await?;
            if first.envelope.entity_type != APPROVAL || !Box::pin(planner.select_approval(first)).await? {
                return Err(ApiError::field(
                    "entity_id",
                    "is not an approval that has ended; decide or cancel it first",
                ));
            }
        }
        _ if new.whole => {
            return Err(ApiError::field("whole", "applies only to an approval, without `from`"));
        }
        (Some(event_id), None, None) => {
            let event = find_event(reconciler, stream, event_id).await?;
            check_erasable(ErasureTreatment::for_envelope(&event.envelope))?;
            Box::pin(planner.select_event(event)).await?;
        }
        (None, Some(entity), from) => {
            next = Box::pin(planner.select_entity(stream, entity, from.unwrap_or(1).max(1))).await?;
            if from.is_none_or(|from| from <= 1) {
                rejected_events = erasures::rejected_events(&reconciler.engine(), stream, entity).await?;
                if planner.events.is_empty() && rejected_events.is_empty() {
                    return Err(ApiError::new(
                        Code::EntityNotFound,
                        "the stream has no erasable events of that entity",
                    ));
                }
            }
        }
        _ => {
            let message = "name either event_id, or entity_type and entity_id with an optional from";
            return Err(ApiError::new(Code::InvalidFieldValue, message));
        }
    }
    let events = std::mem::take(&mut planner.events);
    let summaries = std::mem::take(&mut planner.summaries);
    Ok((
        ErasurePlan {
            reason: new.reason,
            requested_by,
            entity,
            events,
            rejected_events,
            summaries,
            next,
            is_compacted: false,
        },
        planner,
    ))
}

fn check_erasable(treatment: ErasureTreatment) -> Result<(), ApiError> {
    let reason = match treatment {
        ErasureTreatment::Payload | ErasureTreatment::Message | ErasureTreatment::Document => return Ok(()),
        ErasureTreatment::Step => STEP_RETAINED_REASON,
        ErasureTreatment::Retained(reason) => reason,
        ErasureTreatment::Bookkeeping => "it is the node's record of an erasure or another operation",
    };
    Err(ApiError::field("event_id", format!("cannot be erased, because {reason}")))
}

fn legal_hold_error(hold: &LegalHoldRecord) -> ApiError {
    let LegalHoldRecord { id, stream, reason, .. } = hold;
    ApiError::new(
        Code::LegalHold,
        format!("legal hold {id} in store {} blocks this erasure: {reason}", stream.store_id),
    )
}

fn status(
    reconciler: &ErasureReconciler,
    principal: &Principal,
    request: &StoredErasureRequest,
) -> Result<ErasureStatus, ApiError> {
    Ok(status_with_plan(reconciler, principal, request, ErasurePlan::from_request(request)?))
}

fn status_with_plan(
    reconciler: &ErasureReconciler,
    principal: &Principal,
    request: &StoredErasureRequest,
    details: ErasurePlan,
) -> ErasureStatus {
    let problem = reconciler.progress().problems.get(&request.id).cloned();
    let problem = match request.stage {
        ErasureStage::Complete => None,
        _ if problem.is_none() || principal.require_global_admin().is_ok() => problem,
        ErasureStage::Payloads => {
            Some("a delivery is in flight, or a payload or copy cannot be removed yet".to_owned())
        }
        ErasureStage::Archives => {
            Some("the archive cannot be rewritten; contact the node's administrator".to_owned())
        }
        ErasureStage::Compaction => Some("ask the node's administrator to run `bowline compact`".to_owned()),
    };
    let remaining_copies = match request.stage {
        ErasureStage::Complete => crate::compaction::remaining_copies(&reconciler.engine(), &details),
        _ => Vec::new(),
    };
    let (entity_type, entity_id) =
        details.entity.map(|entity| (entity.entity_type, entity.entity_id)).unzip();
    ErasureStatus {
        id: Some(request.id),
        stage: request.stage.as_str().to_owned(),
        problem,
        reason: details.reason,
        requested_by: details.requested_by,
        requested_at: request.requested_at,
        entity_type,
        entity_id,
        events: details.events,
        rejected_events: details.rejected_events.len() as u64,
        next_from: details.next,
        remaining_copies,
    }
}

/// The list entry of a request whose details cannot be decoded, built from its other columns.
fn damaged_status(request: &StoredErasureRequest) -> ErasureStatus {
    ErasureStatus {
        id: Some(request.id),
        stage: request.stage.as_str().to_owned(),
        problem: Some("the stored request is damaged; contact the node's administrator".to_owned()),
        remaining_copies: Vec::new(),
        reason: String::new(),
        requested_by: String::new(),
        requested_at: request.requested_at,
        entity_type: None,
        entity_id: None,
        events: Vec::new(),
        rejected_events: 0,
        next_from: None,
    }
}
