//! The response bodies of the chain's routes and JSON-RPC methods, for clients to deserialize.
//!
//! A member that is added within a storage level needs a serde default.

use serde::{Deserialize, Serialize};

pub use crate::accounts::{DeploymentChange, DeploymentSimulation};
use crate::config::ChainNodeMode;
pub use crate::explain::{TransactionLifecycle, TransactionStage};
pub use crate::feed::ChainStreamMessage;
use crate::model::{Account, Address, Height, SignedHeader, TxId};
pub use crate::node_status::ChainStatusOverview;
pub use crate::routes::accounts::{ContractDeployment, OrganizationAccount};
pub use crate::routes::operators::{
    BridgeDeadLetterPage, BridgeDeadLetterResponse, BridgeRetryResponse, ChainSnapshotResponse,
};
pub use crate::routes::reads::BlockHeaderPage;
use crate::state::StateProof;
pub use crate::views::{
    BridgeOperationResponse, ChainHeaderResponse, ChainReceiptResponse, ChainTransactionResponse,
    ContractEventResponse,
};

/// The result of `accumen.status`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetStatusResponse {
    /// The chain ID.
    pub chain_id: String,
    /// The last block.
    pub height: Height,
    /// When a header was last seen anchored on the external ledger.
    pub last_anchor_time: Option<String>,
    /// The block interval, such as `5s`.
    pub block_time: String,
    /// Whether the node produces or follows blocks.
    pub running: bool,
    pub(crate) txs_processed: u64,
    /// The node's uptime, such as `24h30m15s`.
    pub uptime: String,
    /// The node's role.
    pub mode: ChainNodeMode,
    pub(crate) epoch: u64,
    /// The account of this node's key.
    pub account: String,
    /// The maximum gas limit of a transaction.
    pub gas_limit: u64,
    /// The minimum gas price.
    pub price_min: u64,
    /// Whether unsigned transactions are accepted.
    pub unsigned: bool,
    /// The last block whose receipts are final.
    #[serde(default)]
    pub final_height: Height,
    /// The version of the execution rules of the last block.
    pub rules_version: Option<u32>,
}

/// The result of `accumen.submitTx`, and part of the result of every other method that sends a transaction.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SubmitTransactionResponse {
    /// The transaction ID.
    pub tx_hash: TxId,
}

/// The result of `accumen.query`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContractQueryResponse {
    /// The stored or returned bytes in hex.
    pub value: Option<String>,
    pub(crate) exists: bool,
    #[serde(rename = "type")]
    pub(crate) kind: String,
    /// The events that the function emitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub events: Option<Vec<ContractEventResponse>>,
    /// Gas used; absent for a storage read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gas_used: Option<u64>,
}

/// The result of `accumen.getTx`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetTransactionResponse {
    pub(crate) tx_hash: String,
    /// The encoded transaction in hex.
    pub data: String,
    /// `pending` or `included`.
    pub status: String,
    /// Whether its block is final.
    #[serde(rename = "final")]
    pub is_final: Option<bool>,
    /// Its block.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub height: Option<Height>,
    /// Its position in the block.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u32>,
    /// The decoded transaction.
    pub transaction: ChainTransactionResponse,
}

/// The result of `accumen.getTxReceipt`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetReceiptResponse {
    #[serde(flatten)]
    pub(crate) receipt: ChainReceiptResponse,
    /// IDs of the resulting transactions on the external ledger.
    #[serde(default)]
    pub l0_tx_ids: Vec<String>,
}

/// The result of `accumen.getBlock`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetBlockResponse {
    /// The block header.
    #[serde(flatten)]
    pub header: ChainHeaderResponse,
    /// One page of its transactions.
    pub transactions: Vec<ChainTransactionResponse>,
    /// The `cursor` of the next page; null on the last page.
    pub next: Option<usize>,
}

/// The result of `accumen.getLogs`.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetLogsResponse<L = ContractLogEntry> {
    /// The matching events.
    pub logs: Vec<L>,
    /// The `cursor` of the next page; null on the last page.
    pub next: Option<String>,
}

/// A contract event with its position.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContractLogEntry {
    /// Its block.
    pub height: Height,
    /// Its transaction.
    pub tx_hash: String,
    pub(crate) tx_index: u32,
    /// Its position among the transaction's events.
    pub log_index: usize,
    /// The event.
    #[serde(flatten)]
    pub event: ContractEventResponse,
}

