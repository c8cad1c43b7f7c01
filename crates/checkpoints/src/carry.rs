//! Preserves the log's keys and its last signed tree head across a restore, and transfers the replaced
//! store's entries to the node's local copy.
//!
//! Nodes continuously copy only the small tables. The entries have a separate, append-only copy.

use std::sync::Arc;

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_store::continuity::{CarryOverTable, ContinuityEntry, epochs};
use bowline_subsystem::CarryOverHandler;
use bowline_tlog::{TILE_WIDTH, TreeHead};
use tokio::sync::Mutex;
use uuid::Uuid;

use crate::keys::{KEY_CHANGES, StoredCheckpointKey};
use crate::log::CheckpointLogService;
use crate::tables::{CheckpointLogRecord, CheckpointLogState, CheckpointLogTables, HEAD_CHANGES};

/// The migration that creates the tables.
const TABLES_SINCE: i64 = 91;

pub(crate) const KEYS: CarryOverTable = CarryOverTable {
    kind: "checkpoint_key",
    since_version: TABLES_SINCE,
    change_kind: KEY_CHANGES,
    sqlite: "SELECT json_array(hex(log_id), hex(public_key), hex(sealed_key), generation, json(iif(is_retired, 'true', 'false'))) FROM checkpoint_keys",
    postgres: "SELECT json_build_array(log_id, encode(public_key, 'hex'), encode(sealed_key, 'hex'), generation, is_retired)::text FROM checkpoint_keys",
    parse_entry: |row| {
        let key: StoredCheckpointKey = serde_json::from_str(row)?;
        Ok(ContinuityEntry::new(
            format!("{}/{}", key.log_id, hex::encode(key.public_key)),
            1 + i64::from(key.is_retired),
            key,
        ))
    },
};

const HEADS: CarryOverTable = CarryOverTable {
    kind: "checkpoint_head",
    since_version: TABLES_SINCE,
    change_kind: HEAD_CHANGES,
    sqlite: "SELECT json_array(hex(log_id), json(head)) FROM checkpoint_logs WHERE head IS NOT NULL",
    postgres: "SELECT json_build_array(log_id, head::json)::text FROM checkpoint_logs WHERE head IS NOT NULL",
    parse_entry: |row| {
        let (log_id, head): (Uuid, TreeHead) = serde_json::from_str(row)?;
        Ok(ContinuityEntry::new(log_id, 1 + head.size.cast_signed(), (log_id, head)))
    },
};

/// The logs whose stored head is known to be their latest. A store that was itself restored qualifies only
/// once its log has recorded that loss. Otherwise, restoring twice would make a backup's outdated head count
/// as the latest.
pub(crate) const COMPLETE_LOGS: CarryOverTable = CarryOverTable {
    kind: "checkpoint_complete",
    since_version: TABLES_SINCE,
    change_kind: HEAD_CHANGES,
    sqlite: "SELECT hex(log_id) FROM checkpoint_logs
         WHERE NOT EXISTS (SELECT 1 FROM continuity_entries WHERE kind = 'restored') AND (state ->> 'epoch') IS (
             SELECT details ->> 'id' FROM log_epochs WHERE details ->> 'cause' IN ('restore', 'reload', 'rewind')
             ORDER BY number DESC LIMIT 1)",
    postgres: "SELECT log_id::text FROM checkpoint_logs
         WHERE NOT EXISTS (SELECT 1 FROM continuity_entries WHERE kind = 'restored') AND (state::json ->> 'epoch') IS NOT DISTINCT FROM (
             SELECT details::json ->> 'id' FROM log_epochs WHERE details::json ->> 'cause' IN ('restore', 'reload', 'rewind')
             ORDER BY number DESC LIMIT 1)",
    parse_entry: |row| {
        let log_id: Uuid = serde_json::from_value(row.into())?;
        Ok(ContinuityEntry::new(log_id, 1, log_id))
    },
};

