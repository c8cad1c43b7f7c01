//! Sends a client's request to an agent. The client can wait for the reply, stream all replies, or fetch the
//! reply later.
//!
//! A `refuse` or `failure` from the agent also counts as a reply. A waiting request counts against its
//! organization's share until it receives its reply.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bowline_http::{
    AccessControl, ApiError, LongPollPermit, OrganizationPrincipal, PathParams, RawBody, event_frame,
    parse_json,
};
use bowline_store::Permission;
use bowline_types::{AgentId, Code};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;
use utoipa::ToSchema;
use uuid::Uuid;

use super::consistency::require_majority;
#[cfg(test)]
use super::jobs::InvocationJob;
use super::node_request::{NodeRequest, SerializedResponse, render};
use super::views::AgentMessageResponse;
use super::{AgentRoutes, HostedAgentState, wait_max};
use crate::host::MessageOrigin;
use crate::model::{
    ConversationId, DeliveryGuarantee, FailureReason, Message, MessageContent, MessageDraft, MessageId,
    Performative, SendError,
};
use crate::router::{IdempotentSendError, PendingReply, ReplyStream};

/// The default reply timeout.
const REPLY_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);

/// The maximum reply timeout for a job.
const JOB_TIMEOUT_MAX: Duration = Duration::from_secs(60 * 60);

/// The maximum duration of a reply stream.
const STREAM_TIME_MAX: Duration = Duration::from_secs(10 * 60);

/// The interval between heartbeat comments on an idle stream.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(15);

/// The maximum length of an `Idempotency-Key`.
const KEY_BYTES_MAX: usize = 255;

/// A request to an agent.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = AgentInvokeRequest)]
pub(super) struct AgentInvocationRequest {
    /// The message's intent. Defaults to `request`.
    #[serde(default = "default_performative")]
    performative: Performative,
    /// Any JSON value.
    #[serde(default = "MessageContent::null")]
    #[schema(value_type = serde_json::Value)]
    content: MessageContent,
    /// Reply timeout in milliseconds. Defaults to 30,000. The maximum is 10 minutes with `stream` and one hour with `job`; with
    /// `wait` it must be below the request timeout.
    timeout_ms: Option<u64>,
    /// The conversation. Defaults to a new one.
    #[schema(value_type = Option<String>)]
    conversation_id: Option<ConversationId>,
    /// How the reply is returned.
    #[serde(default)]
    mode: InvocationMode,
    /// The delivery guarantee. The default is `exactly_once`; without an id or key, a failure is then returned instead of retried.
    delivery: Option<DeliveryGuarantee>,
    /// The message's id. A repeat within `agents.remember_days` has no second effect and returns the first reply.
    #[schema(value_type = Option<String>, format = "uuid")]
    message_id: Option<MessageId>,
}

const fn default_performative() -> Performative {
    Performative::Request
}

/// How an agent's reply is returned.
#[derive(Debug, Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = AgentInvokeMode)]
enum InvocationMode {
    /// In the HTTP response.
    #[default]
    Wait,
    /// Later, at `/api/v1/agent-jobs/{job_id}`.
    Job,
    /// As an event stream that includes intermediate replies.
    Stream,
}

impl AgentInvocationRequest {
    /// Builds the message to send. It has an ID only if the request is idempotent.
    fn draft(self, agent: AgentId, headers: &HeaderMap) -> Result<MessageDraft, ApiError> {
        let Self { performative, content, conversation_id, mut message_id, .. } = self;
        if let Some(key) = headers.get("idempotency-key") {
            if !(1..=KEY_BYTES_MAX).contains(&key.len()) {
                return Err(ApiError::field(
                    "Idempotency-Key",
                    format!("must have 1 to {KEY_BYTES_MAX} bytes"),
                ));
            }
            if message_id.is_some() {
                return Err(ApiError::field("message_id", "cannot be combined with Idempotency-Key"));
            }
            message_id = Some(MessageId::new(Uuid::new_v5(&agent.uuid(), key.as_bytes())));
        }
        let delivery = match (self.delivery, message_id) {
            (Some(DeliveryGuarantee::AtMostOnce), Some(_)) => {
                return Err(ApiError::field(
                    "delivery",
                    "must be durable with a message id or idempotency key",
                ));
            }
            (delivery, _) => delivery.unwrap_or(DeliveryGuarantee::ExactlyOnce),
        };
        Ok(MessageDraft {
            message_id,
            conversation_id,
            delivery,
            ..MessageDraft::to(agent.to_string(), performative, content)
        })
    }

    /// Returns the reply timeout, which must not exceed `max`.
    fn reply_timeout(&self, max: Duration) -> Result<Duration, ApiError> {
        let Some(millis) = self.timeout_ms else { return Ok(REPLY_TIMEOUT_DEFAULT.min(max)) };
        match Duration::from_millis(millis) {
            time if time > max => {
                let problem = format!("is {millis}: must be at most {} in this mode", max.as_millis());
                Err(ApiError::field("timeout_ms", problem))
            }
            time => Ok(time),
        }
    }
}

