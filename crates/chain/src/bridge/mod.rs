//! The bridge, which submits headers, metadata and contract operations from committed blocks to an Accumulate network.
//!
//! Each write is a row in a durable outbox. The network executes a row exactly once, despite crashes, lost responses
//! and changes of sequencer. Only the sequencer calls [`Bridge::run`]. The block producer never calls the bridge, so a
//! network outage costs disk space but delays no block. Without `enable_bridge` no file is opened and no connection is
//! made.

mod backoff;
mod budget;
mod config;
mod content;
mod effects;
mod grants;
mod history;
pub(crate) mod metrics;
mod outbox;
mod payments;
mod queue;
mod row;
mod shared;
mod source;
mod stager;
mod stats;
mod store;
mod submitter;
mod takeover;
mod term;
mod upkeep;
mod work;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bowline_accumulate::{AccumulateClient, CREDIT_UNITS, ClientTimeouts, KeyPageSigner, key_hash};
use bowline_runtime::{Clock, ShutdownSignal};
use futures_util::future::join_all;
use serde::Serialize;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::Instant;

use self::budget::DailyCreditSpending;
use self::config::BridgeAccounts;
use self::content::BridgeRowBuilder;
use self::history::OnChainOutboxRowCache;
use self::outbox::Outbox;
use self::row::OutboxRowOutcome;
use self::shared::SharedBridgeRecords;
use self::stager::OutboxStager;
use self::stats::BridgeCounters;
use self::submitter::OutboxSubmitter;
use self::upkeep::BridgeMaintenance;
use crate::model::{ChainId, Height};
use crate::tables::bridge::BridgeTables;

pub use self::config::{Config, CreditsConfig, StagerConfig, SubmitterConfig};
pub(crate) use self::content::cost;
pub use self::row::{OutboxRowId, OutboxRowKind, ParseOutboxRowIdError};
pub use self::source::{BlockSource, CommittedBlock};
pub use self::stats::BridgeStatusSnapshot;
pub use self::store::{AnchoredHeader, BridgeStoreError};
pub(crate) use self::work::BridgeFailedWorkSource;

/// The maximum number of dead letters per page.
pub const DEAD_LETTERS_PAGE_MAX: usize = 1_000;

const SHARED_POLL_PERIOD: Duration = Duration::from_secs(1);
const SHARED_PRUNE_PERIOD: Duration = Duration::from_secs(3_600);

/// An error that prevents the bridge from starting.
#[derive(Debug, thiserror::Error)]
pub enum BridgeError {
    /// A setting is invalid.
    #[error("{0}")]
    Config(String),
    /// The bridge's file cannot be used.
    #[error(transparent)]
    Store(#[from] BridgeStoreError),
}

/// A dead letter: a write that the bridge has stopped retrying.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct BridgeDeadLetter {
    /// The row's ID, which [`Bridge::retry`] takes.
    pub id: OutboxRowId,
    /// The account that the write would have changed.
    pub account: String,
    /// The error of the last attempt.
    pub problem: String,
}

/// The bridge's oldest unfinished work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum BridgePosition {
    /// A row to send.
    Row(OutboxRowId),
    /// A block to read.
    Block(Height),
}

/// A node's bridge to an Accumulate network.
pub struct Bridge {
    config: Config,
    /// `None` if the bridge is disabled.
    enabled: Option<EnabledBridge>,
}

/// The components of an enabled bridge.
struct EnabledBridge {
    accounts: BridgeAccounts,
    submitter: OutboxSubmitter,
    stager: OutboxStager,
}

