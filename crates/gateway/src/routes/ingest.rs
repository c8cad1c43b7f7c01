//! `POST /api/v1/ves/events/ingest`: accepts signed events and returns receipts.
//!
//! Only a problem with the whole batch fails the request: invalid JSON, excessive size, mixed streams or
//! missing permissions. Any other problem rejects just one event, reported with its index and field, and the
//! remaining events are still accepted.

use std::time::Instant;

use axum::extract::State;
use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bowline_event_log::{count_rejection, parse_submitted};
use bowline_http::{
    AccessControl, ApiError, LongWorkKind, PerEventRateLimitedPrincipal, Principal, RawBody,
    deserialize_with_path, schemas,
};
use bowline_runtime::TraceContext;
use bowline_runtime::traces::{OpenSpan, SpanKind};
use bowline_store::key_bundles::MlDsaSignatures;
use bowline_store::{AppendOutcome, Permission};
use bowline_types::{AgentId, BatchId, Code, EventId, StreamId};
use bowline_ves::{Envelope, Receipt, Rejection};
use bytes::Bytes;
use metrics::{counter, histogram};
use serde::de::{IgnoredAny, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;

use super::dialect::{ApiDialect, may_be_sync_library};
use super::{errors, joins};
use crate::metrics::{EVENTS_RECEIVED, INGEST_SECONDS, REQUEST_EVENTS};
use crate::state::GatewayState;

/// Bodies beyond this size are parsed on a thread that serves no connections.
const INLINE_BODY_BYTES_MAX: usize = 64 << 10;

/// The largest batch that needs no permit for long-running work.
const SHORT_BATCH_EVENTS_MAX: usize = 100;

/// The maximum number of events retained while parsing. Further ones are only counted, for the error that the
/// batch is too large.
const EVENTS_RETAINED_MAX: usize = 100_000;

/// The maximum number of attempts for a batch whose agent keys keep changing before it commits.
const VERIFICATION_ATTEMPTS_MAX: usize = 5;

/// The approximate size of a receipt in a response.
const RECEIPT_BYTES: usize = 1_200;

/// The request's body.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct IngestRequest<'a> {
    /// The agent that sends the batch; must match every event's `source_agent_id`.
    #[serde(alias = "agent_id")]
    #[schema(value_type = String, format = "uuid")]
    agent_id: AgentId,
    /// The envelopes, which must all belong to one tenant and store.
    #[serde(borrow)]
    #[schema(value_type = Vec<schemas::Envelope>)]
    events: BoundedEnvelopeList<'a>,
    /// The event or call whose story the new events join. It requires write permission for the whole organization.
    #[serde(alias = "caused_by")]
    #[schema(value_type = Option<String>, format = "uuid")]
    caused_by: Option<EventId>,
}

struct BoundedEnvelopeList<'a> {
    kept: Vec<&'a RawValue>,
    count: usize,
}

impl<'de: 'a, 'a> Deserialize<'de> for BoundedEnvelopeList<'a> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct EnvelopeListVisitor;
        impl<'de> Visitor<'de> for EnvelopeListVisitor {
            type Value = BoundedEnvelopeList<'de>;

            fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str("an array of envelopes")
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut events: A) -> Result<Self::Value, A::Error> {
                let mut kept = Vec::new();
                while kept.len() < EVENTS_RETAINED_MAX
                    && let Some(event) = events.next_element()?
                {
                    kept.push(event);
                }
                let mut count = kept.len();
                while events.next_element::<IgnoredAny>()?.is_some() {
                    count += 1;
                }
                Ok(BoundedEnvelopeList { kept, count })
            }
        }
        deserializer.deserialize_seq(EnvelopeListVisitor)
    }
}

/// The ingest response. The status is 200 even if every event was rejected.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct IngestAnswer<'a> {
    #[schema(value_type = String, format = "uuid")]
    batch_id: BatchId,
    events_accepted: usize,
    events_rejected: usize,
    /// The first sequence number assigned, if any.
    sequence_start: Option<u64>,
    /// The last sequence number assigned.
    sequence_end: Option<u64>,
    /// The stream's head after the batch.
    head_sequence: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<EventRejectionResponse>)]
    rejections: Vec<RejectionBody>,
    /// One for each accepted event, including events that the stream already has with the same content.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    #[schema(value_type = Vec<schemas::Receipt>)]
    receipts: Vec<&'a Receipt>,
}

