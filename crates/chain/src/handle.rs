//! The node's handle to the chain: its state, its pool, new blocks and status.
//!
//! A [`ChainHandle`] is cheap to clone and never waits for a block to be produced. Every block that it
//! exposes is durable in the event log. It never executes a transaction out of order: [`ChainHandle::submit`]
//! adds it to the pool, and blocks take it from there.

mod progress;
mod status;

use std::cell::RefCell;
use std::fmt;
use std::sync::Arc;

use bowline_runtime::{Clock, OpaqueArc, compute};
use bowline_store::{EventLogStore, StoreError};
use bowline_ves::SecretKey;
use tokio::sync::watch;
use tokio::task::JoinError;

pub use self::progress::{BlockNotification, BlockSubscription, CommittedBlock};
pub(crate) use self::progress::{ChainNodeRole, ChainProgress};
pub use self::status::{
    ChainStall, ChainStatus, ChainTotals, FaultedTransaction, LastBlockSummary, PeerStatus, StallCause,
};
use crate::block_clock::BlockClock;
use crate::block_log::{BlockLogError, ChainLedger, FIRST_EPOCH, LedgerError};
use crate::config::{ChainNodeMode, ChainRules, Config};
use crate::execution::BlockContext;
use crate::execution::{AccountState, ChainExecutor, ExecutionFault, account, check_namespace_access};
use crate::failover::{FinalityTracker, SharedTransactionPool, StandbyCoordinator};
use crate::model::{
    Account, Block, ChainCode, ChainId, Failure, Height, SignedTransaction, Transaction, TransactionAction,
    TxId,
};
use crate::pool::{SubmissionOutcome, TransactionPool, TransactionRejection};
use crate::state::ChainStateStore;
use crate::sync::ChainPeerSet;
use crate::tables::ChainTables;
use crate::{StateView, activation, unique_valid_until};

/// The gas limit of faucet transfers. A transfer needs only its base gas.
const FAUCET_GAS: u64 = 50_000;
/// Maximum number of nonces that the node tries for a transaction from its own account.
const NONCE_ATTEMPTS_MAX: u32 = 1_000;

/// The state that the chain's tasks and handles share.
pub(crate) struct SharedChainState {
    pub(crate) chain: ChainId,
    pub(crate) rules: ChainRules,
    pub(crate) config: Config,
    /// Signs blocks and their events in the event log.
    pub(crate) key: Arc<SecretKey>,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) ledger: Arc<ChainLedger>,
    pub(crate) executor: OpaqueArc<Arc<ChainExecutor>>,
    pub(crate) pool: Arc<TransactionPool>,
    pub(crate) peers: OpaqueArc<ChainPeerSet>,
    pub(crate) progress: ChainProgress,
    /// Held while a module is compiled for a transaction that is not in the pool yet.
    pub(crate) compile_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) tables: Option<ChainTables>,
    /// Present on PostgreSQL.
    pub(crate) shared_pool: Option<SharedTransactionPool>,
    pub(crate) standby: StandbyCoordinator,
    pub(crate) finality: FinalityTracker,
    pub(crate) block_clock: BlockClock,
}

/// One chain on this node.
#[derive(Clone)]
pub struct ChainHandle(Arc<SharedChainState>);

impl ChainHandle {
    pub(crate) fn new(shared: Arc<SharedChainState>) -> Self {
        Self(shared)
    }

    pub(crate) fn shared(&self) -> &Arc<SharedChainState> {
        &self.0
    }

    /// The chain's id.
    pub fn chain(&self) -> &ChainId {
        &self.0.chain
    }

    /// The settings that all nodes of the chain share.
    pub fn rules(&self) -> ChainRules {
        self.0.rules
    }

    /// Accounts, contracts, headers and receipts, as of the last block.
    pub fn state(&self) -> &ChainStateStore {
        self.0.state()
    }

    /// The pending transactions. A follower accepts none until it is promoted.
    pub fn pool(&self) -> &Arc<TransactionPool> {
        &self.0.pool
    }

    /// The executor for queries and simulations. Its methods block the calling thread.
    pub fn executor(&self) -> &Arc<ChainExecutor> {
        &self.0.executor
    }

    /// The blocks in the event log.
    pub fn ledger(&self) -> &Arc<ChainLedger> {
        &self.0.ledger
    }

    /// The account of this node's key, which gets the fees of its blocks.
    pub fn account(&self) -> Account {
        Account(self.0.key.public().to_bytes())
    }

