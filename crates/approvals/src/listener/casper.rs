//! Routes for the Casper chain: connection status, deploys, accounts, and runtime switches for emergencies.
//!
//! All routes except the switches are read-only. The switches are for operators. They last until the process
//! exits, and the next process starts from the configuration.

use std::net::{IpAddr, SocketAddr};

use axum::Extension;
use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bowline_http::{
    AccessControl, EmptyJsonBody, IpNetworkList, JsonBody, LongWorkKind, PathParams, Principal,
    ResponseBudget, routes,
};
use bowline_types::Timestamp;
use bowline_ves::Hash;
use casper_types::{AsymmetricType as _, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::NoQueryParamsMarker;
use super::response::{ApprovalApiResult, SuccessResponse, success_response};
use crate::api_error::ApprovalApiError;
use crate::caller::Caller;
use crate::casper::{ApprovalCasperClient, CasperRpcCallError, CasperSidecarSwitches, ContractRecord};
use crate::service::ApprovalService;

/// The number of decimal digits in the contract's largest number, which has 256 bits.
const DIGITS_MAX: usize = 78;

/// The estimated size of a deploy in bytes. Most of it is the contract that the deploy installs.
const DEPLOY_BYTES: usize = 1 << 20;

/// The Casper client, if a chain is configured.
type CasperClientExtension = Extension<Option<ApprovalCasperClient>>;

pub(super) fn routes(chain: Option<ApprovalCasperClient>) -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(status).into())
        .routes(routes!(deploy).into())
        .routes(routes!(account).into())
        .routes(routes!(record).into())
        .routes(routes!(record_count).into())
        .layer(Extension(NoQueryParamsMarker))
        .layer(Extension(chain))
}

/// Returns the operator routes. Programs at an address in `trusted_networks` may reconnect the event stream, as
/// programs on this host may.
pub(super) fn operator_routes(
    chain: Option<ApprovalCasperClient>,
    trusted_networks: IpNetworkList,
) -> OpenApiRouter<ApprovalService> {
    OpenApiRouter::new()
        .routes(routes!(switch).into())
        .routes(routes!(reconnect).into())
        .layer(Extension(trusted_networks))
        .layer(Extension(chain))
}

fn require_chain(chain: Option<ApprovalCasperClient>) -> Result<ApprovalCasperClient, ApprovalApiError> {
    chain.ok_or_else(|| {
        ApprovalApiError::new(404, "NOT_FOUND", "no chain is configured; see `approvals.casper`")
    })
}

/// The state of the connections to the chain.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = CasperConnection)]
struct CasperConnectionStatus {
    /// The chain's name.
    chain: Option<String>,
    /// Whether the node registers approvals there.
    registers: bool,
    /// Whether the chain is reachable.
    available: bool,
    /// The time of its newest block.
    #[schema(value_type = Option<String>, format = "date-time")]
    newest_block_at: Option<Timestamp>,
    /// Why the chain is unreachable.
    problem: Option<String>,
    /// The runtime settings.
    switches: CasperSidecarSwitches,
    /// Whether sidecar events are being received.
    sse_connected: bool,
}

/// Get the status of the node's connections to the chain.
#[utoipa::path(get, path = "/status", operation_id = "casper_connection", tag = "casper", responses(
    (status = 200, description = "The connections", body = SuccessResponse<CasperConnectionStatus>),
    (status = 404, description = "`NOT_FOUND`: no chain is configured")))]
async fn status(
    caller: Caller,
    access: AccessControl,
    Extension(chain): CasperClientExtension,
) -> ApprovalApiResult<CasperConnectionStatus> {
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, caller.tenant_id).await?;
    let chain = require_chain(chain)?;
    let newest = chain.latest_block_time().await;
    let problem = newest.as_ref().err().map(CasperRpcCallError::to_string);
    Ok(success_response(CasperConnectionStatus {
        chain: chain.config().chain_name.clone(),
        registers: chain.config().can_register(),
        available: newest.is_ok(),
        newest_block_at: newest.ok(),
        problem,
        switches: chain.switches(),
        sse_connected: chain.is_connected(),
    }))
}

/// A deploy and its result, in the Casper node's format.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperDeploy, value_type = Object)]
struct CasperDeployResponse(Value);

