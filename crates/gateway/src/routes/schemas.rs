//! Routes of the schema registry, which stores versioned schemas per event type and validates payloads
//! against them.
//!
//! The registry decides whether a schema is valid and compatible. This module only defines the requests and
//! responses.

mod access;

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use bowline_http::{
    AccessControl, ApiError, ItemResponse, JsonBody, LongWorkKind, PathParams, Principal, QueryStringParams,
    QuotaDemand, ResponseBudget, StreamingClient, WriteCheck, data,
};
use bowline_schemas::{NewSchema, SchemaRegistration, SchemaRegistrationError, SchemaValidationOutcome};
use bowline_store::{Permission, SchemaCompatibility, SchemaFilter, SchemaRecord, SchemaStatus};
use bowline_types::{Code, SchemaId, TenantId};
use serde::{Deserialize, Serialize};
use serde_json::json;
use serde_json::value::RawValue;
use utoipa::{IntoParams, ToSchema};

use self::access::{require_permission, resolve_tenant};
use super::events::json_text;
use super::schema_pages::SchemaListBody;
use crate::responses::SchemaResponse;
use crate::state::GatewayState;

/// Maximum page size, equal to the default quota of schemas per tenant.
const SCHEMAS_LISTED_MAX: usize = 1_000;

/// Approximate maximum size of one schema in bytes, unless the settings allow larger ones.
const SCHEMA_BYTES: usize = 128 << 10;

/// A schema to register.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RegisterSchemaRequest {
    /// The tenant whose events it validates. Defaults to the caller's; required with the bootstrap key.
    #[schema(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// The type of those events, 1 to 256 bytes.
    event_type: String,
    /// The JSON Schema, up to 100 KB. It must not be recursive, and every `$ref` must be local.
    #[schema(value_type = serde_json::Value)]
    schema_json: Box<RawValue>,
    /// 1,024 characters at most.
    description: Option<String>,
    /// `backward`, `forward`, `full` or `none`; the previous version's if absent, and `backward` for the first
    /// version.
    compatibility: Option<String>,
}

/// A list of schemas.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct SchemaList {
    /// The schemas.
    pub schemas: Vec<SchemaResponse>,
    count: usize,
    /// `cursor` of the next page, which may be empty; null on the last one.
    pub next: Option<String>,
}

/// Converts a stored schema to its response body.
pub(super) fn to_response(record: SchemaRecord) -> Result<SchemaResponse, ApiError> {
    let schema_json = RawValue::from_string(record.schema_json).map_err(|error| {
        ApiError::new(Code::InternalError, format!("schema {}: {error}", record.schema_id))
    })?;
    Ok(SchemaResponse {
        id: record.schema_id,
        tenant_id: record.tenant_id,
        event_type: record.event_type,
        version: record.version,
        schema_json,
        status: record.status.as_str().to_owned(),
        compatibility: record.compatibility.as_str().to_owned(),
        description: record.description,
        created_at: record.created_at,
        updated_at: record.updated_at,
        created_by: record.created_by,
    })
}

/// Rejects event types that contain NUL, which the databases cannot store.
fn check_event_type(event_type: String) -> Result<String, ApiError> {
    match event_type.contains('\0') {
        true => Err(ApiError::field("eventType", "must not contain a NUL character")),
        false => Ok(event_type),
    }
}

/// Register a schema as the next version of its event type. Registering the current version again changes nothing.
#[utoipa::path(post, path = "/api/v1/schemas", operation_id = "register_schema", tag = "schemas", request_body = RegisterSchemaRequest, responses(
    (status = 200, description = "The new version, or the current one if unchanged", body = SchemaResponse),
    (status = 400, description = "`SCHEMA_VALIDATION_FAILED`: the schema is invalid, or incompatible with the previous version"),
    (status = 409, description = "`ALREADY_EXISTS`: the tenant has too many schemas, or a concurrent registration conflicted"),
    (status = 413, description = "`PAYLOAD_TOO_LARGE`")))]
