//! The REST API for blocks, transactions, signatures, faults and steps, with the original sidecar's paths and
//! errors, and its API documentation page.
//!
//! Hashes and keys may be uppercase. Lists have a limit, because a block has one signature per validator.

use axum::extract::rejection::QueryRejection;
use axum::extract::{Path, Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Json, Router};
use bowline_http::{Routes, SharedResponseBody, openapi, routes};
use bowline_store::StoreError;
use serde::Serialize;
use serde_json::json;
use utoipa::ToSchema;

use super::bodies::{
    AcceptedTransactionBody, DeployAggregateResponse, EraStepResponse, TransactionAggregateResponse,
};
use super::{allow_any_origin, lists};
use crate::backfilled::BackfilledBlockRanges;
use crate::event::BLOCK_ADDED;
use crate::network::{
    ACCEPTED, CasperEventReader, EXPIRED, FINALITY_SIGNATURE, LIST_MAX, PROCESSED, StoredNodeEvent,
};
use crate::tables::CasperIndexKind;

/// An error, returned in the original sidecar's format.
#[derive(Debug)]
pub(super) enum SidecarRestError {
    Path,
    /// An invalid query, with a description of the problem.
    Query(String),
    NothingFound,
    /// The event existed, but its payload was pruned because of its age.
    Removed,
    Store(StoreError),
}

impl From<StoreError> for SidecarRestError {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

impl From<QueryRejection> for SidecarRestError {
    fn from(rejection: QueryRejection) -> Self {
        Self::Query(rejection.body_text())
    }
}

/// An error response.
#[derive(Serialize, ToSchema)]
#[schema(as = Refused)]
struct SidecarErrorResponse {
    /// The HTTP status.
    code: u16,
    message: String,
}

impl IntoResponse for SidecarRestError {
    fn into_response(self) -> Response {
        let (status, message) = match self {
            Self::Path => (StatusCode::BAD_REQUEST, "Invalid request path provided"),
            Self::Query(problem) => return error_response(StatusCode::BAD_REQUEST, problem),
            Self::NothingFound => (StatusCode::NOT_FOUND, "Query returned no results"),
            Self::Removed => (
                StatusCode::GONE,
                "The sidecar has pruned this data because of its age; query a network node",
            ),
            Self::Store(error) => {
                tracing::warn!(component = "casper", %error, "Request failed");
                let unavailable = (StatusCode::SERVICE_UNAVAILABLE, "The database is unavailable; try again");
                let mut response = error_response(unavailable.0, unavailable.1);
                response.headers_mut().insert(header::RETRY_AFTER, 1.into());
                return response;
            }
        };
        error_response(status, message)
    }
}

fn error_response(status: StatusCode, message: impl Into<String>) -> Response {
    (status, Json(SidecarErrorResponse { code: status.as_u16(), message: message.into() })).into_response()
}

type SidecarRestResult<T> = Result<Json<T>, SidecarRestError>;

/// The part of the listener's OpenAPI document that belongs to no route.
#[cfg(test)]
#[derive(utoipa::OpenApi)]
#[openapi(
    info(
        title = "Casper sidecar",
        description = "Serves a Casper network's events from the event log, even when no node is available. The `Age` header gives the \
         seconds since the last event; it is omitted for a specific block, which never changes. Payloads are the nodes' \
         original JSON; hashes and keys may be uppercase.",
        license(name = "MIT OR Apache-2.0")
    ),
    tags((name = "one", description = "Retrieve an item by its identifier."), (name = "lists", description = "List items, newest first."))
)]
struct SidecarOpenApiInfo;

fn routes() -> Routes<CasperEventReader> {
    Routes::default()
        .with(routes!(latest_block))
        .with(routes!(block))
        .with(routes!(transaction))
        .with(routes!(accepted))
        .with(routes!(processed))
        .with(routes!(expired))
        .with(routes!(deploy))
        .with(routes!(faults))
        .with(routes!(signatures))
        .with(routes!(step))
        .with(routes!(status))
        .with(routes!(lists::finality))
        .with(routes!(lists::blocks))
        .with(routes!(lists::transactions))
        .with(routes!(lists::messages))
        .with(routes!(lists::transfers))
        .with(routes!(backfilled))
}