/// Send a request to an agent and get its reply.
#[utoipa::path(post, path = "/api/v1/agents/{agent_id}/invoke", operation_id = "invoke_agent", tag = "agents",
    params(("agent_id" = String, Path, description = "The agent's name or id"),
        ("Idempotency-Key" = Option<String>, Header, min_length = 1, max_length = 255, nullable = false,
            description = "An alternative to `message_id`, scoped to the agent")), request_body = AgentInvocationRequest, responses(
    (status = 200, description = "The final reply. With `stream`, each reply is an `event: message`, and `event: error` is sent if the final reply times out",
        content((AgentMessageResponse = "application/json"), (String = "text/event-stream"))),
    (status = 202, description = "With `job`: where to retrieve the reply", body = InvocationJob),
    (status = 404, description = "`AGENT_NOT_FOUND`"),
    (status = 409, description = "`AGENT_STATE_CONFLICT`: the agent is not accepting messages. `ALREADY_EXISTS`: the ID or key was used for a \
     different request, or the first reply is not available"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents"),
    (status = 503, description = "The mailbox is full, or too many requests are waiting; the message was not sent"),
    (status = 504, description = "`TIMEOUT`: the agent received the message but did not reply in time")))]
pub(super) async fn invoke(
    State(state): State<AgentRoutes>,
    access: AccessControl,
    member: OrganizationPrincipal,
    PathParams(named): PathParams<String>,
    headers: HeaderMap,
    RawBody(body): RawBody,
) -> Result<Response, ApiError> {
    let organization = member.require_organization_or_all(Permission::Write)?;
    let open = state.hosted_state()?;
    require_majority(open.catch_up_for(organization, Some(&named)).await)?;
    let agent = open.agent(organization, &named)?;
    let invocation: AgentInvocationRequest = parse_json(&body)?;
    drop(body);
    let time_max = match invocation.mode {
        InvocationMode::Wait => wait_max(&access),
        InvocationMode::Job => JOB_TIMEOUT_MAX,
        InvocationMode::Stream => STREAM_TIME_MAX,
    };
    let time = invocation.reply_timeout(time_max)?;
    let tenant_id = agent.tenant_id();
    let place = open.acquire_wait_permit(tenant_id)?;
    let exchange = InvocationContext {
        origin: HostedAgentState::client_origin(tenant_id, &member),
        timeout: time,
        permit: place,
    };
    let mode = invocation.mode;
    let new_id =
        if invocation.delivery.is_none() { MessageId::for_single_attempt } else { MessageId::random };
    let mut draft = invocation.draft(agent.id(), &headers)?;
    let router = open.host.router();
    let origin = exchange.origin.clone();
    // A job without a delivery guarantee reports a rejection in its status.
    if matches!(mode, InvocationMode::Job) && !draft.delivery.is_durable() {
        let router = router.clone();
        let reply = async move { router.send_and_await_reply(origin, draft, time).await };
        return Ok(open.begin_job(agent.name().to_string(), exchange, reply));
    }
    let is_idempotent = draft.message_id.is_some();
    let message_id = *draft.message_id.get_or_insert_with(new_id);
    let pending = if is_idempotent {
        Box::pin(router.send_idempotent(origin, draft))
            .await
            .map_err(|error| repeated_request_error(error, message_id))?
    } else {
        let pending = router.expect_reply(&origin, &mut draft)?;
        router.send(origin, draft).await?;
        pending
    };
    match mode {
        InvocationMode::Wait => {
            let answer = pending.wait(time).await;
            drop(exchange.permit);
            let answer = answer.map_err(|error| {
                if is_idempotent { error.into() } else { no_reply_error(error, message_id) }
            })?;
            Ok(Json(AgentMessageResponse::from_message(&open.host, &answer)).into_response())
        }
        InvocationMode::Job => Ok(open.begin_job(agent.name().to_string(), exchange, pending.wait(time))),
        InvocationMode::Stream => Ok(open.stream(exchange, pending)),
    }
}

fn repeated_request_error(error: IdempotentSendError, message_id: MessageId) -> ApiError {
    let (reason, fix) = match error {
        IdempotentSendError::Send(error) => return error.into(),
        IdempotentSendError::Duplicate => {
            ("duplicate", "the first request was accepted; do not send it again under a new key")
        }
        IdempotentSendError::KeyReused => {
            ("key_reused", "repeat the first request byte for byte, or use a new key for a new request")
        }
    };
    ApiError::new(Code::AlreadyExists, error.to_string())
        .with_details(json!({ "reason": reason, "message_id": message_id, "fix": fix }))
}

