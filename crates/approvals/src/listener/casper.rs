//! The Casper chain over HTTP: the state of its connections, its deploys and accounts, and switches for an emergency.
//!
//! All routes but the switches only read. The switches are for operators: they last until the process ends, and the next one begins
//! with the settings.

use std::net::{IpAddr, SocketAddr};

use axum::Extension;
use axum::extract::{ConnectInfo, FromRequestParts};
use axum::http::HeaderMap;
use axum::http::request::Parts;
use bowline_http::{Access, AnswerRoom, JsonBody, Networks, NoMembers, PathParams, Principal, Work, routes};
use bowline_types::Timestamp;
use bowline_ves::Hash;
use casper_types::{AsymmetricType as _, PublicKey};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use utoipa::ToSchema;
use utoipa_axum::router::OpenApiRouter;

use super::WithoutQuery;
use super::answer::{Answer, Done, done};
use crate::caller::Caller;
use crate::casper::{CallError, Casper, ContractRecord, Switches};
use crate::desk::Desk;
use crate::refusal::Refusal;

/// Digits of the contract's greatest number, which has 256 bits.
const DIGITS_MAX: usize = 78;

/// Bytes of a deploy, about: most of one is the contract that it installs.
const DEPLOY_BYTES: usize = 1 << 20;

/// The chain, if there is one.
type Chain = Extension<Option<Casper>>;

pub(super) fn routes(chain: Option<Casper>) -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(status).into())
        .routes(routes!(deploy).into())
        .routes(routes!(account).into())
        .routes(routes!(record).into())
        .routes(routes!(record_count).into())
        .layer(Extension(WithoutQuery))
        .layer(Extension(chain))
}

/// Programs at the addresses of `neighbours` may reconnect the events, as those on this machine may.
pub(super) fn switches(chain: Option<Casper>, neighbours: Networks) -> OpenApiRouter<Desk> {
    OpenApiRouter::new()
        .routes(routes!(switch).into())
        .routes(routes!(reconnect).into())
        .layer(Extension(neighbours))
        .layer(Extension(chain))
}

fn there(chain: Option<Casper>) -> Result<Casper, Refusal> {
    chain.ok_or_else(|| Refusal::new(404, "NOT_FOUND", "no chain is set: see `approvals.casper`"))
}

/// The state of the connections to the chain.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = CasperConnection)]
struct Connection {
    /// The chain's name.
    chain: Option<String>,
    /// Whether the node registers approvals there.
    registers: bool,
    /// Whether it answers.
    available: bool,
    /// The time of its newest block.
    #[schema(value_type = Option<String>, format = "date-time")]
    newest_block_at: Option<Timestamp>,
    /// Why it does not answer.
    problem: Option<String>,
    /// What operators have switched.
    switches: Switches,
    /// Whether the sidecar's events arrive.
    sse_connected: bool,
}

/// How the node is connected to the chain.
#[utoipa::path(get, path = "/status", operation_id = "casper_connection", tag = "casper", responses(
    (status = 200, description = "The connections", body = Done<Connection>),
    (status = 404, description = "`NOT_FOUND`: the settings name no chain")))]
async fn status(caller: Caller, access: Access, Extension(chain): Chain) -> Answer<Connection> {
    let _turn = access.turn(Work::Sends, caller.tenant_id).await?;
    let chain = there(chain)?;
    let newest = chain.time().await;
    let problem = newest.as_ref().err().map(CallError::to_string);
    Ok(done(Connection {
        chain: chain.config().chain_name.clone(),
        registers: chain.config().registers(),
        available: newest.is_ok(),
        newest_block_at: newest.ok(),
        problem,
        switches: chain.switches(),
        sse_connected: chain.is_connected(),
    }))
}

/// A deploy with its result, as a node of the chain writes it.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperDeploy, value_type = Object)]
struct Deploy(Value);