pub(super) async fn register(
    State(api): State<GatewayState>,
    access: AccessControl,
    principal: Principal,
    JsonBody(request): JsonBody<RegisterSchemaRequest>,
) -> Result<Json<SchemaResponse>, ApiError> {
    let new = new_schema(request, &principal)?;
    let tenant_id = new.tenant_id;
    let permit = access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?;
    let work = async move {
        let registered = api.schemas.register(new).await.map_err(registration_error)?;
        let is_new = matches!(registered, SchemaRegistration::Created(_));
        let (SchemaRegistration::Created(record) | SchemaRegistration::Unchanged(record)) = registered;
        if is_new {
            api.record_audit_action(&principal, tenant_id, "schema.registered", record.schema_id).await;
        }
        to_response(record).map(Json)
    };
    permit.run_to_completion(work).await?
}

/// Validate a registration without storing the schema.
#[utoipa::path(post, path = "/api/v1/schemas/check", operation_id = "check_schema", tag = "schemas", request_body = RegisterSchemaRequest, responses(
    (status = 200, description = "The schema can be registered if it fits the quotas", body = ItemResponse<WriteCheck>),
    (status = 400, description = "`SCHEMA_VALIDATION_FAILED`: the schema is invalid, or incompatible with the previous version"),
    (status = 413, description = "`PAYLOAD_TOO_LARGE`")))]
pub(super) async fn check(
    State(api): State<GatewayState>,
    access: AccessControl,
    principal: Principal,
    JsonBody(request): JsonBody<RegisterSchemaRequest>,
) -> Result<Json<ItemResponse<WriteCheck>>, ApiError> {
    let new = new_schema(request, &principal)?;
    let permit = access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?;
    let work = async move {
        if !api.schemas.check_registration(&new).await.map_err(registration_error)? {
            return Ok(WriteCheck::default());
        }
        let (count, bytes) = api.schemas.usage(new.tenant_id).await?;
        let config = api.schemas.config();
        let quotas = vec![
            QuotaDemand::new("schemas.schemas_per_tenant_max", config.schemas_per_tenant_max as u64, count)
                .adding(1),
            QuotaDemand::new("schemas.tenant_bytes_max", config.tenant_bytes_max, bytes)
                .adding(new.schema_json.len() as u64),
        ];
        Ok::<_, ApiError>(WriteCheck { quotas, changes_settings: false })
    };
    permit.run_to_completion(work).await?.map(data)
}

/// Authorizes a registration request and converts it to a `NewSchema`.
fn new_schema(request: RegisterSchemaRequest, principal: &Principal) -> Result<NewSchema, ApiError> {
    let tenant_id = resolve_tenant(request.tenant_id, principal, Permission::Admin)?;
    let compatibility = request.compatibility.as_deref().map(|text| {
        SchemaCompatibility::parse(text).ok_or_else(|| {
            ApiError::field(
                "compatibility",
                format!("unknown compatibility `{text}`; expected backward, forward, full or none"),
            )
        })
    });
    Ok(NewSchema {
        tenant_id,
        event_type: request.event_type,
        schema_json: request.schema_json.get().to_owned(),
        compatibility: compatibility.transpose()?,
        description: request.description,
        created_by: principal.agent_id.map(|agent_id| agent_id.to_string()),
    })
}

fn registration_error(error: SchemaRegistrationError) -> ApiError {
    let code = match error {
        SchemaRegistrationError::Store(error) => return error.into(),
        SchemaRegistrationError::Field { field, problem } => return ApiError::field(field, problem),
        SchemaRegistrationError::TooLarge { .. } => Code::PayloadTooLarge,
        SchemaRegistrationError::Unusable(_) => Code::SchemaValidationFailed,
        SchemaRegistrationError::Incompatible { version, ref problem, .. } => {
            let details = json!({ "version": version, "problem": problem });
            return ApiError::new(Code::SchemaValidationFailed, error.to_string()).with_details(details);
        }
        SchemaRegistrationError::TooMany(_)
        | SchemaRegistrationError::NoRoom(_)
        | SchemaRegistrationError::Overtaken => Code::AlreadyExists,
    };
    ApiError::new(code, error.to_string())
}

