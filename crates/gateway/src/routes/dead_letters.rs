//! Routes to list, retrieve, retry and delete dead letters, which are rejected events whose cause a client or
//! an operator can fix.
//!
//! Viewing a stream's dead letters requires read permission, retrying them requires write permission, and
//! only an administrator may delete them. A credential that is bound to an agent can retry only that agent's
//! events.

use axum::Json;
use axum::extract::State;
use bowline_event_log::{DeadLetterRetryResult, RETRY_BATCH_MAX, RetryOutcome};
use bowline_http::{
    ApiError, EmptyJsonBody, JsonBody, PathParams, Principal, QueryStringParams, ResponseBudget, schemas,
};
use bowline_store::{
    DeadLetter, DeadLetterCursor, DeadLetterFilter, DeadLetterOrder, LetterReason, LetterStatus, Permission,
};
use bowline_types::{AgentId, Code, EventId, LetterId, StoreId, StreamId, TenantId, Timestamp, json_value};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use super::errors;
use crate::state::GatewayState;

/// The default page size.
const LIST_DEFAULT: usize = 100;

/// The maximum page size.
const LIST_MAX: usize = 500;

/// The memory reserved per listed dead letter, which excludes its event.
const BYTES_PER_LISTED_DEAD_LETTER: usize = 4 << 10;

/// Dead letter filters.
#[derive(Debug, Default, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct DeadLetterListQuery {
    /// Filter by tenant. Defaults to the credential's tenant.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Filter by store.
    #[param(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
    /// Filter by reason, such as `schema_validation`.
    reason: Option<String>,
    /// Filter by status: `pending`, `retrying`, `failed` or `resolved`.
    status: Option<String>,
    /// Filter by follower.
    follower: Option<String>,
    /// Page size. Defaults to 100.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// The dead letters to retry.
#[derive(Debug, Default, Deserialize, ToSchema)]
#[serde(default, deny_unknown_fields)]
pub(super) struct RetryRequest {
    /// Filter by tenant. Defaults to the credential's tenant.
    #[schema(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Filter by store.
    #[schema(value_type = Option<String>, format = "uuid")]
    store_id: Option<StoreId>,
    /// Filter by reason.
    reason: Option<String>,
    /// Filter by status. Defaults to `pending`.
    status: Option<String>,
    /// Filter by follower.
    follower: Option<String>,
    /// Maximum dead letters per request, up to 100.
    limit: Option<usize>,
    /// The `next` value from the previous response.
    cursor: Option<String>,
}

/// A rejected event that was kept, or an event that a follower set aside.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = DeadLetterAnswer)]
pub struct DeadLetterResponse {
    /// The dead letter.
    #[schema(value_type = String, format = "uuid")]
    pub id: LetterId,
    /// Its event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The event's type.
    pub event_type: String,
    /// The reason, such as `schema_validation`.
    pub reason: String,
    /// `pending`, `retrying`, `failed` or `resolved`.
    pub status: String,
    /// A human-readable error message.
    pub error_message: String,
    /// The follower that set the event aside.
    pub follower: Option<String>,
    /// The event's sequence number, if it is in the event log.
    pub sequence_number: Option<u64>,
    /// Retries so far.
    pub retry_count: u32,
    /// The maximum number of retries.
    pub max_retries: u32,
    /// The time of the last retry.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub last_retry_at: Option<Timestamp>,
    /// The time at which the event was first rejected.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// The number of times it was sent and rejected.
    pub seen_count: u32,
    /// The time of the last rejection.
    #[schema(value_type = String, format = "date-time")]
    pub last_seen_at: Timestamp,
    /// Details of the reason.
    pub metadata: Value,
    /// The event as it was sent; absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<schemas::Envelope>)]
    pub payload: Option<Box<RawValue>>,
}

/// A page of dead letters, newest first.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DeadLetterPage {
    /// The dead letters.
    pub data: Vec<DeadLetterResponse>,
    /// The `cursor` for the next page; null on the last page.
    pub next: Option<String>,
    /// The total number of matches.
    pub total: u64,
}

/// The result of retrying a dead letter.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RetriedLetter)]
pub struct DeadLetterRetryResponse {
    /// The dead letter.
    #[schema(value_type = String, format = "uuid")]
    pub id: LetterId,
    /// Its event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// `taken` (accepted by the event log), `refused` (rejected again) or `handed` (passed to its follower).
    pub outcome: String,
    /// The event's sequence number, if it was accepted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sequence_number: Option<u64>,
    /// The reason for the rejection.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A human-readable rejection message.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<String>,
    /// The follower that received it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub follower: Option<String>,
}

