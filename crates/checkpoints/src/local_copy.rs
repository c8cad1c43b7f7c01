//! A node's copy of the log in its data folder, which survives a loss of the database.
//!
//! It contains all records up to its tree head. Later records were supplied for a recovery, and are not
//! trusted until their root hash matches.

use std::ops::Range;
use std::path::PathBuf;

use bowline_store::StoreError;
use bowline_store::continuity::{ContinuityEntry, ContinuityLedger};
use bowline_tlog::{TILE_WIDTH, TreeHead};
use tokio::sync::{MappedMutexGuard, MutexGuard};

use crate::log::CheckpointLogService;
use crate::tables::{CheckpointLogRecord, CheckpointLogTables};

const RECORD: &str = "record";
const HEAD: &str = "head";

#[derive(Debug)]
pub(crate) struct CheckpointLogLocalCopy {
    ledger: ContinuityLedger,
    pub(crate) head: TreeHead,
}

impl CheckpointLogService {
    pub(crate) async fn local_copy(
        &self,
    ) -> Result<MappedMutexGuard<'_, CheckpointLogLocalCopy>, StoreError> {
        let mut slot = self.copy.lock().await;
        let copy = match slot.take() {
            Some(copy) => copy,
            None => CheckpointLogLocalCopy::open(self.copy_file.clone()).await.map_err(|error| {
                StoreError::Internal(format!(
                    "cannot open {}: {error}; move it away to make a new copy",
                    self.copy_file.display()
                ))
            })?,
        };
        Ok(MutexGuard::map(slot, |slot| slot.insert(copy)))
    }
}

impl CheckpointLogLocalCopy {
    async fn open(file: PathBuf) -> Result<Self, StoreError> {
        let opened = bowline_runtime::spawn_blocking(move || ContinuityLedger::open(&file)).await;
        let ledger = opened.map_err(|error| StoreError::Internal(error.to_string()))??;
        let head =
            ledger.get(HEAD, HEAD.to_owned()).await?.as_ref().map(ContinuityEntry::parse).transpose()?;
        Ok(Self { ledger, head: head.unwrap_or(TreeHead::EMPTY) })
    }

    /// Copies the database's records up to `head`, which must extend the copy's tree.
    pub(crate) async fn extend(
        &mut self,
        tables: &CheckpointLogTables,
        head: TreeHead,
    ) -> Result<(), StoreError> {
        if head.size <= self.head.size {
            return Ok(());
        }
        for start in (self.head.size..head.size).step_by(TILE_WIDTH as usize) {
            self.store_recovered(start, tables.records(start..head.size.min(start + TILE_WIDTH)).await?)
                .await?;
        }
        self.ledger.merge(HEAD, vec![ContinuityEntry::new(HEAD, 1, head)]).await?;
        self.head = head;
        Ok(())
    }

    /// Stores consecutive records, except those below the head.
    pub(crate) async fn store_recovered(
        &self,
        start: u64,
        records: Vec<CheckpointLogRecord>,
    ) -> Result<(), StoreError> {
        let new = (start..).zip(records).filter(|(index, _)| *index >= self.head.size);
        self.ledger
            .merge(RECORD, new.map(|(index, record)| ContinuityEntry::new(key(index), 1, record)).collect())
            .await
    }

    pub(crate) async fn has(&self, index: u64) -> Result<bool, StoreError> {
        Ok(self.ledger.get(RECORD, key(index)).await?.is_some())
    }

    /// Returns a page of consecutive records from the start of the range. It is empty if the first record is
    /// missing.
    pub(crate) async fn page(&self, range: Range<u64>) -> Result<Vec<CheckpointLogRecord>, StoreError> {
        let mut after = range.start.checked_sub(1).map(key).unwrap_or_default();
        let page = self.ledger.page(RECORD, &mut after).await?.unwrap_or_default();
        range
            .zip(page)
            .take_while(|(index, entry)| key(*index) == entry.key)
            .map(|(_, entry)| entry.parse())
            .collect()
    }
}

fn key(index: u64) -> String {
    format!("{index:020}")
}
