//! Routes that lease, acknowledge and release a consumer's batches.
//!
//! A waiting request holds one of its tenant's long-polling slots but reserves no memory. After a wait, the
//! credential is checked again before a batch is leased.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use bowline_event_log::event_json;
use bowline_http::{
    AccessControl, ApiError, ItemResponse, JsonBody, LongPollPermit, LongWorkKind, PathParams, Principal,
    QueryStringParams, RawBody, ResponseBudget, StreamingClient, data, parse_json,
};
use bowline_store::Permission;
use bowline_types::Code;
use serde::Deserialize;
use serde_json::value::RawValue;
use tokio::time::Instant;
use utoipa::ToSchema;
use uuid::Uuid;

use super::views::{Consumer, ConsumerBatch};
use super::{ConsumerRoutes, OwnerQuery};
use crate::{BatchLimits, Config, LeasedBatch};

/// The default number of events in a batch.
const EVENTS_DEFAULT: usize = 100;

/// The estimated size of an event in bytes, including its receipt but excluding its payload.
const EVENT_BYTES: usize = 2 << 10;

/// The default lease duration, in seconds.
const LEASE_SECS_DEFAULT: u64 = 30;

/// Seconds of the request timeout that are reserved for leasing the batch after the wait.
const RESPONSE_RESERVE_SECS: u64 = 10;

/// The parameters of a read.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NextRequest)]
pub(super) struct NextBatchRequest {
    /// The maximum number of events. Defaults to 100; capped at `consumers.batch_events_max`.
    max_events: Option<usize>,
    /// The payload size in bytes after which the batch ends; capped at `consumers.batch_bytes_max`.
    max_bytes: Option<usize>,
    /// Seconds to wait for an event, 0 if absent; no more than `consumers.wait_secs_max`.
    wait_secs: Option<u64>,
    /// Seconds after which another reader may take the batch over, 30 if absent; no more than `consumers.lease_secs_max`.
    lease_secs: Option<u64>,
    /// Whether to include each event's receipt.
    receipts: Option<bool>,
}

/// An acknowledgement of an event and all earlier ones.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AcknowledgeRequest {
    /// The batch's token.
    token: Uuid,
    /// The event's sequence number; use `last_sequence` to acknowledge the whole batch.
    sequence_number: u64,
}

/// A batch to release.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = GiveBackRequest)]
pub(super) struct ReleaseBatchRequest {
    /// The batch's token.
    token: Uuid,
}

impl NextBatchRequest {
    fn limits(&self, config: &Config) -> Result<BatchLimits, ApiError> {
        let events_max = self.max_events.unwrap_or(EVENTS_DEFAULT);
        let lease_secs = self.lease_secs.unwrap_or(LEASE_SECS_DEFAULT);
        if events_max == 0 || lease_secs == 0 {
            let field = if events_max == 0 { "max_events" } else { "lease_secs" };
            return Err(ApiError::field(field, "is 0; must be at least 1"));
        }
        Ok(BatchLimits {
            events_max: events_max.min(config.batch_events_max),
            bytes_max: self.max_bytes.unwrap_or(usize::MAX).min(config.batch_bytes_max),
            lease_secs: lease_secs.min(config.lease_secs_max),
        })
    }
}

/// Lease the next batch.
///
/// Events are delivered in stream order. A consumer has one batch in flight at a time, and other readers wait for it. An
/// unacknowledged batch goes to the next reader when its lease expires, so each event is delivered at least once.
#[utoipa::path(post, path = "/api/v1/consumers/{name}/next", operation_id = "next_consumer_batch", tag = "consumers",
    params(("name" = String, Path, description = "The consumer"), OwnerQuery), request_body = NextBatchRequest, responses(
    (status = 200, description = "The batch; empty if no events arrived in time", body = ItemResponse<ConsumerBatch>),
    (status = 404, description = "`CONSUMER_NOT_FOUND`")))]