    /// The node's current mode; a promotion changes it.
    pub fn mode(&self) -> ChainNodeMode {
        self.0.mode()
    }

    /// Subscribes to the height of the last block.
    pub fn heights(&self) -> watch::Receiver<Height> {
        self.0.progress.heights()
    }

    /// Subscribes to new blocks and their receipts. A slow subscriber is notified of the heights that it
    /// missed.
    pub fn blocks(&self) -> BlockSubscription {
        self.0.progress.blocks()
    }

    /// The reason why no blocks are being added; `None` if the chain is not stalled.
    pub fn stalled(&self) -> Option<ChainStall> {
        self.0.progress.stall()
    }

    /// Everything that health pages and statistics show.
    pub fn status(&self) -> ChainStatus {
        let shared = &self.0;
        let height = shared.state().view().height();
        let stall = shared.progress.stall();
        let facts = shared.progress.lock_state();
        let target = facts.target.max(height);
        ChainStatus {
            chain_id: shared.chain.to_string(),
            mode: shared.mode(),
            running: facts.is_leading && stall.is_none(),
            is_leading: facts.is_leading,
            height,
            target,
            lag: target - height,
            epoch: shared.epoch(),
            last_block: facts.last_block,
            totals: facts.totals,
            stall,
            peers: facts.peers.clone(),
            set_aside: facts.set_aside.iter().cloned().collect(),
        }
    }

    /// Reads a block with its transactions; `None` if the node has no block at that height.
    ///
    /// # Errors
    /// The event log can't be read.
    pub async fn block(&self, height: Height) -> Result<Option<Block>, BlockLogError> {
        let state = self.state();
        if height > state.view().height() {
            return Ok(None);
        }
        let stored = self.0.ledger.line.read(height, state.block_log_position(height)).await?;
        let block = stored.map(|stored| stored.decode()).transpose();
        block.map_err(|problem| BlockLogError::Damaged { height, problem: problem.to_string() })
    }

    /// Adds a transaction to the pool for inclusion in a block. Once accepted, it survives a crash of the
    /// node.
    ///
    /// # Errors
    /// The transaction breaks a rule, its sender can't pay, or the pool is full. A follower always returns
    /// `MethodNotFound`.
    pub async fn submit(
        &self,
        transaction: SignedTransaction,
    ) -> Result<SubmissionOutcome, TransactionRejection> {
        let (sender, height) = self.validate_submission(&transaction).await?;
        let Some(shared_pool) = &self.0.shared_pool else {
            let from = transaction.sender();
            let current = || match self.state().view() {
                view if view.height() == height => Ok((sender, height)),
                view => account(&view, &from).map(|sender| (sender, view.height())).map_err(|fault| {
                    TransactionRejection { code: ChainCode::State, message: fault.to_string() }
                }),
            };
            return self.0.pool.submit_with(transaction, current).await;
        };
        self.0.pool.validate(&transaction, sender, height)?;
        Box::pin(shared_pool.submit(&self.0, transaction)).await
    }

    /// Validates a transaction before submission and compiles its module, if it has one. Returns the sender's
    /// account in the latest state, and that state's height.
    ///
    /// # Errors
    /// As for [`Self::submit`].
    pub(crate) async fn validate_submission(
        &self,
        transaction: &SignedTransaction,
    ) -> Result<(AccountState, Height), TransactionRejection> {
        let shared = &self.0;
        let refused =
            |failure: Failure| TransactionRejection { code: failure.code, message: failure.message };
        if shared.mode() != ChainNodeMode::Sequencer {
            let message = "this node follows the chain: send transactions to the sequencer".to_owned();
            return Err(TransactionRejection { code: ChainCode::MethodNotFound, message });
        }
        if let ChainNodeRole::Stopped(reason) = shared.progress.role() {
            return Err(TransactionRejection { code: ChainCode::Unavailable, message: reason.to_string() });
        }
        if shared.progress.is_recovering() {
            let message = "the chain is recovering blocks after a loss of data; try again".to_owned();
            return Err(TransactionRejection { code: ChainCode::Unavailable, message });
        }
        let view = shared.state().view();
        if view.header().is_none() && !transaction.is_unsigned() {
            let message = "the chain is starting; try again".to_owned();
            return Err(TransactionRejection { code: ChainCode::Unavailable, message });
        }
        shared
            .executor
            .admit(transaction, &shared.chain, view.height(), shared.rules.unsigned)
            .map_err(refused)?;
        transaction.verify().map_err(|problem| TransactionRejection {
            code: ChainCode::Validation,
            message: problem.to_string(),
        })?;
        if transaction.is_unsigned()
            && let Some((height, _)) = shared.state().find_transaction(transaction.id())
        {
            let message = format!("the transaction is already in block {height}");
            return Err(TransactionRejection { code: ChainCode::Nonce, message });
        }
        let sender = account(&view, &transaction.sender())
            .map_err(|fault| TransactionRejection { code: ChainCode::State, message: fault.to_string() })?;
        self.precompile_module(transaction, sender, view.height()).await?;
        Ok((sender, view.height()))
    }

