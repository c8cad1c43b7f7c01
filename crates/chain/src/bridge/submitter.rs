//! Sends rows to the network, each until the network has executed its transaction once.
//!
//! A signature is stored before it is submitted. After a crash or a lost answer the submitter looks the
//! transaction up, and signs again only if the first signature can never be executed. Signing is serial,
//! because the network accepts a key's timestamps only in rising order. A contract's operation that is
//! refused permanently becomes a dead letter. The bridge's own writes are retried for ever, since only the
//! key, its accounts or the network can be at fault.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bowline_accumulate::{
    AccountUrl, Client, ClientError, Fate, KeySignature, Refusal, Signer, Status, key_hash,
};
use bowline_runtime::Clock;
use bowline_ves::Hash;
use tokio::sync::{Mutex, Notify, watch};

use super::config::SubmitterConfig;
use super::outbox::Outbox;
use super::queue::Next;
use super::row::{Item, Row, RowId};
use super::stats::Counts;
use super::store::{Finished, StoreError};
use super::takeover::{Known, done_through};
use super::{metrics, source::BlockSource};
use crate::model::ChainId;

/// Poll interval for a submitted transaction, unless a new block is announced sooner.
const CONFIRM_PAUSE: Duration = Duration::from_secs(1);

/// Allowance in microseconds for a former sequencer's fast clock: a takeover's timestamp is this far ahead.
const CLOCK_DIFFERENCE_MAX: u64 = 60_000_000;

/// Sends the outbox's rows.
pub(super) struct Submitter {
    pub(super) outbox: Outbox,
    pub(super) client: Client,
    pub(super) signer: Signer,
    pub(super) anchors: AccountUrl,
    pub(super) chain: ChainId,
    pub(super) config: SubmitterConfig,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) source: Arc<dyn BlockSource>,
    pub(super) counts: Arc<Counts>,
    /// A worker holds this lock from signing until submission.
    pub(super) key: Mutex<KeyState>,
    /// Blocks up to this one may have rows on the network from another node.
    pub(super) asks_through: AtomicU64,
    pub(super) known: Known,
    /// Changes with each block of the network.
    pub(super) blocks: watch::Sender<u64>,
    /// Signals that the key page has too few credits.
    pub(super) needs_credits: Notify,
}

/// The page version and timestamp for the next signature.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct KeyState {
    pub(super) page_version: u64,
    /// The highest timestamp that the key signed with, here or elsewhere.
    pub(super) timestamp: u64,
}

/// The outcome of an attempt.
enum Attempt {
    /// The network executed the transaction with this hash.
    Done(Hash),
    /// It is submitted, and waits for a block or for other signatures.
    Waiting,
    /// The network refused the submission; the signature may still be valid.
    Refused(Refusal),
    /// The network executed it without success; another attempt needs a new signature.
    Failed(Refusal),
    /// The signature is invalid: its timestamp or page version is outdated.
    Outdated(Refusal),
    /// No endpoint answered.
    Unanswered(ClientError),
}

impl From<ClientError> for Attempt {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Refused(refusal)
                if matches!(refusal.status, Status::BAD_TIMESTAMP | Status::BAD_SIGNER_VERSION) =>
            {
                Self::Outdated(refusal)
            }
            ClientError::Refused(refusal) => Self::Refused(refusal),
            error @ ClientError::Unavailable { .. } => Self::Unanswered(error),
        }
    }
}

impl Submitter {
    /// Sends one row after the other, for ever.
    pub(super) async fn work(&self) {
        loop {
            let changed = self.outbox.changed();
            match self.outbox.take(self.now_ms()) {
                Next::Row(id) => self.serve(id).await,
                Next::Wait(None) => changed.await,
                Next::Wait(Some(due_ms)) => {
                    let wait_ms = u64::try_from(due_ms - self.now_ms()).unwrap_or_default();
                    tokio::select! {
                        () = changed => {}
                        () = tokio::time::sleep(Duration::from_millis(wait_ms)) => {}
                    }
                }
            }
        }
    }

    /// Reads the key page: its version, and the last timestamp that the network saw.
    pub(super) async fn read_key(&self, key: &mut KeyState) -> Result<u64, ClientError> {
        let page = self.client.key_page(self.signer.page()).await?;
        let last_used = page.last_used(&key_hash(&self.signer.public_key())).ok_or_else(|| {
            let message = format!("the key of chain.bridge.private_key is not on {}", self.signer.page());
            Refusal { status: Status::UNAUTHORIZED, message }
        })?;
        *key = KeyState { page_version: page.version, timestamp: key.timestamp.max(last_used) };
        Ok(last_used)
    }

