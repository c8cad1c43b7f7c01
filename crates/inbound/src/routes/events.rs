//! The endpoint that senders post to.
//!
//! A request is parsed and charged to the tenant's rate limit only after it is authenticated. An unknown source gets the same response as a
//! bad signature. A 200 means that the event is durable.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, Uri};
use axum::response::IntoResponse;
use bowline_event_log::{AppendError, EventLogHandle, NodeAgentKeyError, own_key_id};
use bowline_http::{AccessControl, ApiError, ItemResponse, PathParams, RawBody, SessionOrLinkRequest, data};
use bowline_store::{AppendOutcome, Engine, VerifiedBatch};
use bowline_types::{Code, EventId};
use bowline_ves::{Envelope, Rejection, SecretKey, sign_envelope};
use serde::Serialize;
use utoipa::ToSchema;

use super::InboundRoutes;
use crate::formats::{InboundFormat, InboundRequest, split_batch};
use crate::source::InboundSourceRecord;
use crate::{dead_letters, tables};

/// The maximum size of a request body, which is the size of GitHub's largest payload.
const BODY_BYTES_MAX: usize = 25 << 20;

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

/// The event of a message, or those of a batch of CloudEvents.
#[derive(Debug, Serialize, ToSchema)]
#[serde(untagged)]
pub(super) enum InboundReceipts {
    One(InboundReceipt),
    Batch(Vec<InboundReceipt>),
}

/// Receive CloudEvents or a signed webhook. The source's secret authenticates the request; API keys are not accepted.
#[utoipa::path(post, path = "/api/v1/inbound/{organization_id}/{name}", operation_id = "receive_inbound_event", tag = "inbound",
    security(()),
    params(("organization_id" = String, Path, description = "The organization"), ("name" = String, Path, description = "The source")),
    request_body(content = serde_json::Value, content_type = "application/json", description = "The message, in the source's format"),
    responses(
    (status = 200, description = "The event is durable, or all events of a batch are", body = ItemResponse<InboundReceipts>),
    (status = 400, description = "The message is malformed, or the event log rejected the event"),
    (status = 401, description = "`INVALID_TOKEN`: an unknown source, or an invalid signature, timestamp or token"),
    (status = 403, description = "The source's signing key is revoked"),
    (status = 409, description = "`ALREADY_EXISTS`: another writer has used the event's ID"),
    (status = 429, description = "`RATE_LIMIT_EXCEEDED`"),
    (status = 500, description = "An internal error or database failure; retrying is safe"),
    (status = 503, description = "Overloaded, draining, or an unavailable database")))]
pub(super) async fn receive(
    State(state): State<InboundRoutes>,
    access: AccessControl,
    link_request: SessionOrLinkRequest,
    PathParams((organization, name)): PathParams<(String, String)>,
    headers: HeaderMap,
    incoming: axum::extract::Request,
) -> Result<Json<ItemResponse<InboundReceipts>>, ApiError> {
    let line = &state.line;
    let uri = incoming.uri().clone();
    let RawBody(body) = RawBody::read_up_to(incoming, BODY_BYTES_MAX).await?;
    let request = inbound_request(&headers, &uri, &body);
    let sender = authenticate(&state, &organization, name, &request).await?;
    let batched = if sender.format == InboundFormat::CloudEvents { split_batch(&request) } else { None };
    let singles = match batched {
        None => {
            return Box::pin(ingest_message(&sender, &access, &link_request, &request))
                .await
                .map(InboundReceipts::One)
                .map(data);
        }
        Some(Ok(singles)) => singles,
        Some(Err(problem)) => {
            link_request.admit(sender.source.stream.tenant_id).await?;
            dead_letters::store_dead_letter(line, &sender.source, None, &request, &problem).await?;
            return Err(ApiError::new(Code::InvalidRequestBody, problem));
        }
    };
    let mut receipts = Vec::new();
    let mut rejection = None;
    for (index, single) in singles.iter().enumerate() {
        match Box::pin(ingest_message(&sender, &access, &link_request, single)).await {
            Ok(receipt) => receipts.push(receipt),
            // Senders do not retry a rejected batch, so continue in order not to lose the remaining valid
            // events.
            Err(error) if matches!(error.code().http_status(), 400 | 403 | 409 | 413) => {
                rejection.get_or_insert_with(|| {
                    ApiError::new(error.code(), format!("event {index} of the batch: {}", error.message()))
                });
            }
            Err(error) => return Err(error),
        }
    }
    rejection.map_or(Ok(data(InboundReceipts::Batch(receipts))), Err)
}

