//! The main listener's OpenAPI document, merged from the embedded fragments.
//!
//! None of it is generated at startup. The document is built on the first request and then cached.

use std::sync::Arc;

use bowline_http::QuerylessOperations;
use bowline_http::openapi::{self, OpenApiDocumentError, OpenApiFragment};
use bowline_runtime::compute;
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::OnceCell;

/// The part of the document that belongs to no route.
fn base() -> Value {
    let description = "A durable, ordered, verifiable log of signed events. Errors are \
     `{\"error\":{\"code\",\"numeric_code\",\"message\",\"request_id\",\"details\"}}` with a stable code; authentication \
     errors are `{\"error\":\"text\",\"code\":\"word\"}`. Every error carries its code in `X-Error-Code`. Unknown \
     parameters and body fields are rejected with 400; `tenant_id` and `tenantId` are interchangeable. Request bodies \
     may be gzip-compressed. Where a rate limit applies, ingesting n events costs n units and any other request costs 1; \
     responses carry `X-RateLimit-Limit`, `X-RateLimit-Remaining` and `X-RateLimit-Reset` (Unix time in seconds). A 429 \
     response carries `Retry-After`, after which the same request is admitted unless other requests use the budget.";
    json!({
        "openapi": "3.1.0",
        "info": {
            "title": "Bowline",
            "description": description,
            "license": { "name": "MIT OR Apache-2.0" },
            "version": env!("CARGO_PKG_VERSION"),
        },
        "paths": {},
        "components": {
            "schemas": {},
            "securitySchemes": {
                "api_key": { "type": "apiKey", "in": "header", "name": "x-api-key" },
                "token": { "type": "http", "scheme": "bearer" },
            },
        },
        "security": [{ "api_key": [] }, { "token": [] }],
        "tags": [
            { "name": "ingest", "description": "Append signed events." },
            { "name": "read", "description": "Read and follow streams." },
            { "name": "prove", "description": "Commit, prove and export." },
            { "name": "keys", "description": "Agent keys, API keys and sequencer keys." },
            { "name": "schemas", "description": "Payload schemas." },
            { "name": "operate", "description": "Health, metrics and dead letters." },
        ],
    })
}

/// The gateway's own fragment, followed by those of the subsystems.
fn fragments(parts: Vec<OpenApiFragment>) -> Vec<OpenApiFragment> {
    [OpenApiFragment::embedded("line", include_str!("../openapi.json"))].into_iter().chain(parts).collect()
}

/// Builds the OpenAPI document for the gateway's own routes and those of the subsystems. No running node is
/// needed.
///
/// # Errors
/// Two subsystems claim the same name, which is a bug.
pub fn document(parts: Vec<OpenApiFragment>) -> Result<Value, OpenApiDocumentError> {
    openapi::merge(base(), fragments(parts)).map(openapi::with_error_responses)
}

/// The document as `/openapi.json` serves it.
///
/// # Errors
/// The errors of [`document`], or a serialization failure, which is also a bug.
pub fn openapi_json(parts: Vec<OpenApiFragment>) -> Result<String, OpenApiDocumentError> {
    Ok(serde_json::to_string_pretty(&document(parts)?)?)
}

/// The lazily built OpenAPI document. It depends only on the binary's routes, so all gateways in a process
/// can share it.
#[derive(Debug, Clone)]
pub struct OpenApiDocumentCache {
    /// The operations that take no query parameters.
    pub(crate) without_query: QuerylessOperations,
    parts: Arc<[OpenApiFragment]>,
    json: Arc<OnceCell<Result<Bytes, String>>>,
}

impl OpenApiDocumentCache {
    /// Describes the gateway's own routes and those of the subsystems.
    pub fn new(parts: Vec<OpenApiFragment>) -> Self {
        let without_query = QuerylessOperations::from_fragments(fragments(parts.clone()));
        Self { without_query, parts: parts.into(), json: Arc::default() }
    }

    /// Returns the document as `/openapi.json` serves it, or an error message, which indicates a bug. It is
    /// built on first use because that takes longer than the whole rest of a node's startup.
    pub(crate) async fn json(&self) -> Result<Bytes, String> {
        let parts = Arc::clone(&self.parts);
        let json = Arc::clone(&self.json);
        let write = move || async move {
            let written =
                compute(move || openapi_json(parts.to_vec())).await.map_err(|error| error.to_string())?;
            written.map(Bytes::from).map_err(|error| error.to_string())
        };
        if let Some(written) = json.get() {
            return written.clone();
        }
        // Build it in a separate task. Otherwise, callers that disconnect early would restart the work each
        // time.
        let writing = bowline_runtime::spawn(async move { json.get_or_init(write).await.clone() });
        writing.await.map_err(|error| error.to_string())?
    }
}
