//! The error type of the approvals API, in the format that its clients expect:
//! `{"success":false,"error":{"code","message","details"}}`.
//!
//! Errors from the shared middleware are converted to the same format. The causes of store errors are logged
//! and not sent to the client.

use axum::Json;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bowline_event_log::AppendError;
use bowline_http::ApiError;
use bowline_store::StoreError;
use bowline_types::Code;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::caller::AllowedTransition;
use crate::casper::CasperRpcCallError;
use crate::definition::Problem;
use crate::objection::Objection;
use crate::passwords::HashError;

/// An error that rejects a request. The request had no effect.
#[derive(Debug, Clone)]
pub struct ApprovalApiError {
    status: u16,
    code: &'static str,
    message: String,
    details: Option<Box<Value>>,
    retry_after_secs: Option<u64>,
}

impl ApprovalApiError {
    pub(crate) fn new(status: u16, code: &'static str, message: impl Into<String>) -> Self {
        Self { status, code, message: message.into(), details: None, retry_after_secs: None }
    }

    pub(crate) fn with_details(self, details: Value) -> Self {
        Self { details: Some(Box::new(details)), ..self }
    }

    /// A validation error for one or more fields.
    pub(crate) fn invalid(problems: &[Problem]) -> Self {
        let first = problems.first().map(|problem| format!("{}: {}", problem.path, problem.message));
        let message = first.unwrap_or_else(|| "the request is invalid".to_owned());
        Self::new(400, "VALIDATION_ERROR", message).with_details(json!(problems))
    }

    pub(crate) fn require_no_problems(problems: &[Problem]) -> Result<(), Self> {
        if problems.is_empty() { Ok(()) } else { Err(Self::invalid(problems)) }
    }

    /// A validation error for a single field.
    pub(crate) fn invalid_field(path: &str, message: impl Into<String>) -> Self {
        Self::invalid(&[Problem::new(path, message)])
    }

    /// The resource does not exist, or the caller may not know that it exists.
    pub(crate) fn not_found(what: &str) -> Self {
        Self::new(404, "NOT_FOUND", format!("there is no such {what}"))
    }

    pub(crate) fn forbidden(message: impl Into<String>) -> Self {
        Self::new(403, "FORBIDDEN", message)
    }

    /// An edit was based on an earlier version of a person or workflow.
    pub(crate) fn stale_version(what: &str, current: u64) -> Self {
        Self::new(
            409,
            "VERSION_CONFLICT",
            format!("the {what} has changed since you read it; reload and try again"),
        )
        .with_details(json!({ "currentVersion": current }))
    }

    pub(crate) fn unauthorized(message: impl Into<String>) -> Self {
        Self::new(401, "UNAUTHORIZED", message)
    }

    pub(crate) fn too_many_requests(message: impl Into<String>, seconds: u64) -> Self {
        Self { retry_after_secs: Some(seconds), ..Self::new(429, "RATE_LIMIT_EXCEEDED", message) }
    }

    /// An error for an action that is not allowed. Its details list the allowed transitions.
    pub(crate) fn from_objection(objection: &Objection, allowed: &[AllowedTransition]) -> Self {
        let (status, code) = match objection {
            Objection::WorkflowReplaced => (409, "WORKFLOW_NOT_PUBLISHED"),
            Objection::NeedsPasskey => (428, "PASSKEY_REQUIRED"),
            Objection::Passkey(_) => (409, "PASSKEY_INVALID"),
            Objection::RequesterDeactivated => (409, "REQUESTER_DEACTIVATED"),
            _ if objection.is_of_the_person() => (403, "FORBIDDEN"),
            _ => (409, "TRANSITION_NOT_ALLOWED"),
        };
        let mut details = json!({ "allowedTransitions": allowed });
        if *objection == Objection::BoundToCall {
            details["reason"] = bowline_runtime::ErrorReasonCode::BoundToCall.code().into();
        }
        Self::new(status, code, objection.to_string()).with_details(details)
    }