pub(super) async fn next(
    State(state): State<ConsumerRoutes>,
    access: AccessControl,
    budget: ResponseBudget,
    reader: StreamingClient,
    PathParams(name): PathParams<String>,
    QueryStringParams(owner): QueryStringParams<OwnerQuery>,
    RawBody(body): RawBody,
) -> Result<Json<ItemResponse<ConsumerBatch>>, ApiError> {
    // Every field has a default, so the body is optional.
    let request: NextBatchRequest = parse_json(if body.is_empty() { b"{}".as_slice() } else { &body[..] })?;
    drop(body);
    let config = state.consumers.config();
    let limits = request.limits(config)?;
    let wait_secs_max =
        config.wait_secs_max.min(access.limits().request_secs_max.saturating_sub(RESPONSE_RESERVE_SECS));
    let wait_secs = request.wait_secs.unwrap_or(0).min(wait_secs_max);
    let record = state.find_authorized(&reader.principal, Permission::Read, owner, name).await?;
    let _waiting = (wait_secs > 0).then(|| state.acquire_long_poll_permit(&reader.principal)).transpose()?;
    let began = Instant::now();
    let mut search = state.consumers.search(record);
    while search.wait(began + Duration::from_secs(wait_secs)).await? {
        if wait_secs > 0 {
            let principal = reader.reauthenticate().await?;
            principal.require_stream(Permission::Read, search.record().selection.stream)?;
        }
        // The events are held in memory from here on, so a permit limits the tenant's concurrent requests.
        let _permit = access.acquire_work_permit(LongWorkKind::Computes, reader.principal.tenant_id).await?;
        let events_bytes = limits.events_max.saturating_mul(EVENT_BYTES);
        budget.reserve(limits.bytes_max.saturating_add(events_bytes)).await?;
        if let Some(batch) = search.lease_batch(limits).await? {
            let head_sequence = search.record().head.max(batch.last);
            return state
                .batch_response(batch, head_sequence, request.receipts.unwrap_or(false))
                .await
                .map(data);
        }
        budget.release();
    }
    Ok(data(ConsumerBatch { head_sequence: search.record().head, ..ConsumerBatch::default() }))
}

/// Acknowledge an event and all earlier ones.
///
/// The lease is renewed if the batch has more events, and ends with the last one. Acknowledging an event again has no effect.
#[utoipa::path(post, path = "/api/v1/consumers/{name}/ack", operation_id = "acknowledge_consumer_batch", tag = "consumers",
    params(("name" = String, Path, description = "The consumer"), OwnerQuery), request_body = AcknowledgeRequest, responses(
    (status = 200, description = "The updated consumer", body = ItemResponse<Consumer>),
    (status = 404, description = "`CONSUMER_NOT_FOUND`"),
    (status = 409, description = "`CONSUMER_LEASE_LOST`: another reader has taken the batch over, or the consumer was reset")))]
pub(super) async fn acknowledge(
    State(state): State<ConsumerRoutes>,
    principal: Principal,
    PathParams(name): PathParams<String>,
    QueryStringParams(owner): QueryStringParams<OwnerQuery>,
    JsonBody(request): JsonBody<AcknowledgeRequest>,
) -> Result<Json<ItemResponse<Consumer>>, ApiError> {
    let AcknowledgeRequest { token, sequence_number } = request;
    let record = state.find_authorized(&principal, Permission::Read, owner, name).await?;
    let record = state.consumers.acknowledge(&record.key, token, sequence_number).await?;
    Ok(data(Consumer::from_record(record, state.line.clock.now())))
}

/// Release a batch so that the next reader gets it immediately. Has no effect if the token holds no lease.
#[utoipa::path(post, path = "/api/v1/consumers/{name}/nack", operation_id = "give_consumer_batch_back", tag = "consumers",
    params(("name" = String, Path, description = "The consumer"), OwnerQuery), request_body = ReleaseBatchRequest, responses(
    (status = 200, description = "The updated consumer", body = ItemResponse<Consumer>),
    (status = 404, description = "`CONSUMER_NOT_FOUND`")))]
pub(super) async fn give_back(
    State(state): State<ConsumerRoutes>,
    principal: Principal,
    PathParams(name): PathParams<String>,
    QueryStringParams(owner): QueryStringParams<OwnerQuery>,
    JsonBody(ReleaseBatchRequest { token }): JsonBody<ReleaseBatchRequest>,
) -> Result<Json<ItemResponse<Consumer>>, ApiError> {
    let record = state.find_authorized(&principal, Permission::Read, owner, name).await?;
    let record = state.consumers.release_batch(&record.key, token).await?;
    Ok(data(Consumer::from_record(record, state.line.clock.now())))
}

impl ConsumerRoutes {
    fn acquire_long_poll_permit(&self, principal: &Principal) -> Result<LongPollPermit, ApiError> {
        self.waiting.admit(principal.tenant_id).ok_or_else(|| {
            let message = "this tenant has used its share of long-polling requests: use fewer readers, or raise consumers.waiting_max";
            ApiError::new(Code::ServiceUnavailable, message)
        })
    }

    async fn batch_response(
        &self,
        batch: LeasedBatch,
        head_sequence: u64,
        receipts: bool,
    ) -> Result<ConsumerBatch, ApiError> {
        let events = match receipts {
            true => self.line.with_receipts(batch.events).await?,
            false => batch.events,
        };
        let texts = events.iter().map(|event| RawValue::from_string(event_json(event, receipts)));
        let events = texts.collect::<Result<_, _>>().map_err(|error| {
            ApiError::new(Code::InternalError, format!("an event in the batch cannot be serialized: {error}"))
        })?;
        Ok(ConsumerBatch {
            token: Some(batch.token),
            events,
            last_sequence: Some(batch.last),
            lease_until: Some(batch.expires_at),
            deliveries: batch.deliveries,
            head_sequence,
        })
    }
}
