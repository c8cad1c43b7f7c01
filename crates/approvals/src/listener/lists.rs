//! Routes that list approvals: those that the caller may read, those awaiting the caller, and those that
//! involve a given person.
//!
//! Lists are read from the projection, so they can lag behind the event log. No filter can make a list
//! include an approval that the caller may not read.

mod export;
mod rebuild;

use axum::Json;
use axum::extract::State;
use bowline_http::{AccessControl, LongWorkKind, PathParams, QueryStringParams, ResponseBudget, routes};
use bowline_runtime::compute;
use bowline_types::{AgentId, Timestamp};
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};
use utoipa_axum::router::OpenApiRouter;
use uuid::Uuid;

use super::approval::Approval;
use super::page::{PageRequest, PagedListResponse};
use super::validate_search_text;
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::instance::of_person;
use crate::service::{ApprovalListItem, ApprovalRowFilter, ApprovalService, TextQuery};
use crate::tables::ApprovalListQuery;

/// The estimated size of a page of approvals in bytes. A page is larger if most of its approvals have a lot
/// of data.
const LIST_BYTES: usize = 4 << 20;

type ApprovalListResult = Result<Json<PagedListResponse<Approval>>, ApprovalApiError>;

pub(super) fn routes() -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(inbox).into())
        .routes(routes!(search).into())
        .routes(routes!(of_user).into())
        .merge(export::routes())
        .merge(rebuild::routes())
}

/// Filters for listing approvals.
#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(super) struct ApprovalListParams {
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// The page number, starting at 1, as an alternative to `cursor`.
    page: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Only those with this status, such as `PENDING_APPROVAL`.
    status: Option<String>,
    /// Only approvals in this workflow. Alias: `templateId`.
    #[serde(alias = "templateId")]
    workflow_id: Option<Uuid>,
    /// Only those that this person requested.
    #[param(value_type = Option<String>, format = "uuid")]
    created_by: Option<AgentId>,
    /// Only approvals assigned to this person: an ID or `me`.
    assigned_to: Option<String>,
    /// Only approvals that involve this person, as their customer or in any other way: an ID or `me`.
    customer_id: Option<String>,
    /// Only approvals whose title, requester name or field values contain all of these words, ignoring case.
    q: Option<String>,
    /// If true, only submitted requests that nobody can approve.
    #[serde(default)]
    blocked: bool,
    /// Only those created at or after this time.
    #[param(value_type = Option<String>, format = "date-time")]
    created_from: Option<Timestamp>,
    /// Only those created before this time.
    #[param(value_type = Option<String>, format = "date-time")]
    created_before: Option<Timestamp>,
}

/// Parses a query parameter that identifies a person, either by ID or as `me`.
fn parse_person_param(field: &str, text: &str, caller: &Caller) -> Result<AgentId, ApprovalApiError> {
    match text {
        "me" => Ok(caller.actor.id),
        _ => text
            .parse::<AgentId>()
            .map_err(|_| ApprovalApiError::invalid_field(field, "must be a person's ID or `me`")),
    }
}

/// Returns one page of the approvals that match `listing` and `filter`.
async fn find_page(
    service: &ApprovalService,
    caller: &Caller,
    place: PageRequest,
    listing: ApprovalListQuery,
    filter: ApprovalRowFilter,
) -> ApprovalListResult {
    let (found, before) = place.instances(service, caller, listing, filter).await?;
    let caller = caller.clone();
    let restored_at = service.restored_at();
    // This runs through `compute` because it checks every transition of every approval, for the caller and
    // for each person whom the caller represents.
    let show = move |item: ApprovalListItem| {
        Approval::for_list(&caller, item.instance)
            .with_blocked_reason(item.blocked_reason)
            .with_restore(restored_at)
    };
    let render_page = move || found.into_iter().map(show).collect::<Vec<_>>();
    let render_page = compute(render_page)
        .await
        .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?;
    Ok(place.into_response_page(render_page, before))
}

fn build_list_query(
    query: &ApprovalListParams,
    caller: &Caller,
) -> Result<ApprovalListQuery, ApprovalApiError> {
    let assignee = query
        .assigned_to
        .as_deref()
        .map(|text| parse_person_param("assignedTo", text, caller))
        .transpose()?;
    let party = query
        .customer_id
        .as_deref()
        .map(|text| parse_person_param("customerId", text, caller))
        .transpose()?;
    Ok(ApprovalListQuery {
        party: party.map(of_person),
        status: validate_search_text("status", query.status.clone())?,
        workflow_id: query.workflow_id,
        requester_id: query.created_by,
        assignee: assignee.map(of_person),
        ..ApprovalListQuery::default()
    })
}

fn build_row_filter(query: &ApprovalListParams) -> Result<ApprovalRowFilter, ApprovalApiError> {
    Ok(ApprovalRowFilter {
        is_inbox: false,
        is_blocked: query.blocked,
        text: TextQuery::new(query.q.as_deref().unwrap_or_default())?,
        created_from: query.created_from,
        created_before: query.created_before,
    })
}

/// List the approvals that the caller may read, newest first. A filtered page may be short or empty and still have `next`.
#[utoipa::path(get, path = "/", operation_id = "list_approvals", tag = "approvals", params(ApprovalListParams), responses(
    (status = 200, description = "A page of approvals", body = PagedListResponse<Approval>)))]
