//! Submits rows to the network, and retries each until its transaction has executed exactly once.
//!
//! A signature is stored before it is submitted. After a crash or a lost response, the submitter looks the transaction
//! up, and signs again only if the first signature can never be executed. Signing is serial, because the network
//! accepts a key's timestamps only in increasing order.
//!
//! A contract operation that is permanently rejected becomes a dead letter. The bridge's own writes are retried
//! indefinitely, since only the key, its accounts or the network can be at fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bowline_accumulate::{
    AccountUrl, AccumulateClient, AccumulateStatus, ClientError, KeyPageSigner, KeySignature,
    NetworkRejection, TransactionOutcome, fee_units, key_hash,
};
use bowline_runtime::Clock;
use bowline_ves::Hash;
use tokio::sync::{Mutex, Notify, watch};

use super::budget::DailyCreditSpending;
use super::config::{CreditsConfig, SubmitterConfig};
use super::history::OnChainOutboxRowCache;
use super::outbox::Outbox;
use super::queue::NextOutboxStep;
use super::row::{OutboxRow, OutboxRowId, OutboxRowKind, OutboxRowOutcome};
use super::shared::SharedBridgeRecords;
use super::stats::BridgeCounters;
use super::store::{BridgeStoreError, ExecutedBridgeWrite};
use super::takeover::ReconcileError;
use super::term::BridgeSigningState;
use super::{grants, metrics, source::BlockSource};
use crate::model::ChainId;

/// Poll interval for a submitted transaction, unless a new block is announced sooner.
const CONFIRM_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Sends the outbox's rows.
pub(super) struct OutboxSubmitter {
    pub(super) outbox: Outbox,
    /// The records shared with other sequencers; present only on PostgreSQL.
    pub(super) shared: Option<SharedBridgeRecords>,
    pub(super) client: AccumulateClient,
    pub(super) signer: KeyPageSigner,
    pub(super) anchors: AccountUrl,
    pub(super) metadata: AccountUrl,
    pub(super) chain: ChainId,
    pub(super) credits: CreditsConfig,
    pub(super) reconcile_from: u64,
    pub(super) config: SubmitterConfig,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) source: Arc<dyn BlockSource>,
    pub(super) counters: Arc<BridgeCounters>,
    /// A worker holds this lock from signing until submission.
    pub(super) term: Mutex<BridgeSigningState>,
    /// Notified to end the term, after which the bridge reconciles again.
    pub(super) term_ended: Notify,
    /// Another node may have sent rows of blocks up to this height, so those rows are looked up before they are sent.
    pub(super) lookup_through_height: AtomicU64,
    pub(super) written_rows: OnChainOutboxRowCache,
    /// Operations that contracts sent to the bridge's own accounts, from any block.
    pub(super) written_operations: OnChainOutboxRowCache,
    /// The index of the network's latest block, which wakes the workers that wait for a confirmation.
    pub(super) blocks: watch::Sender<u64>,
    /// Signals that the key page has too few credits.
    pub(super) needs_credits: Notify,
}

/// The outcome of an attempt.
pub(super) enum BridgeAttemptOutcome {
    /// An abandoned branch already sent this network transaction in the row's place, with different content or a
    /// different output number.
    Conflict(Hash),
    /// Rows of this kind must wait: the budget is exhausted, only another node's key may send contract
    /// operations, or the term has run out of timestamps.
    Held,
    /// The lookup failed, so it is unknown whether the row was sent before.
    Unreconciled(ReconcileError),
    /// The network executed the transaction with this hash.
    Done(Hash),
    /// The transaction is submitted, and is waiting for a block or for other signatures.
    Waiting,
    /// The network rejected the submission; the signature may still be valid.
    Refused(NetworkRejection),
    /// The transaction executed and failed; another attempt needs a new signature.
    Failed(NetworkRejection),
    /// The signature is invalid: its timestamp or page version is outdated.
    Outdated(NetworkRejection),
    /// No endpoint responded.
    Unanswered(ClientError),
}

