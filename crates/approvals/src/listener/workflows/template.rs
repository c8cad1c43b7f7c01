//! Reads a workflow template from a request body.
//!
//! The body is YAML if its content type says so, and JSON otherwise.

use axum::extract::{FromRequest, Request};
use axum::http::header;
use bowline_http::{JsonBody, RawBody};
use bowline_runtime::compute;

use crate::api_error::ApprovalApiError;
use crate::definition::Definition;

pub(super) struct WorkflowTemplateBody(pub(super) Definition);

impl<S: Send + Sync> FromRequest<S> for WorkflowTemplateBody {
    type Rejection = ApprovalApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApprovalApiError> {
        let content_type = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
        if !content_type.is_some_and(|name| name.to_ascii_lowercase().contains("yaml")) {
            let JsonBody(definition) = JsonBody::from_request(request, state).await?;
            return Ok(Self(Definition::into_stored(definition)));
        }
        let RawBody(body) = RawBody::from_request(request, state).await?;
        let parse = move || match std::str::from_utf8(&body) {
            Ok(text) if !text.contains('\0') => crate::parse_yaml(text),
            _ => Err("the template is not UTF-8 text; save it as UTF-8".to_owned()),
        };
        let parsed = compute(parse)
            .await
            .map_err(|error| ApprovalApiError::new(500, "INTERNAL_ERROR", error.to_string()))?;
        parsed
            .map(Definition::into_stored)
            .map(Self)
            .map_err(|problem| ApprovalApiError::invalid_field("workflow", problem))
    }
}