/// The result of `accumen.getProof`.
#[derive(Debug, Serialize, Deserialize)]
pub struct GetProofResponse {
    pub(crate) height: Height,
    /// The signed header, in hex.
    pub header: SignedHeader,
    /// The entry and its Merkle path.
    pub proof: StateProof,
}

/// The result of `accumen.listContracts`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListContractsResponse {
    /// One page, in address order.
    pub contracts: Vec<ContractListItem>,
    /// The `cursor` of the next page; null on the last page.
    pub next: Option<String>,
}

/// A contract in a list.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContractListItem {
    /// Its address.
    pub addr: String,
    /// The owning account.
    pub owner: Account,
    /// The number of the version that handles calls, starting at 1.
    pub active_version: u32,
    pub(crate) versions: usize,
    /// Whether calls are rejected.
    pub paused: bool,
    /// SHA-256 of the active version's code.
    pub wasm_hash: Option<String>,
}

/// The result of `accumen.listVersions`.
#[derive(Debug, Serialize, Deserialize)]
pub struct ListVersionsResponse {
    pub(crate) addr: String,
    /// The owning account.
    pub owner: Account,
    /// Whether calls are rejected.
    pub paused: bool,
    /// All versions, oldest first.
    pub versions: Vec<ContractVersionItem>,
}

/// A version of a contract.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ContractVersionItem {
    /// Its number, starting at 1.
    pub version: u32,
    /// SHA-256 of its code.
    pub wasm_hash: String,
    /// The height of the block that added it.
    pub height: Height,
    /// Whether it receives calls.
    pub active: bool,
}

/// The result of `accumen.getAccount`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct GetAccountResponse {
    /// The account.
    pub account: Account,
    /// The balance, in the fee token's smallest unit.
    pub balance: u64,
    /// The number of its transactions in blocks.
    pub nonce: u64,
    /// The nonce for its next transaction, after those in the pool.
    pub next_nonce: u64,
}

/// The result of `accumen.simulate`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SimulateResponse {
    /// Gas used.
    pub gas_used: u64,
    /// The events that it would emit.
    pub events: Vec<ContractEventResponse>,
    /// The cost of its operations on the external ledger, in whole credits.
    pub l0_credits: u64,
    /// The cost of these credits in ACME, which depends on a price that only the external ledger knows.
    pub acme: Option<String>,
    #[serde(rename = "estimatedDNBytes")]
    pub(crate) estimated_dn_bytes: u64,
    pub(crate) success: bool,
    /// The return value in hex.
    #[serde(rename = "return", skip_serializing_if = "Option::is_none")]
    pub returned: Option<String>,
    /// Why it would fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) code: Option<i32>,
    /// The call tree.
    #[serde(default)]
    pub calls: Vec<SimulatedCall>,
    /// The contracts' log lines.
    #[serde(default)]
    pub logs: Vec<SimulatedLog>,
    /// Whether calls or log lines were omitted.
    #[serde(default)]
    pub trace_truncated: bool,
}

/// A node of the call tree. Bytes are in hex.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SimulatedCall {
    /// The called contract.
    pub contract: Address,
    /// The called function.
    pub entry: String,
    /// Its input.
    pub input: String,
    /// Gas used.
    pub gas_used: u64,
    pub(crate) success: bool,
    /// Its result.
    #[serde(flatten)]
    pub outcome: SimulatedCallOutcome,
    /// The calls that it made.
    pub calls: Vec<SimulatedCall>,
}

/// The result of a simulated call.
#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
pub enum SimulatedCallOutcome {
    /// The call succeeded.
    Returned {
        /// The return value in hex.
        r#return: String,
    },
    /// The call failed.
    Failed {
        /// The error message.
        error: String,
        /// The JSON-RPC error code.
        code: i32,
        /// The WASM stack frames.
        backtrace: Vec<String>,
    },
}

/// A log line of a simulation.
#[derive(Debug, Serialize, Deserialize)]
pub struct SimulatedLog {
    /// The contract that wrote it.
    pub contract: Address,
    /// `debug`, `info`, `warn` or `error`.
    pub level: String,
    /// The message.
    pub text: String,
}