/// The tenant of the schemas.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct SchemaQuery {
    /// The tenant; the caller's own if absent.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Filter by event type.
    event_type: Option<String>,
    /// Filter by version.
    version: Option<u32>,
    /// Page size. The default and maximum are 1,000.
    limit: Option<usize>,
    /// The `next` value from the previous page.
    cursor: Option<String>,
}

/// List a tenant's schemas, ordered by event type and version.
#[utoipa::path(get, path = "/api/v1/schemas", operation_id = "list_schemas", tag = "schemas", params(SchemaQuery), responses(
    (status = 200, description = "The schemas", body = SchemaList)))]
pub(super) async fn list(
    State(api): State<GatewayState>,
    reader: StreamingClient,
    QueryStringParams(query): QueryStringParams<SchemaQuery>,
) -> Result<Response, ApiError> {
    list_response(api, reader, query).await
}

async fn list_response(
    api: GatewayState,
    reader: StreamingClient,
    query: SchemaQuery,
) -> Result<Response, ApiError> {
    let filter = SchemaFilter {
        tenant_id: resolve_tenant(query.tenant_id, &reader.principal, Permission::Read)?,
        event_type: query.event_type.map(check_event_type).transpose()?,
        version: query.version,
        after: query.cursor.as_deref().map(parse_page_cursor).transpose()?,
        limit: query.limit.unwrap_or(SCHEMAS_LISTED_MAX).clamp(1, SCHEMAS_LISTED_MAX),
        bytes_max: usize::MAX,
    };
    Ok(json_text(reader.into_streaming_body(SchemaListBody::new(api, filter)).await?))
}

/// Parses a pagination cursor written by [`SchemaListBody`] into an event type and version.
fn parse_page_cursor(text: &str) -> Result<(String, u32), ApiError> {
    let parts =
        text.split_once('-').and_then(|(version, name)| Some((name.to_owned(), version.parse().ok()?)));
    parts.ok_or_else(|| ApiError::field("cursor", "must be the `next` value of a previous page"))
}

/// List the versions of an event type's schema in ascending order.
#[utoipa::path(get, path = "/api/v1/schemas/event-type/{event_type}", operation_id = "schema_versions", tag = "schemas",
    params(("event_type" = String, Path, description = "The event type"), SchemaQuery),
    responses((status = 200, description = "The schemas", body = SchemaList)))]
pub(super) async fn versions(
    State(api): State<GatewayState>,
    reader: StreamingClient,
    PathParams(event_type): PathParams<String>,
    QueryStringParams(query): QueryStringParams<SchemaQuery>,
) -> Result<Response, ApiError> {
    let event_type = Some(event_type_from_path(event_type, query.event_type.as_deref())?);
    list_response(api, reader, SchemaQuery { event_type, ..query }).await
}

/// The tenant of the schema.
#[derive(Debug, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct LatestSchemaQuery {
    /// The tenant; the caller's own if absent.
    #[param(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// Repeats the event type in the path; sent by sequencer API clients.
    event_type: Option<String>,
}

/// Returns the event type from the path, rejecting a query parameter that names a different one.
fn event_type_from_path(event_type: String, in_query: Option<&str>) -> Result<String, ApiError> {
    match in_query.is_some_and(|other| other != event_type) {
        true => Err(ApiError::field("event_type", format!("must match `{event_type}` in the path"))),
        false => check_event_type(event_type),
    }
}

/// Retrieve the schema that validates an event type's payloads: its newest active version.
#[utoipa::path(get, path = "/api/v1/schemas/event-type/{event_type}/latest", operation_id = "latest_schema", tag = "schemas",
    params(("event_type" = String, Path, description = "The event type"), LatestSchemaQuery),
    responses((status = 200, description = "The schema", body = SchemaResponse),
        (status = 404, description = "`SCHEMA_NOT_FOUND`")))]