    async fn serve(&self, id: RowId) {
        let served = async {
            let Some(mut row) = self.outbox.row(id).await? else { return self.outbox.discard(id).await };
            let attempt = self.attempt(id, &mut row).await?;
            self.settle(id, row, attempt).await
        };
        if let Err(problem) = served.await {
            self.counts.note(&problem.to_string());
            // The stored row is unchanged. Give the disk time to recover.
            tokio::time::sleep(Duration::from_millis(self.config.pause_ms(1))).await;
            self.outbox.release(id);
        }
    }

    /// Makes one attempt. Fails only if the outbox's file does.
    async fn attempt(&self, id: RowId, row: &mut Row) -> Result<Attempt, StoreError> {
        if let Some(signature) = &row.signature {
            match self.fate(signature).await {
                Ok(Fate::Open) => {}
                Ok(Fate::Void) => row.signature = None,
                Ok(Fate::Delivered) => return Ok(Attempt::Done(signature.transaction_hash)),
                Ok(Fate::Pending) => return Ok(Attempt::Waiting),
                Ok(Fate::Failed(refusal)) => return Ok(Attempt::Failed(refusal)),
                Err(error) => return Ok(error.into()),
            }
        } else if id.item.is_of_block() && id.height <= self.asks_through.load(Ordering::Acquire) {
            let done_through = self.outbox.oldest().unwrap_or(id.height).saturating_sub(1);
            match self.known.find(&self.client, row.account(), &row.draft.memo, done_through).await {
                Ok(Some(hash)) => return Ok(Attempt::Done(hash)),
                Ok(None) => {}
                Err(error) => return Ok(error.into()),
            }
        }
        match self.submit(id, row).await? {
            None => Ok(self.confirm(row).await),
            Some(attempt) => Ok(attempt),
        }
    }

    /// The outcome of a signed transaction. One address may front nodes at different heights, so `Void` is
    /// confirmed by a second query one block time later.
    async fn fate(&self, signature: &KeySignature) -> Result<Fate, ClientError> {
        let fate = self.client.fate(signature).await?;
        if fate != Fate::Void {
            return Ok(fate);
        }
        tokio::time::sleep(CONFIRM_PAUSE).await;
        self.client.fate(signature).await
    }

    /// Signs the row unless it is signed, and submits it; none if the network took it.
    async fn submit(&self, id: RowId, row: &mut Row) -> Result<Option<Attempt>, StoreError> {
        let mut key = self.key.lock().await;
        let signature = match &row.signature {
            Some(signature) => signature.clone(),
            None => {
                let now = u64::try_from(self.clock.now().micros()).unwrap_or_default();
                let ahead = if matches!(id.item, Item::Takeover(_)) { CLOCK_DIFFERENCE_MAX } else { 0 };
                let timestamp = now.saturating_add(ahead).max(key.timestamp.saturating_add(1));
                let signature = match self.signer.sign(&row.draft, key.page_version, timestamp) {
                    Ok(signature) => signature,
                    Err(problem) => {
                        let refusal = Refusal { status: Status::BAD_REQUEST, message: problem.to_string() };
                        return Ok(Some(Attempt::Refused(refusal)));
                    }
                };
                key.timestamp = timestamp;
                row.signature = Some(signature.clone());
                self.outbox.save(id, row).await?;
                signature
            }
        };
        let Err(error) = self.client.submit(&row.draft.envelope(&signature)).await else { return Ok(None) };
        let attempt = Attempt::from(error);
        if matches!(attempt, Attempt::Outdated(_))
            && let Err(error) = self.read_key(&mut key).await
        {
            return Ok(Some(error.into()));
        }
        Ok(Some(attempt))
    }

    /// Waits up to `confirm_secs_max` for the network to execute the submitted transaction.
    async fn confirm(&self, row: &Row) -> Attempt {
        let Some(signature) = &row.signature else { return Attempt::Waiting };
        let mut blocks = self.blocks.subscribe();
        let executed = async {
            loop {
                match self.fate(signature).await {
                    Ok(Fate::Delivered) => return Attempt::Done(signature.transaction_hash),
                    Ok(Fate::Failed(refusal)) => return Attempt::Failed(refusal),
                    Ok(Fate::Void) => {
                        let message = "the key signed something later that was executed first".to_owned();
                        return Attempt::Outdated(Refusal { status: Status::BAD_TIMESTAMP, message });
                    }
                    Ok(Fate::Open | Fate::Pending) => {}
                    Err(error) => return error.into(),
                }
                tokio::time::timeout(CONFIRM_PAUSE, blocks.changed()).await.ok();
            }
        };
        let time_max = Duration::from_secs(self.config.confirm_secs_max);
        tokio::time::timeout(time_max, executed).await.unwrap_or(Attempt::Waiting)
    }

