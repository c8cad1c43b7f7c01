//! The audit trail as a server-sent event stream: the most recent entries, followed by each new entry as it
//! is written.
//!
//! An entry's ID is the sequence number of its event, so a client can resume with `Last-Event-ID`. The
//! client's credential is checked again every ten seconds.

use std::collections::HashMap;
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Extension;
use axum::extract::{FromRequestParts as _, State};
use axum::http::request::Parts;
use axum::response::sse::{Event, KeepAlive, Sse};
use bowline_event_log::TailReader;
use bowline_http::{LastEventId, LongPollLimit, LongPollPermit, QueryStringParams};
use bowline_runtime::ShutdownSignal;
use bowline_types::TenantId;
use futures_util::Stream;
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use utoipa::IntoParams;

use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::entity::approvals_stream;
use crate::service::ApprovalService;
use crate::trail::AuditTrailEntry;

/// The maximum number of streams that this process keeps open, shared among all organizations.
pub(super) const OPEN_STREAMS_MAX: usize = 200;

/// The number of past entries sent to a client that gives no starting position.
const INITIAL_ENTRIES: u64 = 10;
const HEARTBEAT: Duration = Duration::from_secs(15);
const CREDENTIAL_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// The starting position in the audit stream.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct AuditStreamQuery {
    /// The number of the last event received. If omitted, the stream starts with the last ten entries.
    after: Option<u64>,
}

/// The number of open audit streams on this listener, per organization.
#[derive(Debug, Clone, Default)]
pub(super) struct OpenAuditStreamCounts(Arc<Mutex<HashMap<TenantId, u64>>>);

/// A guard that counts as one open stream until it is dropped.
struct OpenAuditStreamGuard(OpenAuditStreamCounts, TenantId);

impl OpenAuditStreamCounts {
    fn counts(&self) -> MutexGuard<'_, HashMap<TenantId, u64>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of streams that an organization has open.
    pub(super) fn count(&self, tenant_id: TenantId) -> u64 {
        self.counts().get(&tenant_id).copied().unwrap_or_default()
    }

    fn open(self, tenant_id: TenantId) -> OpenAuditStreamGuard {
        *self.counts().entry(tenant_id).or_default() += 1;
        OpenAuditStreamGuard(self, tenant_id)
    }
}

impl Drop for OpenAuditStreamGuard {
    fn drop(&mut self) {
        let mut counts = self.0.counts();
        match counts.get(&self.1).copied().unwrap_or_default().saturating_sub(1) {
            0 => counts.remove(&self.1),
            left => counts.insert(self.1, left),
        };
    }
}

/// The state of one client's stream.
struct AuditStreamClient {
    service: ApprovalService,
    /// The request head, kept so that its credential can be checked again.
    parts: Parts,
    tail: TailReader,
    stopping: ShutdownSignal,
    next_credential_check: Instant,
    is_greeted: bool,
    has_ended: bool,
    _permit: LongPollPermit,
    _open_guard: OpenAuditStreamGuard,
}

/// Stream the audit trail. Each new entry is sent as an `audit` event with its number as the ID. A final `error` event explains why
/// the stream ended.
#[utoipa::path(get, path = "/stream", operation_id = "follow_trail", tag = "trail", params(AuditStreamQuery,
        ("last-event-id" = Option<String>, Header, description = "The number of the last event received")),
    responses((status = 200, description = "The audit entries", content_type = "text/event-stream", body = String),
        (status = 503, description = "Too many open streams, or draining")))]
pub(super) async fn follow(
    State(service): State<ApprovalService>,
    caller: Caller,
    Extension(stopping): Extension<ShutdownSignal>,
    Extension(open): Extension<LongPollLimit>,
    Extension(streams): Extension<OpenAuditStreamCounts>,
    QueryStringParams(AuditStreamQuery { after }): QueryStringParams<AuditStreamQuery>,
    parts: Parts,
) -> Result<Sse<impl Stream<Item = Result<Event, Infallible>>>, ApprovalApiError> {
    caller.require_read_all()?;
    let share = open.admit(caller.tenant_id).ok_or_else(|| {
        let message = "this organization has reached its share of open event streams; close one";
        ApprovalApiError::new(503, "SERVICE_UNAVAILABLE", message)
    })?;
    let stream = approvals_stream(caller.tenant_id);
    let head = service.line().reader.head(stream).await?.map_or(0, |head| head.head);
    let first = match (LastEventId::from_headers(&parts.headers)?, after) {
        (Some(last), _) => last.resume_sequence(head)?,
        (None, Some(after)) => after.saturating_add(1),
        (None, None) => head.saturating_sub(INITIAL_ENTRIES) + 1,
    };
    let follower = AuditStreamClient {
        tail: service.line().reader.tail(stream, first),
        service,
        parts,
        stopping,
        next_credential_check: Instant::now() + CREDENTIAL_CHECK_INTERVAL,
        is_greeted: false,
        has_ended: false,
        _permit: share,
        _open_guard: streams.open(caller.tenant_id),
    };
    let events = futures_util::stream::unfold(follower, |mut follower| async move {
        let event = follower.next().await?;
        Some((Ok(event), follower))
    });
    Ok(Sse::new(events).keep_alive(KeepAlive::new().interval(HEARTBEAT).text("heartbeat")))
}

impl AuditStreamClient {
    async fn next(&mut self) -> Option<Event> {
        if self.has_ended {
            return None;
        }
        if !std::mem::replace(&mut self.is_greeted, true) {
            return Some(Event::default().event("connected").data("{}"));
        }
        loop {
            tokio::select! {
                biased;
                () = self.stopping.begun() => return None,
                () = tokio::time::sleep_until(self.next_credential_check) => {
                    self.next_credential_check = Instant::now() + CREDENTIAL_CHECK_INTERVAL;
                    let asked = Caller::from_request_parts(&mut self.parts, &self.service).await;
                    let refused = asked.and_then(|caller| caller.require_read_all()).err();
                    // An unavailable database or a rate limit does not end the stream.
                    if let Some(refusal) = refused.filter(|refusal| matches!(refusal.status(), 401 | 403)) {
                        return Some(self.end(&refusal));
                    }
                }
                event = self.tail.next() => match event {
                    Ok(event) => {
                        let Some(line) = AuditTrailEntry::from_event(&event, None) else { continue };
                        let data = serde_json::to_string(&line).unwrap_or_default();
                        return Some(Event::default().id(line.number.to_string()).event("audit").data(data));
                    }
                    Err(error) => return Some(self.end(&error.into())),
                },
            }
        }
    }

    /// Marks the stream as ended and returns the final `error` event, which gives the reason.
    fn end(&mut self, error: &ApprovalApiError) -> Event {
        self.has_ended = true;
        let reason = json!({ "code": error.code(), "message": error.message() });
        Event::default().event("error").data(reason.to_string())
    }
}