/// A deploy with its result, from the chain.
#[utoipa::path(get, path = "/deploy/{hash}", operation_id = "get_casper_deploy", tag = "casper",
    params(("hash" = String, Path, description = "The deploy's hash")), responses(
    (status = 200, description = "The deploy", body = Done<Deploy>),
    (status = 404, description = "`NOT_FOUND`: the chain does not know it, or the settings name no chain"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn deploy(
    caller: Caller,
    access: Access,
    room: AnswerRoom,
    Extension(chain): Chain,
    PathParams(hash): PathParams<Hash>,
) -> Answer<Deploy> {
    let _turn = access.turn(Work::Sends, caller.tenant_id).await?;
    room.reserve(DEPLOY_BYTES).await?;
    let asked = json!({ "deploy_hash": hash.to_string() });
    Ok(done(Deploy(there(chain)?.read("info_get_deploy", asked).await?)))
}

/// An account of the chain.
#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = CasperAccount)]
struct Account {
    /// Its public key.
    #[schema(value_type = String)]
    public_key: PublicKey,
    /// Its address on the chain.
    account_hash: String,
    /// What its main purse has, in motes: a text, since it may be too large for a number.
    balance: Value,
}

/// The balance of an account, from the chain.
#[utoipa::path(get, path = "/account/{key}", operation_id = "get_casper_account", tag = "casper",
    params(("key" = String, Path, description = "The account's public key in hex")), responses(
    (status = 200, description = "The account", body = Done<Account>),
    (status = 404, description = "`NOT_FOUND`: the chain does not know it, or the settings name no chain"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn account(
    caller: Caller,
    access: Access,
    Extension(chain): Chain,
    PathParams(key): PathParams<String>,
) -> Answer<Account> {
    let _turn = access.turn(Work::Sends, caller.tenant_id).await?;
    let key = PublicKey::from_hex(&key).map_err(|error| Refusal::field("key", error.to_string()))?;
    let asked = json!({ "purse_identifier": { "main_purse_under_public_key": key } });
    let mut found = there(chain)?.read("query_balance", asked).await?;
    let balance = found.get_mut("balance").map(Value::take).unwrap_or_default();
    let account_hash = key.to_account_hash().to_formatted_string();
    Ok(done(Account { public_key: key, account_hash, balance }))
}

/// The chain with its contract.
fn with_contract(chain: Option<Casper>) -> Result<(Casper, String), Refusal> {
    let chain = there(chain)?;
    let contract = chain.contract().ok_or_else(|| {
        Refusal::new(404, "NOT_FOUND", "no contract is set: see `approvals.casper.contract`")
    })?;
    Ok((chain, contract))
}

/// The contract's own record of a registration, under the number that it gave.
#[utoipa::path(get, path = "/workflow/{number}", operation_id = "get_casper_record", tag = "casper",
    params(("number" = String, Path, description = "The number")), responses(
    (status = 200, description = "The record", body = Done<ContractRecord>),
    (status = 404, description = "`NOT_FOUND`: there is no such record, or the settings name no chain or no contract"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn record(
    caller: Caller,
    access: Access,
    Extension(chain): Chain,
    PathParams(number): PathParams<String>,
) -> Answer<ContractRecord> {
    let _turn = access.turn(Work::Sends, caller.tenant_id).await?;
    let (chain, contract) = with_contract(chain)?;
    if number.is_empty() || number.len() > DIGITS_MAX || !number.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(Refusal::field("number", "is no number that the contract gives"));
    }
    let found = chain.record(&contract, &number).await?;
    Ok(done(found.ok_or_else(|| Refusal::not_found("record of the contract"))?))
}

/// How many registrations the contract has taken.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperRecordCount)]
struct Count {
    /// The number in digits.
    count: String,
}

/// How many registrations the contract has taken.
#[utoipa::path(get, path = "/workflow-count", operation_id = "count_casper_records", tag = "casper", responses(
    (status = 200, description = "The number", body = Done<Count>),
    (status = 404, description = "`NOT_FOUND`: the settings name no chain or no contract"),
    (status = 502, description = "`CHAIN_REFUSED`"),
    (status = 503, description = "`CHAIN_UNAVAILABLE`, or the node is overloaded or draining")))]
async fn record_count(caller: Caller, access: Access, Extension(chain): Chain) -> Answer<Count> {
    let _turn = access.turn(Work::Sends, caller.tenant_id).await?;
    let (chain, contract) = with_contract(chain)?;
    Ok(done(Count { count: chain.record_count(&contract).await? }))
}

/// An operator of every organization.
struct Operator;

impl FromRequestParts<Desk> for Operator {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, desk: &Desk) -> Result<Self, Refusal> {
        Principal::from_request_parts(parts, desk).await?.require_everything()?;
        Ok(Self)
    }
}

/// An operator, or a program on this machine or at an address of the operator's list, as the runbook has it.
struct Neighbour;

/// Whether a request is of such a program. A browser names the page that asks, and a proxy the client, so neither is taken for one.
fn is_of_neighbour(peer: IpAddr, headers: &HeaderMap, neighbours: &Networks) -> bool {
    let peer = peer.to_canonical();
    let is_direct = !["origin", "sec-fetch-site", "forwarded", "x-forwarded-for", "x-real-ip", "via"]
        .iter()
        .any(|name| headers.contains_key(*name));
    is_direct && (peer.is_loopback() || neighbours.contains(peer))
}

impl FromRequestParts<Desk> for Neighbour {
    type Rejection = Refusal;

    async fn from_request_parts(parts: &mut Parts, desk: &Desk) -> Result<Self, Refusal> {
        let peer = parts.extensions.get::<ConnectInfo<SocketAddr>>();
        let neighbours = parts.extensions.get::<Networks>().cloned().unwrap_or_default();
        match peer.is_some_and(|peer| is_of_neighbour(peer.0.ip(), &parts.headers, &neighbours)) {
            true => Ok(Self),
            false => Operator::from_request_parts(parts, desk).await.map(|Operator| Self),
        }
    }
}

/// The switches to change; absent ones stay.
#[derive(Deserialize, ToSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schema(as = CasperSwitchWish)]
struct Wish {
    /// Whether the sidecar is asked before a node.
    use_sidecar: Option<bool>,
    /// Whether its events are followed.
    sse_enabled: Option<bool>,
}

/// Switch the ways to the chain, until the process ends.
#[utoipa::path(put, path = "/casper", operation_id = "switch_casper", tag = "casper", request_body = Wish, responses(
    (status = 200, description = "The switches as they are now", body = Done<Switches>),
    (status = 404, description = "`NOT_FOUND`: the settings name no chain")))]
