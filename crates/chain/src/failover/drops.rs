//! Records why acknowledged transactions were not executed, and answers clients who ask for them.
//!
//! Only the lease holder's reasons count, because a standby's pool is a copy. A transaction that is pending or in a block is
//! never reported as dropped.

use std::time::{Duration, Instant};

use bowline_runtime::compute;
use bowline_store::StoreError;
use bowline_types::Timestamp;

use super::FirstFailureLogger;
use crate::block_log::{BlockLogError, LedgerError};
use crate::handle::SharedChainState;
use crate::pool::TransactionDropReason;
use crate::{SignedTransaction, TxId, execution};

const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);
/// The delay between maintenance rounds, as a multiple of the last round's duration. A large pool is
/// therefore compared with the database less often, so that maintenance takes at most a fifth of the time.
const IDLE_FACTOR: u32 = 4;
const IDLE_TIME_MAX: Duration = Duration::from_secs(2);

impl SharedChainState {
    /// Why a transaction will not be executed; `None` if it is pending, in a block or unknown.
    pub(crate) async fn drop_reason(&self, id: TxId) -> Result<Option<TransactionDropReason>, StoreError> {
        // Check the pool first: a transaction moves from the pool into a block, so the opposite order could
        // miss it.
        let is_live = || self.pool.get(&id).is_some() || self.state().find_transaction(id).is_some();
        if is_live() {
            return Ok(None);
        }
        let dropped = match (self.pool.drop_reason(&id), &self.tables) {
            (Some(note), _) if !self.is_standby() => Some(note),
            (_, Some(tables)) => tables.drop_reason(id).await?,
            (_, None) => None,
        };
        let is_certain = dropped.is_some() && self.catch_up_with_leader().await && !is_live();
        if is_certain && self.state().fault().is_none() { Ok(dropped) } else { Ok(None) }
    }

    /// Removes expired transactions. Their age is not trusted after the host clock has jumped.
    pub(crate) async fn expire_pending(&self) {
        let now = self.clock.now();
        let ttl = Duration::from_secs(self.config.pool.ttl_secs);
        let now = if self.block_clock.has_jumped_within(now, ttl) { Timestamp::from_micros(0) } else { now };
        self.pool.remove_expired(now, self.state().view().height()).await;
    }

    /// Removes a transaction from the pool if it is in a block or can no longer be included in one. Returns
    /// whether either is the case.
    pub(super) fn settle(&self, transaction: &SignedTransaction) -> Result<bool, LedgerError> {
        // The view is taken before the search, so if the search finds nothing, a nonce that the view shows as
        // used was used by another transaction.
        let view = self.state().view();
        let id = transaction.id();
        if self.state().find_transaction(id).is_some() {
            self.pool.remove_included(&[id]);
            return Ok(true);
        }
        if let Some(fault) = self.state().fault() {
            return Err(fault.into());
        }
        let nonce = transaction.nonce();
        let valid_until = transaction.transaction().valid_until;
        if !transaction.is_unsigned() && nonce < execution::account(&view, &transaction.sender())?.nonce {
            self.pool.drop_transaction(id, TransactionDropReason::nonce_used(nonce));
        } else if (1..=view.height()).contains(&valid_until) {
            self.pool.drop_transaction(id, TransactionDropReason::expired(valid_until));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    pub(super) async fn maintain_pool(&self) {
        let mut failures = FirstFailureLogger::default();
        loop {
            let began = Instant::now();
            let result = async {
                self.store_drop_reasons().await?;
                self.reconcile_shared_pool().await
            };
            failures.observe("pool maintenance", result.await);
            tokio::time::sleep((began.elapsed() * IDLE_FACTOR).clamp(MAINTENANCE_INTERVAL, IDLE_TIME_MAX))
                .await;
        }
    }

    pub(crate) async fn store_drop_reasons(&self) -> Result<(), LedgerError> {
        let Some(tables) = &self.tables else { return Ok(()) };
        let mut notes = self.pool.drop_reasons();
        let ids: Vec<TxId> = notes.iter().map(|(id, _)| *id).collect();
        if !notes.is_empty() && !self.is_standby() {
            let state = self.state().clone();
            let not_executed = compute(move || {
                notes.retain(|(id, _)| state.find_transaction(*id).is_none());
                state.fault().map_or(Ok(notes), Err)
            });
            tables.record_dropped(not_executed.await??).await.map_err(BlockLogError::from)?;
        }
        self.pool.clear_drop_reasons(&ids);
        Ok(())
    }
}
