//! HTTP routes for stories and bundles.
//!
//! A story spans stores, so the credential must cover the whole organization.

use std::time::Duration;

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use bowline_causation::{AutomationRegistry, DeliveryStatus};
use bowline_http::{
    AccessControl, ApiError, EmptyJsonBody, OrganizationPrincipal, PathParams, QueryStringParams,
    ResponseBudget, Routes, routes,
};
use bowline_store::Permission;
use bowline_types::{EventId, StoreId, TenantId, Timestamp};
use bowline_verify::bundle::Narrator;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::control::{self, StoryWaiters};
use crate::status::{StoryProblem, StoryProgressReader, StoryStatus};
use crate::story::{PAYLOAD_BYTES_MAX, Story};
use crate::{list, restores};

const WAIT_SECS_MAX: u64 = 25;
/// Seconds of the request timeout that a long poll reserves for building the response.
const RESPONSE_SECS: u64 = 2;

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct StoryQuery {
    /// Seconds to wait while the story is running or awaiting approval. More than 25 counts as 25.
    wait: Option<u64>,
}

#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct BundleQuery {
    /// `signed` or `witnessed`: add a checkpoint that includes the story's commitments.
    #[param(value_type = Option<String>, pattern = "^(signed|witnessed)$")]
    checkpoint: Option<bowline_event_log::CheckpointKind>,
}

/// An event with its causes and effects.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = Story)]
#[non_exhaustive]
pub struct StoryView {
    /// The ID of the first event.
    #[schema(value_type = String, format = "uuid", required = false)]
    pub id: Option<EventId>,
    /// The status of the whole story, including other branches.
    #[schema(value_type = StoryStatus, required = false)]
    pub status: Option<StoryStatus>,
    /// Up to 20 problems of the whole story.
    #[serde(default)]
    pub problems: Vec<StoryProblem>,
    /// The organization.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The event that the requested ID refers to.
    #[schema(value_type = String, format = "uuid")]
    pub subject: EventId,
    /// False if the effects were cut off at 500 steps or 16 MiB.
    pub is_complete: bool,
    /// The events, depth first, starting with the first cause.
    pub steps: Vec<StoryStep>,
}

/// One event of a story.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StoryStep {
    /// The event's ID.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// The event's number in its stream.
    pub sequence_number: u64,
    /// The event's type.
    pub event_type: String,
    /// The entity's type.
    pub entity_type: String,
    /// The entity's ID.
    pub entity_id: String,
    /// When the event was sequenced.
    #[schema(value_type = String, format = "date-time")]
    pub at: Timestamp,
    /// The event that caused it; null for the first step.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub cause: Option<EventId>,
    /// What happened, in one sentence.
    pub summary: String,
    /// Up to 100 of the event's delivery jobs. They are not signed.
    pub deliveries: Vec<StoryDelivery>,
}

/// A delivery job of a story's event.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[non_exhaustive]
pub struct StoryDelivery {
    /// The delivery's ID.
    #[schema(value_type = String, format = "uuid")]
    pub id: uuid::Uuid,
    /// The action's type.
    pub action_type: String,
    /// The delivery's state.
    pub state: String,
    /// The last error, unless it has succeeded.
    pub error: Option<String>,
}

pub(crate) fn routes() -> Routes<AutomationRegistry> {
    Routes::default()
        .with(routes!(list::list))
        .with(routes!(get))
        .with(routes!(control::cancel))
        .with(routes!(control::retry))
        .with(routes!(bundle))
        .with(routes!(restores::list))
        .with(routes!(crate::audit::create))
}

/// Retrieve the causes and effects of an event, call, delivery, approval, message or transaction.
#[utoipa::path(get, path = "/api/v1/stories/{id}", operation_id = "get_story", tag = "stories",
    params(("id" = String, Path, description = "The ID of any step, or a transaction hash"), StoryQuery), responses(
    (status = 200, description = "The story", body = StoryView),
    (status = 404, description = "`EVENT_NOT_FOUND`")))]
