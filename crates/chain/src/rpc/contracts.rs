//! The methods that read the state: contracts with their versions, accounts, and proofs of single entries.
//!
//! A proof comes with the signed header of its state root, so a client that trusts the sequencer's key can
//! check it offline. This file calls no contract.

use bowline_runtime::compute;
use serde::Deserialize;

use super::errors::ChainRpcError;
use super::params::{contract_not_found, hex_bytes, storage_key, validate_limit};
use crate::execution::{self, ContractRecord};
use crate::model::{Account, Address};
use crate::responses::{
    ContractListItem, ContractVersionItem, GetAccountResponse, GetProofResponse, ListContractsResponse,
    ListVersionsResponse,
};
use crate::service::Chain;
use crate::state::keys;

/// Maximum number of contracts per response.
const CONTRACTS_MAX: usize = 1_000;

/// A state entry: a contract storage entry, a contract record, an account, or any state key.
#[derive(Debug, Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct GetProofParams {
    contract: Option<String>,
    /// A contract storage key, as a string.
    key: Option<String>,
    /// A contract storage key in hex.
    key_hex: Option<String>,
    account: Option<Account>,
    /// A global state key in hex.
    state_key: Option<String>,
}

pub(super) async fn proof(chain: &Chain, request: GetProofParams) -> Result<GetProofResponse, ChainRpcError> {
    let contract = request.contract.map(|contract| contract.parse::<Address>()).transpose()?;
    let storage_key = storage_key(request.key, request.key_hex.as_deref())?;
    let key = match (contract, storage_key, request.account, request.state_key) {
        (Some(contract), Some(key), None, None) => keys::storage(&contract, &key),
        (Some(contract), None, None, None) => keys::contract(&contract),
        (None, None, Some(account), None) => keys::account(&account),
        (None, None, None, Some(key)) => hex_bytes(&key, "stateKey")?,
        _ => {
            let problem = "specify a contract (optionally with a storage key), an account, or a stateKey";
            return Err(ChainRpcError::invalid_params(problem));
        }
    };
    let view = chain.handle.state().view();
    let header = view.header().ok_or_else(|| ChainRpcError::not_found("the chain has no block yet"))?;
    let proof = compute(move || view.prove(&key)).await??;
    Ok(GetProofResponse { height: header.header.height, header, proof })
}

/// A page of contracts after an address, in address order.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ListContractsParams {
    /// The `next` value from the previous page.
    cursor: Option<String>,
    limit: Option<usize>,
}

pub(super) async fn list(
    chain: &Chain,
    request: ListContractsParams,
) -> Result<ListContractsResponse, ChainRpcError> {
    let limit = validate_limit(request.limit, CONTRACTS_MAX)?;
    let after = request.cursor.map(|after| after.parse::<Address>()).transpose()?;
    let view = chain.handle.state().view();
    let found = compute(move || execution::contracts(&view, after.as_ref(), limit)).await??;
    let next = if found.len() == limit { found.last().map(|(address, _)| address.to_string()) } else { None };
    let contract = |(address, record): &(Address, ContractRecord)| ContractListItem {
        addr: address.to_string(),
        owner: record.owner,
        active_version: record.active,
        versions: record.versions.len(),
        paused: record.paused,
        wasm_hash: record.code().map(|code| code.to_string()),
    };
    Ok(ListContractsResponse { contracts: found.iter().map(contract).collect(), next })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ContractAddressParams {
    #[serde(alias = "contract")]
    addr: String,
}

pub(super) fn versions(
    chain: &Chain,
    ContractAddressParams { addr }: ContractAddressParams,
) -> Result<ListVersionsResponse, ChainRpcError> {
    let address: Address = addr.parse()?;
    let record = execution::contract(&chain.handle.state().view(), &address)?;
    let record = record.ok_or_else(|| contract_not_found(&address))?;
    let version = |(number, version): (u32, &execution::ContractVersionRecord)| ContractVersionItem {
        version: number,
        wasm_hash: version.code.to_string(),
        height: version.height,
        active: number == record.active,
    };
    Ok(ListVersionsResponse {
        addr: address.to_string(),
        owner: record.owner,
        paused: record.paused,
        versions: (1..).zip(&record.versions).map(version).collect(),
    })
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct GetAccountParams {
    #[serde(alias = "address")]
    account: Account,
}

pub(super) fn account(
    chain: &Chain,
    GetAccountParams { account }: GetAccountParams,
) -> Result<GetAccountResponse, ChainRpcError> {
    let state = execution::account(&chain.handle.state().view(), &account)?;
    let next_nonce = chain.handle.pool().next_nonce(&account, state.nonce);
    Ok(GetAccountResponse { account, balance: state.balance, nonce: state.nonce, next_nonce })
}