impl Bridge {
    /// Opens the bridge's file in the chain's folder, unless the bridge is disabled. No connection is made.
    ///
    /// # Errors
    /// A setting is invalid, or the file cannot be used.
    pub fn new(
        config: Config,
        dir: &Path,
        chain: ChainId,
        source: Arc<dyn BlockSource>,
        clock: Arc<dyn Clock>,
    ) -> Result<Self, BridgeError> {
        metrics::declare();
        if !config.enable_bridge {
            if let Some(problem) = config.off_because.as_deref() {
                tracing::error!(
                    component = "bridge",
                    error = problem,
                    "The bridge failed to start and is disabled"
                );
            }
            return Ok(Self { config, enabled: None });
        }
        if let Some(problem) = config.problems().into_iter().next() {
            return Err(BridgeError::Config(problem));
        }
        let accounts = config.accounts().map_err(BridgeError::Config)?;
        let limits = ClientTimeouts {
            call_ms_max: config.call_secs_max.saturating_mul(1_000),
            breaker_open_ms: config.breaker_open_secs.saturating_mul(1_000),
        };
        let client = AccumulateClient::new(&config.endpoints, limits, &clock).map_err(BridgeError::Config)?;
        let outbox = Outbox::open(dir, config.history_max)?;
        let counts = Arc::new(BridgeCounters::default());
        let content = BridgeRowBuilder {
            chain: chain.clone(),
            anchors: accounts.anchors.clone(),
            metadata: accounts.metadata.clone(),
            anchor_every_blocks: config.anchor_every_blocks,
            write_metadata: config.write_metadata,
        };
        let stager = OutboxStager {
            outbox: outbox.clone(),
            source: Arc::clone(&source),
            row_builder: content,
            key_hash: key_hash(&accounts.key.public()),
            config: config.stager.clone(),
            outbox_max: config.outbox_max,
            counters: Arc::clone(&counts),
        };
        let submitter = OutboxSubmitter {
            outbox,
            shared: None,
            client,
            signer: KeyPageSigner::new(accounts.page.clone(), accounts.key.clone()),
            anchors: accounts.anchors.clone(),
            chain,
            config: config.submitter.clone(),
            clock,
            source,
            counters: counts,
            term: Mutex::default(),
            term_ended: Notify::new(),
            metadata: accounts.metadata.clone(),
            credits: config.credits.clone(),
            reconcile_from: config.reconcile_from,
            written_operations: OnChainOutboxRowCache::new(config.outbox_max),
            lookup_through_height: AtomicU64::new(0),
            written_rows: OnChainOutboxRowCache::new(config.outbox_max),
            blocks: watch::Sender::new(0),
            needs_credits: Notify::new(),
        };
        Ok(Self { config, enabled: Some(EnabledBridge { accounts, submitter, stager }) })
    }

    /// Shares spending, dead letters and transaction IDs with other nodes through `tables`, if given. Blocks the
    /// calling thread.
    pub(crate) fn with_shared_tables(mut self, tables: Option<BridgeTables>) -> Result<Self, BridgeError> {
        if let (Some(EnabledBridge { submitter, .. }), Some(tables)) = (&mut self.enabled, tables) {
            submitter.shared = Some(SharedBridgeRecords {
                tables,
                outbox: submitter.outbox.clone(),
                source: Arc::clone(&submitter.source),
                clock: Arc::clone(&submitter.clock),
                file_id: submitter.outbox.store().file_id()?,
                unchecked_height: AtomicU64::new(0),
            });
        }
        Ok(self)
    }

    /// Whether all nodes that share the database list and retry the same dead letters.
    pub(crate) fn is_shared(&self) -> bool {
        self.enabled.as_ref().is_some_and(|on| on.submitter.shared.is_some())
    }

    /// Imports this node's records into the shared tables, prunes those tables and updates the dead letter gauge. Also
    /// runs on standbys. Never returns.
    pub(crate) async fn maintain_shared(&self) {
        let Some(EnabledBridge {
            submitter: OutboxSubmitter { shared: Some(shared), counters: counts, .. },
            ..
        }) = &self.enabled
        else {
            return std::future::pending().await;
        };
        let mut prune_at = Instant::now();
        loop {
            let round = async {
                if Instant::now() >= prune_at {
                    shared.import().await?;
                    prune_at = Instant::now() + SHARED_PRUNE_PERIOD;
                    shared.prune(self.config.history_max).await?;
                }
                Ok::<_, BridgeStoreError>(shared.tables.dead_letter_count().await?)
            };
            match Box::pin(round).await {
                Ok(count) => metrics::set_dead_letters(count),
                Err(problem) => counts.report_problem(&problem.to_string()),
            }
            tokio::time::sleep(SHARED_POLL_PERIOD).await;
        }
    }

