//! Routes to read pages of events, single events, receipts and stream heads.
//!
//! Payloads are passed through as their stored text and are never parsed or rewritten.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bowline_event_log::ErasureRecords;
use bowline_http::{
    ApiError, PathParams, Principal, QueryStringParams, ResponseBudget, StreamQuery, StreamingClient, schemas,
};
use bowline_store::{EntityFilter, Permission, ReadQuery, StoredEvent, StreamHead, key_bundles};
use bowline_types::{Code, EventId, StoreId, StreamId, TenantId};
use bowline_ves::Receipt;
use serde::Deserialize;
use serde_json::{Value, json};
use utoipa::IntoParams;

use super::dialect::ApiDialect;
use super::event_pages::{EventPageBody, EventPageTrailer, StreamListBody};
use super::event_shape::EventShape;
use super::stream_names::StreamNames;
use crate::response_schemas;
use crate::state::GatewayState;

/// The default page size.
const PAGE_EVENTS_DEFAULT: usize = 100;

/// Event filters.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct EventsQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The first sequence number; 1 if absent.
    from: Option<u64>,
    /// The `next` value from the previous page; overrides `from`.
    cursor: Option<u64>,
    /// The last sequence number; the head if absent.
    to: Option<u64>,
    /// Page size. Defaults to 100; the default maximum is 1,000.
    limit: Option<usize>,
    /// Filter by entity type. Used alone, this scans all events starting at `from`.
    entity_type: Option<String>,
    /// Filter by entity; requires `entity_type`.
    entity_id: Option<String>,
    /// Filter by event type.
    event_type: Option<String>,
    /// Whether to include each event's receipt.
    receipts: Option<bool>,
}

/// List a stream's events as ingested, with `sequence_number` and `sequenced_at`. `next` is the first sequence number of the next
/// page, or null if no more events match. Filters apply before pagination.
///
/// With `api.stateset_responses`, each event is repeated in `envelope` unless `receipts` is set.
#[utoipa::path(get, path = "/api/v1/ves/events", operation_id = "list_events", tag = "read", params(EventsQuery), responses(
    (status = 200, description = "The page", body = response_schemas::EventPage)))]
pub(super) async fn list(
    State(api): State<GatewayState>,
    reader: StreamingClient,
    dialect: ApiDialect,
    QueryStringParams(query): QueryStringParams<EventsQuery>,
) -> Result<Response, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    reader.principal.require_stream(Permission::Read, stream)?;
    let entity = match (query.entity_type, query.entity_id) {
        (Some(entity_type), entity_id) => Some(EntityFilter { entity_type, entity_id }),
        (None, Some(_)) => return Err(ApiError::field("entity_id", "requires `entity_type`")),
        (None, None) => None,
    };
    let read = ReadQuery {
        to: query.to,
        entity,
        event_type: query.event_type,
        bytes_max: api.limits.page_bytes_max,
        ..ReadQuery::from(stream, query.cursor.or(query.from).unwrap_or(1), page_limit(&api, query.limit)?)
    };
    let page = EventPageBody::new(api, read, "{\"events\":[".to_owned(), EventPageTrailer::Head);
    let page = page.with_shape(if query.receipts == Some(true) {
        EventShape::WithReceipt
    } else {
        EventShape::for_dialect(dialect)
    });
    Ok(json_text(reader.into_streaming_body(page).await?))
}

pub(super) fn page_limit(api: &GatewayState, requested: Option<usize>) -> Result<usize, ApiError> {
    match requested {
        Some(0) => Err(ApiError::field("limit", "is 0; must be at least 1")),
        requested => Ok(requested.unwrap_or(PAGE_EVENTS_DEFAULT).min(api.limits.page_events_max)),
    }
}

/// Wraps JSON text in a response.
pub(super) fn json_text(body: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body.into()).into_response()
}