pub(super) async fn latest(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(event_type): PathParams<String>,
    QueryStringParams(query): QueryStringParams<LatestSchemaQuery>,
) -> Result<Json<SchemaResponse>, ApiError> {
    let tenant_id = resolve_tenant(query.tenant_id, &principal, Permission::Read)?;
    let event_type = event_type_from_path(event_type, query.event_type.as_deref())?;
    budget.reserve(SCHEMA_BYTES).await?;
    match api.schemas.active(tenant_id, &event_type).await? {
        Some(record) => to_response(record).map(Json),
        None => {
            let message = format!("no schema is active for the event type `{event_type}`");
            Err(ApiError::new(Code::SchemaNotFound, message))
        }
    }
}

/// Loads a schema and checks `permission` on its tenant. A schema that the principal cannot read is reported
/// as not found.
async fn find(
    api: &GatewayState,
    principal: &Principal,
    schema_id: SchemaId,
    permission: Permission,
) -> Result<SchemaRecord, ApiError> {
    let record = api.schemas.schema(schema_id).await?;
    let visible = record.filter(|record| {
        principal.require_tenant(Permission::Read, record.tenant_id).is_ok()
            && principal.scope.includes_tenant(record.tenant_id)
    });
    let record = visible
        .ok_or_else(|| ApiError::new(Code::SchemaNotFound, format!("there is no schema {schema_id}")))?;
    require_permission(principal, permission, record.tenant_id)?;
    Ok(record)
}

/// Retrieve a schema.
#[utoipa::path(get, path = "/api/v1/schemas/{schema_id}", operation_id = "get_schema", tag = "schemas",
    params(("schema_id" = String, Path, description = "The schema's id")), responses(
    (status = 200, description = "The schema", body = SchemaResponse),
    (status = 404, description = "`SCHEMA_NOT_FOUND`")))]
pub(super) async fn get(
    State(api): State<GatewayState>,
    principal: Principal,
    budget: ResponseBudget,
    PathParams(schema_id): PathParams<SchemaId>,
) -> Result<Json<SchemaResponse>, ApiError> {
    budget.reserve(SCHEMA_BYTES).await?;
    to_response(find(&api, &principal, schema_id, Permission::Read).await?).map(Json)
}

/// A schema that was deleted.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = DeletedSchema)]
pub(super) struct SchemaDeleteResponse {
    /// `true`.
    success: bool,
    /// The schema.
    #[schema(value_type = String, format = "uuid")]
    deleted_schema_id: SchemaId,
}

/// Delete a schema. Its version number is never reused.
#[utoipa::path(delete, path = "/api/v1/schemas/{schema_id}", operation_id = "delete_schema", tag = "schemas",
    params(("schema_id" = String, Path, description = "The schema's id")), responses(
    (status = 200, description = "The schema was deleted", body = SchemaDeleteResponse),
    (status = 404, description = "`SCHEMA_NOT_FOUND`")))]
pub(super) async fn delete(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(schema_id): PathParams<SchemaId>,
) -> Result<Json<SchemaDeleteResponse>, ApiError> {
    let found = find(&api, &principal, schema_id, Permission::Admin).await?;
    api.schemas.delete(schema_id).await?;
    api.record_audit_action(&principal, found.tenant_id, "schema.deleted", schema_id).await;
    Ok(Json(SchemaDeleteResponse { success: true, deleted_schema_id: schema_id }))
}

/// A new status.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct StatusRequest {
    /// `active`, `deprecated` or `archived`.
    status: String,
}

/// An updated schema.
#[derive(Debug, Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ChangedSchema)]
pub(super) struct SchemaUpdateResponse {
    /// `true`.
    success: bool,
    /// The schema.
    #[schema(value_type = String, format = "uuid")]
    schema_id: SchemaId,
    /// Its status.
    new_status: &'static str,
}

/// Update a schema's status. The newest active version validates its event type's payloads.
#[utoipa::path(put, path = "/api/v1/schemas/{schema_id}/status", operation_id = "set_schema_status", tag = "schemas", request_body = StatusRequest,
    params(("schema_id" = String, Path, description = "The schema's id")), responses(
    (status = 200, description = "The status was set", body = SchemaUpdateResponse),
    (status = 404, description = "`SCHEMA_NOT_FOUND`")))]
