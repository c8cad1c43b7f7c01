//! Stored anchoring records: the target contract, in-flight transactions and each commitment's on-chain
//! status.
//!
//! A *send* is one contract call for a set of commitments. It keeps the same sender nonce throughout its life
//! and includes every transaction signed for it, which differ only in their fees. A commitment belongs to at
//! most one non-void send.

use bowline_types::{BatchId, EvmAddress, EvmHash, StreamId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use bowline_store::CommitmentRecord;

/// The contract that anchors are sent to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AnchorTarget {
    /// The EIP-155 chain ID.
    pub chain_id: u64,
    /// The contract address, or zero for anchors reported by an external anchoring service.
    pub contract: EvmAddress,
}

/// The state of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AnchorSendState {
    /// Recorded and possibly broadcast, but not known to be mined.
    Open,
    /// Mined in a block that may still be reorged.
    Mined,
    /// Final. Its commitments are marked as anchored.
    Anchored,
    /// Permanently without effect. Its commitments are pending again or belong to another send.
    Void,
}

impl AnchorSendState {
    /// All states.
    pub const ALL: [Self; 4] = [Self::Open, Self::Mined, Self::Anchored, Self::Void];

    /// Returns the name used in the database and the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Mined => "mined",
            Self::Anchored => "anchored",
            Self::Void => "void",
        }
    }

    /// Parses a state from its name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|state| state.as_str() == name)
    }
}

/// The origin of a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnchorSendOrigin {
    /// Created by this store's anchoring process.
    Own,
    /// Discovered on chain, because a node died before recording it or the store was restored.
    Adopted,
    /// Sent and reported by an external anchoring service.
    Reported,
}

impl AnchorSendOrigin {
    /// All origins.
    pub const ALL: [Self; 3] = [Self::Own, Self::Adopted, Self::Reported];

    /// Returns the name used in the database and the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Own => "own",
            Self::Adopted => "adopted",
            Self::Reported => "reported",
        }
    }

    /// Parses an origin from its name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|origin| origin.as_str() == name)
    }
}

/// A signed transaction. It is stored before broadcast so that the same bytes can be sent again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnchorTransaction {
    /// The transaction hash.
    pub tx_hash: EvmHash,
    /// The EIP-2718 encoding.
    pub raw: Vec<u8>,
    /// `maxFeePerGas`, in wei.
    pub fee_max: u128,
    /// `maxPriorityFeePerGas`, in wei.
    pub tip: u128,
    /// When it was signed.
    pub recorded_at: Timestamp,
}

/// Where a transaction was mined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MinedTransactionInfo {
    /// The transaction hash, or `None` if the anchor is known only from the contract's state.
    pub tx_hash: Option<EvmHash>,
    /// The block's number.
    pub block_number: u64,
    /// The block hash, or `None` if the anchor is known only from the contract's state.
    pub block_hash: Option<EvmHash>,
    /// Gas used by the whole transaction.
    pub gas_used: Option<u64>,
    /// The price paid, in wei per gas.
    pub gas_price: Option<u128>,
}

/// One contract call that anchors a set of commitments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnchorSend {
    /// The send's id.
    pub send_id: Uuid,
    /// The target contract.
    pub target: AnchorTarget,
    /// Its origin.
    pub origin: AnchorSendOrigin,
    /// The sending account, or zero if this store did not send it.
    pub sender: EvmAddress,
    /// The account's nonce, or `None` if this store did not send it.
    pub nonce: Option<u64>,
    /// The call data. Empty once the send is final or void.
    pub call: Vec<u8>,
    /// Gas limit of its transactions.
    pub gas_limit: u64,
    /// The current state.
    pub state: AnchorSendState,
    /// When it was recorded.
    pub created_at: Timestamp,
    /// Where it was mined.
    pub mined: Option<MinedTransactionInfo>,
    /// When it became final or void.
    pub settled_at: Option<Timestamp>,
    /// Why it is void.
    pub reason: Option<String>,
    /// The signed transactions, oldest first. They are removed once the send is final, and lose their raw
    /// bytes once it is void.
    pub transactions: Vec<AnchorTransaction>,
    /// The commitments, in call order.
    pub batch_ids: Vec<BatchId>,
}

