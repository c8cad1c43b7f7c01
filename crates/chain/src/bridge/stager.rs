//! Reads committed blocks and stores their rows in the outbox.
//!
//! Rows are batched in memory and stored together with the block cursor when the batch is full or the flush
//! interval ends. After a crash the unstored blocks are read again. While the outbox is full the stager
//! pauses; the block producer is not affected.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bowline_ves::Hash;
use tokio::time::Instant;

use super::config::StagerConfig;
use super::content::Content;
use super::outbox::Outbox;
use super::row::{Item, Row, RowId};
use super::source::{BlockSource, CommittedBlock};
use super::stats::Counts;
use super::store::StoreError;
use crate::model::{Address, BridgeOperation, Height, Scope};

/// The cursor is stored after this many blocks even if they had no writes.
const BLOCKS_UNSTORED_MAX: u64 = 1_000;

/// Reads blocks into the outbox.
pub(super) struct Stager {
    pub(super) outbox: Outbox,
    pub(super) source: Arc<dyn BlockSource>,
    pub(super) content: Content,
    /// Names the key that signs all rows.
    pub(super) key_hash: Hash,
    pub(super) config: StagerConfig,
    pub(super) outbox_max: usize,
    pub(super) counts: Arc<Counts>,
}

/// Rows that are read but not stored yet.
struct Staged {
    rows: Vec<(RowId, Row)>,
    /// When the first of the rows was read.
    since: Option<Instant>,
    /// The next block.
    next: Height,
    /// The first block after the stored cursor.
    unstored: Height,
}

impl Stager {
    /// Reads blocks for ever.
    pub(super) async fn work(&self) {
        loop {
            if let Err(problem) = self.read().await {
                self.counts.note(&problem.to_string());
            }
            self.counts.staged.store(0, Ordering::Relaxed);
            tokio::time::sleep(self.interval()).await;
        }
    }

    /// Reads blocks from the stored cursor on. Fails only if the outbox's file does; the unstored blocks are
    /// then read again.
    async fn read(&self) -> Result<(), StoreError> {
        self.wait_for_takeover().await;
        let next = self.outbox.progress().await?.read.map_or(1, |read| read + 1);
        let mut staged = Staged { rows: Vec::new(), since: None, next, unstored: next };
        loop {
            let is_full = staged.rows.len() >= self.config.batch_size;
            let is_late = staged.since.is_some_and(|since| since.elapsed() >= self.interval());
            if is_full || is_late || staged.next - staged.unstored >= BLOCKS_UNSTORED_MAX {
                self.store(&mut staged).await?;
            }
            self.counts.read_through.store(staged.next - 1, Ordering::Relaxed);
            let has_room = self.outbox.counts().0 + staged.rows.len() < self.outbox_max;
            if !has_room || staged.next > self.source.tip() || !self.add_block(&mut staged).await {
                tokio::time::sleep(self.interval()).await;
            }
        }
    }

    /// Waits for a running takeover, which decides the first block to read.
    async fn wait_for_takeover(&self) {
        loop {
            let changed = self.outbox.changed();
            if !self.outbox.any(|item| matches!(item, Item::Takeover(_))) {
                return;
            }
            changed.await;
        }
    }

    /// Adds the writes of the next block; false if it can't be read now.
    async fn add_block(&self, staged: &mut Staged) -> bool {
        let height = staged.next;
        let committed = match self.source.block(height).await {
            Ok(Some(committed)) => committed,
            Ok(None) => {
                self.counts.missing_blocks.fetch_add(1, Ordering::Relaxed);
                self.counts.note(&format!(
                    "block {height} is not on this node with its receipts: it is not bridged"
                ));
                staged.next += 1;
                return true;
            }
            Err(problem) => {
                self.counts.note(&format!("block {height} can't be read: {problem}"));
                return false;
            }
        };
        let scopes = match self.scopes(&committed).await {
            Ok(scopes) => scopes,
            Err(problem) => {
                self.counts.note(&format!("the bindings of block {height} can't be read: {problem}"));
                return false;
            }
        };
        let waiting = self.outbox.oldest().into_iter().chain(staged.rows.first().map(|(id, _)| id.height));
        let bridged_through = waiting.fold(height, Height::min).saturating_sub(1);
        let found = self.content.rows(&committed, bridged_through, &scopes);
        for (id, problem) in found.impossible {
            self.counts.impossible.fetch_add(1, Ordering::Relaxed);
            self.counts.note(&format!("{id} can't be done: {problem}"));
        }
        if !found.rows.is_empty() {
            staged.since.get_or_insert_with(Instant::now);
        }
        staged.rows.extend(found.rows);
        staged.next += 1;
        self.counts.staged.store(staged.rows.len() as u64, Ordering::Relaxed);
        true
    }

    /// The permissions for the bridge's key of each contract that has an operation in this block.
    async fn scopes(&self, committed: &CommittedBlock) -> Result<BTreeMap<Address, Scope>, String> {
        let operations = committed.receipts.iter().flat_map(|receipt| &receipt.operations);
        let contracts: BTreeSet<&Address> = operations.map(BridgeOperation::contract).collect();
        let mut scopes = BTreeMap::new();
        for contract in contracts {
            scopes.insert(contract.clone(), self.source.scope(contract, &self.key_hash).await?);
        }
        Ok(scopes)
    }

    async fn store(&self, staged: &mut Staged) -> Result<(), StoreError> {
        let rows = std::mem::take(&mut staged.rows);
        self.outbox.add(rows, Some(staged.next - 1)).await?;
        (staged.since, staged.unstored) = (None, staged.next);
        self.counts.staged.store(0, Ordering::Relaxed);
        Ok(())
    }

    fn interval(&self) -> Duration {
        Duration::from_millis(self.config.flush_interval_ms)
    }
}
