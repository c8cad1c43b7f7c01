//! Re-executes an existing block and compares the outcome with its header.
//!
//! Followers verify blocks this way, and a lost state is rebuilt this way. A mismatch reports both values
//! and, if the other node's receipts are known, the first transaction that differs. This file writes nothing.

use std::fmt;
use std::sync::Arc;

use bowline_runtime::OpaqueArc;
use bowline_ves::Hash;

use crate::config::ChainRules;
use crate::execution::{BlockContext, BlockExecutionMode, ChainExecutor, ExecutionFault};
use crate::model::{Block, ChainId, Height, Receipt, SignedTransaction, TxId, receipts_root};
use crate::state::{ChainStateStore, PendingStateChanges, StateError};

/// The outcome of a block's transactions, not yet written.
#[derive(Debug)]
pub struct BlockOutcome {
    /// One receipt for each transaction, in order.
    pub receipts: Arc<[Receipt]>,
    /// The uncommitted state changes.
    pub pending: Arc<PendingStateChanges>,
}

/// A block whose result on this node differs from its header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BlockDivergence {
    /// The block's height.
    pub height: Height,
    /// A description of the value that differs.
    pub subject: &'static str,
    /// The header's value.
    pub expected: String,
    /// The value computed on this node.
    pub found: String,
    /// The first transaction with a different outcome; `None` if all receipts are equal or the other node's
    /// receipts are unknown.
    pub transaction: Option<TransactionDifference>,
}

/// A transaction whose outcome differs on this node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransactionDifference {
    /// Its position in the block.
    pub index: usize,
    /// Its ID.
    pub id: TxId,
    /// The outcome that the block commits to.
    pub expected: String,
    /// The outcome on this node.
    pub found: String,
}

/// An error from re-executing a block.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    /// The result differs from the header.
    #[error("{divergence}")]
    Diverged {
        /// The difference.
        divergence: Box<BlockDivergence>,
        /// The receipts computed on this node; empty if a transaction was invalid in the block.
        receipts: Vec<Receipt>,
    },
    /// This node can't execute it now.
    #[error(transparent)]
    Fault(#[from] ExecutionFault),
}

impl From<StateError> for ReplayError {
    fn from(error: StateError) -> Self {
        Self::Fault(error.into())
    }
}

/// The state, executor and rules with which blocks are re-executed.
#[derive(Clone)]
pub(crate) struct BlockReplayer {
    pub(crate) state: ChainStateStore,
    pub(crate) executor: OpaqueArc<ChainExecutor>,
    pub(crate) chain: ChainId,
    pub(crate) rules: ChainRules,
}

impl BlockReplayer {
    /// Executes the block that follows the current state. Blocks the calling thread.
    pub(crate) fn run(&self, block: &Block) -> Result<BlockOutcome, ReplayError> {
        let header = &block.header.header;
        let schedule = crate::activation::rules(header.schedule, header.height)?;
        let context = BlockContext {
            chain: self.chain.clone(),
            height: header.height,
            time_ns: header.time_ns,
            sequencer: header.sequencer,
            schedule,
            unsigned: self.rules.unsigned,
        };
        let transactions: Vec<Arc<SignedTransaction>> =
            block.transactions.iter().cloned().map(Arc::new).collect();
        let view = self.state.view();
        let executed = match self.executor.execute(&view, &context, &transactions, BlockExecutionMode::Replay)
        {
            Ok(executed) => executed,
            Err(ExecutionFault::Invalid { index, failure }) => {
                let id = transactions.get(index).map_or(TxId(Hash::ZERO), |one| one.id());
                return Err(invalid_transaction_error(header.height, index, id, failure.to_string()));
            }
            Err(fault) => return Err(fault.into()),
        };
        let pending = self.state.root_after(&view, &executed.writes)?;
        let compared = [
            (
                "the receipts root",
                header.receipts_root.to_string(),
                receipts_root(&executed.receipts).to_string(),
            ),
            ("the gas used", header.gas_used.to_string(), executed.gas_used.to_string()),
            ("the state root", header.state_root.to_string(), pending.root().to_string()),
        ];
        for (subject, expected, found) in compared {
            if expected != found {
                let divergence =
                    BlockDivergence { height: header.height, subject, expected, found, transaction: None };
                return Err(ReplayError::Diverged {
                    divergence: Box::new(divergence),
                    receipts: executed.receipts,
                });
            }
        }
        Ok(BlockOutcome { receipts: executed.receipts.into(), pending: Arc::new(pending) })
    }
}