    /// Stores the outcome of an attempt.
    async fn settle(&self, id: RowId, mut row: Row, attempt: Attempt) -> Result<(), StoreError> {
        self.counts.connected(!matches!(attempt, Attempt::Unanswered(_)));
        let problem = match attempt {
            Attempt::Done(hash) => return self.finish(id, &row, hash).await,
            Attempt::Waiting => {
                row.refusals = row.refusals.saturating_add(1);
                "the network has not executed it yet: a block is due, or another authority must sign"
                    .to_owned()
            }
            Attempt::Unanswered(error) => {
                row.outages = row.outages.saturating_add(1);
                error.to_string()
            }
            Attempt::Outdated(refusal) => {
                row.outages = row.outages.saturating_add(1);
                refusal.to_string()
            }
            Attempt::Refused(refusal) | Attempt::Failed(refusal)
                if matches!(id.item, Item::Account(_)) && refusal.status == Status::CONFLICT =>
            {
                // The account is there: another node was faster.
                return self.outbox.discard(id).await;
            }
            Attempt::Refused(refusal) if refusal.status == Status::INSUFFICIENT_CREDITS => {
                self.needs_credits.notify_one();
                row.outages = row.outages.saturating_add(1);
                refusal.to_string()
            }
            Attempt::Refused(refusal) => return self.refused(id, row, refusal).await,
            Attempt::Failed(refusal) => {
                row.signature = None;
                return self.refused(id, row, refusal).await;
            }
        };
        if row.refusals >= self.config.attempts_max && matches!(id.item, Item::Operation { .. }) {
            return self.bury(id, row, problem).await;
        }
        self.put_back(id, row, problem).await
    }

    /// Handles a refusal of the row's content, as opposed to an outage or an outdated signature.
    async fn refused(&self, id: RowId, mut row: Row, refusal: Refusal) -> Result<(), StoreError> {
        row.refusals = row.refusals.saturating_add(1);
        let is_final = !refusal.status.may_pass() || row.refusals >= self.config.attempts_max;
        let problem = refusal.to_string();
        match id.item {
            Item::Operation { .. } if is_final => self.bury(id, row, problem).await,
            // The price may have changed; the next balance check creates a new purchase.
            Item::Credits(_) => {
                self.counts.problem(&format!("{id}: {problem}"));
                self.outbox.discard(id).await
            }
            _ => self.put_back(id, row, problem).await,
        }
    }

    async fn finish(&self, id: RowId, row: &Row, hash: Hash) -> Result<(), StoreError> {
        if matches!(id.item, Item::Takeover(_)) {
            match done_through(&self.client, &self.anchors, &self.chain).await {
                Ok(through) => self.take_over(through).await?,
                Err(error) => return self.put_back(id, row.clone(), error.to_string()).await,
            }
        }
        let finished = Finished { hash, account: row.account().clone() };
        self.outbox.finish(id, finished, self.clock.now()).await?;
        self.counts.submitted.fetch_add(1, Ordering::Relaxed);
        metrics::count_submitted(id.item == Item::Anchor);
        Ok(())
    }

    /// Resumes after the former sequencer's last finished block. Rows up to the tip are looked up before they
    /// are sent.
    async fn take_over(&self, through: u64) -> Result<(), StoreError> {
        let tip = self.source.tip();
        self.outbox.read_again(through.min(tip), tip).await?;
        self.known.clear().await;
        self.asks_through.store(tip, Ordering::Release);
        tracing::info!(component = "bridge", through, tip, "The bridge takes over from another sequencer's");
        Ok(())
    }

    async fn bury(&self, id: RowId, mut row: Row, problem: String) -> Result<(), StoreError> {
        self.counts.problem(&format!("{id} is given up: {problem}"));
        row.problem = problem;
        self.outbox.bury(id, &row).await
    }

    async fn put_back(&self, id: RowId, mut row: Row, problem: String) -> Result<(), StoreError> {
        self.counts.problem(&format!("{id}: {problem}"));
        self.counts.retried.fetch_add(1, Ordering::Relaxed);
        let pause_ms = self.config.pause_ms(row.refusals.saturating_add(row.outages));
        row.due_ms = self.now_ms().saturating_add(i64::try_from(pause_ms).unwrap_or(i64::MAX));
        row.problem = problem;
        self.outbox.put_back(id, &row).await
    }

    fn now_ms(&self) -> i64 {
        self.clock.now().micros() / 1_000
    }
}