    /// The HTTP status.
    pub fn status(&self) -> u16 {
        self.status
    }

    /// The stable, machine-readable error code.
    pub fn code(&self) -> &'static str {
        self.code
    }

    /// The human-readable error message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// The machine-readable details.
    pub fn details(&self) -> Option<&Value> {
        self.details.as_deref()
    }
}

/// An error response. The code is also in the `X-Error-Code` header.
#[derive(Serialize, ToSchema)]
#[schema(as = Refusal)]
pub(crate) struct ApprovalErrorResponse {
    /// Always `false`.
    success: bool,
    /// The error.
    error: ApprovalErrorBody,
}

/// Why the request was rejected.
#[derive(Serialize, ToSchema)]
#[schema(as = RefusalReason)]
struct ApprovalErrorBody {
    /// A stable code, such as `VALIDATION_ERROR`.
    code: &'static str,
    /// A human-readable message.
    message: String,
    /// Machine-readable details: a list of `{"path","message"}` for `VALIDATION_ERROR`, or `{"allowedTransitions"}` for a forbidden
    /// action on an approval.
    #[serde(skip_serializing_if = "Option::is_none")]
    details: Option<Box<Value>>,
}

impl IntoResponse for ApprovalApiError {
    fn into_response(self) -> Response {
        let Self { status, code, message, details, retry_after_secs } = self;
        let status = StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let refused =
            ApprovalErrorResponse { success: false, error: ApprovalErrorBody { code, message, details } };
        let mut response = (status, Json(refused)).into_response();
        response.headers_mut().insert("x-error-code", HeaderValue::from_static(code));
        if let Some(seconds) = retry_after_secs {
            response.headers_mut().insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        response
    }
}

impl From<ApiError> for ApprovalApiError {
    fn from(error: ApiError) -> Self {
        let code = error.code();
        let mut body = error.body("");
        let status = code.http_status();
        let client_code = match status {
            400 => "VALIDATION_ERROR",
            401 => "UNAUTHORIZED",
            403 => "FORBIDDEN",
            404 => "NOT_FOUND",
            _ => code.as_str(),
        };
        let mut error_json = body.get_mut("error").map(Value::take).unwrap_or_default();
        let message = error_json["message"].as_str().or(error_json.as_str()).unwrap_or_default().to_owned();
        let retry_after_secs = error_json["retry_after"].as_u64();
        let mut details = error_json.get_mut("details").map(Value::take);
        if status == 400 {
            // Clients expect a list of problems, each with the path of the field that it concerns.
            let path = details.as_ref().and_then(|details| details["field"].as_str()).unwrap_or("request");
            details = Some(json!([{ "path": path, "message": message }]));
        }
        let details = details.map(Box::new);
        Self { status, code: client_code, message, details, retry_after_secs }
    }
}

impl From<StoreError> for ApprovalApiError {
    fn from(error: StoreError) -> Self {
        ApiError::from(error).into()
    }
}

impl From<AppendError> for ApprovalApiError {
    fn from(error: AppendError) -> Self {
        match error {
            AppendError::Store(error) => error.into(),
            other => ApiError::new(other.code(), other.to_string()).into(),
        }
    }
}

impl From<CasperRpcCallError> for ApprovalApiError {
    fn from(error: CasperRpcCallError) -> Self {
        let message = error.to_string();
        match error {
            _ if error.is_not_found() => Self::new(404, "NOT_FOUND", message),
            CasperRpcCallError::Unreachable { .. } => Self::new(503, "CHAIN_UNAVAILABLE", message),
            CasperRpcCallError::Refused { .. } => Self::new(502, "CHAIN_REFUSED", message),
        }
    }
}

impl From<HashError> for ApprovalApiError {
    fn from(error: HashError) -> Self {
        ApiError::new(Code::InternalError, error.to_string()).into()
    }
}
