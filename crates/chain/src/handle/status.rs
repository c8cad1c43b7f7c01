//! The status of a chain on one node: mode, height, last block and stall.
//!
//! Plain values for health pages, statistics and metrics. This file refuses to name a credential or the content of a transaction.

use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use crate::config::Mode;

/// The state of a chain on one node.
#[derive(Debug, Clone, PartialEq, Serialize, ToSchema)]
#[schema(as = ContractChainStatus)]
pub struct ChainStatus {
    /// The chain's id.
    pub chain_id: String,
    /// What this node does now; a promotion changes it.
    pub mode: Mode,
    /// Whether it does so and nothing is in the way.
    pub running: bool,
    /// Whether this process writes the chain. Of several on one store one does, and the others follow the line.
    pub is_leading: bool,
    /// The last block.
    pub height: u64,
    /// The highest block that is known of: on a follower that of its peers.
    pub target: u64,
    /// Blocks from `height` to `target`.
    pub lag: u64,
    /// The number of the present sequencer's time.
    pub epoch: u64,
    /// The last block that this process made or executed.
    pub last_block: Option<LastBlock>,
    /// The sums since the process started.
    pub totals: Totals,
    /// What is in the way.
    pub stall: Option<Stall>,
    /// The other nodes that the settings name.
    pub peers: Vec<PeerStatus>,
    /// Transactions that made execution fail on this node, the last one last. They are in no block.
    pub set_aside: Vec<SetAside>,
}

/// A block that this process made or executed.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, ToSchema)]
pub struct LastBlock {
    /// Its height.
    pub height: u64,
    /// The block's own time.
    #[schema(value_type = String, format = "date-time")]
    pub time: Timestamp,
    /// When it was complete here.
    #[schema(value_type = String, format = "date-time")]
    pub completed_at: Timestamp,
    /// Its transactions.
    pub transactions: u32,
    /// Seconds from its beginning until it was durable and in the state.
    pub duration_secs: f64,
}

/// Sums since the process started.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, ToSchema)]
pub struct Totals {
    /// Blocks that this process made or executed.
    pub blocks: u64,
    /// Their transactions.
    pub transactions: u64,
    /// Those of them that failed.
    pub transactions_failed: u64,
    /// Their gas.
    pub gas_used: u64,
    /// Rounds that ended without the block that they were to make or take.
    pub rounds_failed: u64,
}

/// The kind of a stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StallCause {
    /// The disk or the database of the line has no room.
    StoreFull,
    /// The line can't be read or written.
    Store,
    /// The chain's state can't be read or written.
    State,
    /// Blocks can't be executed.
    Execution,
    /// A block takes far longer than it may.
    Slow,
    /// No peer gives blocks.
    Peers,
    /// An operator has to act: the problem says what to do.
    Stopped,
}

/// Why no block comes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct Stall {
    /// The kind.
    pub cause: StallCause,
    /// The cause in words, with the remedy where there is one.
    pub problem: String,
    /// Seconds since it began.
    pub secs: u64,
}

/// Another node of the chain, as this one saw it last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct PeerStatus {
    /// Its address, without user and password.
    pub url: String,
    /// Its last block; none if it did not answer yet.
    pub height: Option<u64>,
    /// The epoch of that block.
    pub epoch: Option<u64>,
    /// The reason why it can't be followed now.
    pub problem: Option<String>,
}

/// A transaction that made execution fail.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct SetAside {
    /// Its id, in hex.
    pub transaction: String,
    /// The contract that it is about.
    pub contract: Option<String>,
    /// The fault.
    pub problem: String,
    /// The block that it would have been in.
    pub height: u64,
}