/// The results of retrying dead letters.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RetriedLetters)]
pub struct DeadLetterBulkRetryResponse {
    /// One entry per dead letter.
    pub results: Vec<DeadLetterRetryResponse>,
    /// `cursor` of the next request; null if none is left.
    pub next: Option<String>,
}

/// The result of deleting dead letters.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DeletedLetters)]
pub(super) struct DeadLetterDeleteResponse {
    /// The number deleted.
    deleted: u64,
}

/// List dead letters, newest first.
#[utoipa::path(get, path = "/api/v1/dead-letters", operation_id = "list_dead_letters", tag = "operate", params(DeadLetterListQuery), responses(
    (status = 200, description = "The page, without the events", body = DeadLetterPage),
    (status = 400, description = "An unknown reason or status")))]
pub(super) async fn list(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<DeadLetterListQuery>,
) -> Result<Json<DeadLetterPage>, ApiError> {
    let wanted = DeadLetterParams {
        tenant_id: query.tenant_id,
        store_id: query.store_id,
        reason: query.reason.as_deref(),
        status: query.status.as_deref(),
        follower: query.follower,
    };
    let filter = DeadLetterFilter { without_events: true, ..wanted.filter(&principal, Permission::Read)? };
    let limit = query.limit.unwrap_or(LIST_DEFAULT).clamp(1, LIST_MAX);
    let order = DeadLetterOrder::Newest(query.cursor.as_deref().map(parse_page_cursor).transpose()?);
    budget.reserve(2 * limit * BYTES_PER_LISTED_DEAD_LETTER).await?;
    let letters = api.line.dead_letters.list(filter.clone(), order, limit).await?;
    let total = api.line.dead_letters.count(filter).await?;
    let next = if letters.len() == limit { letters.last().map(page_cursor) } else { None };
    Ok(Json(DeadLetterPage { data: letters.iter().map(to_response).collect(), next, total }))
}

/// Retrieve a dead letter, including its event as sent.
#[utoipa::path(get, path = "/api/v1/dead-letters/{id}", operation_id = "get_dead_letter", tag = "operate",
    params(("id" = String, Path, description = "The dead letter")), responses(
    (status = 200, description = "The dead letter, with the envelope in `payload`", body = DeadLetterResponse),
    (status = 404, description = "`DEAD_LETTER_NOT_FOUND`")))]
pub(super) async fn get(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(id): PathParams<LetterId>,
) -> Result<Json<DeadLetterResponse>, ApiError> {
    principal.require(Permission::Read)?;
    budget.reserve(api.limits.event_payload_bytes_max).await?;
    let letter = find_readable(&api, &principal, id).await?;
    // The event's text stays as it was sent.
    let payload = RawValue::from_string(letter.letter.payload.clone());
    let payload = payload.or_else(|_| RawValue::from_string("null".to_owned())).ok();
    Ok(Json(DeadLetterResponse { payload, ..to_response(&letter) }))
}

/// Retry a dead letter. Its event is verified and appended like any other; if it is accepted, the dead letter is deleted.
#[utoipa::path(post, path = "/api/v1/dead-letters/{id}/retry", operation_id = "retry_dead_letter", tag = "operate",
    params(("id" = String, Path, description = "The dead letter")), request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The result of the retry", body = DeadLetterRetryResponse),
    (status = 404, description = "`DEAD_LETTER_NOT_FOUND`, including when it is being retried or its event was accepted")))]
pub(super) async fn retry(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(id): PathParams<LetterId>,
    _: EmptyJsonBody,
) -> Result<Json<DeadLetterRetryResponse>, ApiError> {
    principal.require(Permission::Write)?;
    let letter = find_readable(&api, &principal, id).await?;
    principal.require_stream(Permission::Write, letter.letter.stream)?;
    principal.require_agent(agent_of(&letter))?;
    match api.line.dead_letters.retry(vec![id]).await.map_err(errors::from_append_error)?.first() {
        Some(retried) => Ok(Json(to_retry_response(retried))),
        None => {
            let message = format!(
                "dead letter {id} is no longer pending: it is being retried, or its event was accepted"
            );
            Err(ApiError::new(Code::DeadLetterNotFound, message))
        }
    }
}