    /// Compiles a transaction's module, if any, in advance, so that the sender learns of an invalid module
    /// immediately and the block does not wait. This work is not paid for yet, so the pool must have capacity
    /// for the transaction, and only one module compiles at a time.
    async fn precompile_module(
        &self,
        transaction: &SignedTransaction,
        sender: AccountState,
        height: Height,
    ) -> Result<(), TransactionRejection> {
        let shared = &self.0;
        let (TransactionAction::Deploy { code, .. } | TransactionAction::Upgrade { code, .. }) =
            transaction.action()
        else {
            return Ok(());
        };
        shared.pool.validate(transaction, sender, height)?;
        if let TransactionAction::Deploy { contract, .. } = transaction.action() {
            let namespace_rejection =
                check_namespace_access(&shared.state().view(), contract, &transaction.sender());
            let namespace_rejection = namespace_rejection.map_err(|fault| TransactionRejection {
                code: ChainCode::State,
                message: fault.to_string(),
            })?;
            if let Some(Failure { code, message }) = namespace_rejection {
                return Err(TransactionRejection { code, message });
            }
        }
        let executor = shared.executor.clone();
        let code = Arc::clone(code);
        let next = shared.next_block_context(&shared.state().view());
        let rules = next
            .map_err(|fault| TransactionRejection {
                code: ChainCode::Unavailable,
                message: fault.to_string(),
            })?
            .schedule;
        let compile_guard = Arc::clone(&shared.compile_lock).lock_owned().await;
        // The closure owns the lock guard, so the lock is held until compilation ends, even if the caller is
        // cancelled.
        let compile = move || {
            let prepared = executor.prepare_for_schedule(&code, rules);
            drop(compile_guard);
            prepared
        };
        let broken = |problem: JoinError| TransactionRejection {
            code: ChainCode::Internal,
            message: problem.to_string(),
        };
        let prepared = compute(compile).await.map_err(broken)?;
        prepared.map_err(|failure| TransactionRejection { code: failure.code, message: failure.message })?;
        Ok(())
    }

    /// Transfers `chain.faucet` fee tokens from the node's own account to `to`.
    ///
    /// # Errors
    /// The faucet is disabled, its funds are exhausted, or the pool rejects the transfer.
    pub async fn faucet(&self, to: Account) -> Result<TxId, TransactionRejection> {
        let shared = &self.0;
        let amount = shared.config.faucet;
        if amount == 0 {
            let message = "this chain has no faucet: `chain.faucet` is 0".to_owned();
            return Err(TransactionRejection { code: ChainCode::MethodNotFound, message });
        }
        self.sign_and_submit(TransactionAction::Transfer { to, amount }, FAUCET_GAS).await
    }

    /// Signs an action with the node's key and submits it. It retries with a higher nonce, because another
    /// process may have the same key and take the nonce first.
    pub(crate) async fn sign_and_submit(
        &self,
        action: TransactionAction,
        gas_limit: u64,
    ) -> Result<TxId, TransactionRejection> {
        let shared = &self.0;
        let own = self.account();
        let mut nonce = 0;
        let mut attempts = 0;
        loop {
            let state = account(&shared.state().view(), &own).map_err(|fault| TransactionRejection {
                code: ChainCode::State,
                message: fault.to_string(),
            })?;
            nonce = shared.pool.next_nonce(&own, state.nonce.max(nonce));
            let transaction = Transaction {
                chain: shared.chain.clone(),
                sender: own,
                nonce,
                gas_limit,
                gas_price: shared.config.pool.price_min,
                valid_until: unique_valid_until(),
                action: action.clone(),
            };
            // A client chose the content, so decode it to check that it is within the limits of the encoding.
            let signed =
                SignedTransaction::decode(SignedTransaction::sign(transaction, &shared.key).encode())
                    .map_err(|error| TransactionRejection {
                        code: ChainCode::Validation,
                        message: error.to_string(),
                    })?;
            let id = signed.id();
            attempts += 1;
            match self.submit(signed).await {
                Err(refused) if refused.code == ChainCode::Nonce && attempts < NONCE_ATTEMPTS_MAX => {
                    nonce += 1
                }
                submitted => return submitted.map(|_| id),
            }
        }
    }
}

