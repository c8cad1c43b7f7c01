//! A transaction pool shared by all processes that use one PostgreSQL database.
//!
//! A transaction is stored in the `chain_pending` table before it is acknowledged, and before any block can
//! include it. Every process copies the table into its own pool. Only the lease holder deletes acknowledged
//! rows, either when the transaction is in a block or when it records why the transaction was dropped.
//! Concurrent submissions share one statement.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, PoisonError};

use bowline_runtime::compute;
use bowline_store::StoreError;
use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::split_into_batches;
use crate::block_log::{BlockLogError, LedgerError};
use crate::execution::{self, AccountState};
use crate::handle::SharedChainState;
use crate::pool::{SubmissionOutcome, TransactionDropReason, TransactionPool, TransactionRejection};
use crate::tables::pending::{PendingTransactionTable, PendingUpsertOutcome};
use crate::{ChainCode, SignedTransaction, TxId};

/// Maximum number of rows per statement.
const ROWS_MAX: usize = 1_000;

type SubmissionReplySender = oneshot::Sender<Result<(), TransactionRejection>>;

/// This process's access to the shared table.
#[derive(Debug)]
pub(crate) struct SharedTransactionPool {
    table: PendingTransactionTable,
    queue: Mutex<Vec<(Arc<SignedTransaction>, SubmissionReplySender)>>,
    writing: tokio::sync::Mutex<()>,
    /// Counts the submissions that may still be rejected, whose rows must not be imported yet.
    in_flight: Mutex<HashMap<TxId, usize>>,
}

/// An entry of [`SharedTransactionPool::in_flight`].
struct InFlightSubmissionGuard<'p>(&'p SharedTransactionPool, TxId);

impl SharedTransactionPool {
    /// Publishes the transactions in the local pool file, which may have been written by a release that did
    /// not share them.
    pub(crate) async fn open(
        table: PendingTransactionTable,
        pool: &TransactionPool,
    ) -> Result<Self, StoreError> {
        let ids: Vec<TxId> = pool.all().iter().map(|one| one.id()).collect();
        pool.remove_included(&table.dropped_among(&ids).await?);
        for batch in split_into_batches(&pool.all(), ROWS_MAX) {
            table.insert(batch).await?;
        }
        Ok(Self {
            table,
            queue: Mutex::default(),
            writing: tokio::sync::Mutex::default(),
            in_flight: Mutex::default(),
        })
    }

    /// Stores a validated transaction in the table, and then in this process's pool.
    pub(crate) async fn submit(
        &self,
        shared: &Arc<SharedChainState>,
        transaction: SignedTransaction,
    ) -> Result<SubmissionOutcome, TransactionRejection> {
        let id = transaction.id();
        let is_standby = shared.is_standby();
        if is_standby && shared.pool.get(&id).is_none() {
            shared.pool.check_capacity(&transaction)?;
        }
        let _in_flight = InFlightSubmissionGuard::new(self, id);
        self.enqueue(shared, transaction.clone()).await.map_err(|_| outcome_unknown_rejection())??;
        match shared.import(transaction).await {
            Ok(submitted) => Ok(submitted),
            Err(_) if shared.state().find_transaction(id).is_some() => Ok(SubmissionOutcome::Known),
            // The leader may have read the row already, so only the leader can reject it.
            Err(rejection) if is_standby && rejection.code == ChainCode::MempoolFull => {
                Ok(SubmissionOutcome::New)
            }
            Err(rejection) if matches!(rejection.code, ChainCode::Unavailable | ChainCode::State) => {
                Err(outcome_unknown_rejection())
            }
            Err(rejection) => {
                self.table.delete(&[id]).await.map_err(|_| outcome_unknown_rejection())?;
                Err(rejection)
            }
        }
    }