/// Get a deploy and its result from the chain.
#[utoipa::path(get, path = "/deploy/{hash}", operation_id = "get_casper_deploy", tag = "casper",
    params(("hash" = String, Path, description = "The deploy's hash")), responses(
    (status = 200, description = "The deploy", body = SuccessResponse<CasperDeployResponse>),
    (status = 404, description = "`NOT_FOUND`: it does not exist on the chain, or no chain is configured"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn deploy(
    caller: Caller,
    access: AccessControl,
    budget: ResponseBudget,
    Extension(chain): CasperClientExtension,
    PathParams(hash): PathParams<Hash>,
) -> ApprovalApiResult<CasperDeployResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, caller.tenant_id).await?;
    budget.reserve(DEPLOY_BYTES).await?;
    let params = json!({ "deploy_hash": hash.to_string() });
    Ok(success_response(CasperDeployResponse(require_chain(chain)?.read("info_get_deploy", params).await?)))
}

/// An account on the chain.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = CasperAccount)]
struct CasperAccountResponse {
    /// Its public key.
    #[schema(value_type = String)]
    public_key: PublicKey,
    /// Its address on the chain.
    account_hash: String,
    /// The main purse's balance in motes, as a string because it may be too large for a number.
    balance: Value,
}

/// Get an account's balance from the chain.
#[utoipa::path(get, path = "/account/{key}", operation_id = "get_casper_account", tag = "casper",
    params(("key" = String, Path, description = "The account's public key in hex")), responses(
    (status = 200, description = "The account", body = SuccessResponse<CasperAccountResponse>),
    (status = 404, description = "`NOT_FOUND`: it does not exist on the chain, or no chain is configured"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn account(
    caller: Caller,
    access: AccessControl,
    Extension(chain): CasperClientExtension,
    PathParams(key): PathParams<String>,
) -> ApprovalApiResult<CasperAccountResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, caller.tenant_id).await?;
    let key = PublicKey::from_hex(&key)
        .map_err(|error| ApprovalApiError::invalid_field("key", error.to_string()))?;
    let params = json!({ "purse_identifier": { "main_purse_under_public_key": key } });
    let mut found = require_chain(chain)?.read("query_balance", params).await?;
    let balance = found.get_mut("balance").map(Value::take).unwrap_or_default();
    let account_hash = key.to_account_hash().to_formatted_string();
    Ok(success_response(CasperAccountResponse { public_key: key, account_hash, balance }))
}

/// Returns the chain and its contract, or a 404 error if either is not configured.
fn require_contract(
    chain: Option<ApprovalCasperClient>,
) -> Result<(ApprovalCasperClient, String), ApprovalApiError> {
    let chain = require_chain(chain)?;
    let contract = chain.contract().ok_or_else(|| {
        ApprovalApiError::new(404, "NOT_FOUND", "no contract is configured; see `approvals.casper.contract`")
    })?;
    Ok((chain, contract))
}

/// Get the contract's record of a registration by its number.
#[utoipa::path(get, path = "/workflow/{number}", operation_id = "get_casper_record", tag = "casper",
    params(("number" = String, Path, description = "The number")), responses(
    (status = 200, description = "The record", body = SuccessResponse<ContractRecord>),
    (status = 404, description = "`NOT_FOUND`: the record does not exist, or no chain or contract is configured"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn record(
    caller: Caller,
    access: AccessControl,
    Extension(chain): CasperClientExtension,
    PathParams(number): PathParams<String>,
) -> ApprovalApiResult<ContractRecord> {
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, caller.tenant_id).await?;
    let (chain, contract) = require_contract(chain)?;
    if number.is_empty() || number.len() > DIGITS_MAX || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(ApprovalApiError::invalid_field("number", "is not a valid registration number"));
    }
    let found = chain.record(&contract, &number).await?;
    Ok(success_response(found.ok_or_else(|| ApprovalApiError::not_found("contract record"))?))
}

/// The number of registrations in the contract.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperRecordCount)]
struct CasperRecordCountResponse {
    /// The count as a decimal string.
    count: String,
}