async fn get(
    State(automation): State<AutomationRegistry>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<String>,
    QueryStringParams(StoryQuery { wait }): QueryStringParams<StoryQuery>,
    Extension(waiters): Extension<StoryWaiters>,
    access: AccessControl,
) -> Result<Json<StoryView>, ApiError> {
    let viewer = member.require_organization_or_all(Permission::Read)?;
    if let Some(secs @ 1..) = wait {
        let secs =
            secs.min(WAIT_SECS_MAX).min(access.limits().request_secs_max.saturating_sub(RESPONSE_SECS));
        Box::pin(waiters.wait(&automation, viewer, &id, &budget, Duration::from_secs(secs))).await?;
    }
    budget.reserve(PAYLOAD_BYTES_MAX).await?;
    let story = Box::pin(Story::find(&automation, viewer, &id)).await?;
    let progress = match story.id() == story.subject {
        true => StoryProgressReader::new(&automation, Some(story.tenant_id)).read(&story).await?,
        false => control::read(&automation, viewer, &id).await?.1,
    };
    let id = Some(story.id());
    let status = Some(progress.status());
    let problems = progress.problems();
    let Story { tenant_id, subject, steps: events, is_complete } = story;
    let mut steps = Vec::<StoryStep>::new();
    let mut narrator = Narrator::default();
    for (event, cause) in events {
        let envelope = event.envelope;
        let jobs = match automation.deliveries() {
            Some(index) => index.jobs_for_event(tenant_id, envelope.event_id).await?,
            None => Vec::new(),
        };
        let jobs = jobs.into_iter().filter(|job| !job.executes_call && job.stream == envelope.stream);
        let deliveries = jobs.map(|DeliveryStatus { id, action_type, state, error, .. }| StoryDelivery {
            id,
            action_type,
            state: state.to_owned(),
            error,
        });
        steps.push(StoryStep {
            summary: narrator.summarize(&envelope),
            event_id: envelope.event_id,
            tenant_id: envelope.stream.tenant_id,
            store_id: envelope.stream.store_id,
            sequence_number: event.receipt.sequence_number,
            event_type: envelope.event_type,
            entity_type: envelope.entity_type,
            entity_id: envelope.entity_id,
            at: event.receipt.sequenced_at,
            cause: cause.map(|position| steps[position].event_id),
            deliveries: deliveries.collect(),
        });
    }
    Ok(Json(StoryView { id, status, problems, tenant_id, subject, is_complete, steps }))
}

/// Create a story's proof bundle. With write permission, uncommitted events are committed first.
#[utoipa::path(post, path = "/api/v1/stories/{id}/bundle", operation_id = "prove_story", tag = "stories",
    params(("id" = String, Path, description = "The ID of any step, or a transaction hash"), BundleQuery),
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The bundle", body = bowline_verify::bundle::Bundle),
    (status = 404, description = "`EVENT_NOT_FOUND`, or `NOT_COMMITTED` for a read-only credential"),
    (status = 501, description = "`SUBSYSTEM_DISABLED`: the node has no checkpoint log, or no witnesses"),
    (status = 503, description = "The checkpoint is not ready, or the database is unavailable; retry")))]
async fn bundle(
    State(automation): State<AutomationRegistry>,
    member: OrganizationPrincipal,
    budget: ResponseBudget,
    PathParams(id): PathParams<String>,
    QueryStringParams(BundleQuery { checkpoint }): QueryStringParams<BundleQuery>,
    _: EmptyJsonBody,
) -> Result<Response, ApiError> {
    let viewer = member.require_organization_or_all(Permission::Read)?;
    budget.reserve(PAYLOAD_BYTES_MAX).await?;
    let story = Box::pin(Story::find(&automation, viewer, &id)).await?;
    let may_commit = member.require_organization_or_all(Permission::Write).is_ok();
    let text =
        Box::pin(crate::prove::prove(automation.journal().line(), story, may_commit, checkpoint)).await?;
    Ok(([(CONTENT_TYPE, "application/json")], text).into_response())
}
