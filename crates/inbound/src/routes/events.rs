//! The endpoint that senders post to.
//!
//! A request is parsed and charged to the tenant's rate limit only after it is authenticated. An unknown source gets the same response as a
//! bad signature. A 200 means that the event is durable.

use axum::Json;
use axum::extract::State;
use axum::http::HeaderMap;
use bowline_http::{Access, ApiError, Data, Guest, PathParams, RawBody, data};
use bowline_line::{AppendError, Handle, OwnKeyError, own_key_id};
use bowline_store::{AppendOutcome, Engine, StoreError, VerifiedBatch};
use bowline_types::{Code, EventId};
use bowline_ves::{Envelope, Rejection, SecretKey, sign_envelope};
use serde::Serialize;
use utoipa::ToSchema;

use super::InboundRoutes;
use crate::formats::{Format, Request};
use crate::source::Source;
use crate::{dead_letters, tables};

/// GitHub's largest payload.
const BODY_BYTES_MAX: usize = 25 << 20;

/// Attempts to append while agent keys change concurrently.
const APPEND_ATTEMPTS_MAX: usize = 5;

/// The event that a message became.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct InboundReceipt {
    /// The event.
    #[schema(value_type = String, format = "uuid")]
    event_id: EventId,
    /// Its position in the source's stream.
    sequence_number: u64,
    /// Whether an earlier request had already appended it.
    is_duplicate: bool,
}

/// Receive a CloudEvent or a signed webhook. The source's secret authenticates the request; API keys are not accepted.
#[utoipa::path(post, path = "/api/v1/inbound/{organization_id}/{name}", operation_id = "receive_inbound_event", tag = "inbound",
    security(()),
    params(("organization_id" = String, Path, description = "The organization"), ("name" = String, Path, description = "The source")),
    request_body(content = serde_json::Value, content_type = "application/json", description = "The message, in the source's format"),
    responses(
    (status = 200, description = "The event is durable", body = Data<InboundReceipt>),
    (status = 400, description = "The message is malformed, or the line rejected the event"),
    (status = 401, description = "`INVALID_TOKEN`: an unknown source, or an invalid signature, timestamp or token"),
    (status = 403, description = "The source's signing key is revoked"),
    (status = 409, description = "`ALREADY_EXISTS`: another writer has used the event's ID"),
    (status = 429, description = "`RATE_LIMIT_EXCEEDED`"),
    (status = 500, description = "An internal error or database failure; retrying is safe"),
    (status = 503, description = "Overloaded, draining, or an unavailable database")))]
pub(super) async fn receive(
    State(state): State<InboundRoutes>,
    access: Access,
    guest: Guest,
    PathParams((organization, name)): PathParams<(String, String)>,
    headers: HeaderMap,
    incoming: axum::extract::Request,
) -> Result<Json<Data<InboundReceipt>>, ApiError> {
    let line = &state.line;
    let RawBody(body) = RawBody::read_up_to(incoming, BODY_BYTES_MAX).await?;
    let tenant_id = organization.parse().map_err(|_| unauthenticated())?;
    let source =
        tables::list(&line.store.engine(), tenant_id, Some(name)).await?.pop().ok_or_else(unauthenticated)?;
    let (format, (shared_key, signing_key)) =
        Format::parse(&source.format).zip(state.key.open(&source)).ok_or_else(|| unreadable(&source))?;
    let (request, now) = (request(&headers, &body), line.clock.now());
    if !format.authenticates(&request, shared_key.as_ref(), now.micros() / 1_000_000) {
        return Err(unauthenticated());
    }
    // GitHub does not retry, so its messages are kept even above the rate limit.
    let admission = match guest.admit(tenant_id).await {
        Err(error) if format != Format::GitHub => return Err(error),
        admission => admission,
    };
    let message =
        format.message(&request).map_err(|problem| ApiError::new(Code::InvalidRequestBody, problem));
    let event_id = message.as_ref().ok().map(|message| source.event_id(message));
    // Checked first, because a schema that was added since could reject the redelivery.
    if let Some(event_id) = event_id
        && let Some(receipt) = find_duplicate(line, &source, event_id).await?
    {
        return Ok(data(receipt));
    }
    let signed = async {
        admission?;
        let draft = source.draft(message?, key_id(line, &source, &signing_key).await?, now);
        check_size(&access, draft.payload.len())?;
        sign_envelope(draft, &signing_key).map_err(|rejection| rejected(&rejection))
    };
    match signed.await {
        Ok(envelope) => append(line, &source, envelope).await.map(data),
        Err(error) => {
            dead_letters::keep(line, &source, (event_id, &request), error.message()).await?;
            Err(error)
        }
    }
}

