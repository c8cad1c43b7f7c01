//! Defines named actions, and the setting that keeps contract calls from bypassing them.
//!
//! Changes need the `admin` permission.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bowline_causation::calls::Calls as _;
use bowline_deliveries::{ActionScope, TemplateNames};
use bowline_http::{ApiError, Data, JsonBody, List, Member, PathParams, QuotaDemand, check_features, data};
use bowline_schemas::InputSchema;
use bowline_store::Permission;
use bowline_store::features::{self, Feature};
use bowline_types::{Code, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use uuid::Uuid;

use super::{ActionRoutes, api_error};
use crate::definition::Definition;
use crate::responses::{ActionSettings, NamedAction};
use crate::service::no_such_action;
use crate::tables::actions::{self, ACTIONS_MAX, StoredAction, action_id};
use crate::tables::calls::Unsettled;
use crate::tables::documents;

/// How long a change cancels outdated calls itself. The reconciler cancels the rest, and dispatch sends none.
const CANCEL_TIME_MAX: Duration = Duration::from_secs(2);

/// A valid definition.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CheckedAction {
    /// The action as it would be stored.
    data: NamedAction,
    /// Whether it differs from the stored one, secrets included.
    changed: bool,
    /// The quotas that it must fit.
    quotas: Vec<QuotaDemand>,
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

/// List an organization's named actions, ordered by name.
#[utoipa::path(get, path = "/api/v1/actions", operation_id = "list_named_actions", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "All actions", body = List<NamedAction>)))]
pub(super) async fn list(
    State(state): State<ActionRoutes>,
    member: Member,
) -> Result<Json<List<NamedAction>>, ApiError> {
    let stored = actions::list(&state.service.engine, member.one(Permission::Read)?).await?;
    Ok(Json(List { data: stored.into_iter().map(NamedAction::from).collect() }))
}

/// Retrieve a named action.
#[utoipa::path(get, path = "/api/v1/actions/{name}", operation_id = "get_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "The action", body = Data<NamedAction>), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn get(
    State(state): State<ActionRoutes>,
    member: Member,
    PathParams(name): PathParams<String>,
) -> Result<Json<Data<NamedAction>>, ApiError> {
    let stored = actions::get(&state.service.engine, member.one(Permission::Read)?, &name).await?;
    Ok(data(stored.ok_or_else(|| api_error(no_such_action()))?.into()))
}

/// Create or replace a named action. A new `definition_hash` cancels its unsent calls.
#[utoipa::path(put, path = "/api/v1/actions/{name}", operation_id = "put_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = Definition,
    responses((status = 200, description = "The action", body = Data<NamedAction>)))]
pub(super) async fn put(
    State(state): State<ActionRoutes>,
    member: Member,
    PathParams(name): PathParams<String>,
    JsonBody(definition): JsonBody<Definition>,
) -> Result<Json<Data<NamedAction>>, ApiError> {
    let (tenant_id, service) = (member.one(Permission::Admin)?, &state.service);
    let (action, _) = prepare(&state, tenant_id, name, definition).await?;
    if action.definition.is_approved_contract_call()
        && service.allows_inline_contract_calls(tenant_id).await?
    {
        return Err(ApiError::field(
            "approval",
            "inline calls would bypass it; set `inline_contract_calls: false` first",
        ));
    }
    features::require(&service.engine, Feature::NAMED_ACTIONS).await?;
    if !actions::put(&service.engine, &action).await? {
        return Err(ApiError::field(
            "name",
            format!("the organization already has {ACTIONS_MAX} actions; delete one first"),
        ));
    }
    state.audit(&member, tenant_id, "action.set", format!("{} {}", action.name, action.hash)).await;
    tokio::time::timeout(CANCEL_TIME_MAX, service.settle_all(Unsettled::Outdated)).await.ok();
    Ok(data(action.into()))
}

/// Validate a definition without storing it. Its workflow and the organization's settings are not checked.
#[utoipa::path(post, path = "/api/v1/actions/{name}/check", operation_id = "check_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = Definition,
    responses((status = 200, description = "The definition is valid", body = CheckedAction)))]
pub(super) async fn check(
    State(state): State<ActionRoutes>,
    member: Member,
    PathParams(name): PathParams<String>,
    JsonBody(definition): JsonBody<Definition>,
) -> Result<Json<CheckedAction>, ApiError> {
    let (action, changed) = prepare(&state, member.one(Permission::Admin)?, name, definition).await?;
    let (engine, mut quotas) = (&state.service.engine, Vec::new());
    if changed {
        check_features(engine, &[Feature::NAMED_ACTIONS]).await?;
        let stored = actions::list(engine, action.tenant_id).await?;
        let count =
            QuotaDemand::new("actions per organization", ACTIONS_MAX.unsigned_abs(), stored.len() as u64);
        quotas.push(count.adding(stored.iter().all(|other| other.name != action.name).into()));
    }
    Ok(Json(CheckedAction { data: action.into(), changed, quotas }))
}