impl From<ClientError> for BridgeAttemptOutcome {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(rejection)
                if matches!(
                    rejection.status,
                    AccumulateStatus::BAD_TIMESTAMP | AccumulateStatus::BAD_SIGNER_VERSION
                ) =>
            {
                Self::Outdated(rejection)
            }
            ClientError::Refused(rejection) => Self::Refused(rejection),
            error @ ClientError::Unavailable { .. } => Self::Unanswered(error),
        }
    }
}

impl OutboxSubmitter {
    /// Runs one worker, which processes one row at a time and never returns.
    pub(super) async fn run_worker(&self) {
        loop {
            let changed = self.outbox.changed();
            match self.outbox.claim_next(self.now_ms()) {
                NextOutboxStep::Row(id) => self.process_row(id).await,
                NextOutboxStep::Wait(None) => changed.await,
                NextOutboxStep::Wait(Some(due_ms)) => {
                    let wait_ms = u64::try_from(due_ms - self.now_ms()).unwrap_or_default();
                    tokio::select! {
                        () = changed => {}
                        () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
                    }
                }
            }
        }
    }

    /// Reads the key page's version, and the last timestamp that the network has seen from this key.
    pub(super) async fn read_key(&self) -> Result<BridgeSigningState, ClientError> {
        let page = self.client.key_page(self.signer.page()).await?;
        let last_used = page.last_used(&key_hash(&self.signer.public_key())).ok_or_else(|| {
            let message = format!("the key of chain.bridge.private_key is not on {}", self.signer.page());
            NetworkRejection { status: AccumulateStatus::UNAUTHORIZED, message }
        })?;
        Ok(BridgeSigningState { page_version: page.version, timestamp: last_used, start: None })
    }

    async fn process_row(&self, id: OutboxRowId) {
        let served = async {
            let Some(mut row) = self.outbox.row(id).await? else { return self.outbox.discard(id).await };
            let attempt = self.attempt(id, &mut row).await?;
            self.record_outcome(id, row, attempt).await
        };
        if let Err(problem) = served.await {
            self.counters.report_problem(&problem.to_string());
            // The stored row is unchanged. Give the disk time to recover.
            tokio::time::sleep(Duration::from_millis(self.config.backoff_ms(1))).await;
            self.outbox.release(id);
        }
    }

    /// Makes one attempt to execute a row. Fails only on an error of the outbox's file or the database.
    async fn attempt(
        &self,
        id: OutboxRowId,
        row: &mut OutboxRow,
    ) -> Result<BridgeAttemptOutcome, BridgeStoreError> {
        if let Some(signature) = &row.signature {
            let is_current = self.term.lock().await.contains(signature.timestamp);
            match self.client.transaction_outcome(signature).await {
                Ok(TransactionOutcome::Open) => {}
                // Do not sign a contract operation again in this term, because only the reconciliation at the
                // start of a new term proves that a payment was not executed.
                Ok(TransactionOutcome::Void)
                    if is_current && matches!(id.item, OutboxRowKind::Operation { .. }) =>
                {
                    return Ok(void_signature_outcome());
                }
                Ok(TransactionOutcome::Void) => row.signature = None,
                Ok(TransactionOutcome::Delivered) => {
                    return Ok(BridgeAttemptOutcome::Done(signature.transaction_hash));
                }
                Ok(TransactionOutcome::Pending) => return Ok(BridgeAttemptOutcome::Waiting),
                Ok(TransactionOutcome::Failed(rejection)) => {
                    return Ok(BridgeAttemptOutcome::Failed(rejection));
                }
                Err(error) => return Ok(error.into()),
            }
        }
        match self.earlier_outcome(id, row).await {
            Ok(Some(outcome)) => return Ok(outcome),
            Ok(None) => {}
            Err(error) => return Ok(BridgeAttemptOutcome::Unreconciled(error)),
        }
        if matches!(id.item, OutboxRowKind::Operation { .. }) && self.counters.hold_reason().is_some() {
            return Ok(BridgeAttemptOutcome::Held);
        }
        if row.signature.is_none() {
            let prepared = async {
                super::payments::require_recipients(&self.client, &row.draft.body).await?;
                grants::add_inherited_authorities(&self.client, &mut row.draft).await
            };
            if let Err(error) = prepared.await {
                return Ok(error.into());
            }
        }
        match self.submit(id, row).await? {
            None => Ok(self.confirm(row).await),
            Some(attempt) => Ok(attempt),
        }
    }