fn request<'r>(headers: &'r HeaderMap, body: &'r [u8]) -> Request<'r> {
    let headers = headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?)));
    Request { headers: headers.collect(), body }
}

async fn key_id(line: &Handle, source: &Source, key: &SecretKey) -> Result<u32, ApiError> {
    let owner = (source.stream.tenant_id, source.agent_id());
    let registered = own_key_id(line.store.as_ref(), owner, key.public().to_bytes(), line.clock.now()).await;
    registered.map_err(|error| match error {
        OwnKeyError::Store(error) => error.into(),
        OwnKeyError::Revoked => ApiError::new(
            Code::InsufficientPermissions,
            "the source's signing key is revoked; set a new secret",
        ),
        OwnKeyError::NoKeyIdLeft => ApiError::new(Code::InternalError, error.to_string()),
    })
}

async fn append(line: &Handle, source: &Source, envelope: Envelope) -> Result<InboundReceipt, ApiError> {
    let event_id = envelope.event_id;
    for _ in 0..APPEND_ATTEMPTS_MAX {
        let outcome = match line.intake.take(vec![envelope.clone()]).await {
            Ok(mut taken) => taken.outcomes.pop(),
            Err(AppendError::Store(StoreError::KeysChanged { .. })) => continue,
            Err(AppendError::Store(error)) => return Err(error.into()),
            Err(error) => return Err(ApiError::new(error.code(), error.to_string())),
        };
        return match outcome {
            Some(AppendOutcome::Accepted(receipt)) => {
                Ok(InboundReceipt { event_id, sequence_number: receipt.sequence_number, is_duplicate: false })
            }
            // A concurrent delivery of the same message was appended first.
            Some(AppendOutcome::Replayed(_) | AppendOutcome::Rejected(Rejection::DuplicateEventId))
            | None => find_duplicate(line, source, event_id)
                .await?
                .ok_or_else(|| ApiError::new(Code::AlreadyExists, "another writer has used the event's ID")),
            Some(AppendOutcome::Rejected(rejection)) => Err(rejected(&rejection)),
        };
    }
    Err(ApiError::new(Code::KeysChanged, "agent keys kept changing; retry the request"))
}

async fn find_duplicate(
    line: &Handle,
    source: &Source,
    event_id: EventId,
) -> Result<Option<InboundReceipt>, ApiError> {
    let event = line.store.event(source.stream, event_id).await?;
    let Some(own) = event.filter(|event| event.envelope.source_agent_id == source.agent_id()) else {
        return Ok(None);
    };
    if matches!(line.store.engine(), Engine::Postgres(_)) && !own.envelope.payload.is_removed() {
        replay(line, own.envelope).await?;
    }
    Ok(Some(InboundReceipt { event_id, sequence_number: own.receipt.sequence_number, is_duplicate: true }))
}

/// A stored event may not be on the standby yet. Replaying it waits for that, unless its key has ended since.
async fn replay(line: &Handle, stored: Envelope) -> Result<(), ApiError> {
    let verdicts = line.verifier.verify(vec![stored]).await?;
    let events = verdicts.judged.into_iter().flatten().collect();
    match line.appender.append(VerifiedBatch { events, keys_epoch: verdicts.keys_epoch }).await {
        Ok(_) => Ok(()),
        Err(AppendError::Store(error)) => Err(error.into()),
        Err(error) => Err(ApiError::new(error.code(), error.to_string())),
    }
}

fn check_size(access: &Access, bytes: usize) -> Result<(), ApiError> {
    let max = access.limits().event_payload_bytes_max;
    if bytes > max {
        return Err(ApiError::new(Code::PayloadTooLarge, format!("the event is larger than {max} bytes")));
    }
    Ok(())
}

fn unauthenticated() -> ApiError {
    ApiError::new(
        Code::InvalidToken,
        "the source is unknown, or the signature, timestamp or token is invalid",
    )
}

fn rejected(rejection: &Rejection) -> ApiError {
    ApiError::new(Code::InvalidRequestBody, rejection.message())
}

fn unreadable(source: &Source) -> ApiError {
    tracing::error!(
        component = "inbound", tenant_id = %source.stream.tenant_id, source = source.name,
        "Cannot read an inbound source: restore triggers.secrets_key, or run `bowline inbound set` again"
    );
    ApiError::new(Code::InternalError, "the source cannot be read; see the server's log")
}