/// The number of registrations in the contract.
#[utoipa::path(get, path = "/workflow-count", operation_id = "count_casper_records", tag = "casper", responses(
    (status = 200, description = "The number", body = SuccessResponse<CasperRecordCountResponse>),
    (status = 404, description = "`NOT_FOUND`: no chain or contract is configured"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn record_count(
    caller: Caller,
    access: AccessControl,
    Extension(chain): CasperClientExtension,
) -> ApprovalApiResult<CasperRecordCountResponse> {
    let _permit = access.acquire_work_permit(LongWorkKind::Sends, caller.tenant_id).await?;
    let (chain, contract) = require_contract(chain)?;
    Ok(success_response(CasperRecordCountResponse { count: chain.record_count(&contract).await? }))
}

/// Extractor that requires an operator with access to all organizations.
struct OperatorAuthorization;

impl FromRequestParts<ApprovalService> for OperatorAuthorization {
    type Rejection = ApprovalApiError;

    async fn from_request_parts(
        parts: &mut Parts,
        service: &ApprovalService,
    ) -> Result<Self, ApprovalApiError> {
        Principal::from_request_parts(parts, service).await?.require_global_admin()?;
        Ok(Self)
    }
}

/// Extractor that requires an operator, or a program on this host or at an address on the operator's
/// allowlist, as the runbook describes.
struct TrustedPeer;

/// Whether a request comes directly from this host or from an address in `trusted_networks`. Browsers and proxies
/// add headers that identify the calling page or the client, and a request with such a header is not trusted.
fn is_trusted_peer(peer: IpAddr, headers: &HeaderMap, trusted_networks: &IpNetworkList) -> bool {
    let peer = peer.to_canonical();
    let is_direct = !["origin", "sec-fetch-site", "forwarded", "x-forwarded-for", "x-real-ip", "via"]
        .iter()
        .any(|name| headers.contains_key(*name));
    is_direct && (peer.is_loopback() || trusted_networks.contains(peer))
}

impl FromRequestParts<ApprovalService> for TrustedPeer {
    type Rejection = ApprovalApiError;

    async fn from_request_parts(
        parts: &mut Parts,
        service: &ApprovalService,
    ) -> Result<Self, ApprovalApiError> {
        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
        let trusted_networks = parts.extensions.get::<IpNetworkList>().cloned().unwrap_or_default();
        match peer.is_some_and(|peer| is_trusted_peer(peer.0.ip(), &parts.headers, &trusted_networks)) {
            true => Ok(Self),
            false => OperatorAuthorization::from_request_parts(parts, service)
                .await
                .map(|OperatorAuthorization| Self),
        }
    }
}

/// The settings to change; omitted settings are unchanged.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = CasperSwitchWish)]
struct CasperSwitchRequest {
    /// Whether to query the sidecar before a node.
    use_sidecar: Option<bool>,
    /// Whether to subscribe to the sidecar's events.
    sse_enabled: Option<bool>,
}

/// Change how the node connects to the chain. Changes last until the process exits.
#[utoipa::path(put, path = "/casper", operation_id = "switch_casper", tag = "casper", request_body = CasperSwitchRequest, responses(
    (status = 200, description = "The updated settings", body = SuccessResponse<CasperSidecarSwitches>),
    (status = 404, description = "`NOT_FOUND`: no chain is configured")))]
async fn switch(
    OperatorAuthorization: OperatorAuthorization,
    Extension(chain): CasperClientExtension,
    JsonBody(CasperSwitchRequest { use_sidecar, sse_enabled }): JsonBody<CasperSwitchRequest>,
) -> ApprovalApiResult<CasperSidecarSwitches> {
    Ok(success_response(require_chain(chain)?.set_switches(use_sidecar, sse_enabled)))
}

/// The result of a reconnect request.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperReconnection)]
struct CasperReconnectResponse {
    /// Always `true`.
    reconnecting: bool,
}

/// Reconnect to the sidecar's event stream. Requests from the node's own host need no credential.
#[utoipa::path(post, path = "/sse/reconnect", operation_id = "reconnect_casper_events", tag = "casper",
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "The reconnect has started", body = SuccessResponse<CasperReconnectResponse>),
    (status = 404, description = "`NOT_FOUND`: no chain is configured"),
    (status = 409, description = "`SSE_DISABLED`: the event stream is disabled")))]
async fn reconnect(
    TrustedPeer: TrustedPeer,
    Extension(chain): CasperClientExtension,
    _: EmptyJsonBody,
) -> ApprovalApiResult<CasperReconnectResponse> {
    let chain = require_chain(chain)?;
    if !chain.switches().subscribes_to_events() {
        return Err(ApprovalApiError::new(
            409,
            "SSE_DISABLED",
            "the event stream is disabled, so the chain is polled",
        ));
    }
    chain.reconnect();
    Ok(success_response(CasperReconnectResponse { reconnecting: true }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_direct_local_or_allowlisted_requests_are_trusted() {
        let trusted_networks: IpNetworkList = serde_json::from_value(json!("172.16.0.0/12")).unwrap();
        let is_one = |peer: &str, header: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert(header, "x".parse().unwrap());
            }
            is_trusted_peer(peer.parse().unwrap(), &headers, &trusted_networks)
        };
        // A container sees its host at the address of the bridge.
        assert!(is_one("127.0.0.1", None) && is_one("172.17.0.1", None) && is_one("::ffff:172.17.0.1", None));
        assert!(!is_one("203.0.113.7", None));
        assert!(!is_one("127.0.0.1", Some("origin")) && !is_one("172.17.0.1", Some("x-forwarded-for")));
    }
}