/// A state change of a send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AnchorSendChange {
    /// A replacement transaction with different fees was signed.
    Replaced(AnchorTransaction),
    /// It was mined.
    Mined(MinedTransactionInfo),
    /// The send's block was removed by a reorg.
    Reopened,
    /// The send is final, and its commitments receive their anchor.
    Anchored,
    /// The send will never take effect, for the given reason. Its commitments become pending again.
    Void(String),
}

/// A stream with commitments that are neither anchored nor in a send.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PendingAnchorStream {
    /// The stream.
    pub stream: StreamId,
    /// The number of pending commitments.
    pub count: u64,
    /// When the oldest of them was created.
    pub oldest: Timestamp,
}

/// A record that blocks a stream's commitments from being anchored until an operator retries the stream. It
/// is unrelated to the chain's blocks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnchorStreamBlockage {
    /// The stream.
    pub stream: StreamId,
    /// The rejected commitment.
    pub batch_id: BatchId,
    /// A stable code, such as `FORKED`.
    pub code: String,
    /// A human-readable cause.
    pub message: String,
    /// When the stream was blocked.
    pub since: Timestamp,
}

/// A list entry that pairs a commitment with its anchoring state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AnchorRow {
    /// The commitment.
    pub commitment: CommitmentRecord,
    /// The commitment's non-void send, without call data and raw transactions. `None` if the commitment is
    /// pending.
    pub send: Option<AnchorSend>,
    /// How many commitments share that send's transaction.
    pub shared_by: u64,
}

/// Selects the commitments to list with their anchors.
#[derive(Debug, Clone, Copy)]
pub struct AnchorFilter {
    /// The stream.
    pub stream: StreamId,
    /// Only commitments after this chain position are returned.
    pub after: u64,
    /// Maximum number of results.
    pub limit: usize,
}

/// A stream's last marked commitment, which is expected to be its head in the contract.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LatestAnchoredCommitment {
    /// The stream.
    pub stream: StreamId,
    /// The position of the last anchored commitment in its chain.
    pub position: u64,
    /// That commitment.
    pub batch_id: BatchId,
    /// Its state root.
    pub state_root: Hash,
}

/// A summary of the anchoring backlog.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AnchorBacklog {
    /// Commitments that are neither anchored nor in a send.
    pub pending: u64,
    /// Commitments in sends that are not final.
    pub in_flight: u64,
    /// Commitments that are final.
    pub anchored: u64,
    /// When the oldest non-final commitment was created.
    pub oldest: Option<Timestamp>,
}

/// An anchor reported by an external anchoring service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReportedAnchor {
    /// The commitment.
    pub batch_id: BatchId,
    /// The chain.
    pub chain_id: u64,
    /// The transaction.
    pub tx_hash: EvmHash,
    /// The block number, if reported.
    pub block_number: Option<u64>,
    /// The gas used, if reported.
    pub gas_used: Option<u64>,
}

/// The result of a report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AnchorReportOutcome {
    /// The anchor was recorded and the commitment marked.
    Recorded,
    /// The same anchor was already recorded.
    Known,
    /// A different transaction is already recorded.
    Conflict(Option<EvmHash>),
    /// The commitment is in one of this store's own sends.
    UnderWay,
    /// There is no such commitment.
    NoCommitment,
}

/// A commitment whose anchor mark is inconsistent with its sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AnchoredFlagMismatch {
    /// The stream and first sequence number, or `None` if the commitment does not exist.
    pub location: Option<(StreamId, u64)>,
    /// The commitment.
    pub batch_id: BatchId,
    /// True if the commitment has a mark but no anchored send. False if it has an anchored send but no mark.
    pub is_marked: bool,
}