    /// Submits the rows of committed blocks to the network until shutdown. Only the sequencer may call this.
    ///
    /// Cancel safe: the next run looks up the outcome of writes that were in flight.
    pub async fn run(&self, shutdown: &ShutdownSignal) {
        let Some(EnabledBridge { accounts, submitter, stager }) = &self.enabled else {
            return shutdown.begun().await;
        };
        let credits = &self.config.credits;
        let write_metadata = self.config.write_metadata;
        let upkeep = BridgeMaintenance { submitter, accounts, credits, write_metadata };
        while !shutdown.has_begun() {
            let ended = submitter.term_ended.notified();
            let term = async {
                upkeep.prepare().await;
                let workers = (0..self.config.submitter.workers).map(|_| submitter.run_worker());
                let stage = async {
                    stager.run().await;
                    submitter.term_ended.notify_waiters();
                };
                tokio::join!(
                    join_all(workers),
                    Box::pin(stage),
                    Box::pin(upkeep.maintain_credits()),
                    Box::pin(upkeep.watch_key()),
                    Box::pin(upkeep.watch_dead_letter_retries()),
                    Box::pin(upkeep.watch_blocks()),
                );
            };
            tokio::select! {
                () = shutdown.begun() => {}
                () = ended => {}
                () = Box::pin(term) => {}
            }
            // Give a deposed sequencer time to notice that it was replaced, before it starts another takeover.
            let backoff = Duration::from_millis(self.config.submitter.backoff_ms(1));
            tokio::time::timeout(backoff, shutdown.begun()).await.ok();
        }
        // Reset the gauges, so that a node that becomes a follower does not keep the sequencer's alerts firing.
        submitter.counters.set_spending(DailyCreditSpending::default(), false);
        submitter.counters.set_hold(None);
    }

    /// The bridge's status, for operators.
    pub async fn stats(&self) -> BridgeStatusSnapshot {
        let config = &self.config;
        let Some(EnabledBridge { submitter, .. }) = &self.enabled else {
            return BridgeStatusSnapshot::with_config(
                config,
                BridgeStatusSnapshot {
                    last_error: config.off_because.clone(),
                    ..BridgeStatusSnapshot::default()
                },
            );
        };
        let found = Box::pin(totals(submitter)).await;
        let (rows, taken) = submitter.outbox.counts();
        let counted = BridgeStatusSnapshot {
            endpoints: submitter.client.endpoints(),
            pending: (rows - taken) as u64,
            submitting: taken as u64,
            ..submitter.counters.stats()
        };
        let whole = match found {
            Ok((progress, failed)) => BridgeStatusSnapshot {
                height: progress.read.unwrap_or_default(),
                spent_today: progress.spending.at(submitter.now_ms()).units.div_ceil(CREDIT_UNITS),
                last_anchor: progress.anchor,
                failed,
                ..counted
            },
            Err(problem) => BridgeStatusSnapshot { last_error: Some(problem.to_string()), ..counted },
        };
        BridgeStatusSnapshot::with_config(config, whole)
    }

    /// Returns the oldest unfinished work, or `None` if the bridge is disabled or has caught up.
    pub(crate) fn position(&self) -> Option<BridgePosition> {
        let OutboxSubmitter { outbox, counters: counts, source, .. } = &self.enabled.as_ref()?.submitter;
        let next = counts.read_through.load(Ordering::Relaxed) + 1;
        outbox
            .first()
            .map(BridgePosition::Row)
            .or_else(|| (next <= source.tip()).then_some(BridgePosition::Block(next)))
    }

    /// Describes the file corruption that stopped the bridge, if any.
    pub(crate) fn corruption(&self) -> Option<String> {
        Some(self.enabled.as_ref()?.submitter.outbox.store().corruption()?.to_string())
    }

    /// Runs `work` while writes to the bridge's file are blocked. Blocks the calling thread.
    pub(crate) fn with_writes_blocked<T>(&self, work: impl FnOnce() -> T) -> T {
        match &self.enabled {
            Some(on) => on.submitter.outbox.store().with_writes_blocked(work),
            None => work(),
        }
    }

    /// Returns up to `count` dead letters after `after`, in block order. `count` is capped at [`DEAD_LETTERS_PAGE_MAX`].
    ///
    /// # Errors
    /// The bridge's file cannot be read.
    pub async fn dead_letters(
        &self,
        after: Option<OutboxRowId>,
        count: usize,
    ) -> Result<Vec<BridgeDeadLetter>, BridgeStoreError> {
        let Some(EnabledBridge { submitter, .. }) = &self.enabled else { return Ok(Vec::new()) };
        let count = count.min(DEAD_LETTERS_PAGE_MAX);
        let letters = match &submitter.shared {
            Some(shared) => shared.dead_letters(after, count).await?,
            None => submitter.outbox.with_store(move |store| store.dead_letters(after, count)).await?,
        };
        let letter = |(id, row): (OutboxRowId, row::OutboxRow)| BridgeDeadLetter {
            id,
            account: row.account().to_string(),
            problem: row.problem,
        };
        Ok(letters.into_iter().map(letter).collect())
    }