async fn switch(
    Operator: Operator,
    Extension(chain): Chain,
    JsonBody(Wish { use_sidecar, sse_enabled }): JsonBody<Wish>,
) -> Answer<Switches> {
    Ok(done(there(chain)?.switch(use_sidecar, sse_enabled)))
}

/// A connection that is opened anew.
#[derive(Serialize, ToSchema)]
#[schema(as = CasperReconnection)]
struct Reconnection {
    /// `true`.
    reconnecting: bool,
}

/// Open the connection to the sidecar's events anew. A program on the node's own machine needs no credential.
#[utoipa::path(post, path = "/sse/reconnect", operation_id = "reconnect_casper_events", tag = "casper",
    request_body = ref("#/components/schemas/NoMembers"), responses(
    (status = 200, description = "It is under way", body = Done<Reconnection>),
    (status = 404, description = "`NOT_FOUND`: the settings name no chain"),
    (status = 409, description = "`SSE_DISABLED`: the events are switched off")))]
async fn reconnect(Neighbour: Neighbour, Extension(chain): Chain, _: NoMembers) -> Answer<Reconnection> {
    let chain = there(chain)?;
    if !chain.switches().follows() {
        return Err(Refusal::new(
            409,
            "SSE_DISABLED",
            "the event stream is switched off, and the chain is polled",
        ));
    }
    chain.reconnect();
    Ok(done(Reconnection { reconnecting: true }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_nearby_are_neighbours_and_pages_and_proxies_are_not() {
        let neighbours: Networks = serde_json::from_value(json!("172.16.0.0/12")).unwrap();
        let is_one = |peer: &str, header: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            if let Some(header) = header {
                headers.insert(header, "x".parse().unwrap());
            }
            is_of_neighbour(peer.parse().unwrap(), &headers, &neighbours)
        };
        // A container sees its own machine at the bridge's address.
        assert!(is_one("127.0.0.1", None) && is_one("172.17.0.1", None) && is_one("::ffff:172.17.0.1", None));
        assert!(!is_one("203.0.113.7", None));
        assert!(!is_one("127.0.0.1", Some("origin")) && !is_one("172.17.0.1", Some("x-forwarded-for")));
    }
}
