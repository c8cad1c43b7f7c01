//! The status of a chain on one node: mode, height, last block and stall.
//!
//! These are plain values for health pages, statistics and metrics. They never include a credential or the
//! content of a transaction.

use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::config::ChainNodeMode;

/// The state of a chain on one node.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = ContractChainStatus)]
pub struct ChainStatus {
    /// The chain's id.
    pub chain_id: String,
    /// This node's current mode; a promotion changes it.
    pub mode: ChainNodeMode,
    /// Whether the node is running in that mode and is not stalled.
    pub running: bool,
    /// Whether this process is the chain's writer. Among processes that share a store, one writes and the others follow the event log.
    pub is_leading: bool,
    /// The last block.
    pub height: u64,
    /// The highest known block; on a follower, the highest reported by its peers.
    pub target: u64,
    /// Blocks from `height` to `target`.
    pub lag: u64,
    /// The current sequencer epoch.
    pub epoch: u64,
    /// The last block that this process produced or executed.
    pub last_block: Option<LastBlockSummary>,
    /// Totals since the process started.
    pub totals: ChainTotals,
    /// Why the chain is stalled.
    pub stall: Option<ChainStall>,
    /// The configured peers.
    pub peers: Vec<PeerStatus>,
    /// Transactions that caused an execution fault on this node, oldest first. They are not in any block.
    pub set_aside: Vec<FaultedTransaction>,
}

/// A block that this process produced or executed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize, ToSchema)]
#[schema(as = LastBlock)]
pub struct LastBlockSummary {
    /// Its height.
    pub height: u64,
    /// The block's timestamp.
    #[schema(value_type = String, format = "date-time")]
    pub time: Timestamp,
    /// When this node completed the block.
    #[schema(value_type = String, format = "date-time")]
    pub completed_at: Timestamp,
    /// Number of transactions.
    pub transactions: u32,
    /// Seconds from the start of the block until it was durable and applied to the state.
    pub duration_secs: f64,
}

/// Totals since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Totals)]
pub struct ChainTotals {
    /// Number of blocks that this process produced or executed.
    pub blocks: u64,
    /// Number of transactions in those blocks.
    pub transactions: u64,
    /// Included transactions that failed.
    pub transactions_failed: u64,
    /// Total gas used.
    pub gas_used: u64,
    /// Rounds that failed to produce or import a block.
    pub rounds_failed: u64,
}

/// The type of stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StallCause {
    /// The disk or the event log's database is full.
    StoreFull,
    /// The event log can't be read or written.
    Store,
    /// The chain's state can't be read or written.
    State,
    /// Blocks can't be executed.
    Execution,
    /// A block is taking far longer than allowed.
    Slow,
    /// No peer is providing blocks.
    Peers,
    /// Operator action is required, as described in the problem.
    Stopped,
}

/// Why the chain is not advancing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Stall)]
pub struct ChainStall {
    /// The type of stall.
    pub cause: StallCause,
    /// A description of the cause, with the fix if there is one.
    pub problem: String,
    /// Seconds since it began.
    pub secs: u64,
}

/// The last observed status of a peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct PeerStatus {
    /// Its address, without user and password.
    pub url: String,
    /// Its last block, if it has responded.
    pub height: Option<u64>,
    /// The epoch of that block.
    pub epoch: Option<u64>,
    /// The reason why this peer cannot currently be followed.
    pub problem: Option<String>,
}

/// A transaction that caused an execution fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = SetAside)]
pub struct FaultedTransaction {
    /// Its id, in hex.
    pub transaction: String,
    /// The target contract.
    pub contract: Option<String>,
    /// The fault.
    pub problem: String,
    /// The block that it would have been in.
    pub height: u64,
}