pub(super) async fn set_status(
    State(api): State<GatewayState>,
    principal: Principal,
    PathParams(schema_id): PathParams<SchemaId>,
    JsonBody(request): JsonBody<StatusRequest>,
) -> Result<Json<SchemaUpdateResponse>, ApiError> {
    let found = find(&api, &principal, schema_id, Permission::Admin).await?;
    let status = SchemaStatus::parse(&request.status).ok_or_else(|| {
        let problem = format!("unknown status `{}`; expected active, deprecated or archived", request.status);
        ApiError::field("status", problem)
    })?;
    if !api.schemas.set_status(schema_id, status).await? {
        return Err(ApiError::new(Code::SchemaNotFound, format!("there is no schema {schema_id}")));
    }
    api.record_audit_action(&principal, found.tenant_id, "schema.status_changed", schema_id).await;
    Ok(Json(SchemaUpdateResponse { success: true, schema_id, new_status: status.as_str() }))
}

/// A payload to validate.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct ValidateRequest {
    /// The tenant of the schema; the caller's own if absent.
    #[schema(value_type = Option<String>, format = "uuid")]
    tenant_id: Option<TenantId>,
    /// The event type.
    event_type: String,
    /// Any JSON value.
    #[schema(value_type = serde_json::Value)]
    payload: Box<RawValue>,
    /// The version; the active one if absent.
    schema_version: Option<u32>,
}

/// The result of validating a payload.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ValidateAnswer)]
pub struct PayloadValidationResponse {
    /// Whether the payload is valid; also true if no schema is active.
    pub valid: bool,
    #[schema(value_type = Option<String>, format = "uuid")]
    schema_id: Option<SchemaId>,
    /// The version that was used; null if no schema is active.
    pub schema_version: Option<u32>,
    /// Up to 50 validation errors.
    pub errors: Vec<ValidateError>,
}

/// A validation error.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ValidateError {
    /// A JSON pointer into the payload.
    pub path: String,
    /// A human-readable message that includes the violated rule.
    pub message: String,
}

/// Validate a payload against its event type's schema, without appending anything.
#[utoipa::path(post, path = "/api/v1/schemas/validate", operation_id = "validate_payload", tag = "schemas", request_body = ValidateRequest, responses(
    (status = 200, description = "The validation result", body = PayloadValidationResponse),
    (status = 404, description = "`SCHEMA_NOT_FOUND`: no such version")))]
pub(super) async fn validate(
    State(api): State<GatewayState>,
    access: AccessControl,
    principal: Principal,
    JsonBody(request): JsonBody<ValidateRequest>,
) -> Result<Json<PayloadValidationResponse>, ApiError> {
    let tenant_id = resolve_tenant(request.tenant_id, &principal, Permission::Read)?;
    let event_type = check_event_type(request.event_type)?;
    let bytes = request.payload.get().len();
    let max = api.limits.event_payload_bytes_max;
    if bytes > max {
        return Err(ApiError::new(
            Code::PayloadTooLarge,
            format!("the payload has {bytes} bytes; the maximum is {max}"),
        ));
    }
    let version = request.schema_version;
    let payload = request.payload.get().to_owned();
    let permit = access.acquire_work_permit(LongWorkKind::Computes, principal.tenant_id).await?;
    let of_type = event_type.clone();
    let verdict = permit
        .run_to_completion(async move { api.schemas.validate(tenant_id, &of_type, version, payload).await })
        .await??;
    let SchemaValidationOutcome { schema, violations: faults } = verdict.ok_or_else(|| {
        let message = format!("the event type `{event_type}` has no version {}", version.unwrap_or_default());
        ApiError::new(Code::SchemaNotFound, message)
    })?;
    let errors: Vec<_> =
        faults.into_iter().map(|fault| ValidateError { path: fault.path, message: fault.problem }).collect();
    Ok(Json(PayloadValidationResponse {
        valid: errors.is_empty(),
        schema_id: schema.map(|(schema_id, _)| schema_id),
        schema_version: schema.map(|(_, version)| version),
        errors,
    }))
}