/// Retry matching dead letters, oldest first. The status defaults to pending.
#[utoipa::path(post, path = "/api/v1/dead-letters/retry", operation_id = "retry_dead_letters", tag = "operate", request_body = RetryRequest, responses(
    (status = 200, description = "The result of each retry; repeat with `next` as `cursor` until it is null", body = DeadLetterBulkRetryResponse),
    (status = 400, description = "An unknown reason or status"),
    (status = 500, description = "`OUTCOME_UNKNOWN`: the events were appended, but their dead letters may remain; retry to find out"),
    (status = 503, description = "Overloaded, changing keys, or an unavailable database: nothing was changed")))]
pub(super) async fn retry_many(
    State(api): State<GatewayState>,
    principal: Principal,
    JsonBody(query): JsonBody<RetryRequest>,
) -> Result<Json<DeadLetterBulkRetryResponse>, ApiError> {
    let status = query.status.as_deref().or(Some(LetterStatus::Pending.as_str()));
    let wanted = DeadLetterParams {
        tenant_id: query.tenant_id,
        store_id: query.store_id,
        reason: query.reason.as_deref(),
        status,
        follower: query.follower,
    };
    let filter = wanted.filter(&principal, Permission::Write)?;
    let at_once_max = RETRY_BATCH_MAX.min(api.limits.batch_events_max).max(1);
    let limit = query.limit.unwrap_or(at_once_max).clamp(1, at_once_max);
    let order = DeadLetterOrder::Oldest(query.cursor.as_deref().map(parse_page_cursor).transpose()?);
    let letters = api.line.dead_letters.list(filter, order, limit).await?;
    let next = if letters.len() == limit { letters.last().map(page_cursor) } else { None };
    let own = letters.iter().filter(|letter| principal.require_agent(agent_of(letter)).is_ok());
    let ids: Vec<LetterId> = own.map(|letter| letter.id).collect();
    let retried = api.line.dead_letters.retry(ids).await.map_err(errors::from_append_error)?;
    Ok(Json(DeadLetterBulkRetryResponse { results: retried.iter().map(to_retry_response).collect(), next }))
}

/// Delete a dead letter and its event.
#[utoipa::path(delete, path = "/api/v1/dead-letters/{id}", operation_id = "delete_dead_letter", tag = "operate",
    params(("id" = String, Path, description = "The dead letter")), responses(
    (status = 200, description = "The dead letter was deleted", body = DeadLetterDeleteResponse),
    (status = 404, description = "`DEAD_LETTER_NOT_FOUND`")))]
pub(super) async fn delete(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(id): PathParams<LetterId>,
) -> Result<Json<DeadLetterDeleteResponse>, ApiError> {
    principal.require(Permission::Admin)?;
    let letter = find_readable(&api, &principal, id).await?;
    principal.require_stream(Permission::Admin, letter.letter.stream)?;
    match api.line.dead_letters.delete(vec![id]).await? {
        0 => Err(not_found_error(id)),
        deleted => {
            api.record_audit_action(&principal, letter.letter.stream.tenant_id, "dead_letter.deleted", id)
                .await;
            Ok(Json(DeadLetterDeleteResponse { deleted }))
        }
    }
}

/// The parameters of a request before validation.
struct DeadLetterParams<'a> {
    tenant_id: Option<TenantId>,
    store_id: Option<StoreId>,
    reason: Option<&'a str>,
    status: Option<&'a str>,
    follower: Option<String>,
}

impl DeadLetterParams<'_> {
    /// Builds the request's filter, narrowed to the dead letters that the principal may see.
    fn filter(self, principal: &Principal, permission: Permission) -> Result<DeadLetterFilter, ApiError> {
        principal.require(permission)?;
        let own = Some(principal.tenant_id).filter(|tenant| *tenant != TenantId::NIL);
        let tenant_id = self.tenant_id.or(own);
        if let Some(tenant_id) = tenant_id {
            principal.require_tenant(permission, tenant_id)?;
        }
        let store_ids = match self.store_id {
            Some(store_id) => {
                let tenant_id = tenant_id.unwrap_or(principal.tenant_id);
                principal.require_stream(permission, StreamId::new(tenant_id, store_id))?;
                vec![store_id]
            }
            None => principal.store_ids.clone(),
        };
        let unknown = |field: &str, value: &str| ApiError::field(field, format!("unknown value `{value}`"));
        let reason =
            self.reason.map(|value| LetterReason::parse(value).ok_or_else(|| unknown("reason", value)));
        let status =
            self.status.map(|value| LetterStatus::parse(value).ok_or_else(|| unknown("status", value)));
        let reason = reason.transpose()?;
        let status = status.transpose()?;
        let follower = self.follower;
        // No follower's name contains a NUL, and it would cause an error in PostgreSQL.
        if follower.as_ref().is_some_and(|name| name.contains('\0')) {
            return Err(ApiError::field("follower", "has a NUL character"));
        }
        Ok(DeadLetterFilter { tenant_id, store_ids, reason, status, follower, without_events: false })
    }
}

