//! A chain of WASM contracts. One node orders signed transactions into blocks, and the others re-execute them
//! and must agree.
//!
//! The node builds a [`ChainSubsystem`]. Blocks are events in the event log, which is the source of truth; the
//! state, with its root and proofs, is derived from them. A bridge carries anchors and contract operations to
//! an external ledger. A transaction's bytes, hashes and results depend only on the chain. Validating and
//! metering modules is left to `bowline-wasm`. An outage of the external ledger never stops a block.

// Only the unit tests generate OpenAPI documents; the binary embeds their output.
#[cfg(not(test))]
extern crate bowline_route_macros as utoipa;

mod accounts;
mod activation;
mod archive;
mod audit;
mod block_clock;
pub mod block_log;
pub mod bridge;
mod checks;
mod config;
pub mod execution;
mod explain;
mod failover;
mod feed;
mod follower;
mod handle;
mod listeners;
mod metrics;
mod model;
mod node;
mod node_status;
mod original;
pub mod pool;
mod producer;
mod promotion;
mod rebuild;
mod receipts;
mod recheck;
mod recovery;
pub mod responses;
mod routes;
mod rpc;
mod service;
mod state;
mod subsystem;
pub mod sync;
mod tables;
mod trigger_gate;
mod unique;
mod views;
mod watchdog;

pub use accounts::{AccountsConfig, persist_archived_spending};
pub use activation::Activation;
pub use block_clock::ClockConfig;
pub use bowline_records::chain::verify_call;
pub use config::{
    ChainNodeMode, ChainRules, Config, ExecutionConfig, GenesisAccount, LocalFollower, PoolConfig,
    ReservedNamespace, SnapshotConfig, StateConfig, WasmConfig,
};
pub use handle::{
    BlockNotification, BlockSubscription, ChainHandle, ChainStall, ChainStatus, ChainTotals, CommittedBlock,
    FaultedTransaction, LastBlockSummary, PeerStatus, StallCause,
};
pub use listeners::ChainServerConfig;
pub use model::{
    Account, Address, AddressPattern, Block, BridgeOperation, BridgeOperationScope, ChainCode, ChainId,
    ContractEvent, ContractLedgerBinding, DecodeError, Failure, Header, Height, NameError, Namespace,
    Receipt, SendTokensRule, SignatureError, SignedHeader, SignedTransaction, Transaction, TransactionAction,
    TxId, UpdateAuthRule, WriteDataRule, decode_original, limits, receipts_root, transactions_root,
};
pub use node::{ChainNode, ChainNodeBuildError, ChainNodeDependencies, lease_name};
pub use original::{AccumenSettings, discover_sequencers};
pub use producer::{BlockProducer, BlockProposal};
pub use promotion::{PromotionError, PromotionOutcome};
pub use rebuild::reset_after_database_restore;
pub use recheck::{BlockRecheck, RecheckError, RecheckSummary};
pub use state::{
    BlockLogPosition, ChainStateKey, ChainStateStore, IncomingSnapshot, PendingStateChanges, ProofError,
    RECEIPT_PAGE_MAX, ReceiptPage, ReceiptPosition, ReceiptQuery, SnapshotChunkInfo, SnapshotError,
    SnapshotManifest, StateAudit, StateError, StateMetrics, StateProof, StateSettings, StateSnapshotStore,
    StateView, StateWrites, keys,
};
pub use subsystem::ChainSubsystem;
pub use tables::MIGRATIONS;
pub use unique::unique_valid_until;