/// The rejection of an event.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RejectionAnswer)]
struct EventRejectionResponse {
    /// The event's index in the request, from 0.
    index: usize,
    /// The event's id, if it could be read.
    event_id: Option<String>,
    /// A stable code, sometimes followed by `: ` and details.
    reason: String,
    /// A human-readable message.
    message: String,
    /// The invalid field.
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(untagged, rename_all_fields = "camelCase")]
enum RejectionBody {
    Bowline(EventRejectionResponse),
    StateSet {
        index: usize,
        /// For StateSet's CLI and sync library.
        event_id: Option<String>,
        code: String,
        reason: String,
        detail: String,
        field: Option<String>,
        #[serde(flatten)]
        for_sdks: Option<SdkRejectionFields>,
    },
}

/// The rejection fields that StateSet's SDKs read.
#[derive(Debug, Serialize)]
struct SdkRejectionFields {
    event_id: Option<String>,
    message: String,
}

/// The response format that the client understands.
#[derive(Debug, Clone, Copy)]
struct IngestResponseFormat {
    dialect: ApiDialect,
    may_be_sync_library: bool,
}

impl EventRejectionResponse {
    fn into_format(self, form: IngestResponseFormat) -> RejectionBody {
        if form.dialect == ApiDialect::Bowline {
            return RejectionBody::Bowline(self);
        }
        let Self { index, event_id, reason, message, field } = self;
        let code = reason.split(':').next().unwrap_or_default().to_owned();
        let for_sdks = (!form.may_be_sync_library)
            .then(|| SdkRejectionFields { event_id: event_id.clone(), message: message.clone() });
        RejectionBody::StateSet { index, event_id, code, reason, detail: message, field, for_sdks }
    }
}

/// An event that has passed parsing and awaits verification.
struct UnverifiedEvent {
    index: usize,
    envelope: Envelope,
}

/// A parsed batch.
struct ParsedIngestBatch {
    agent_id: AgentId,
    caused_by: Option<EventId>,
    events: usize,
    candidates: Vec<UnverifiedEvent>,
    signatures: MlDsaSignatures,
    rejections: Vec<EventRejectionResponse>,
}

/// Append signed events: sequence them, store them durably and return signed receipts.
///
/// Events are appended exactly once: resending an event returns its stored receipt. The response is sent after the commit. After 500
/// `OUTCOME_UNKNOWN` or 504, resend the same events to learn the outcome.
///
/// With `api.stateset_responses`, replays count as accepted, and a rejection also has `eventId`, `code` and `detail`.
#[utoipa::path(post, path = "/api/v1/ves/events/ingest", operation_id = "ingest_events", tag = "ingest",
    request_body(content = IngestRequest, description = "Events that all belong to one tenant and store"),
    responses(
        (status = 200, description = "The outcome of each event", body = IngestAnswer),
        (status = 400, description = "`INVALID_REQUEST_BODY`, or events of several streams"),
        (status = 401, description = "No valid credential"),
        (status = 403, description = "The credential is not for this tenant, store or agent"),
        (status = 413, description = "`BATCH_TOO_LARGE` or `PAYLOAD_TOO_LARGE`"),
        (status = 429, description = "`RATE_LIMIT_EXCEEDED`: retry the batch after `Retry-After`"),
        (status = 503, description = "Overloaded, draining, or an unavailable database: `Retry-After` says when to retry"),
        (status = 507, description = "`STORAGE_FULL`: nothing was done")
    ))]
pub(super) async fn ingest(
    State(api): State<GatewayState>,
    access: AccessControl,
    payer: PerEventRateLimitedPrincipal,
    dialect: ApiDialect,
    headers: HeaderMap,
    body: Result<RawBody, ApiError>,
) -> Result<Response, ApiError> {
    let form = IngestResponseFormat { dialect, may_be_sync_library: may_be_sync_library(&headers) };
    let began = Instant::now();
    // Charge the request before returning any error, so that invalid requests count too.
    let (body, parsed) = match payer.principal.require(Permission::Write).and(body) {
        Ok(RawBody(body)) => {
            let parsed = read(&api, &body).await;
            (body, parsed)
        }
        Err(refused) => (Bytes::new(), Err(refused)),
    };
    payer.charge(parsed.as_ref().map_or(1, |batch| batch.events)).await?;
    let principal = payer.principal;
    let batch = parsed?;
    let _permit = match batch.events > SHORT_BATCH_EVENTS_MAX {
        true => Some(access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?),
        false => None,
    };
    counter!(EVENTS_RECEIVED).increment(batch.events as u64);
    histogram!(REQUEST_EVENTS).record(batch.events as f64);
    let mut response = ingest_batch(&api, &principal, batch, form).await;
    for _ in 1..VERIFICATION_ATTEMPTS_MAX {
        // Agent keys changed after they were looked up. Nothing was written, so retry from the start.
        match response {
            Err(error) if error.code() == Code::KeysChanged => {
                response = ingest_batch(&api, &principal, read(&api, &body).await?, form).await;
            }
            _ => break,
        }
    }
    histogram!(INGEST_SECONDS).record(began.elapsed());
    response
}