    /// Signs the row if it has no signature, and submits it. Returns `None` if the network accepted the submission.
    async fn submit(
        &self,
        id: OutboxRowId,
        row: &mut OutboxRow,
    ) -> Result<Option<BridgeAttemptOutcome>, BridgeStoreError> {
        let mut term = self.term.lock().await;
        let signature = match row.signature.clone() {
            Some(signature) => signature,
            None => match self.sign(id, row, &mut term).await? {
                Ok(signature) => signature,
                Err(attempt) => return Ok(Some(attempt)),
            },
        };
        Ok(self.client.submit(&row.draft.envelope(&signature)).await.err().map(BridgeAttemptOutcome::from))
    }

    /// Signs the row if the budget allows it, and stores the signature together with the day's spending.
    async fn sign(
        &self,
        id: OutboxRowId,
        row: &mut OutboxRow,
        term: &mut BridgeSigningState,
    ) -> Result<Result<KeySignature, BridgeAttemptOutcome>, BridgeStoreError> {
        let now_us = u64::try_from(self.clock.now().micros()).unwrap_or_default();
        let Some(timestamp) = term.next_timestamp(id.item, now_us) else {
            self.term_ended.notify_waiters();
            return Ok(Err(BridgeAttemptOutcome::Held));
        };
        let signature = match self.signer.sign(&row.draft, term.page_version, timestamp) {
            Ok(signature) => signature,
            Err(problem) => {
                return Ok(Err(BridgeAttemptOutcome::Refused(NetworkRejection {
                    status: AccumulateStatus::BAD_REQUEST,
                    message: problem.to_string(),
                })));
            }
        };
        let mut own = self.outbox.progress().await?.spending.at(self.now_ms());
        let mut spending = self.total_spending(own).await?;
        if row.charged_day != Some(spending.day) {
            let fee = row.draft.envelope(&signature).transaction.iter().map(fee_units).sum();
            let Some(charged) = spending.charge(id.item, fee, self.credits.daily_budget) else {
                self.counters.set_spending(spending, true);
                self.counters.report_problem(
                    "chain.bridge.credits.daily_budget is exhausted: writes wait until 00:00 UTC",
                );
                return Ok(Err(BridgeAttemptOutcome::Held));
            };
            own = match &self.shared {
                Some(shared) => shared.spend(own, charged.units - spending.units).await?,
                None => charged,
            };
            spending = charged;
        }
        row.signature = Some(signature.clone());
        row.charged_day = Some(spending.day);
        // Store the signature before submitting it, so that a restart looks this transaction up instead of signing a
        // second one.
        self.outbox.save(id, row, Some(own)).await?;
        self.counters.set_spending(spending, false);
        Ok(Ok(signature))
    }

    /// Returns the spending that counts against the budget: `own` plus, on PostgreSQL, that of the other nodes.
    pub(super) async fn total_spending(
        &self,
        own: DailyCreditSpending,
    ) -> Result<DailyCreditSpending, BridgeStoreError> {
        match &self.shared {
            Some(shared) => shared.total(own).await,
            None => Ok(own),
        }
    }

    /// Whether another process has used the key, or its page has changed, since this term began.
    pub(super) async fn is_superseded(&self) -> bool {
        let Ok(found) = self.read_key().await else { return false };
        let term = self.term.lock().await;
        found.page_version != term.page_version || found.timestamp > term.timestamp
    }