    /// Retries a dead letter, and returns false if no dead letter has this ID. Later operations on the same account may
    /// already have executed.
    ///
    /// # Errors
    /// The bridge's file cannot be written.
    pub async fn retry(&self, id: OutboxRowId) -> Result<bool, BridgeStoreError> {
        match &self.enabled {
            Some(EnabledBridge { submitter: OutboxSubmitter { shared: Some(shared), .. }, .. }) => {
                Ok(shared.tables.retry(id.key()).await?)
            }
            Some(EnabledBridge { submitter, .. }) => submitter.outbox.requeue_dead_letter(id).await,
            None => Ok(false),
        }
    }

    /// Returns a transaction's operations that are not known to have executed, each with its error if it is a dead
    /// letter.
    pub(crate) async fn unfinished_operations(
        &self,
        height: Height,
        receipt: &crate::Receipt,
    ) -> Result<Vec<(OutboxRowId, Option<String>)>, BridgeStoreError> {
        let id = |operation| OutboxRowId {
            height,
            item: OutboxRowKind::Operation { transaction: receipt.index, operation },
        };
        let mut ids: Vec<OutboxRowId> = (0..).take(receipt.operations.len()).map(id).collect();
        let Some(EnabledBridge { submitter, .. }) = &self.enabled else {
            return Ok(ids.into_iter().map(|id| (id, None)).collect());
        };
        if let Some(shared) = &submitter.shared {
            let outcomes = BTreeMap::from_iter(Box::pin(shared.outcomes(height)).await?);
            let unfinished = ids.into_iter().filter_map(|id| match outcomes.get(&id) {
                Some(OutboxRowOutcome::Executed(_)) => None,
                Some(OutboxRowOutcome::Dead(row)) => Some((id, Some(row.problem.clone()))),
                None => Some((id, None)),
            });
            return Ok(unfinished.collect());
        }
        let read = move |store: &store::BridgeStore| {
            let finished = store.finished_rows(height)?;
            ids.retain(|id| finished.iter().all(|(done, _)| done != id));
            ids.into_iter().map(|id| Ok((id, store.dead_letter(id)?.map(|row| row.problem)))).collect()
        };
        submitter.outbox.with_store(read).await
    }

    /// Returns the network's transaction IDs for one successful chain transaction: those of its operations and of its
    /// metadata entry.
    ///
    /// # Errors
    /// The bridge's file cannot be read.
    pub async fn network_transaction_ids(
        &self,
        height: Height,
        index: u32,
    ) -> Result<Vec<String>, BridgeStoreError> {
        let Some(EnabledBridge { submitter, .. }) = &self.enabled else { return Ok(Vec::new()) };
        let finished = submitter.outbox.with_store(move |store| store.finished_rows(height)).await?;
        let mut finished: BTreeMap<OutboxRowId, String> =
            finished.iter().map(|(id, done)| (*id, done.id())).collect();
        // During a database outage, receipts are still served, with the IDs that this node has.
        if let Some(shared) = &submitter.shared
            && let Ok(outcomes) = Box::pin(shared.outcomes(height)).await
        {
            finished.extend(outcomes.into_iter().filter_map(|(id, outcome)| match outcome {
                OutboxRowOutcome::Executed(transaction) => Some((id, transaction)),
                OutboxRowOutcome::Dead(_) => None,
            }));
        }
        let operations = finished.iter().filter(
            |(id, _)| matches!(id.item, OutboxRowKind::Operation { transaction, .. } if transaction == index),
        );
        // A metadata entry covers the transactions from its own first index up to the next entry's.
        let metadata = finished
            .iter()
            .rfind(|(id, _)| matches!(id.item, OutboxRowKind::Metadata(first) if first <= index));
        Ok(operations.chain(metadata).map(|(_, transaction)| transaction.clone()).collect())
    }
}

/// The progress and the number of dead letters, including those of other nodes.
async fn totals(submitter: &OutboxSubmitter) -> Result<(store::BridgeProgress, u64), BridgeStoreError> {
    let (mut progress, letters) =
        submitter.outbox.with_store(|store| Ok((store.progress()?, store.dead_letter_count()?))).await?;
    let Some(shared) = &submitter.shared else { return Ok((progress, letters)) };
    progress.spending = shared.total(progress.spending.at(submitter.now_ms())).await?;
    progress.anchor = shared.last_anchor().await?.or(progress.anchor);
    Ok((progress, shared.tables.dead_letter_count().await?))
}

/// Checks the integrity of the bridge's file in `dir` by reading every page and record.
pub(crate) fn check_file(dir: &Path) -> Result<(), BridgeStoreError> {
    store::BridgeStore::open(dir, u64::MAX).map(drop)
}
