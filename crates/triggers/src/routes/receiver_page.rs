//! The page on which a receiver's owner can view and resend the messages sent to their endpoint. The URL is
//! the credential.
//!
//! The organization creates the link, and it expires automatically. The page has no scripts and escapes all
//! text. It shows no event data, because the receiver has already been sent whatever it was meant to see.

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::{get, post};
use bowline_deliveries::ReceiverLink;
use bowline_deliveries::tables::{AttemptRecord, JobFilter, JobRecord, JobState};
use bowline_http::{
    AccessControl, ApiError, LongWorkKind, PathParams, QueryStringParams, ResponseBudget,
    SessionOrLinkRequest,
};
use bowline_types::{TenantId, Timestamp};
use html_escape::encode_quoted_attribute;
use serde::Deserialize;
use uuid::Uuid;

use super::TriggerRoutes;
use super::deliveries::{BULK_DELIVERIES_MAX, format_cursor, parse_cursor, remove_redis_dead_letters};
use crate::{EndpointView, MissingTriggerResource, TriggerError, trigger_owner};

/// The number of messages per page.
const MESSAGES_PER_PAGE: usize = 50;

/// The memory reserved for a page. Each message has up to 50 attempts, each with the start of a response.
const PAGE_BYTES: usize = 4 << 20;

/// These headers stop the page from loading anything and from leaking its URL, which is a credential.
const HEADERS: [(&str, &str); 3] = [
    (
        "content-security-policy",
        "default-src 'none'; style-src 'unsafe-inline'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    ),
    ("referrer-policy", "no-referrer"),
    ("x-robots-tag", "noindex"),
];

const STYLE: &str = "body{font:15px/1.5 system-ui,sans-serif;max-width:70rem;margin:2rem auto;padding:0 1rem}\
    table{border-collapse:collapse;width:100%}td,th{text-align:left;vertical-align:top;padding:.4rem;border-top:1px solid #8884}\
    code{font-size:13px}button{font:inherit}";

/// The page's routes. They are meant for browsers and are not part of the API.
pub(crate) fn page_routes() -> Router<TriggerRoutes> {
    Router::new()
        .route("/receiver/{token}", get(show_page))
        .route("/receiver/{token}/dead", post(replay_dead))
        .route("/receiver/{token}/messages/{id}", post(replay_one))
}

/// The page's query parameters.
#[derive(Debug, Deserialize)]
struct ReceiverPageQuery {
    /// The message after which the page starts.
    cursor: Option<String>,
}

/// A receiver's owner, as identified by a link.
struct ReceiverPageVisitor {
    organization: TenantId,
    endpoint: EndpointView,
    link_expires_at: Timestamp,
}

async fn show_page(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    link_request: SessionOrLinkRequest,
    budget: ResponseBudget,
    PathParams(token): PathParams<String>,
    QueryStringParams(query): QueryStringParams<ReceiverPageQuery>,
) -> Result<Response, ApiError> {
    link_request.admit_anonymous()?;
    let visitor = match resolve_visitor(&state, &token).await? {
        Ok(visitor) => visitor,
        Err(refused) => return Ok(refused),
    };
    let before = query.cursor.as_deref().map(parse_cursor).transpose()?;
    // Reserve memory first. It is charged to the client address, and a visitor must not hold one of the
    // organization's permits while waiting for it.
    budget.reserve(PAGE_BYTES).await?;
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, visitor.organization).await?;
    let filter =
        JobFilter { before, limit: MESSAGES_PER_PAGE + 1, without_events: true, ..visitor.message_filter() };
    let mut jobs = state.triggers.jobs().jobs(filter).await?;
    let has_more = jobs.len() > MESSAGES_PER_PAGE;
    jobs.truncate(MESSAGES_PER_PAGE);
    let attempts =
        state.triggers.jobs().attempts_of_jobs(jobs.iter().map(|job| job.job_id).collect()).await?;
    let next = if has_more { jobs.last().map(format_cursor) } else { None };
    Ok(html_response(StatusCode::OK, render_page(&token, &visitor, &jobs, &attempts, next.as_deref())))
}

async fn replay_one(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    PathParams((token, id)): PathParams<(String, Uuid)>,
) -> Result<Response, ApiError> {
    let visitor = match resolve_visitor(&state, &token).await? {
        Ok(visitor) => visitor,
        Err(refused) => return Ok(refused),
    };
    for ended in [JobState::Dead, JobState::Succeeded] {
        let filter = JobFilter { job_id: Some(id), state: Some(ended), limit: 1, ..visitor.message_filter() };
        // Stop after the first match. A requeued message could succeed before the next iteration and be sent
        // twice.
        if replay(&state, &access, &visitor, filter).await? > 0 {
            break;
        }
    }
    Ok(redirect_back(&format!("../../{token}")))
}

async fn replay_dead(
    State(state): State<TriggerRoutes>,
    access: AccessControl,
    PathParams(token): PathParams<String>,
) -> Result<Response, ApiError> {
    let visitor = match resolve_visitor(&state, &token).await? {
        Ok(visitor) => visitor,
        Err(refused) => return Ok(refused),
    };
    let filter =
        JobFilter { state: Some(JobState::Dead), limit: BULK_DELIVERIES_MAX, ..visitor.message_filter() };
    replay(&state, &access, &visitor, filter).await?;
    Ok(redirect_back(&format!("../{token}")))
}

