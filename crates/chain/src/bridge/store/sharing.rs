//! Operations on the bridge's file that support sharing its records through PostgreSQL.
//!
//! The file keeps all of its own records. This module does not access the database.

use std::ops::Bound;

use bowline_ves::Hash;
use redb::ReadableTable as _;

use super::{
    BridgeFileError, BridgeStore, BridgeStoreError, CHECKPOINTS, DEAD_LETTERS, HISTORY, META, ROWS,
    decode_history_entry, decode_row_entry, encode, update_progress,
};
use crate::bridge::row::{OutboxRow, OutboxRowId, OutboxRowKey, OutboxRowOutcome};

const META_FILE_ID: &str = "file_id";
const PAGE_RECORDS: usize = 1_000;

/// Selects one of the two tables that hold the final outcomes of rows: the history or the dead letters.
#[derive(Debug, Clone, Copy)]
pub(in crate::bridge) enum OutcomeTable {
    History,
    DeadLetters,
}

impl BridgeStore {
    /// The random ID under which this file's spending is counted. The first call stores it.
    pub(in crate::bridge) fn file_id(&self) -> Result<i64, BridgeStoreError> {
        self.write(|transaction| {
            let mut meta = transaction.open_table(META)?;
            if let Some(stored) = meta.get(META_FILE_ID)? {
                let bytes = stored
                    .value()
                    .try_into()
                    .map_err(|_| BridgeFileError::Damaged("its ID is invalid".to_owned()))?;
                return Ok(i64::from_be_bytes(bytes));
            }
            let id =
                getrandom::u64().map_err(|error| BridgeFileError::Failed(error.to_string()))?.cast_signed();
            meta.insert(META_FILE_ID, id.to_be_bytes().as_slice())?;
            Ok(id)
        })
    }

    /// Returns a page of outcomes after the key `after`, each with its block's hash if the file has it.
    pub(in crate::bridge) fn outcomes(
        &self,
        table: OutcomeTable,
        after: OutboxRowKey,
    ) -> Result<Vec<(OutboxRowId, Option<Hash>, OutboxRowOutcome)>, BridgeStoreError> {
        self.read(|transaction| {
            let checkpoints = transaction.open_table(CHECKPOINTS)?;
            let records = transaction.open_table(match table {
                OutcomeTable::History => HISTORY,
                OutcomeTable::DeadLetters => DEAD_LETTERS,
            })?;
            let mut page = Vec::new();
            for entry in records.range((Bound::Excluded(after), Bound::Unbounded))?.take(PAGE_RECORDS) {
                let (id, outcome) = match table {
                    OutcomeTable::History => decode_history_entry(entry?)
                        .map(|(id, done)| (id, OutboxRowOutcome::Executed(done.id())))?,
                    OutcomeTable::DeadLetters => decode_row_entry(entry?)
                        .map(|(id, row)| (id, OutboxRowOutcome::Dead(Box::new(row))))?,
                };
                let hash = checkpoints.get(id.height)?.map(|hash| Hash::new(hash.value()));
                page.push((id, hash.filter(|hash| *hash != Hash::ZERO), outcome));
            }
            Ok(page)
        })
    }

    pub(in crate::bridge) fn mark_imported(&self) -> Result<(), BridgeStoreError> {
        self.write(|transaction| update_progress(transaction, |progress| progress.is_imported = true))
    }

    /// Stores a dead letter from any node as a pending row, unless that row is already pending. Returns the pending
    /// row.
    pub(in crate::bridge) fn requeue_shared_dead_letter(
        &self,
        id: OutboxRowId,
        dead_letter: OutboxRow,
    ) -> Result<OutboxRow, BridgeStoreError> {
        let row = self.row(id)?.unwrap_or_else(|| dead_letter.reset_for_retry());
        self.write(|transaction| {
            transaction.open_table(DEAD_LETTERS)?.remove(id.key())?;
            transaction.open_table(ROWS)?.insert(id.key(), encode(&row)?.as_slice())?;
            Ok(row)
        })
    }
}