/// Confirm that this URL accepts CloudEvents: the validation handshake of their webhook specification.
#[utoipa::path(options, path = "/api/v1/inbound/{organization_id}/{name}", operation_id = "validate_inbound_source", tag = "inbound",
    security(()),
    params(("organization_id" = String, Path, description = "The organization"), ("name" = String, Path, description = "The source"),
        ("WebHook-Request-Origin" = String, Header, description = "The sending system")),
    responses(
    (status = 200, description = "`WebHook-Allowed-Origin` names the sending system"),
    (status = 400, description = "`WebHook-Request-Origin` is missing"),
    (status = 401, description = "`INVALID_TOKEN`: the request has a token, and it is not the source's")))]
pub(super) async fn handshake(
    State(state): State<InboundRoutes>,
    _: SessionOrLinkRequest,
    PathParams((organization, name)): PathParams<(String, String)>,
    uri: Uri,
    headers: HeaderMap,
) -> Result<impl IntoResponse, ApiError> {
    let origin = headers.get("webhook-request-origin").cloned();
    let origin = origin.ok_or_else(|| {
        ApiError::new(Code::InvalidRequestBody, "the header WebHook-Request-Origin is missing")
    })?;
    // Not every sender authenticates the handshake. Without a token, the response does not reveal whether the source exists.
    let request = inbound_request(&headers, &uri, &[]);
    if request.bearer_token().is_some() {
        authenticate(&state, &organization, name, &request).await?;
    }
    let constant = HeaderValue::from_static;
    Ok([
        ("webhook-allowed-origin", origin),
        ("webhook-allowed-rate", constant("*")),
        ("allow", constant("POST, OPTIONS")),
    ])
}

/// A source that a request has authenticated as.
struct AuthenticatedSource<'s> {
    line: &'s EventLogHandle,
    source: InboundSourceRecord,
    format: InboundFormat,
    signing_key: SecretKey,
}

async fn authenticate<'s>(
    state: &'s InboundRoutes,
    organization: &str,
    name: String,
    request: &InboundRequest<'_>,
) -> Result<AuthenticatedSource<'s>, ApiError> {
    let line = &state.line;
    let tenant_id = organization.parse().map_err(|_| unauthenticated())?;
    let source =
        tables::list(&line.store.engine(), tenant_id, Some(name)).await?.pop().ok_or_else(unauthenticated)?;
    let (format, (keys, signing_key)) = InboundFormat::parse(&source.format)
        .zip(state.key.open(&source))
        .ok_or_else(|| unreadable_source_error(&source))?;
    let now = line.clock.now();
    let is_authentic =
        keys.valid_at(now).any(|key| format.authenticates(request, key, now.micros() / 1_000_000));
    if is_authentic {
        Ok(AuthenticatedSource { line, source, format, signing_key })
    } else {
        Err(unauthenticated())
    }
}

/// Appends one message, or stores it as a dead letter.
async fn ingest_message(
    sender: &AuthenticatedSource<'_>,
    access: &AccessControl,
    link_request: &SessionOrLinkRequest,
    request: &InboundRequest<'_>,
) -> Result<InboundReceipt, ApiError> {
    let &AuthenticatedSource { line, ref source, format, ref signing_key } = sender;
    let tenant_id = source.stream.tenant_id;
    let now = line.clock.now();
    // GitHub does not retry, so its rate-limited messages are stored as dead letters.
    let admission = match link_request.admit(tenant_id).await {
        Err(error) if format != InboundFormat::GitHub => return Err(error),
        admission => admission,
    };
    let message =
        format.extract_message(request).map_err(|problem| ApiError::new(Code::InvalidRequestBody, problem));
    let event_id = message.as_ref().ok().map(|message| source.event_id(message));
    // Check for a duplicate first, because a schema added since the first delivery could reject the
    // redelivery.
    if let Some(event_id) = event_id
        && let Some(receipt) = find_duplicate(line, source, event_id).await?
    {
        return Ok(receipt);
    }
    let signed = async {
        admission?;
        let draft = source.draft(message?, signing_key, key_id(line, source, signing_key).await?, now);
        check_size(access, draft.payload.len())?;
        sign_envelope(draft, signing_key).map_err(|rejection| rejection_error(&rejection))
    };
    match signed.await {
        Ok(envelope) => append(line, source, envelope).await,
        Err(error) => {
            dead_letters::store_dead_letter(line, source, event_id, request, error.message()).await?;
            Err(error)
        }
    }
}