/// Builds the error for a request that received no reply. After a timeout, the agent may still handle the
/// message, and a retry would send a second one.
fn no_reply_error(error: SendError, message_id: MessageId) -> ApiError {
    let reason = error.reason;
    let refusal = ApiError::from(error);
    if reason != FailureReason::Timeout {
        return refusal;
    }
    let fix = format!(
        "the agent may still handle this message, and a retry sends a new one; `bowline message list` shows recent \
         messages, and `bowline message trace {message_id}` shows the outcome of this one"
    );
    refusal.with_details(json!({ "reason": reason.as_str(), "fix": fix }))
}

/// The context of a client's request to an agent: its sender, its reply timeout and its waiting permit.
struct InvocationContext {
    origin: MessageOrigin,
    timeout: Duration,
    permit: LongPollPermit,
}

impl HostedAgentState {
    fn begin_job(
        self: &Arc<Self>,
        agent: String,
        exchange: InvocationContext,
        reply: impl Future<Output = Result<Arc<Message>, SendError>> + Send + 'static,
    ) -> Response {
        let InvocationContext { origin, permit: place, .. } = exchange;
        let job = self.jobs.begin(origin.tenant_id, agent, self.host.clock().now());
        let open = Arc::clone(self);
        let job_id = job.job_id;
        bowline_runtime::spawn(async move {
            open.jobs.mark_running(job_id);
            let answer = reply.await;
            let answer = answer.map(|answer| AgentMessageResponse::from_message(&open.host, &answer));
            open.jobs.finish(job_id, answer.map_err(|error| error.to_string()), open.host.clock().now());
            drop(place);
        });
        (StatusCode::ACCEPTED, Json(job)).into_response()
    }

    fn stream(self: &Arc<Self>, exchange: InvocationContext, pending: PendingReply) -> Response {
        let InvocationContext { timeout: time, permit: place, .. } = exchange;
        let PendingReply { replies: answers, reply_key, .. } = pending;
        let reply_stream = InvocationReplyStream {
            state: Arc::clone(self),
            replies: answers,
            reply_key,
            ends_at: Instant::now() + time,
            is_ended: false,
            _permit: place,
        };
        let pieces = futures_util::stream::unfold(reply_stream, |mut reply_stream| async move {
            let frame = reply_stream.next().await?;
            Some((Ok::<_, Infallible>(frame), reply_stream))
        });
        let mut response = Response::new(Body::from_stream(pieces));
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
        headers.insert(header::CACHE_CONTROL, HeaderValue::from_static("no-cache"));
        response
    }
}

/// Streams the replies in a conversation, up to and including the final one.
struct InvocationReplyStream {
    state: Arc<HostedAgentState>,
    replies: ReplyStream,
    reply_key: String,
    ends_at: Instant,
    is_ended: bool,
    _permit: LongPollPermit,
}

impl InvocationReplyStream {
    async fn next(&mut self) -> Option<Bytes> {
        if self.is_ended {
            return None;
        }
        let heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
        tokio::select! {
            answer = self.replies.next() => {
                let Some(answer) = answer else { return Some(self.end(Code::ServiceUnavailable, "no further replies can be received")) };
                let is_answer = answer.in_reply_to.as_ref() == Some(&self.reply_key);
                self.is_ended = is_answer && answer.performative.is_final_reply();
                let answer = AgentMessageResponse::from_message(&self.state.host, &answer);
                Some(event_frame(None, "message", &serde_json::to_string(&answer).unwrap_or_default()))
            }
            () = tokio::time::sleep_until(self.ends_at.min(heartbeat_at)) => Some(match Instant::now() < self.ends_at {
                true => Bytes::from_static(b": heartbeat\n\n"),
                false => self.end(Code::Timeout, "timed out waiting for the final reply"),
            }),
            () = self.state.stopping.begun() => Some(self.end(Code::ServiceUnavailable, "the node is draining")),
        }
    }

    fn end(&mut self, code: Code, message: &str) -> Bytes {
        self.is_ended = true;
        event_frame(None, "error", &json!({ "code": code.as_str(), "message": message }).to_string())
    }
}

/// Get an asynchronous request to an agent, including the reply once available.
#[utoipa::path(get, path = "/api/v1/agent-jobs/{job_id}", operation_id = "get_agent_job", tag = "agents",
    params(("job_id" = String, Path, description = "The job's id")), responses(
    (status = 200, description = "The job", body = InvocationJob),
    (status = 404, description = "`RESOURCE_NOT_FOUND`: the job does not exist or is no longer retained"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: this process hosts no agents")))]
pub(super) async fn job(
    State(state): State<AgentRoutes>,
    member: OrganizationPrincipal,
    PathParams(id): PathParams<String>,
) -> Result<Json<SerializedResponse>, ApiError> {
    let organization = member.require_organization_or_all(Permission::Read)?;
    let open = state.hosted_state()?;
    let job_id: Uuid = id.parse().map_err(|error| ApiError::field("job_id", error))?;
    match open.jobs.get(organization, job_id) {
        Some(job) => render(job).map(Json),
        None => open
            .find_on_peers(&NodeRequest::Job(organization, job_id), &format!("job {job_id}"))
            .await
            .map(Json),
    }
}