    /// Waits up to `confirm_secs_max` for the network to execute the submitted transaction.
    async fn confirm(&self, row: &OutboxRow) -> BridgeAttemptOutcome {
        let Some(signature) = &row.signature else { return BridgeAttemptOutcome::Waiting };
        let mut blocks = self.blocks.subscribe();
        let executed = async {
            loop {
                match self.client.transaction_outcome(signature).await {
                    Ok(TransactionOutcome::Delivered) => {
                        return BridgeAttemptOutcome::Done(signature.transaction_hash);
                    }
                    Ok(TransactionOutcome::Failed(rejection)) => {
                        return BridgeAttemptOutcome::Failed(rejection);
                    }
                    Ok(TransactionOutcome::Void) => return void_signature_outcome(),
                    Ok(TransactionOutcome::Open | TransactionOutcome::Pending) => {}
                    Err(error) => return error.into(),
                }
                tokio::time::timeout(CONFIRM_POLL_INTERVAL, blocks.changed()).await.ok();
            }
        };
        let time_max = Duration::from_secs(self.config.confirm_secs_max);
        tokio::time::timeout(time_max, executed).await.unwrap_or(BridgeAttemptOutcome::Waiting)
    }

    /// Stores the outcome of an attempt.
    async fn record_outcome(
        &self,
        id: OutboxRowId,
        mut row: OutboxRow,
        attempt: BridgeAttemptOutcome,
    ) -> Result<(), BridgeStoreError> {
        self.counters.set_connected(!matches!(
            attempt,
            BridgeAttemptOutcome::Unanswered(_)
                | BridgeAttemptOutcome::Unreconciled(ReconcileError::Network(_))
        ));
        let problem = match attempt {
            BridgeAttemptOutcome::Done(hash) => return self.finish(id, &row, hash).await,
            // When an operator retries a dead letter that is a conflict, the retry only acknowledges the
            // conflict. The row is never sent.
            BridgeAttemptOutcome::Conflict(hash) if row.is_conflict => {
                return self.finish(id, &row, hash).await;
            }
            BridgeAttemptOutcome::Conflict(hash) => {
                row.is_conflict = true;
                let problem = format!(
                    "an abandoned block already sent {hash} for this transaction, with different outputs: \
                     settle the difference by hand; a retry closes this letter and sends nothing"
                );
                return self.move_to_dead_letters(id, row, problem).await;
            }
            BridgeAttemptOutcome::Held => {
                let due_ms =
                    self.now_ms().saturating_add_unsigned(self.credits.check_secs.saturating_mul(1_000));
                self.outbox.postpone(id, due_ms);
                return Ok(());
            }
            BridgeAttemptOutcome::Unreconciled(error) => {
                row.outages = row.outages.saturating_add(1);
                error.to_string()
            }
            BridgeAttemptOutcome::Waiting => {
                row.refusals = row.refusals.saturating_add(1);
                "the network has not executed it yet: a block is due, or another authority must sign"
                    .to_owned()
            }
            BridgeAttemptOutcome::Unanswered(error) => {
                row.outages = row.outages.saturating_add(1);
                error.to_string()
            }
            BridgeAttemptOutcome::Outdated(rejection) => {
                return self.handle_outdated_signature(id, row, rejection).await;
            }
            BridgeAttemptOutcome::Refused(rejection) | BridgeAttemptOutcome::Failed(rejection)
                if matches!(id.item, OutboxRowKind::Account(_))
                    && rejection.status == AccumulateStatus::CONFLICT =>
            {
                // The account exists: another node created it first.
                return self.outbox.discard(id).await;
            }
            BridgeAttemptOutcome::Refused(rejection)
                if rejection.status == AccumulateStatus::INSUFFICIENT_CREDITS =>
            {
                self.needs_credits.notify_one();
                row.outages = row.outages.saturating_add(1);
                rejection.to_string()
            }
            BridgeAttemptOutcome::Refused(rejection) => {
                return self.handle_rejection(id, row, rejection).await;
            }
            BridgeAttemptOutcome::Failed(rejection) => {
                row.signature = None;
                row.charged_day = None;
                return self.handle_rejection(id, row, rejection).await;
            }
        };
        if row.refusals >= self.config.attempts_max && matches!(id.item, OutboxRowKind::Operation { .. }) {
            return self.move_to_dead_letters(id, row, problem).await;
        }
        self.schedule_retry(id, row, problem).await
    }

