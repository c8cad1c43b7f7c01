//! Defines named actions, and the setting that keeps contract calls from bypassing them.
//!
//! Changes need the `admin` permission.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_causation::calls::ActionCallService as _;
use bowline_http::{
    ApiError, ItemResponse, JsonBody, ListResponse, OrganizationPrincipal, PathParams, QuotaDemand, data,
};
use bowline_store::Permission;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::{ActionRoutes, api_error, read_scope};
use crate::definition::NamedActionDefinition;
use crate::responses::{ActionSettings, NamedAction, UnadoptedTrigger};
use crate::revision::{DefinitionRevision, concealed_view};
use crate::service::no_such_action;
use crate::tables::actions::{self, ACTIONS_MAX, StoredAction};
use crate::tables::calls::UnsettledCallKind;
use crate::tables::documents;

/// How long a request that changes a definition spends cancelling outdated calls. The reconciler cancels the
/// rest, and dispatch never sends them.
const CANCEL_TIME_MAX: Duration = Duration::from_secs(2);

/// A valid definition.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = CheckedAction)]
pub(super) struct ActionCheckResponse {
    /// The action as it would be stored.
    data: NamedAction,
    /// Whether it differs from the stored one, secrets included.
    changed: bool,
    /// The quotas that it must fit.
    quotas: Vec<QuotaDemand>,
    /// The triggers and endpoints that reach the destination that it protects, and that no administrator wrote or adopted.
    unadopted: Vec<UnadoptedTrigger>,
}

/// New settings for an organization's actions.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ActionSettingsRequest {
    /// Whether triggers and agents may call contracts without a named action.
    inline_contract_calls: bool,
    /// Only validate the request.
    #[serde(default)]
    dry_run: bool,
}

/// List an organization's named actions, ordered by name. With only the `call` permission, these are the caller's own.
#[utoipa::path(get, path = "/api/v1/actions", operation_id = "list_named_actions", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "All actions", body = ListResponse<NamedAction>)))]
pub(super) async fn list(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
) -> Result<Json<ListResponse<NamedAction>>, ApiError> {
    let (tenant_id, only) = read_scope(&member)?;
    let stored = actions::list(&state.service.engine, tenant_id).await?;
    let data =
        stored.into_iter().filter_map(|action| view(&state, &member, only.as_deref(), action)).collect();
    Ok(Json(ListResponse { data }))
}

/// Retrieve a named action.
#[utoipa::path(get, path = "/api/v1/actions/{name}", operation_id = "get_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "The action", body = ItemResponse<NamedAction>), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
) -> Result<Json<ItemResponse<NamedAction>>, ApiError> {
    let (tenant_id, only) = read_scope(&member)?;
    let stored = actions::get(&state.service.engine, tenant_id, &name).await?;
    let visible = stored.and_then(|action| view(&state, &member, only.as_deref(), action));
    visible.map(data).ok_or_else(|| api_error(no_such_action()))
}

/// Create or replace a named action. A new `definition_hash` cancels its unsent calls.
#[utoipa::path(put, path = "/api/v1/actions/{name}", operation_id = "put_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = NamedActionDefinition,
    responses((status = 200, description = "The action", body = ItemResponse<NamedAction>)))]
pub(super) async fn put(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
    JsonBody(definition): JsonBody<NamedActionDefinition>,
) -> Result<Json<ItemResponse<NamedAction>>, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let service = &state.service;
    let DefinitionRevision { action, .. } =
        service.revise(tenant_id, name, definition).await.map_err(api_error)?;
    if action.definition.is_approved_contract_call()
        && service.allows_inline_contract_calls(tenant_id).await?
    {
        return Err(ApiError::field(
            "approval",
            "inline calls would bypass it; set `inline_contract_calls: false` first",
        ));
    }
    let stored = service.to_store(&action, member.actor_name());
    if !actions::put(&service.engine, &stored).await? {
        return Err(ApiError::field(
            "name",
            format!("the organization already has {ACTIONS_MAX} actions; delete one first"),
        ));
    }
    state.audit(&member, tenant_id, "action.set", format!("{} {}", action.name, action.hash)).await;
    service.record_definition(&stored).await.map_err(api_error)?;
    tokio::time::timeout(CANCEL_TIME_MAX, service.settle_all(UnsettledCallKind::Outdated)).await.ok();
    Ok(data(action.into()))
}