/// Delete a named action, and cancel its unsent calls.
#[utoipa::path(delete, path = "/api/v1/actions/{name}", operation_id = "delete_named_action", tag = "actions",
    params(("name" = String, Path, description = "The action"),
        ("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 204, description = "The action was deleted"), (status = 404, description = "`RESOURCE_NOT_FOUND`")))]
pub(super) async fn delete(
    State(state): State<ActionRoutes>,
    member: Member,
    PathParams(name): PathParams<String>,
) -> Result<StatusCode, ApiError> {
    let tenant_id = member.one(Permission::Admin)?;
    if !actions::delete(&state.service.engine, tenant_id, &name).await? {
        return Err(api_error(no_such_action()));
    }
    state.audit(&member, tenant_id, "action.deleted", name).await;
    tokio::time::timeout(CANCEL_TIME_MAX, state.service.settle_all(Unsettled::Outdated)).await.ok();
    Ok(StatusCode::NO_CONTENT)
}

/// Retrieve an organization's settings for actions.
#[utoipa::path(get, path = "/api/v1/action-settings", operation_id = "get_action_settings", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    responses((status = 200, description = "The settings", body = Data<ActionSettings>)))]
pub(super) async fn settings(
    State(state): State<ActionRoutes>,
    member: Member,
) -> Result<Json<Data<ActionSettings>>, ApiError> {
    let inline_contract_calls =
        state.service.allows_inline_contract_calls(member.one(Permission::Read)?).await?;
    Ok(data(ActionSettings { inline_contract_calls }))
}

/// Replace an organization's settings for actions.
#[utoipa::path(put, path = "/api/v1/action-settings", operation_id = "put_action_settings", tag = "actions",
    params(("X-Organization-ID" = Option<String>, Header, description = "The organization; required if the credential covers all tenants")),
    request_body = ActionSettingsRequest,
    responses((status = 200, description = "The settings", body = Data<ActionSettings>)))]
pub(super) async fn put_settings(
    State(state): State<ActionRoutes>,
    member: Member,
    JsonBody(request): JsonBody<ActionSettingsRequest>,
) -> Result<Json<Data<ActionSettings>>, ApiError> {
    let (tenant_id, engine) = (member.one(Permission::Admin)?, &state.service.engine);
    let settings = ActionSettings { inline_contract_calls: request.inline_contract_calls };
    if !settings.inline_contract_calls {
        match request.dry_run {
            true => check_features(engine, &[Feature::NAMED_ACTIONS]).await?,
            false => features::require(engine, Feature::NAMED_ACTIONS).await?,
        }
    } else if let Some(action) = actions::list(engine, tenant_id)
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
    documents::set(engine, tenant_id, (documents::SETTINGS, ""), Some(json!(settings))).await?;
    state.audit(&member, tenant_id, "action.settings_changed", json!(settings).to_string()).await;
    Ok(data(settings))
}

/// Validates a definition and encrypts its secrets. Also returns whether it differs from the stored one.
async fn prepare(
    state: &ActionRoutes,
    tenant_id: TenantId,
    name: String,
    mut definition: Definition,
) -> Result<(StoredAction, bool), ApiError> {
    definition.validate(&name).map_err(api_error)?;
    if definition.approval.is_some() && state.service.approvals().is_err() {
        return Err(ApiError::field("approval", "requires the setting `approvals.enabled`"));
    }
    if let Some(text) = definition.input_schema.as_ref().map(|schema| json!(schema).to_string()) {
        let compiled = bowline_runtime::compute(move || InputSchema::compile(&text).map(drop))
            .await
            .map_err(internal)?;
        compiled.map_err(|problem| ApiError::field("input_schema", problem))?;
    }
    let stored = actions::get(&state.service.engine, tenant_id, &name).await?;
    let (scope, config) = (ActionScope { tenant_id, names: TemplateNames::Any }, json!(definition.config));
    let before = stored.as_ref().map(StoredAction::record);
    if let Some(problem) = state.rules.check(scope, &definition.action_type, &config, before.as_ref()).first()
    {
        return Err(ApiError::field(&problem.field, &problem.problem));
    }
    let sealed =
        state.rules.seal(scope, action_id(tenant_id, &name), &config, before.as_ref()).map_err(internal)?;
    let has_same_config = before.is_some_and(|before| {
        state.rules.changed_settings(tenant_id, &definition.config, &before).is_empty()
    });
    definition.config = serde_json::from_str(&sealed.config).map_err(internal)?;
    let is_changed = !has_same_config || stored.as_ref().is_none_or(|stored| stored.definition != definition);
    let hash = definition.hash();
    let version_id =
        stored.filter(|stored| stored.hash == hash).map_or_else(Uuid::new_v4, |stored| stored.version_id);
    Ok((StoredAction { tenant_id, name, version_id, hash, definition, sealed: sealed.sealed }, is_changed))
}

fn internal(problem: impl ToString) -> ApiError {
    ApiError::new(Code::InternalError, problem.to_string())
}