    /// Handles a signature that will not be executed. An operation is signed again only in a new term.
    async fn handle_outdated_signature(
        &self,
        id: OutboxRowId,
        mut row: OutboxRow,
        rejection: NetworkRejection,
    ) -> Result<(), BridgeStoreError> {
        // A fee that exceeds the page's balance fails only during block execution and looks like a void signature, so
        // check the balance.
        self.needs_credits.notify_one();
        row.outages = row.outages.saturating_add(1);
        let ends_term = matches!(id.item, OutboxRowKind::Operation { .. }) || self.is_superseded().await;
        self.schedule_retry(id, row, rejection.to_string()).await?;
        if ends_term {
            self.term_ended.notify_waiters();
        }
        Ok(())
    }

    /// Handles a rejection of the row's content, as opposed to an outage or an outdated signature.
    async fn handle_rejection(
        &self,
        id: OutboxRowId,
        mut row: OutboxRow,
        rejection: NetworkRejection,
    ) -> Result<(), BridgeStoreError> {
        row.refusals = row.refusals.saturating_add(1);
        let may_pass = rejection.status.is_retryable() || grants::adds_inherited(&row.draft.body);
        let is_final = !may_pass || row.refusals >= self.config.attempts_max;
        let problem = rejection.to_string();
        match id.item {
            OutboxRowKind::Operation { .. } if is_final => self.move_to_dead_letters(id, row, problem).await,
            // The price may have changed; the next balance check creates a new purchase.
            OutboxRowKind::Credits(_) => {
                self.counters.record_failure(&format!("{id}: {problem}"));
                self.outbox.discard(id).await
            }
            _ => self.schedule_retry(id, row, problem).await,
        }
    }

    async fn finish(&self, id: OutboxRowId, row: &OutboxRow, hash: Hash) -> Result<(), BridgeStoreError> {
        if matches!(id.item, OutboxRowKind::Takeover(_))
            && let Err(error) = self.take_over(hash).await
        {
            let row = OutboxRow { outages: row.outages.saturating_add(1), ..row.clone() };
            return self
                .schedule_retry(id, row, format!("nothing is sent until reconciliation succeeds: {error}"))
                .await;
        }
        let finished = ExecutedBridgeWrite { hash, account: row.account().clone() };
        if let Some(shared) = &self.shared {
            shared.record(id, OutboxRowOutcome::Executed(finished.id())).await?;
        }
        self.outbox.finish(id, finished, self.clock.now()).await?;
        self.counters.submitted.fetch_add(1, Ordering::Relaxed);
        metrics::count_submitted(id.item == OutboxRowKind::Anchor);
        Ok(())
    }

    async fn move_to_dead_letters(
        &self,
        id: OutboxRowId,
        mut row: OutboxRow,
        problem: String,
    ) -> Result<(), BridgeStoreError> {
        self.counters.record_failure(&format!("{id} became a dead letter: {problem}"));
        row.problem = problem;
        if let Some(shared) = &self.shared {
            shared.record(id, OutboxRowOutcome::Dead(Box::new(row.clone()))).await?;
        }
        self.outbox.move_to_dead_letters(id, &row).await
    }

    async fn schedule_retry(
        &self,
        id: OutboxRowId,
        mut row: OutboxRow,
        problem: String,
    ) -> Result<(), BridgeStoreError> {
        self.counters.record_failure(&format!("{id}: {problem}"));
        self.counters.retried.fetch_add(1, Ordering::Relaxed);
        let delay_ms = self.config.backoff_ms(row.refusals.saturating_add(row.outages));
        row.due_ms = self.now_ms().saturating_add(i64::try_from(delay_ms).unwrap_or(i64::MAX));
        row.problem = problem;
        self.outbox.requeue(id, &row).await
    }

    pub(super) fn now_ms(&self) -> i64 {
        self.clock.now().micros() / 1_000
    }
}

fn void_signature_outcome() -> BridgeAttemptOutcome {
    let message =
        "the signature failed: the page lacked credits, or a later signature was executed first".to_owned();
    BridgeAttemptOutcome::Outdated(NetworkRejection { status: AccumulateStatus::BAD_TIMESTAMP, message })
}