pub(super) fn router(network: CasperEventReader) -> Router {
    let routes = Router::from(routes())
        .merge(openapi::routes("/api-doc.json", "/swagger-ui/", include_str!("../../openapi-rest.json")))
        .fallback(async || SidecarRestError::Path)
        .method_not_allowed_fallback(async || SidecarRestError::Path);
    let aged = middleware::from_fn_with_state(network.clone(), add_age_header);
    allow_any_origin(routes.with_state(network).layer(aged))
}

/// Adds an `Age` header with the age of the last event, because responses become stale while every node is
/// unavailable. A response for a specific block never becomes stale, so it gets no such header.
async fn add_age_header(State(network): State<CasperEventReader>, request: Request, next: Next) -> Response {
    let is_named_block = request.uri().path().starts_with("/block/");
    let mut response = next.run(request).await;
    let is_fixed = is_named_block || response.extensions().get::<SharedResponseBody>().is_some();
    if response.status().is_success()
        && !is_fixed
        && let Ok(Some(head)) = network.line.reader.head(network.stream).await
    {
        let age = network.silence_secs(&head).unsigned_abs();
        response.headers_mut().insert(header::AGE, age.into());
    }
    response
}

/// Validates a transaction's kind and hash, and normalizes them to the form used in the event log.
fn parse_transaction_id(kind: &str, hash: &str) -> Result<(String, String), SidecarRestError> {
    let kind = kind.to_ascii_lowercase();
    match matches!(kind.as_str(), "deploy" | "version1") && is_hex(hash, &[64]) {
        true => Ok((kind, hash.to_ascii_lowercase())),
        false => Err(SidecarRestError::Path),
    }
}