    fn enqueue(
        &self,
        shared: &Arc<SharedChainState>,
        transaction: SignedTransaction,
    ) -> oneshot::Receiver<Result<(), TransactionRejection>> {
        let (reply, result) = oneshot::channel();
        let mut queue = self.queue.lock().unwrap_or_else(PoisonError::into_inner);
        queue.push((Arc::new(transaction), reply));
        if queue.len() == 1 {
            // Write in a separate task, so that a caller who disconnects does not cancel the other
            // submissions.
            let shared = Arc::clone(shared);
            bowline_runtime::spawn(async move {
                if let Some(pool) = &shared.shared_pool
                    && let Err(error) = pool.write_queue(&shared).await
                    && !error.is_known_outage()
                {
                    tracing::warn!(component = "mempool", %error, "Transactions cannot be stored in the database");
                }
            });
        }
        result
    }

    /// Writes the queued transactions to the table. Dropping a reply sender tells its caller that the outcome
    /// is unknown.
    async fn write_queue(&self, shared: &SharedChainState) -> Result<(), StoreError> {
        let _writing = self.writing.lock().await;
        let queue = std::mem::take(&mut *self.queue.lock().unwrap_or_else(PoisonError::into_inner));
        let (transactions, replies): (Vec<_>, Vec<_>) = queue.into_iter().unzip();
        let mut results = Vec::new();
        for batch in split_into_batches(&transactions, ROWS_MAX) {
            let inserted = self.table.insert(batch).await?;
            let conflicts: Vec<_> =
                batch.iter().filter(|one| !inserted.contains(&one.id())).cloned().collect();
            let outbid = if conflicts.is_empty() {
                HashSet::new()
            } else {
                self.table.find_underpriced(&conflicts).await?
            };
            for transaction in batch {
                results.push(match transaction.id() {
                    id if inserted.contains(&id) => Ok(()),
                    id if outbid.contains(&id) => Err(nonce_taken_rejection(transaction)),
                    _ => self.replace(shared, transaction).await?,
                });
            }
        }
        // Catch up before replying: a nonce may have been free in the table only because a block has already
        // used it.
        if shared.catch_up_with_leader().await {
            replies.into_iter().zip(results).for_each(|(reply, result)| drop(reply.send(result)));
        }
        Ok(())
    }

    async fn replace(
        &self,
        shared: &SharedChainState,
        transaction: &SignedTransaction,
    ) -> Result<Result<(), TransactionRejection>, StoreError> {
        let PendingUpsertOutcome::Stored(previous) = self.table.upsert(transaction).await? else {
            return Ok(Err(nonce_taken_rejection(transaction)));
        };
        if let Some((previous, tables)) = previous.zip(shared.tables.as_ref()) {
            tables
                .record_dropped(vec![(previous, TransactionDropReason::replaced_by(transaction.id()))])
                .await?;
        }
        Ok(Ok(()))
    }

    fn is_in_flight(&self, id: &TxId) -> bool {
        self.in_flight.lock().unwrap_or_else(PoisonError::into_inner).contains_key(id)
    }
}

impl SharedChainState {
    /// Looks up a pending transaction, including one that another process has only just received.
    pub(crate) async fn pending(&self, id: TxId) -> Result<Option<Arc<SignedTransaction>>, BlockLogError> {
        let found = match (self.pool.get(&id), &self.shared_pool) {
            (None, Some(pool)) if self.state().find_transaction(id).is_none() => {
                let row = pool.table.bodies(&[id]).await?.pop();
                let decoded = row.map(|(_, body)| decode(id, &body)).transpose();
                decoded.map_err(StoreError::Internal)?.map(Arc::new)
            }
            (found, _) => found,
        };
        if found.is_some() && self.state().find_transaction(id).is_some() {
            return Ok(None);
        }
        Ok(found)
    }