async fn read(api: &GatewayState, body: &Bytes) -> Result<ParsedIngestBatch, ApiError> {
    if body.len() <= INLINE_BODY_BYTES_MAX {
        return parse(api, body);
    }
    let api = api.clone();
    let body = body.clone();
    let parsed = bowline_runtime::compute(move || parse(&api, &body)).await;
    parsed.map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?
}

fn parse(api: &GatewayState, body: &Bytes) -> Result<ParsedIngestBatch, ApiError> {
    // Reject arrays, because serde would treat one as the struct's fields in order.
    if body.iter().find(|byte| !byte.is_ascii_whitespace()) == Some(&b'[') {
        return Err(ApiError::new(Code::InvalidRequestBody, "the body: expected an object, found an array"));
    }
    let request: IngestRequest<'_> = serde_json::from_slice(body).or_else(|_| deserialize_with_path(body))?;
    let events = request.events.count;
    let max = api.limits.batch_events_max;
    if events == 0 {
        return Err(ApiError::new(Code::InvalidRequestBody, "`events` is empty"));
    }
    if events > max {
        let message = format!("the batch has {events} events; the maximum is {max}");
        return Err(ApiError::new(Code::BatchTooLarge, message));
    }
    let mut batch = ParsedIngestBatch {
        agent_id: request.agent_id,
        caused_by: request.caused_by,
        events,
        candidates: Vec::with_capacity(events),
        signatures: MlDsaSignatures::new(),
        rejections: Vec::new(),
    };
    for (index, raw) in request.events.kept.into_iter().enumerate() {
        match parse_submitted(raw.get(), &mut batch.signatures) {
            Ok(envelope) => {
                match precheck_envelope(&envelope, request.agent_id, api.limits.event_payload_bytes_max) {
                    Some(rejection) => {
                        count_rejection(&rejection);
                        batch.rejections.push(rejection_response(
                            index,
                            Some(envelope.event_id.to_string()),
                            &rejection,
                        ));
                    }
                    None => batch.candidates.push(UnverifiedEvent { index, envelope }),
                }
            }
            Err(malformed) => {
                count_rejection(&malformed.rejection);
                batch.rejections.push(rejection_response(index, malformed.event_id, &malformed.rejection));
            }
        }
    }
    Ok(batch)
}

fn precheck_envelope(envelope: &Envelope, agent_id: AgentId, payload_bytes_max: usize) -> Option<Rejection> {
    let bytes = envelope.payload.text().len();
    if bytes > payload_bytes_max {
        return Some(Rejection::PayloadTooLarge { bytes, max: payload_bytes_max });
    }
    (envelope.source_agent_id != agent_id).then_some(Rejection::AgentMismatch)
}

fn rejection_response(
    index: usize,
    event_id: Option<String>,
    rejection: &Rejection,
) -> EventRejectionResponse {
    EventRejectionResponse {
        index,
        event_id,
        reason: rejection.reason(),
        message: rejection.message(),
        field: rejection.field().map(str::to_owned),
    }
}

/// Returns the batch's single stream, or `None` if no event could be parsed.
fn stream_of(candidates: &[UnverifiedEvent]) -> Result<Option<StreamId>, ApiError> {
    let Some(first) = candidates.first() else { return Ok(None) };
    let stream = first.envelope.stream;
    match candidates.iter().find(|candidate| candidate.envelope.stream != stream) {
        None => Ok(Some(stream)),
        Some(other) => {
            let problem = format!(
                "event {} belongs to stream {}, but event {} to {stream}: a batch is limited to one tenant and store",
                other.index, other.envelope.stream, first.index
            );
            Err(ApiError::new(Code::InvalidRequestBody, problem))
        }
    }
}