/// Requeues the matching messages and returns how many there were.
async fn replay(
    state: &TriggerRoutes,
    access: &AccessControl,
    visitor: &ReceiverPageVisitor,
    filter: JobFilter,
) -> Result<usize, ApiError> {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, visitor.organization).await?;
    let (replayed, _) = state.triggers.redeliver(filter).await?;
    remove_redis_dead_letters(state, &replayed).await;
    if !replayed.is_empty() {
        let endpoint_id = visitor.endpoint.id;
        let count = replayed.len();
        tracing::info!(component = "api", %endpoint_id, count, by = "receiver's link", "Messages requeued for replay");
    }
    Ok(replayed.len())
}

/// Resolves a token to a visitor, or to the error page to show.
async fn resolve_visitor(
    state: &TriggerRoutes,
    token: &str,
) -> Result<Result<ReceiverPageVisitor, Response>, ApiError> {
    let Some(ReceiverLink { owner_id, expires_at: ends_at }) = state.deliveries.open_link(token) else {
        return Ok(Err(error_page(StatusCode::NOT_FOUND, "There is no such link.")));
    };
    if ends_at <= state.line.clock.now() {
        return Ok(Err(error_page(StatusCode::GONE, "This link has expired. Ask the sender for a new one.")));
    }
    let found = async {
        let organization = state.triggers.owner(owner_id).await?;
        let endpoint = state.triggers.endpoint(organization, owner_id).await?;
        Ok::<_, TriggerError>(ReceiverPageVisitor { organization, endpoint, link_expires_at: ends_at })
    };
    match found.await {
        Ok(visitor) => Ok(Ok(visitor)),
        Err(TriggerError::Absent(MissingTriggerResource::Trigger | MissingTriggerResource::Endpoint)) => {
            Ok(Err(error_page(StatusCode::GONE, "This endpoint was deleted.")))
        }
        Err(error) => Err(error.into()),
    }
}

fn error_page(status: StatusCode, text: &str) -> Response {
    html_response(status, render_document("No deliveries", &format!("<p>{text}</p>")))
}

impl ReceiverPageVisitor {
    /// The filter for the endpoint's messages.
    fn message_filter(&self) -> JobFilter {
        let owner = Some(trigger_owner(self.endpoint.id));
        JobFilter { tenant_id: Some(self.organization), owner, ..JobFilter::default() }
    }
}

fn html_response(status: StatusCode, page: String) -> Response {
    (status, HEADERS, Html(page)).into_response()
}

/// Redirects back to the page with a relative URL, which also works behind a proxy's path prefix.
fn redirect_back(to: &str) -> Response {
    (StatusCode::SEE_OTHER, [(header::LOCATION, to.to_owned())]).into_response()
}

fn render_page(
    token: &str,
    visitor: &ReceiverPageVisitor,
    jobs: &[JobRecord],
    attempts: &[AttemptRecord],
    next: Option<&str>,
) -> String {
    let ReceiverPageVisitor { endpoint, link_expires_at: ends_at, .. } = visitor;
    let name = encode_quoted_attribute(&endpoint.name);
    let state = if endpoint.enabled { endpoint.health.state } else { "disabled" };
    let rows: String = jobs.iter().map(|job| render_row(token, job, attempts)).collect();
    let table = match jobs.is_empty() {
        true => "<p>Nothing has been sent yet.</p>".to_owned(),
        false => format!(
            "<form method=\"post\" action=\"{token}/dead\"><button>Send all dead messages \
             again</button></form><table><tr><th>message<th>created at<th>state<th>attempts<th></tr>{rows}</table>"
        ),
    };
    let older = next.map(|next| format!("<p><a href=\"{token}?cursor={next}\">Older messages</a></p>"));
    let body = format!(
        "<p>This endpoint is {state}. A resent message keeps its ID (the <code>webhook-id</code> header). This link \
         expires at {ends_at}.</p>{table}{}",
        older.unwrap_or_default()
    );
    render_document(&name, &body)
}

fn render_row(token: &str, record: &JobRecord, attempts: &[AttemptRecord]) -> String {
    let id = record.job.job_id;
    let tried = attempts.iter().filter(|attempt| attempt.job_id == id).map(|attempt| {
        let status = attempt.http_status.map(|status| format!(" HTTP {status}")).unwrap_or_default();
        let detail =
            attempt.error_message.as_deref().or(attempt.response_data.as_deref()).unwrap_or_default();
        format!(
            "<li>{}: {}{status}, {} ms <code>{}</code></li>",
            attempt.executed_at,
            attempt.status.as_str(),
            attempt.duration_ms,
            encode_quoted_attribute(detail)
        )
    });
    let tried: String = tried.collect();
    let again = match record.state {
        JobState::Dead | JobState::Succeeded => format!(
            "<form method=\"post\" action=\"{token}/messages/{id}\"><button>Send again</button></form>"
        ),
        JobState::Waiting | JobState::Running | JobState::Cancelled | JobState::Parked => String::new(),
    };
    let made_at = record.created_at;
    let state = record.state.as_str();
    format!("<tr><td><code>{id}</code><td>{made_at}<td>{state}<td><ol>{tried}</ol><td>{again}</tr>")
}

/// Renders a complete HTML page. `title` must already be escaped.
fn render_document(title: &str, body: &str) -> String {
    format!(
        "<!doctype html><html lang=\"en\"><meta charset=\"utf-8\">\
         <meta name=\"viewport\" content=\"width=device-width\"><title>{title}</title><style>{STYLE}</style>\
         <h1>{title}</h1>{body}</html>"
    )
}