pub(super) fn is_hex(text: &str, lengths: &[usize]) -> bool {
    lengths.contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn found_or_404<T: Serialize>(found: Option<T>) -> SidecarRestResult<T> {
    found.map(Json).ok_or(SidecarRestError::NothingFound)
}

/// Keeps the events that still have payloads. Fails if all of them have been pruned.
fn retain_unpruned(
    found: impl IntoIterator<Item = StoredNodeEvent>,
) -> Result<Vec<StoredNodeEvent>, SidecarRestError> {
    let (removed, left): (Vec<_>, Vec<_>) = found.into_iter().partition(|stored| stored.is_removed);
    match left.is_empty() && !removed.is_empty() {
        true => Err(SidecarRestError::Removed),
        false => Ok(left),
    }
}

/// Returns a transaction's accepted and processed events, unless they have been pruned.
async fn transaction_events(
    network: &CasperEventReader,
    name: &(String, String),
) -> Result<[Option<StoredNodeEvent>; 2], SidecarRestError> {
    let accepted = network.transaction_event(name, ACCEPTED).await?;
    let processed = network.transaction_event(name, PROCESSED).await?;
    if accepted.is_none() && processed.is_none() {
        return Ok([None, None]);
    }
    let steps = [accepted, processed].map(|step| step.filter(|stored| !stored.is_removed));
    match steps.iter().any(Option::is_some) {
        true => Ok(steps),
        false => Err(SidecarRestError::Removed),
    }
}

/// Get the latest block.
#[utoipa::path(get, tag = "one", path = "/block", responses(
    (status = 200, description = "`{header,payload,hash}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn latest_block(State(network): State<CasperEventReader>) -> Result<Response, SidecarRestError> {
    block_response(&network, network.indexed_events(CasperIndexKind::Block, None).await?.into_iter().next())
        .await
}

/// Builds the response for a block.
async fn block_response(
    network: &CasperEventReader,
    block: Option<StoredNodeEvent>,
) -> Result<Response, SidecarRestError> {
    let block = network.with_backfill_note(block.ok_or(SidecarRestError::NothingFound)?).await?;
    Ok(found_or_404(block.block_response(&network.name))?.into_response())
}

/// The block with that hash or height.
pub(super) async fn find_block(
    network: &CasperEventReader,
    id: &str,
) -> Result<Option<StoredNodeEvent>, SidecarRestError> {
    let found = match id.parse::<u64>() {
        _ if is_hex(id, &[64]) => {
            network.events_about("block", &id.to_ascii_lowercase(), BLOCK_ADDED, 1).await?
        }
        Ok(height) => network.indexed_events(CasperIndexKind::Block, Some(height)).await?,
        Err(_) => return Err(SidecarRestError::Path),
    };
    Ok(retain_unpruned(found)?.into_iter().next())
}

/// Get a block. For a backfilled block, `header.not_recovered` lists what may be missing.
#[utoipa::path(get, tag = "one", path = "/block/{id}", params(("id" = String, Path, description = "Hash or height")), responses(
    (status = 200, description = "`{header,payload,hash}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn block(
    State(network): State<CasperEventReader>,
    Path(id): Path<String>,
) -> Result<Response, SidecarRestError> {
    block_response(&network, find_block(&network, &id).await?).await
}

/// Get all stored information about a transaction.
#[utoipa::path(get, tag = "one", path = "/transaction/{kind}/{hash}", params(("kind" = String, Path, description = "`deploy` or `version1`"), ("hash" = String, Path)), responses(
    (status = 200, description = "`{transaction_hash,transaction_accepted,transaction_processed,transaction_expired}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn transaction(
    State(network): State<CasperEventReader>,
    Path((kind, hash)): Path<(String, String)>,
) -> SidecarRestResult<TransactionAggregateResponse> {
    let name = parse_transaction_id(&kind, &hash)?;
    let [accepted, processed] = transaction_events(&network, &name).await?;
    let processed = match processed {
        Some(processed) => Some(network.with_backfill_note(processed).await?),
        None => None,
    };
    let is_expired = network.transaction_event(&name, EXPIRED).await?.is_some();
    if accepted.is_none() && processed.is_none() && !is_expired {
        return Err(SidecarRestError::NothingFound);
    }
    let transaction = TransactionAggregateResponse::from_events(
        &network.name,
        name.1,
        accepted.as_ref(),
        processed.as_ref(),
        is_expired,
    );
    Ok(Json(transaction))
}

/// Get a transaction as a node accepted it.
#[utoipa::path(get, tag = "one", path = "/transaction/accepted/{kind}/{hash}", params(("kind" = String, Path, description = "`deploy` or `version1`"), ("hash" = String, Path)), responses(
    (status = 200, description = "`{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn accepted(
    State(network): State<CasperEventReader>,
    Path((kind, hash)): Path<(String, String)>,
) -> Result<Response, SidecarRestError> {
    let found =
        retain_unpruned(network.transaction_event(&parse_transaction_id(&kind, &hash)?, ACCEPTED).await?)?
            .pop();
    let answer = found.and_then(|stored| {
        Some(stored.response_with(&network.name, AcceptedTransactionBody { transaction: stored.value()? }))
    });
    Ok(found_or_404(answer)?.into_response())
}

/// Get a transaction with its result. If its block was backfilled and it has no messages, `header.not_recovered` indicates that some
/// may be missing.
#[utoipa::path(get, tag = "one", path = "/transaction/processed/{kind}/{hash}", params(("kind" = String, Path, description = "`deploy` or `version1`"), ("hash" = String, Path)), responses(
    (status = 200, description = "`{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn processed(
    State(network): State<CasperEventReader>,
    Path((kind, hash)): Path<(String, String)>,
) -> Result<Response, SidecarRestError> {
    value_of(&network, &parse_transaction_id(&kind, &hash)?, PROCESSED).await
}

/// Get an expired transaction.
#[utoipa::path(get, tag = "one", path = "/transaction/expired/{kind}/{hash}", params(("kind" = String, Path, description = "`deploy` or `version1`"), ("hash" = String, Path)), responses(
    (status = 200, description = "`{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn expired(
    State(network): State<CasperEventReader>,
    Path((kind, hash)): Path<(String, String)>,
) -> Result<Response, SidecarRestError> {
    value_of(&network, &parse_transaction_id(&kind, &hash)?, EXPIRED).await
}

async fn value_of(
    network: &CasperEventReader,
    name: &(String, String),
    event_type: &str,
) -> Result<Response, SidecarRestError> {
    let found = retain_unpruned(network.transaction_event(name, event_type).await?)?
        .pop()
        .ok_or(SidecarRestError::NothingFound)?;
    let found = network.with_backfill_note(found).await?;
    Ok(found_or_404(found.value().map(|value| found.response_with(&network.name, value)))?.into_response())
}

/// Get a deploy with its result. Also supports clients of the 1.x API.
#[utoipa::path(get, tag = "one", path = "/deploy/{hash}", params(("hash" = String, Path)), responses(
    (status = 200, description = "`{deploy,execution_info,execution_results}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn deploy(
    State(network): State<CasperEventReader>,
    Path(hash): Path<String>,
) -> SidecarRestResult<DeployAggregateResponse> {
    let name = parse_transaction_id("deploy", &hash)?;
    let [accepted, processed] = transaction_events(&network, &name).await?;
    let is_known = accepted.is_some() || processed.is_some();
    found_or_404(
        is_known.then(|| DeployAggregateResponse::from_events(accepted.as_ref(), processed.as_ref())),
    )
}

/// List the faults of a validator or an era.
#[utoipa::path(get, tag = "one", path = "/faults/{id}", params(("id" = String, Path, description = "A validator's public key, or an era")), responses(
    (status = 200, description = "A list of `{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn faults(
    State(network): State<CasperEventReader>,
    Path(id): Path<String>,
) -> Result<Response, SidecarRestError> {
    let found = match id.parse::<u64>() {
        _ if is_hex(&id, &[66, 68]) => {
            network.events_about("validator", &id.to_ascii_lowercase(), "Fault", LIST_MAX).await?
        }
        Ok(era) => network.indexed_events(CasperIndexKind::Fault, Some(era)).await?,
        Err(_) => return Err(SidecarRestError::Path),
    };
    list_response(&network, found)
}

/// List a block's finality signatures.
#[utoipa::path(get, tag = "one", path = "/signatures/{block_hash}", params(("block_hash" = String, Path)), responses(
    (status = 200, description = "A list of `{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn signatures(
    State(network): State<CasperEventReader>,
    Path(hash): Path<String>,
) -> Result<Response, SidecarRestError> {
    if !is_hex(&hash, &[64]) {
        return Err(SidecarRestError::Path);
    }
    let hash = hash.to_ascii_lowercase();
    list_response(&network, network.events_about("block", &hash, FINALITY_SIGNATURE, LIST_MAX).await?)
}

fn list_response(
    network: &CasperEventReader,
    found: Vec<StoredNodeEvent>,
) -> Result<Response, SidecarRestError> {
    let found = retain_unpruned(found)?;
    let answers: Vec<_> = found
        .iter()
        .filter_map(|stored| Some(stored.response_with(&network.name, stored.value()?)))
        .collect();
    Ok(found_or_404((!answers.is_empty()).then_some(answers))?.into_response())
}

/// Get the effects of an era's end on the global state.
#[utoipa::path(get, tag = "one", path = "/step/{era}", params(("era" = u64, Path)), responses(
    (status = 200, description = "`{header,payload}`", body = Object),
    (status = 404, description = "Not found", body = SidecarErrorResponse),
    (status = 410, description = "Pruned because of its age", body = SidecarErrorResponse)))]