    pub(super) async fn reconcile_shared_pool(&self) -> Result<(), LedgerError> {
        let Some(shared_pool) = &self.shared_pool else { return Ok(()) };
        // The pool is read first, because a transaction reaches the table before the pool.
        let table = &shared_pool.table;
        let mut only_local = self.pool.all();
        let mut stored = table.ids().await.map_err(BlockLogError::from)?;
        let stored_ids: HashSet<TxId> = stored.iter().copied().collect();
        only_local.retain(|one| !stored_ids.contains(&one.id()));
        if self.is_standby() {
            self.pool.remove_included(&only_local.iter().map(|one| one.id()).collect::<Vec<_>>());
        } else {
            for batch in split_into_batches(&only_local, ROWS_MAX) {
                table.insert(batch).await.map_err(BlockLogError::from)?;
            }
        }
        stored.retain(|id| {
            !shared_pool.is_in_flight(id)
                && self.pool.get(id).is_none()
                && self.pool.drop_reason(id).is_none()
        });
        for ids in stored.chunks(ROWS_MAX) {
            let state = self.state().clone();
            let ids = ids.to_vec();
            let (included, missing): (Vec<TxId>, Vec<TxId>) =
                compute(move || ids.into_iter().partition(|id| state.find_transaction(*id).is_some()))
                    .await?;
            if !included.is_empty() && self.progress.is_leading() {
                table.delete(&included).await.map_err(BlockLogError::from)?;
            }
            if !missing.is_empty() {
                let rows = table.bodies(&missing).await.map_err(BlockLogError::from)?;
                let rows = compute(move || {
                    rows.into_iter().map(|(id, body)| (id, decode(id, &body))).collect::<Vec<_>>()
                })
                .await?;
                let imports: Vec<_> = rows.into_iter().map(|(id, row)| self.import_row(id, row)).collect();
                join_all(imports).await.into_iter().collect::<Result<(), _>>()?;
            }
        }
        Ok(())
    }

    async fn import_row(&self, id: TxId, row: Result<SignedTransaction, String>) -> Result<(), LedgerError> {
        let problem = match row {
            Ok(transaction) if self.settle(&transaction)? => return Ok(()),
            Ok(transaction) => match self.import(transaction).await {
                Err(TransactionRejection { code: ChainCode::Validation, message }) => message,
                // After any other error the row stays, and is imported later.
                _ => return Ok(()),
            },
            Err(problem) => {
                tracing::error!(component = "mempool", transaction = %id, problem, "A pending transaction is damaged");
                problem
            }
        };
        self.pool.drop_transaction(id, TransactionDropReason::rejected(&problem));
        Ok(())
    }

    /// Adds a stored transaction to this process's pool. Its sender could pay when it was accepted, and blocks check again.
    async fn import(
        &self,
        transaction: SignedTransaction,
    ) -> Result<SubmissionOutcome, TransactionRejection> {
        let sender = transaction.sender();
        let cost = u64::try_from(execution::cost_max(transaction.transaction())).unwrap_or(u64::MAX);
        let current = || {
            let view = self.state().view();
            let account = execution::account(&view, &sender).map_err(|fault| TransactionRejection {
                code: ChainCode::State,
                message: fault.to_string(),
            })?;
            Ok((AccountState { balance: account.balance.max(cost), ..account }, view.height()))
        };
        self.pool.submit_with(transaction, current).await
    }
}

impl<'p> InFlightSubmissionGuard<'p> {
    fn new(pool: &'p SharedTransactionPool, id: TxId) -> Self {
        *pool.in_flight.lock().unwrap_or_else(PoisonError::into_inner).entry(id).or_default() += 1;
        Self(pool, id)
    }
}

impl Drop for InFlightSubmissionGuard<'_> {
    fn drop(&mut self) {
        let mut in_flight = self.0.in_flight.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = in_flight.remove(&self.1).filter(|count| *count > 1) {
            in_flight.insert(self.1, count - 1);
        }
    }
}

/// Decodes and verifies a row, because a block with a corrupt signature would stop every follower.
fn decode(id: TxId, body: &[u8]) -> Result<SignedTransaction, String> {
    let intact = SignedTransaction::decode(body).ok().filter(|one| one.id() == id && one.verify().is_ok());
    intact.ok_or_else(|| "its row in chain_pending is damaged".to_owned())
}

fn nonce_taken_rejection(transaction: &SignedTransaction) -> TransactionRejection {
    let message = format!("nonce {} is taken; a replacement pays at least 10 % more", transaction.nonce());
    TransactionRejection { code: ChainCode::Nonce, message }
}

fn outcome_unknown_rejection() -> TransactionRejection {
    let message = "the transaction may or may not have been stored; send the same signed bytes again";
    TransactionRejection { code: ChainCode::Unavailable, message: message.to_owned() }
}