/// Validate a definition without storing it. Its workflow and the organization's settings are not checked.
#[utoipa::path(post, path = "/api/v1/actions/{name}/check", operation_id = "check_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = NamedActionDefinition,
    responses((status = 200, description = "The definition is valid", body = ActionCheckResponse)))]
pub(super) async fn check(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
    JsonBody(definition): JsonBody<NamedActionDefinition>,
) -> Result<Json<ActionCheckResponse>, ApiError> {
    let revision =
        state.service.revise(member.require_single_organization(Permission::Admin)?, name, definition).await;
    let DefinitionRevision { action, is_changed: changed, is_new } = revision.map_err(api_error)?;
    let engine = &state.service.engine;
    let mut quotas = Vec::new();
    if changed {
        let stored = actions::count_for_tenant(engine, action.tenant_id).await?;
        let count = QuotaDemand::new("actions per organization", ACTIONS_MAX.unsigned_abs(), stored);
        quotas.push(count.adding(is_new.into()));
    }
    let owners = match action.to_protecting_action() {
        Some(protecting) => state.destination_users.unadopted_owners(protecting).await?,
        None => Vec::new(),
    };
    let unadopted = owners.into_iter().map(UnadoptedTrigger::from).collect();
    Ok(Json(ActionCheckResponse { data: action.into(), changed, quotas, unadopted }))
}

/// Delete a named action, and cancel its unsent calls.
#[utoipa::path(delete, path = "/api/v1/actions/{name}", operation_id = "delete_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 204, description = "The action was deleted"), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn delete(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    if !actions::delete(&state.service.engine, tenant_id, &name).await? {
        return Err(api_error(no_such_action()));
    }
    state.audit(&member, tenant_id, "action.deleted", name.clone()).await;
    state.service.record_deletion(tenant_id, name, member.actor_name()).await.map_err(api_error)?;
    tokio::time::timeout(CANCEL_TIME_MAX, state.service.settle_all(UnsettledCallKind::Outdated)).await.ok();
    Ok(StatusCode::NO_CONTENT)
}

/// Retrieve an organization's settings for actions.
#[utoipa::path(get, path = "/api/v1/action-settings", operation_id = "get_action_settings", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "The settings", body = ItemResponse<ActionSettings>)))]
pub(super) async fn settings(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
) -> Result<Json<ItemResponse<ActionSettings>>, ApiError> {
    let inline_contract_calls = state
        .service
        .allows_inline_contract_calls(member.require_single_organization(Permission::Read)?)
        .await?;
    Ok(data(ActionSettings { inline_contract_calls }))
}

/// Replace an organization's settings for actions.
#[utoipa::path(put, path = "/api/v1/action-settings", operation_id = "put_action_settings", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = ActionSettingsRequest,
    responses((status = 200, description = "The settings", body = ItemResponse<ActionSettings>)))]
pub(super) async fn put_settings(
    State(state): State<ActionRoutes>,
    member: OrganizationPrincipal,
    JsonBody(request): JsonBody<ActionSettingsRequest>,
) -> Result<Json<ItemResponse<ActionSettings>>, ApiError> {
    let tenant_id = member.require_single_organization(Permission::Admin)?;
    let engine = &state.service.engine;
    let settings = ActionSettings { inline_contract_calls: request.inline_contract_calls };
    if settings.inline_contract_calls
        && let Some(action) = actions::list(engine, tenant_id)
            .await?
            .iter()
            .find(|action| action.definition.is_approved_contract_call())
    {
        return Err(ApiError::field(
            "inline_contract_calls",
            format!("would bypass the approval of the action `{}`", action.name),
        ));
    }
    if request.dry_run {
        return Ok(data(settings));
    }
    documents::set(engine, tenant_id, documents::SETTINGS, "", Some(json!(settings))).await?;
    state.audit(&member, tenant_id, "action.settings_changed", json!(settings).to_string()).await;
    Ok(data(settings))
}

/// An action as the member may see it. Only an administrator reads settings that could contain an undeclared secret.
fn view(
    state: &ActionRoutes,
    member: &OrganizationPrincipal,
    only: Option<&str>,
    action: StoredAction,
) -> Option<NamedAction> {
    match only {
        Some(caller) if action.definition.permits(caller) => Some(NamedAction::for_caller(action, caller)),
        Some(_) => None,
        None if member.principal.require(Permission::Admin).is_ok() => {
            Some(state.service.admin_view(action).into())
        }
        None => Some(concealed_view(action).into()),
    }
}
