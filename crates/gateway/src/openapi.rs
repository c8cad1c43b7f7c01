//! The description of the API, made from the routes themselves.
//!
//! A node's start writes none of it: the document is made for its first reader, and kept.

use std::sync::Arc;

use bowline_http::Queryless;
use bowline_http::openapi::{self, DocumentError, Fragment};
use bowline_runtime::compute;
use bytes::Bytes;
use tokio::sync::OnceCell;
use utoipa::OpenApi;
use utoipa::openapi::OpenApi as OpenApiDocument;
use utoipa::openapi::security::{ApiKey, ApiKeyValue, HttpAuthScheme, HttpBuilder, SecurityScheme};

/// The part of the document that belongs to no route.
#[derive(OpenApi)]
#[openapi(
    info(
        title = "Bowline",
        description = "One durable, ordered, provable line of signed events. Errors are \
            `{\"error\":{\"code\",\"numeric_code\",\"message\",\"request_id\",\"details\"}}` with a stable code; \
            authentication errors are `{\"error\":\"text\",\"code\":\"word\"}`. `X-Error-Code` has the code of every error. \
            A parameter or a member of a body that an operation does not know is refused with 400; `tenant_id` and `tenantId` \
            are the same name. A body may be packed with gzip. Where a rate limit holds, an ingest of n \
            events costs n and any other request 1; answers carry `X-RateLimit-Limit`, `X-RateLimit-Remaining` and \
            `X-RateLimit-Reset` (seconds since 1970), and 429 carries the `Retry-After` after which the same request \
            passes if no other request uses the budget.",
        license(name = "MIT OR Apache-2.0")
    ),
    security(("api_key" = []), ("token" = [])),
    tags(
        (name = "ingest", description = "Append signed events."),
        (name = "read", description = "Read and follow streams."),
        (name = "prove", description = "Commit, prove and export."),
        (name = "keys", description = "Agents' keys, API keys and the sequencer's own."),
        (name = "schemas", description = "Schemas of payloads."),
        (name = "operate", description = "Health, metrics and dead letters.")
    ),
    modifiers(&Schemes)
)]
struct Document;

struct Schemes;

impl utoipa::Modify for Schemes {
    fn modify(&self, document: &mut utoipa::openapi::OpenApi) {
        let components = document.components.get_or_insert_with(Default::default);
        let key = SecurityScheme::ApiKey(ApiKey::Header(ApiKeyValue::new("x-api-key")));
        let token = SecurityScheme::Http(HttpBuilder::new().scheme(HttpAuthScheme::Bearer).build());
        components.add_security_scheme("api_key", key);
        components.add_security_scheme("token", token);
    }
}

/// The description of everything that the gateway serves, without a node: its own routes and those of the parts, in one.
///
/// # Errors
/// Two subsystems claim one name, which is a defect.
pub fn document(parts: Vec<Fragment>) -> Result<OpenApiDocument, DocumentError> {
    let own = crate::routes::fragments().into_iter();
    openapi::merge(Document::openapi(), own.chain(parts).collect()).map(openapi::with_refusals)
}

/// The document as `/openapi.json` serves it.
///
/// # Errors
/// Those of [`document`]; or it can't be serialized, which is also a defect.
pub fn openapi_json(parts: Vec<Fragment>) -> Result<String, DocumentError> {
    Ok(serde_json::to_string_pretty(&document(parts)?)?)
}

/// The document as a gateway needs it. The routes of a binary alone decide it, so the gateways of one process can share it.
#[derive(Debug, Clone)]
pub struct Description {
    /// The operations without a parameter in the query.
    pub(crate) without_query: Queryless,
    parts: Arc<[Fragment]>,
    json: Arc<OnceCell<Result<Bytes, String>>>,
}

impl Description {
    /// Describes the gateway's own routes and those of the parts.
    pub fn of(parts: Vec<Fragment>) -> Self {
        let without_query =
            crate::routes::fragments().iter().chain(&parts).map(Fragment::queryless).collect();
        Self { without_query, parts: parts.into(), json: Arc::default() }
    }

    /// The document as `/openapi.json` serves it; or why there is none, which is a defect. It is written when it is first
    /// asked for, since that takes longer than all the rest of a node's start.
    pub(crate) async fn json(&self) -> Result<Bytes, String> {
        let (parts, json) = (Arc::clone(&self.parts), Arc::clone(&self.json));
        let write = move || async move {
            let written =
                compute(move || openapi_json(parts.to_vec())).await.map_err(|error| error.to_string())?;
            written.map(Bytes::from).map_err(|error| error.to_string())
        };
        if let Some(written) = json.get() {
            return written.clone();
        }
        // In a task of its own: callers that leave early would otherwise have it written again and again.
        let writing = tokio::spawn(async move { json.get_or_init(write).await.clone() });
        writing.await.map_err(|error| error.to_string())?
    }
}