async fn ingest_batch(
    api: &GatewayState,
    principal: &Principal,
    batch: ParsedIngestBatch,
    form: IngestResponseFormat,
) -> Result<Response, ApiError> {
    let ParsedIngestBatch { agent_id, caused_by, candidates, signatures, mut rejections, .. } = batch;
    principal.require_agent(agent_id)?;
    let stream = stream_of(&candidates)?;
    if let Some(stream) = stream {
        principal.require_stream(Permission::Write, stream)?;
    }
    let places: Vec<_> = candidates.iter().map(|c| (c.index, c.envelope.event_id)).collect();
    let envelopes: Vec<_> = candidates.into_iter().map(|c| c.envelope).collect();
    if let Some(cause) = caused_by {
        Box::pin(joins::record_joins(api, principal, cause, &envelopes)).await?;
    }
    let span = OpenSpan::begin(SpanKind::Internal, TraceContext::current());
    // Storing the trace takes an extra write, so it is done only for sampled traces.
    if let (Some(stream), Some(context)) = (stream, span.context().filter(|context| context.is_sampled)) {
        let events = places.iter().map(|(_, event_id)| *event_id).collect();
        store_trace_context(api, stream, events, context).await;
    }
    let count = vec![("bowline.events", envelopes.len().to_string())];
    let taken = api.line.intake.submit_from_client(envelopes, signatures).await;
    span.end(format_args!("append events"), count, taken.is_err());
    let taken = taken.map_err(errors::from_append_error)?;
    let head = match stream {
        Some(stream) => match taken.heads.get(&stream) {
            Some(head) => *head,
            None => api.line.reader.head(stream).await?.map_or(0, |head| head.head),
        },
        None => 0,
    };
    let outcomes = taken.outcomes;
    for ((index, event_id), outcome) in places.into_iter().zip(&outcomes) {
        if let AppendOutcome::Rejected(rejection) = outcome {
            rejections.push(rejection_response(index, Some(event_id.to_string()), rejection));
        }
    }
    rejections.sort_by_key(|rejection| rejection.index);
    build_response(&outcomes, rejections, head, form)
}

/// Stores the trace context for matching and deliveries. Without it, they start their own traces.
async fn store_trace_context(
    api: &GatewayState,
    stream: StreamId,
    events: Vec<EventId>,
    context: TraceContext,
) {
    let Some(keeper) = &api.traces else { return };
    if let Err(error) = keeper.record_trace_context(stream.tenant_id, events, context).await {
        tracing::debug!(component = "api", %error, "Failed to store the trace context of events");
    }
}

fn build_response(
    outcomes: &[AppendOutcome],
    rejections: Vec<EventRejectionResponse>,
    head: u64,
    form: IngestResponseFormat,
) -> Result<Response, ApiError> {
    let accepted = outcomes.iter().filter_map(|outcome| match outcome {
        AppendOutcome::Accepted(receipt) => Some(receipt.sequence_number),
        // StateSet's clients keep an event in their outbox until it counts as accepted.
        AppendOutcome::Replayed(receipt) if form.dialect == ApiDialect::StateSet => {
            Some(receipt.sequence_number)
        }
        AppendOutcome::Replayed(_) | AppendOutcome::Rejected(_) => None,
    });
    let receipts = outcomes.iter().filter_map(|outcome| match outcome {
        AppendOutcome::Accepted(receipt) | AppendOutcome::Replayed(receipt) => Some(receipt),
        AppendOutcome::Rejected(_) => None,
    });
    // StateSet's CLI numbers accepted events consecutively from `sequenceStart`, which is wrong if a replayed
    // event's number is not adjacent to the others.
    let is_consecutive = accepted.clone().zip(accepted.clone().skip(1)).all(|(one, next)| one + 1 == next);
    let has_range = is_consecutive || form.dialect == ApiDialect::Bowline;
    let answer = IngestAnswer {
        batch_id: BatchId::random(),
        events_accepted: accepted.clone().count(),
        events_rejected: rejections.len(),
        sequence_start: if has_range { accepted.clone().min() } else { None },
        sequence_end: if has_range { accepted.max() } else { None },
        head_sequence: head,
        rejections: rejections.into_iter().map(|rejection| rejection.into_format(form)).collect(),
        receipts: receipts.collect(),
    };
    let mut body = Vec::with_capacity((answer.receipts.len() + 1) * RECEIPT_BYTES);
    serde_json::to_writer(&mut body, &answer)
        .map_err(|error| ApiError::new(Code::InternalError, error.to_string()))?;
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}