/// What a restore reads from the store that it replaces, in addition to the carried tables.
pub const REPLACED_ENTRIES: CarryOverTable = CarryOverTable {
    kind: "checkpoint_entry",
    since_version: TABLES_SINCE,
    change_kind: HEAD_CHANGES,
    sqlite: "SELECT json_array(hex(log_id), entry_index, hex(entry), json(statement)) FROM checkpoint_entries",
    postgres: "SELECT json_build_array(log_id, entry_index, encode(entry, 'hex'), statement::json)::text FROM checkpoint_entries",
    parse_entry: |row| {
        let (log_id, index, entry, statement): (Uuid, u64, String, _) = serde_json::from_str(row)?;
        let entry = hex::decode(entry).ok().and_then(|bytes| bowline_tlog::Entry::from_slice(&bytes));
        let entry = entry.ok_or_else(|| {
            <serde_json::Error as serde::de::Error>::custom("an entry does not have 64 bytes")
        })?;
        Ok(ContinuityEntry::new(
            format!("{log_id}/{index:020}"),
            1,
            (log_id, index, CheckpointLogRecord { entry, statement }),
        ))
    },
};

pub(crate) const TABLES: &[CarryOverTable] = &[KEYS, HEADS, COMPLETE_LOGS];

#[derive(Debug)]
pub(crate) struct CheckpointLogRestoreHandler {
    log: Arc<CheckpointLogService>,
    recovered: Mutex<Option<RecoveredEntryBuffer>>,
}

/// A buffer of entries that the database lacks, to be written to the node's local copy.
#[derive(Debug)]
struct RecoveredEntryBuffer {
    /// The index of the first of `records`.
    start: u64,
    end: u64,
    records: Vec<CheckpointLogRecord>,
}

impl CheckpointLogRestoreHandler {
    pub(crate) fn new(log: Arc<CheckpointLogService>) -> Self {
        Self { log, recovered: Mutex::default() }
    }

    /// Records that the carried head, which has already been applied, is the last one before the latest loss.
    async fn record_known_length(&self, tables: &CheckpointLogTables) -> Result<(), StoreError> {
        let measured_epoch =
            epochs::status(self.log.line.store.as_ref()).await?.last_loss().map(|loss| loss.id);
        // Retry, because another node's appender may update the row concurrently.
        loop {
            let mut row = tables.read().await?;
            if [row.state.measured_epoch, row.state.epoch].contains(&measured_epoch) {
                return Ok(());
            }
            let version = row.version;
            let state = CheckpointLogState { measured_epoch, ..row.state.clone() };
            let saved = tables.save(&mut row, state).await;
            if saved.is_ok() || tables.read().await?.version == version {
                return saved;
            }
        }
    }

    /// Adds an entry to the local copy. Entries arrive in order, and after the head.
    async fn add_recovered_entry(&self, index: u64, record: CheckpointLogRecord) -> Result<(), StoreError> {
        let mut slot = self.recovered.lock().await;
        if slot.is_none() {
            let state = self.log.tables.read().await?.state;
            *slot = Some(RecoveredEntryBuffer {
                start: state.size,
                end: state.required.map_or(0, |head| head.size),
                records: Vec::new(),
            });
        }
        let is_next = |supply: &&mut RecoveredEntryBuffer| {
            index < supply.end && index == supply.start + supply.records.len() as u64
        };
        let Some(supply) = slot.as_mut().filter(is_next) else { return Ok(()) };
        supply.records.push(record);
        if index + 1 == supply.end || supply.records.len() as u64 == TILE_WIDTH {
            let start = std::mem::replace(&mut supply.start, index + 1);
            self.log.local_copy().await?.store_recovered(start, std::mem::take(&mut supply.records)).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl CarryOverHandler for CheckpointLogRestoreHandler {
    fn tables(&self) -> &'static [CarryOverTable] {
        &[KEYS, HEADS, COMPLETE_LOGS, REPLACED_ENTRIES]
    }

    async fn apply(&self, kind: &str, entry: &ContinuityEntry) -> Result<(), StoreError> {
        let engine = self.log.tables.engine.clone();
        if kind == KEYS.kind {
            self.log.carry_over_key(entry.parse()?).await
        } else if kind == HEADS.kind {
            let (log_id, head) = entry.parse()?;
            CheckpointLogTables { engine, log_id }.require_tree_with_retry(head).await
        } else if kind == COMPLETE_LOGS.kind {
            self.record_known_length(&CheckpointLogTables { engine, log_id: entry.parse()? }).await
        } else {
            let (log_id, index, record): (Uuid, u64, CheckpointLogRecord) = entry.parse()?;
            if log_id == self.log.tables.log_id {
                self.add_recovered_entry(index, record).await
            } else {
                Ok(())
            }
        }
    }
}
