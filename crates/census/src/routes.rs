//! The HTTP routes of the census, which list a stream's event types and rebuild all counts.
//!
//! A caller can list only the streams that its key may read. A rebuild affects every tenant, so it requires
//! an unrestricted key.

use axum::Json;
use axum::extract::State;
use bowline_http::{
    ApiError, EmptyJsonBody, ItemResponse, Principal, QueryStringParams, Routes, data, limit, routes,
};
use bowline_projection::{Projector, RebuildError};
use bowline_store::Permission;
use bowline_types::{Code, StoreId, StreamId, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::CensusProjection;
use crate::tables::{self, EventTypeCount};

/// The state of these routes.
#[derive(Debug, Clone)]
pub(crate) struct CensusRoutes {
    pub(crate) line: bowline_event_log::EventLogHandle,
    /// Whether events are counted.
    pub(crate) is_enabled: bool,
}

/// Returns the routes and their OpenAPI description, which can be generated without state.
pub(crate) fn routes() -> Routes<CensusRoutes> {
    Routes::default().with(routes!(list)).with(routes!(rebuild))
}

impl CensusRoutes {
    fn require_enabled(&self) -> Result<(), ApiError> {
        match self.is_enabled {
            true => Ok(()),
            false => Err(ApiError::new(
                Code::SubsystemDisabled,
                "the census is disabled on this node; set `census.enabled: true` and restart it",
            )),
        }
    }
}

/// A page of a stream's event types.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(crate) struct CensusQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// Return types after this one: the `next` value from the previous page.
    cursor: Option<String>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
}

/// The events of one type in a stream.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CensusType {
    /// The event type.
    pub event_type: String,
    /// The number of events.
    pub events: u64,
    /// The sequence number of the first one.
    pub first_sequence: u64,
    /// The sequence number of the last one.
    pub last_sequence: u64,
}

/// A page of event types, ascending by name.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct CensusPage {
    /// The event types.
    pub data: Vec<CensusType>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
}

impl From<EventTypeCount> for CensusType {
    fn from(EventTypeCount { event_type, events, first, last }: EventTypeCount) -> Self {
        Self { event_type, events, first_sequence: first, last_sequence: last }
    }
}

/// List a stream's event types with their event counts.
#[utoipa::path(get, path = "/api/v1/census", operation_id = "list_census", tag = "census", params(CensusQuery), responses(
    (status = 200, description = "The types, ascending by name", body = CensusPage),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the census is disabled")))]
async fn list(
    State(state): State<CensusRoutes>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<CensusQuery>,
) -> Result<Json<CensusPage>, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    principal.require_stream(Permission::Read, stream)?;
    state.require_enabled()?;
    let limit = limit(query.limit)?;
    let after = query.cursor.unwrap_or_default();
    // Fetch one extra row to find out whether another page follows.
    let mut counts = tables::page(&state.line.store.engine(), stream, after, limit + 1).await?;
    let has_more = counts.len() > limit;
    counts.truncate(limit);
    let next = if has_more { counts.last().map(|last| last.event_type.clone()) } else { None };
    Ok(Json(CensusPage { data: counts.into_iter().map(CensusType::from).collect(), next }))
}

/// A rebuild of all counts.
#[derive(Debug, Serialize, ToSchema)]
pub(crate) struct CensusRebuild {
    /// `true`: the rebuild has started.
    rebuilding: bool,
}

/// Delete all counts and recount from the beginning of the event log. Results are incomplete until the
/// rebuild finishes.
#[utoipa::path(post, path = "/api/v1/census/rebuild", operation_id = "rebuild_census", tag = "census", request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The rebuild has started", body = ItemResponse<CensusRebuild>),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the census is disabled")))]
async fn rebuild(
    State(state): State<CensusRoutes>,
    principal: Principal,
    _: EmptyJsonBody,
) -> Result<Json<ItemResponse<CensusRebuild>>, ApiError> {
    principal.require(Permission::Admin)?;
    principal.require_global_admin()?;
    state.require_enabled()?;
    match Projector::rebuild(state.line.store.as_ref(), &CensusProjection).await {
        Ok(()) => Ok(data(CensusRebuild { rebuilding: true })),
        Err(RebuildError::Store(error)) => Err(error.into()),
        Err(RebuildError::Original(error)) => Err(ApiError::new(Code::InternalError, error.to_string())),
    }
}