/// Returns the dead letter if the principal may read its stream.
async fn find_readable(
    api: &GatewayState,
    principal: &Principal,
    id: LetterId,
) -> Result<DeadLetter, ApiError> {
    let letter = api.line.dead_letters.get(id).await?;
    // A principal that may not read the stream must not learn that the dead letter exists.
    letter
        .filter(|letter| principal.is_readable_in_scope(letter.letter.stream))
        .ok_or_else(|| not_found_error(id))
}

fn not_found_error(id: LetterId) -> ApiError {
    ApiError::new(
        Code::DeadLetterNotFound,
        format!("there is no dead letter {id}; dead letters are deleted after a successful retry"),
    )
}

/// The agent that signed the dead letter's event, or the nil agent if the event cannot be parsed.
fn agent_of(letter: &DeadLetter) -> AgentId {
    #[derive(Deserialize)]
    struct EnvelopeSignerField {
        source_agent_id: AgentId,
    }
    let signed = serde_json::from_str::<EnvelopeSignerField>(&letter.letter.payload);
    signed.map_or(AgentId::from_bytes([0; 16]), |signed| signed.source_agent_id)
}

fn page_cursor(letter: &DeadLetter) -> String {
    format!("{}-{}", letter.created_at.micros(), letter.id.uuid().simple())
}

fn parse_page_cursor(text: &str) -> Result<DeadLetterCursor, ApiError> {
    let parts = text.split_once('-').and_then(|(micros, id)| Some((micros.parse().ok()?, id.parse().ok()?)));
    let (micros, id) =
        parts.ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))?;
    Ok(DeadLetterCursor { created_at: Timestamp::from_micros(micros), id })
}

/// Builds the response for a dead letter, without its event.
fn to_response(letter: &DeadLetter) -> DeadLetterResponse {
    let kept = &letter.letter;
    DeadLetterResponse {
        id: letter.id,
        event_id: kept.event_id,
        tenant_id: kept.stream.tenant_id,
        store_id: kept.stream.store_id,
        event_type: kept.event_type.clone(),
        reason: kept.reason.as_str().to_owned(),
        status: letter.status.as_str().to_owned(),
        error_message: kept.error_message.clone(),
        follower: Some(kept.follower.clone()).filter(|follower| !follower.is_empty()),
        sequence_number: kept.sequence_number,
        retry_count: letter.retry_count,
        max_retries: letter.max_retries,
        last_retry_at: letter.last_retry_at,
        created_at: letter.created_at,
        seen_count: letter.seen_count,
        last_seen_at: letter.last_seen_at,
        metadata: json_value(&kept.metadata).unwrap_or_default(),
        payload: None,
    }
}

fn to_retry_response(retried: &DeadLetterRetryResult) -> DeadLetterRetryResponse {
    let DeadLetterRetryResult { dead_letter: letter, outcome } = retried;
    let retried = DeadLetterRetryResponse {
        id: letter.id,
        event_id: letter.letter.event_id,
        outcome: "handed".to_owned(),
        sequence_number: None,
        reason: None,
        message: None,
        follower: None,
    };
    match outcome {
        RetryOutcome::Taken(number) => {
            DeadLetterRetryResponse { outcome: "taken".to_owned(), sequence_number: Some(*number), ..retried }
        }
        RetryOutcome::Refused(rejection) => DeadLetterRetryResponse {
            outcome: "refused".to_owned(),
            reason: Some(rejection.reason()),
            message: Some(rejection.message()),
            ..retried
        },
        RetryOutcome::Handed => {
            DeadLetterRetryResponse { follower: Some(letter.letter.follower.clone()), ..retried }
        }
    }
}
