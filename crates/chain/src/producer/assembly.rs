//! Produces a block: selects the ready transactions, executes them, and signs a header over the result.
//! Transactions that arrive during a long execution are appended to the block, so that they need not wait a
//! whole block time.
//!
//! This file writes neither the event log nor the state, so a discarded block leaves no trace. A transaction
//! that causes an executor fault is identified, reported and excluded, and the others proceed.

use std::collections::HashSet;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::block_log::{BlockOutcome, ChainLogTip, LedgerError};
use crate::execution::{BlockContext, BlockExecutionMode, ExecutedBlock, ExecutionFault};
use crate::handle::{FaultedTransaction, SharedChainState};
use crate::model::{
    Block, ChainCode, Header, SignedHeader, SignedTransaction, TxId, receipts_root, transactions_root,
};
use crate::state::{StateError, StateView};

/// Maximum total size of a block's transactions, so that the block reaches the disk and the followers within
/// one block time. A block can always hold at least one transaction.
const BLOCK_BYTES_MAX: usize = 8 << 20;

/// Maximum number of transactions that one round sets aside for causing faults. Beyond that, the fault is
/// attributed to the node.
const FAULTING_TRANSACTIONS_MAX: usize = 8;

/// If execution has taken this long, the pool is polled a second time. Polling itself takes a few
/// milliseconds.
const TOP_UP_AFTER: Duration = Duration::from_millis(10);

/// A block that is executed and signed, and not yet written.
#[derive(Debug)]
pub struct BlockProposal {
    /// The last block in the event log, which this one follows.
    pub parent_tip: ChainLogTip,
    /// The block.
    pub block: Arc<Block>,
    /// The outcome of its transactions.
    pub outcome: BlockOutcome,
}

/// The outcome of a round's first step.
#[derive(Debug, Default)]
pub(super) struct BlockAssemblyOutcome {
    /// `None` if no block was needed.
    pub(super) proposal: Option<BlockProposal>,
    /// Transactions that were ready but are not in the block.
    pub(super) skipped: Vec<(TxId, ChainCode)>,
}

/// Produces the next block, with at most `count_max` transactions. An empty block is produced only if
/// `is_due`. Blocks the calling thread.
pub(super) fn assemble_block(
    shared: &SharedChainState,
    after: ChainLogTip,
    count_max: usize,
    is_due: bool,
) -> Result<BlockAssemblyOutcome, LedgerError> {
    let view = shared.state().view();
    let Some(last) = view.header() else { return Ok(BlockAssemblyOutcome::default()) };
    if last.header.hash() != after.hash {
        return Err(StateError::OutOfOrder { found: after.height + 1, at: last.header.height }.into());
    }
    let mut context = shared.next_block_context(&view)?;
    let is_clock_accepted = shared.block_clock.set_accepted(false);
    let (count_max, is_due) = if is_clock_accepted { (0, true) } else { (count_max, is_due) };
    let mut ready = shared.ready_transactions(count_max)?;
    ready.truncate(count_fitting(&ready));
    if ready.is_empty() && !is_due {
        return Ok(BlockAssemblyOutcome::default());
    }
    context.time_ns = match is_clock_accepted {
        true => shared.block_clock.next_block_time_from_host(
            &last.header,
            shared.clock.now(),
            context.schedule.version,
        ),
        false => shared.block_clock.next_block_time(&last.header, shared.clock.now()),
    };
    let (executed, mut skipped) = execute(shared, &view, &context, &mut ready, count_max)?;
    let mut left_out = executed.skipped.iter().peekable();
    let mut transactions: Vec<SignedTransaction> = Vec::with_capacity(executed.receipts.len());
    for (index, transaction) in ready.iter().enumerate() {
        match left_out.next_if(|(skipped, _)| *skipped == index) {
            Some((_, code)) => {
                if matches!(code, ChainCode::Internal | ChainCode::TransactionFailed) {
                    let problem = match code {
                        ChainCode::TransactionFailed => format!(
                            "its execution took longer than {} ms, the limit of this node (chain.execution.timeout_ms)",
                            shared.config.execution.timeout_ms
                        ),
                        _ => "this node can't execute it; the log has the cause".to_owned(),
                    };
                    set_aside(shared, &context, transaction, problem);
                }
                skipped.push((transaction.id(), *code));
            }
            None => transactions.push(SignedTransaction::clone(transaction)),
        }
    }
    if transactions.is_empty() && !is_due {
        return Ok(BlockAssemblyOutcome { proposal: None, skipped });
    }
    let (pending, (transactions_root, receipts_root)) = rayon::join(
        || shared.state().root_after(&view, &executed.writes),
        || (transactions_root(&transactions), receipts_root(&executed.receipts)),
    );
    let pending = pending?;
    let header = Header {
        chain: context.chain.clone(),
        height: context.height,
        previous: last.header.hash(),
        transactions_root,
        receipts_root,
        state_root: pending.root(),
        schedule: context.schedule.version,
        time_ns: context.time_ns,
        epoch: shared.epoch(),
        sequencer: context.sequencer,
        // The limit on a block's transactions is far below `u32::MAX`.
        transactions: u32::try_from(transactions.len()).unwrap_or(u32::MAX),
        gas_used: executed.gas_used,
    };
    let block = Block { header: SignedHeader::sign(header, &shared.key), transactions };
    let outcome = BlockOutcome { receipts: executed.receipts.into(), pending: Arc::new(pending) };
    Ok(BlockAssemblyOutcome {
        proposal: Some(BlockProposal { parent_tip: after, block: Arc::new(block), outcome }),
        skipped,
    })
}