pub(super) async fn list(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ApprovalListParams>,
) -> ApprovalListResult {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(LIST_BYTES).await?;
    let place = PageRequest::new(query.cursor, query.page, query.limit)?;
    find_page(&service, &caller, place, build_list_query(&query, &caller)?, build_row_filter(&query)?).await
}

/// List approvals awaiting a decision from the caller or from absent people whom the caller represents.
#[utoipa::path(get, path = "/my-assigned", operation_id = "list_awaited_approvals", tag = "approvals",
    params(ApprovalListParams), responses(
    (status = 200, description = "A page of approvals", body = PagedListResponse<Approval>)))]
async fn inbox(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ApprovalListParams>,
) -> ApprovalListResult {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(LIST_BYTES).await?;
    let place = PageRequest::new(query.cursor, query.page, query.limit)?;
    find_page(
        &service,
        &caller,
        place,
        build_list_query(&query, &caller)?,
        ApprovalRowFilter { is_inbox: true, ..build_row_filter(&query)? },
    )
    .await
}

/// A person's involvement in an approval.
#[derive(Clone, Copy, Default, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Involvement {
    /// The person requested the approval, was assigned to it, or acted on it.
    #[default]
    #[serde(alias = "customer")]
    All,
    /// The person requested the approval.
    Requester,
    /// The person is currently assigned to the approval.
    Approver,
}

/// Filters for a person's approvals.
#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct UserApprovalsQuery {
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// The page number, starting at 1, as an alternative to `cursor`.
    page: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Only those with this status.
    status: Option<String>,
    /// `requester` for approvals that the person requested, or `approver` for those currently assigned to them. The default, `all`,
    /// also includes those they acted on.
    #[serde(default)]
    #[param(inline)]
    role: Involvement,
}

/// List the approvals that involve a person and that the caller may read.
#[utoipa::path(get, path = "/by-user/{user}", operation_id = "list_approvals_of_person", tag = "approvals",
    params(("user" = Uuid, Path, description = "The person"), UserApprovalsQuery), responses(
    (status = 200, description = "A page of approvals", body = PagedListResponse<Approval>)))]
async fn of_user(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    PathParams(user): PathParams<AgentId>,
    QueryStringParams(query): QueryStringParams<UserApprovalsQuery>,
) -> ApprovalListResult {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(LIST_BYTES).await?;
    let place = PageRequest::new(query.cursor, query.page, query.limit)?;
    let listing = ApprovalListQuery {
        status: validate_search_text("status", query.status)?,
        ..ApprovalListQuery::default()
    };
    let listing = match query.role {
        Involvement::All => ApprovalListQuery { party: Some(of_person(user)), ..listing },
        Involvement::Requester => ApprovalListQuery { requester_id: Some(user), ..listing },
        Involvement::Approver => ApprovalListQuery { assignee: Some(of_person(user)), ..listing },
    };
    find_page(&service, &caller, place, listing, ApprovalRowFilter::default()).await
}

/// The people to search by. At least one is required.
#[derive(Deserialize, IntoParams)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct ApprovalSearchQuery {
    /// The `next` value from the previous page.
    cursor: Option<u64>,
    /// The page number, starting at 1, as an alternative to `cursor`.
    page: Option<u64>,
    /// Page size, 1 to 100. Defaults to 20.
    limit: Option<usize>,
    /// Only those with this status.
    status: Option<String>,
    /// The person who requested it.
    #[param(value_type = Option<String>, format = "uuid")]
    requester_id: Option<AgentId>,
    /// A person involved in any way.
    #[param(value_type = Option<String>, format = "uuid")]
    customer_id: Option<AgentId>,
    /// A current assignee.
    #[param(value_type = Option<String>, format = "uuid")]
    approver_id: Option<AgentId>,
}

/// List the approvals that involve all of the given people.
#[utoipa::path(get, path = "/search/by-user", operation_id = "search_approvals", tag = "approvals",
    params(ApprovalSearchQuery), responses(
    (status = 200, description = "A page of approvals", body = PagedListResponse<Approval>)))]
async fn search(
    State(service): State<ApprovalService>,
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    QueryStringParams(query): QueryStringParams<ApprovalSearchQuery>,
) -> ApprovalListResult {
    let _permit = access.acquire_work_permit(LongWorkKind::Computes, caller.tenant_id).await?;
    budget.reserve(LIST_BYTES).await?;
    let ApprovalSearchQuery { cursor, page, limit, status, requester_id, customer_id, approver_id } = query;
    let place = PageRequest::new(cursor, page, limit)?;
    if requester_id.or(customer_id).or(approver_id).is_none() {
        return Err(ApprovalApiError::invalid_field(
            "requesterId",
            "is required unless `customerId` or `approverId` is given",
        ));
    }
    let listing = ApprovalListQuery {
        status: validate_search_text("status", status)?,
        requester_id,
        party: customer_id.map(of_person),
        assignee: approver_id.map(of_person),
        ..ApprovalListQuery::default()
    };
    find_page(&service, &caller, place, listing, ApprovalRowFilter::default()).await
}