fn inbound_request<'r>(headers: &'r HeaderMap, uri: &'r Uri, body: &'r [u8]) -> InboundRequest<'r> {
    let headers = headers
        .iter()
        .filter_map(|(name, value)| Some((name.as_str(), str::from_utf8(value.as_bytes()).ok()?)));
    InboundRequest { headers: headers.collect(), query: uri.query().unwrap_or_default(), body }
}

async fn key_id(
    line: &EventLogHandle,
    source: &InboundSourceRecord,
    key: &SecretKey,
) -> Result<u32, ApiError> {
    let owner = (source.stream.tenant_id, source.agent_id());
    let registered = own_key_id(line.store.as_ref(), owner, key.public().to_bytes(), line.clock.now()).await;
    registered.map_err(|error| match error {
        NodeAgentKeyError::Store(error) => error.into(),
        NodeAgentKeyError::Revoked => ApiError::new(
            Code::InsufficientPermissions,
            "the source's signing key is revoked; set a new secret",
        ),
        NodeAgentKeyError::NoKeyIdLeft => ApiError::new(Code::InternalError, error.to_string()),
    })
}

async fn append(
    line: &EventLogHandle,
    source: &InboundSourceRecord,
    envelope: Envelope,
) -> Result<InboundReceipt, ApiError> {
    let event_id = envelope.event_id;
    match line.node_events.append_validated(&envelope).await {
        Ok(AppendOutcome::Accepted(receipt)) => {
            Ok(InboundReceipt { event_id, sequence_number: receipt.sequence_number, is_duplicate: false })
        }
        // A concurrent delivery of the same message was appended first.
        Ok(AppendOutcome::Replayed(_) | AppendOutcome::Rejected(Rejection::DuplicateEventId)) => {
            find_duplicate(line, source, event_id)
                .await?
                .ok_or_else(|| ApiError::new(Code::AlreadyExists, "another writer has used the event's ID"))
        }
        Ok(AppendOutcome::Rejected(rejection)) => Err(rejection_error(&rejection)),
        Err(AppendError::Store(error)) => Err(error.into()),
        Err(error) => Err(ApiError::new(error.code(), error.to_string())),
    }
}

async fn find_duplicate(
    line: &EventLogHandle,
    source: &InboundSourceRecord,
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

/// Appends a stored event again as a replay, in order to wait until it has reached the standby database.
/// There is no wait if its signing key is no longer valid.
async fn replay(line: &EventLogHandle, stored: Envelope) -> Result<(), ApiError> {
    let verdicts = line.verifier.verify(vec![stored]).await?;
    let events = verdicts.results.into_iter().flatten().collect();
    match line.appender.append(VerifiedBatch { events, keys_epoch: verdicts.keys_epoch }).await {
        Ok(_) => Ok(()),
        Err(AppendError::Store(error)) => Err(error.into()),
        Err(error) => Err(ApiError::new(error.code(), error.to_string())),
    }
}

fn check_size(access: &AccessControl, bytes: usize) -> Result<(), ApiError> {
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

fn rejection_error(rejection: &Rejection) -> ApiError {
    ApiError::new(Code::InvalidRequestBody, rejection.message())
}

fn unreadable_source_error(source: &InboundSourceRecord) -> ApiError {
    tracing::error!(
        component = "inbound", tenant_id = %source.stream.tenant_id, source = source.name,
        "Cannot read an inbound source: restore triggers.secrets_key, or run `bowline inbound set` again"
    );
    ApiError::new(Code::InternalError, "the source cannot be read; see the server's log")
}