async fn find(
    api: &GatewayState,
    principal: &Principal,
    budget: &ResponseBudget,
    id: EventId,
    query: StreamQuery,
) -> Result<StoredEvent, ApiError> {
    principal.require_stream(Permission::Read, query.stream())?;
    budget.reserve(api.limits.event_payload_bytes_max).await?;
    let found = api.line.reader.event(query.stream(), id).await?;
    let mut found = api.line.with_receipts(Vec::from_iter(found)).await?;
    found.pop().ok_or_else(|| ApiError::new(Code::EventNotFound, format!("the stream has no event {id}")))
}

/// Retrieve an event and its receipt.
#[utoipa::path(get, path = "/api/v1/ves/events/{event_id}", operation_id = "get_event", tag = "read",
    params(("event_id" = String, Path, description = "The event"), StreamQuery), responses(
    (status = 200, description = "The event with its receipt", body = schemas::SequencedEvent),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(super) async fn get(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(event_id): PathParams<EventId>,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
) -> Result<Response, ApiError> {
    let event = find(&api, &principal, &budget, event_id, query).await?;
    let signatures = key_bundles::signatures(&api.line.store.engine(), std::slice::from_ref(&event)).await?;
    let erasures = ErasureRecords::load(api.line.store.as_ref(), std::slice::from_ref(&event)).await?;
    Ok(json_text(EventShape::WithReceipt.json(&event, &signatures, &erasures)))
}

/// Retrieve an event's receipt as originally issued. Receipts for chain events are signed on request with the current key.
#[utoipa::path(get, path = "/api/v1/ves/events/{event_id}/receipt", operation_id = "event_receipt", tag = "read",
    params(("event_id" = String, Path, description = "The event"), StreamQuery), responses(
    (status = 200, description = "The receipt", body = schemas::Receipt),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
pub(super) async fn receipt(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(event_id): PathParams<EventId>,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
) -> Result<Json<Receipt>, ApiError> {
    let receipt = find(&api, &principal, &budget, event_id, query).await?.receipt;
    let unsigned = || ApiError::new(Code::InternalError, "the receipt was not signed");
    receipt.to_signed().map(Json).ok_or_else(unsigned)
}

pub(super) fn head_json(head: &StreamHead, names: &StreamNames) -> Value {
    json!({
        "tenant_id": head.stream.tenant_id,
        "store_id": head.stream.store_id,
        "head_sequence": head.head,
        "committed_sequence": head.committed,
        "updated_at": head.updated_at,
        "name": names.get(head.stream),
    })
}

/// Retrieve a stream's head, which is 0 if the stream is empty.
#[utoipa::path(get, path = "/api/v1/ves/head", operation_id = "stream_head", tag = "read", params(StreamQuery), responses(
    (status = 200, description = "The head", body = response_schemas::StreamHead)))]
pub(super) async fn head(
    State(api): State<GatewayState>,
    principal: Principal,
    QueryStringParams(query): QueryStringParams<StreamQuery>,
) -> Result<Json<Value>, ApiError> {
    let stream = query.stream();
    principal.require_stream(Permission::Read, stream)?;
    Ok(Json(match api.line.reader.head(stream).await? {
        Some(head) => head_json(&head, &StreamNames::load(&api, std::slice::from_ref(&head)).await?),
        None => json!({
            "tenant_id": stream.tenant_id,
            "store_id": stream.store_id,
            "head_sequence": 0,
            "committed_sequence": 0,
            "updated_at": null,
            "name": null,
        }),
    }))
}

/// List the streams that the credential can read.
#[utoipa::path(get, path = "/api/v1/ves/streams", operation_id = "list_streams", tag = "read", responses(
    (status = 200, description = "The streams", body = response_schemas::StreamHeads)))]
pub(super) async fn streams(
    State(api): State<GatewayState>,
    reader: StreamingClient,
) -> Result<Response, ApiError> {
    let principal = &reader.principal;
    principal.require_tenant(Permission::Read, principal.scope.tenant_id.unwrap_or(principal.tenant_id))?;
    let streams = StreamListBody::new(api, reader.principal.clone());
    Ok(json_text(reader.into_streaming_body(streams).await?))
}