impl BlockDivergence {
    /// Records the first transaction whose receipt differs from the one that the block commits to.
    pub(crate) fn record_first_difference(&mut self, expected: &[Receipt], found: &[Receipt]) {
        let mut pairs = expected.iter().zip(found).enumerate();
        let first = pairs.find(|(_, (expected, found))| expected.hash() != found.hash());
        if let Some((index, (expected, found))) = first {
            let id = expected.id;
            let expected = summarize_receipt(expected);
            let found = summarize_receipt(found);
            self.transaction = Some(TransactionDifference { index, id, expected, found });
        }
    }
}

impl fmt::Display for BlockDivergence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { height, subject, expected, found, transaction } = self;
        write!(
            f,
            "block {height} diverges on this node: {subject} is {found}, but the header has {expected}"
        )?;
        match transaction {
            Some(TransactionDifference { index, id, expected, found }) => {
                write!(
                    f,
                    "; the first difference is transaction {index} ({id}): {found} here, {expected} in the block"
                )
            }
            None => Ok(()),
        }
    }
}

/// The divergence for a transaction that this node considers invalid in its block.
fn invalid_transaction_error(height: Height, index: usize, id: TxId, failure: String) -> ReplayError {
    let expected = "included".to_owned();
    let transaction = TransactionDifference { index, id, expected, found: failure.clone() };
    let divergence = BlockDivergence {
        height,
        subject: "a transaction",
        expected: "it in the block".to_owned(),
        found: format!("refused ({failure})"),
        transaction: Some(transaction),
    };
    ReplayError::Diverged { divergence: Box::new(divergence), receipts: Vec::new() }
}

/// A short summary of a receipt.
fn summarize_receipt(receipt: &Receipt) -> String {
    let outcome = match &receipt.outcome {
        Ok(returned) => format!("returned {} bytes", returned.len()),
        Err(failure) => format!("failed ({})", failure.code),
    };
    let events = receipt.events.len();
    let operations = receipt.operations.len();
    format!(
        "{outcome}, {} gas, {events} events, {operations} operations, receipt {}",
        receipt.gas_used,
        receipt.hash()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receipt(id: u8, gas_used: u64) -> Receipt {
        Receipt {
            id: TxId(Hash::new([id; 32])),
            index: 0,
            gas_used,
            fee: 0,
            outcome: Ok(Vec::new()),
            events: Vec::new(),
            operations: Vec::new(),
        }
    }

    #[test]
    fn divergence_reports_the_first_differing_receipt() {
        let mut divergence = BlockDivergence {
            height: 9,
            subject: "the root of the receipts",
            expected: "aa".to_owned(),
            found: "bb".to_owned(),
            transaction: None,
        };
        divergence.record_first_difference(&[receipt(1, 5)], &[receipt(1, 5)]);
        assert_eq!(divergence.transaction, None);
        let theirs = [receipt(1, 5), receipt(2, 6), receipt(3, 7)];
        let ours = [receipt(1, 5), receipt(2, 60), receipt(3, 70)];
        divergence.record_first_difference(&theirs, &ours);
        let text = divergence.to_string();
        let id = "02".repeat(32);
        for part in ["block 9", "is bb", "has aa", &format!("transaction 1 ({id})"), "60 gas", "6 gas"] {
            assert!(text.contains(part), "{part}: {text}");
        }
    }
}
