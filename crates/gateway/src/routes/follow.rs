//! `GET /api/v1/ves/stream`: past and then live events as Server-Sent Events, without gaps or duplicates.
//!
//! Each connection advances at its reader's pace, so a slow reader holds one page in memory and does not
//! delay others. Readers share the events that they hold, however large those are. A connection that reads
//! nothing for `slow_reader_secs_max` is closed, and its client resumes with `Last-Event-ID`.

use axum::body::Bytes;
use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use bowline_event_log::{SharedSigner, SharedTailReader};
use bowline_http::{
    ApiError, EventSource, LastEventId, Principal, QueryStringParams, StreamEnd, StreamingClient,
};
use bowline_store::Permission;
use bowline_types::{StoreId, StreamId, TenantId};
use serde::Deserialize;
use utoipa::IntoParams;

use crate::state::GatewayState;
use crate::streamed_event::SharedStreamEvent;

/// The stream and the first event.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct FollowQuery {
    /// The tenant.
    #[param(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The store.
    #[param(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The first sequence number; 1 if absent. A `Last-Event-ID` header has precedence.
    from: Option<u64>,
    /// Whether to include each event's receipt.
    receipts: Option<bool>,
}

/// Follow a stream: replay from `from`, then live, as `text/event-stream`.
///
/// `id:` is the sequence number, `event:` is `event`, `data:` the event. Comments are heartbeats. Before the
/// server ends the connection it sends `event: error` with `{"code","message"}`.
#[utoipa::path(get, path = "/api/v1/ves/stream", operation_id = "follow_stream", tag = "read", params(FollowQuery,
        ("last-event-id" = Option<String>, Header, description = "The last sequence number that the client has")),
    responses((status = 200, description = "The events", content_type = "text/event-stream", body = String),
        (status = 400, description = "`Last-Event-ID` is beyond the stream's head; see `details.head_sequence`"),
        (status = 503, description = "Too many open streams, or draining")))]
pub(super) async fn follow(
    State(api): State<GatewayState>,
    reader: StreamingClient,
    QueryStringParams(query): QueryStringParams<FollowQuery>,
    headers: HeaderMap,
) -> Result<Response, ApiError> {
    let stream = StreamId::new(query.tenant_id, query.store_id);
    reader.principal.require_stream(Permission::Read, stream)?;
    let from = match LastEventId::from_headers(&headers)? {
        Some(last) => {
            last.resume_sequence(api.line.reader.head(stream).await?.map_or(0, |head| head.head))?
        }
        None => query.from.unwrap_or(1),
    };
    let source = StreamTailSource {
        stream,
        tail: api.shared_events.reader(stream, from),
        signer: query.receipts.unwrap_or(false).then(|| api.line.shared_signer.clone()),
    };
    api.streams.open(reader, source)
}

/// Adapts one stream of the event log as a Server-Sent Events source.
struct StreamTailSource {
    stream: StreamId,
    tail: SharedTailReader<SharedStreamEvent>,
    /// Signs receipts, if they were requested.
    signer: Option<SharedSigner>,
}

impl EventSource for StreamTailSource {
    async fn next(&mut self) -> Result<Bytes, StreamEnd> {
        let event = self.tail.next().await.map_err(|error| {
            tracing::warn!(component = "api", %error, "Event stream ended");
            let message = "the database is unavailable; resume with Last-Event-ID".to_owned();
            StreamEnd { code: error.code(), message }
        })?;
        Ok(event.frame(self.signer.as_ref().map(SharedSigner::current).as_deref()))
    }

    fn authorize(&self, principal: &Principal) -> Result<(), ApiError> {
        principal.require_stream(Permission::Read, self.stream)
    }
}