/// How many of the transactions fit in a block.
fn count_fitting(ready: &[Arc<SignedTransaction>]) -> usize {
    let mut bytes = 0;
    let fits = |transaction: &&Arc<SignedTransaction>| {
        bytes += transaction.encode().len();
        bytes <= BLOCK_BYTES_MAX
    };
    ready.iter().take_while(fits).count().max(1).min(ready.len())
}

/// Appends the transactions of `now_ready` that are not in the block yet, as long as they fit.
fn append_new(
    block: &mut Vec<Arc<SignedTransaction>>,
    now_ready: Vec<Arc<SignedTransaction>>,
    count_max: usize,
) {
    let known: HashSet<TxId> = block.iter().map(|transaction| transaction.id()).collect();
    let capacity = count_max.saturating_sub(block.len());
    block.extend(
        now_ready.into_iter().filter(|transaction| !known.contains(&transaction.id())).take(capacity),
    );
    block.truncate(count_fitting(block));
}

/// Executes the ready transactions and those that become ready meanwhile, setting aside any that cause a
/// fault.
fn execute(
    shared: &SharedChainState,
    view: &StateView,
    context: &BlockContext,
    ready: &mut Vec<Arc<SignedTransaction>>,
    count_max: usize,
) -> Result<(ExecutedBlock, Vec<(TxId, ChainCode)>), LedgerError> {
    let began = Instant::now();
    let top_up = |block: &mut Vec<Arc<SignedTransaction>>| {
        if block.len() < count_max && began.elapsed() >= TOP_UP_AFTER {
            // A state fault is ignored here, because the next round reports it.
            append_new(block, shared.ready_transactions(count_max).unwrap_or_default(), count_max);
        }
    };
    let run = |transactions: &[Arc<SignedTransaction>]| {
        catch_engine_panic(|| {
            shared.executor.execute(view, context, transactions, BlockExecutionMode::Produce)
        })
    };
    let mut result = catch_engine_panic(|| shared.executor.execute_with_top_up(view, context, ready, top_up));
    let mut broken = Vec::new();
    loop {
        let fault = match result {
            Ok(executed) => return Ok((executed, broken)),
            // These faults are not caused by a transaction.
            Err(fault @ (ExecutionFault::State(_) | ExecutionFault::Threads(_))) => return Err(fault.into()),
            Err(fault) if ready.is_empty() || broken.len() == FAULTING_TRANSACTIONS_MAX => {
                return Err(fault.into());
            }
            Err(fault) => fault,
        };
        let index = find_first_faulting(ready.len(), |count| run(&ready[..count]).is_ok());
        let transaction = ready.remove(index);
        tracing::error!(
            component = "execution",
            transaction = %transaction.id(),
            contract = transaction.action().contract().map(ToString::to_string),
            %fault,
            "A transaction caused an execution fault and was set aside"
        );
        broken.push((transaction.id(), ChainCode::Internal));
        set_aside(shared, context, &transaction, fault.to_string());
        result = run(ready);
    }
}

/// Runs an execution, converting a panic into an engine fault.
fn catch_engine_panic(
    work: impl FnOnce() -> Result<ExecutedBlock, ExecutionFault>,
) -> Result<ExecutedBlock, ExecutionFault> {
    catch_unwind(AssertUnwindSafe(work))
        .unwrap_or_else(|panic| Err(ExecutionFault::Engine(panic_message(&*panic))))
}

/// Finds by bisection the first of `count` transactions that causes a fault. Given `n`, the predicate
/// returns whether the first `n` transactions execute without one.
fn find_first_faulting(count: usize, succeeds: impl Fn(usize) -> bool) -> usize {
    let mut sound = 0;
    let mut broken = count;
    while broken - sound > 1 {
        let middle = sound + (broken - sound) / 2;
        if succeeds(middle) {
            sound = middle;
        } else {
            broken = middle;
        }
    }
    sound
}

fn set_aside(
    shared: &SharedChainState,
    context: &BlockContext,
    transaction: &SignedTransaction,
    problem: String,
) {
    shared.progress.record_set_aside(FaultedTransaction {
        transaction: transaction.id().to_string(),
        contract: transaction.action().contract().map(ToString::to_string),
        problem,
        height: context.height,
    });
}

/// The message of a panic.
fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    format!("execution panicked: {}", text.unwrap_or_else(|| "without a message".to_owned()))
}

#[cfg(test)]
mod tests {
    use bowline_ves::SecretKey;

    use super::*;
    use crate::model::{Transaction, TransactionAction};

    #[test]
    fn new_transactions_are_appended_until_block_is_full() {
        let transfer = |nonce| {
            let transaction = Transaction {
                chain: "test".parse().unwrap(),
                sender: crate::Account([0; 32]),
                nonce,
                gas_limit: 1,
                gas_price: 1,
                valid_until: 0,
                action: TransactionAction::Transfer { to: crate::Account([3; 32]), amount: 1 },
            };
            Arc::new(SignedTransaction::sign(transaction, &SecretKey::from_seed([1; 32])))
        };
        let mut block = [0, 1].map(transfer).to_vec();
        append_new(&mut block, [2, 0, 3, 1, 4].map(transfer).to_vec(), 4);
        assert_eq!(block.iter().map(|one| one.nonce()).collect::<Vec<_>>(), [0, 1, 2, 3]);
    }

    #[test]
    fn bisection_finds_the_first_faulting_transaction() {
        for count in 1..20 {
            for breaking in 0..count {
                assert_eq!(
                    find_first_faulting(count, |first| first <= breaking),
                    breaking,
                    "{breaking} of {count}"
                );
            }
        }
    }
}