async fn step(
    State(network): State<CasperEventReader>,
    Path(era): Path<u64>,
) -> Result<Response, SidecarRestError> {
    let found = retain_unpruned(network.events_about("era", &era.to_string(), "Step", 1).await?)?.pop();
    let answer = found
        .and_then(|stored| Some(stored.response_with(&network.name, EraStepResponse::from_event(&stored)?)));
    Ok(found_or_404(answer)?.into_response())
}

/// List blocks that were backfilled because no process received their events, and what they may be missing. For these blocks,
/// messages and faults are incomplete, and expired transactions and steps are unknown.
#[utoipa::path(get, tag = "lists", path = "/backfilled", responses(
    (status = 200, description = "Height ranges, and the data that cannot be backfilled", body = BackfilledBlockRanges)))]
async fn backfilled(State(network): State<CasperEventReader>) -> SidecarRestResult<BackfilledBlockRanges> {
    Ok(Json(network.backfilled().await?))
}

/// Get the sidecar's version and network.
#[utoipa::path(get, tag = "one", path = "/status", responses(
    (status = 200, description = "`{version,network_name}`", body = Object)))]
async fn status(State(network): State<CasperEventReader>) -> Json<serde_json::Value> {
    Json(json!({ "version": env!("CARGO_PKG_VERSION"), "network_name": &*network.name }))
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_openapi_is_current() {
        bowline_conformance::assert_openapi_is_current(
            "openapi-rest.json",
            &<super::SidecarOpenApiInfo as utoipa::OpenApi>::openapi()
                .merge_from(super::routes().into_openapi()),
        );
    }
}