impl SharedChainState {
    pub(crate) fn state(&self) -> &ChainStateStore {
        self.ledger.state()
    }

    pub(crate) fn mode(&self) -> ChainNodeMode {
        match self.progress.role() {
            ChainNodeRole::Sequencer { .. } => ChainNodeMode::Sequencer,
            ChainNodeRole::Follower => ChainNodeMode::Follower,
            ChainNodeRole::Stopped(_) => self.config.mode,
        }
    }

    /// The epoch of this node's next block: that of the last block, or a higher one started by a promotion.
    pub(crate) fn epoch(&self) -> u64 {
        let last = self.state().view().header().map_or(FIRST_EPOCH, |last| last.header.epoch);
        match self.progress.role() {
            ChainNodeRole::Sequencer { epoch } => epoch.max(last),
            ChainNodeRole::Follower | ChainNodeRole::Stopped(_) => last,
        }
    }

    /// The context in which the block after `view` would be executed now.
    pub(crate) fn next_block_context(&self, view: &StateView) -> Result<BlockContext, ExecutionFault> {
        let last = view.header().map(|last| last.header);
        let now = self.clock.now();
        Ok(BlockContext {
            chain: self.chain.clone(),
            height: view.height() + 1,
            time_ns: last
                .as_ref()
                .map_or(now.micros().saturating_mul(1_000), |last| self.block_clock.peek(last, now)),
            sequencer: Account(self.key.public().to_bytes()),
            schedule: activation::next_rules(&self.config.activations, last.as_ref())?,
            unsigned: self.rules.unsigned,
        })
    }

    /// Catches up with the event log while another process on the same store writes it, so that this process
    /// can take over immediately.
    pub(crate) async fn run_standby(&self) {
        self.progress.set_leading(false);
        match self.ledger.catch_up().await {
            Ok(_) => {
                self.progress.set_height(self.state().view().height());
                self.progress.end_round();
            }
            Err(error) => self.report_ledger_error(&error),
        }
    }

    /// Records a ledger error. An error that only an operator can fix stops the chain on this node.
    pub(crate) fn report_ledger_error(&self, error: &LedgerError) {
        let cause = match error {
            LedgerError::Fault(fault @ ExecutionFault::UnknownRules { .. }) => {
                return self.progress.stop(&fault.to_string());
            }
            LedgerError::Diverged(_)
            | LedgerError::Ahead { .. }
            | LedgerError::Elsewhere(_)
            | LedgerError::NoWayBack(_) => return self.progress.stop(&error.to_string()),
            LedgerError::BlockLog(BlockLogError::Store(StoreError::Full(_))) => StallCause::StoreFull,
            LedgerError::BlockLog(_) => StallCause::Store,
            LedgerError::State(_) | LedgerError::Fault(ExecutionFault::State(_)) => StallCause::State,
            LedgerError::Fault(_) | LedgerError::Broken(_) => StallCause::Execution,
        };
        self.progress.record_stall(cause, error.to_string());
    }

    /// The transactions that are ready for the next block, given their senders' state. Blocks its thread.
    ///
    /// # Errors
    /// The state can't be read.
    pub(crate) fn ready_transactions(
        &self,
        count_max: usize,
    ) -> Result<Vec<Arc<SignedTransaction>>, ExecutionFault> {
        let view = self.state().view();
        let fault = RefCell::new(None);
        let read_account = |sender: &Account| {
            account(&view, sender).unwrap_or_else(|problem| {
                fault.borrow_mut().get_or_insert(problem);
                // With an empty account, none of the sender's transactions is ready and none is removed.
                AccountState::default()
            })
        };
        let ready = self.pool.select_ready(count_max, &read_account, view.height());
        fault.into_inner().map_or(Ok(ready), Err)
    }
}

impl fmt::Debug for ChainHandle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ChainHandle")
            .field("chain", &self.0.chain)
            .field("state", self.state())
            .finish_non_exhaustive()
    }
}
