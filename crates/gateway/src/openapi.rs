//! The main listener's OpenAPI document, merged from the embedded fragments.
//!
//! A node's start writes none of it: the document is made for its first reader, and kept.

use std::sync::Arc;

use bowline_http::Queryless;
use bowline_http::openapi::{self, DocumentError, Fragment};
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

/// The gateway's own fragment, followed by those of the parts.
fn fragments(parts: Vec<Fragment>) -> Vec<Fragment> {
    [Fragment::embedded("line", include_str!("../openapi.json"))].into_iter().chain(parts).collect()
}

/// The description of everything that the gateway serves, without a node: its own routes and those of the parts, in one.
///
/// # Errors
/// Two subsystems claim one name, which is a defect.
pub fn document(parts: Vec<Fragment>) -> Result<Value, DocumentError> {
    openapi::merge(base(), fragments(parts)).map(openapi::with_refusals)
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
        let without_query = Queryless::of(fragments(parts.clone()));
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
