//! Source checkpoints in SQLite. A checkpoint moves in the transaction that writes the events up to it.
//!
//! The `sources` module decides which steps are valid and which blocks are retained. This module reads and
//! writes the rows.

use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::async_trait;
use bowline_types::{SourceName, StreamId, Timestamp};
use bowline_ves::SequencerSigner;
use rusqlite::{Connection, Row, Transaction, TransactionBehavior};

use super::checkpoints;
use crate::continuity::{AcknowledgedEventPosition, ContinuityGate};
use crate::events::sqlite::append::{append_in_transaction, commit};
use crate::sources::records::{BLOCKS_MAX, SnapshotSourceRows, check_step};
use crate::sources::times::write_on_sqlite;
use crate::sql::EngineBackedStore as _;
use crate::sqlite::SqliteStore;
use crate::sqlite::pool::StatementError;
use crate::sqlite::rows::{sequence_of, signed, stream_columns, stream_no, unsigned};
use crate::{
    ChangeEpochs, SourceBlock, SourceCheckpoint, SourceCheckpointAdvance, SourceStore, StoreError,
    VerifiedBatch, metrics,
};

#[async_trait]
impl SourceStore for SqliteStore {
    async fn append_from_source(
        &self,
        advance: SourceCheckpointAdvance,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<u64, StoreError> {
        self.gate.ensure_open().map_err(metrics::count_error)?;
        check_step(&advance, &batch)?;
        let tail = self.tail.clone();
        let change_epochs = self.changes.clone();
        let now = self.continuity.receipt_time(now);
        let gate = Arc::clone(&self.continuity);
        let append = move |connection: &mut Connection| {
            let began = Instant::now();
            let count = batch.events.len();
            let head = append_step(connection, &change_epochs, &gate, &advance, batch, &signer, now)?;
            metrics::record_append(began.elapsed(), count);
            tail.advance(advance.stream, head);
            Ok(head)
        };
        self.with_writer(append).await
    }

    async fn source_checkpoint(&self, source: &SourceName) -> Result<Option<SourceCheckpoint>, StoreError> {
        checkpoints::get(&self.database(), source).await
    }

    async fn source_checkpoints(&self) -> Result<Vec<SourceCheckpoint>, StoreError> {
        checkpoints::list(&self.database()).await
    }

    async fn source_blocks(&self, source: &SourceName) -> Result<Vec<SourceBlock>, StoreError> {
        checkpoints::blocks(&self.database(), source).await
    }
}

/// Reads the stored rows of every source for an audit, in ascending order of name.
pub(crate) fn read_snapshot_rows(connection: &Connection) -> Result<Vec<SnapshotSourceRows>, StatementError> {
    let mut statement = connection.prepare(
        "SELECT n.name, s.tenant_id, s.store_id, s.height, s.hash, st.stream_no,
                coalesce((SELECT current_sequence FROM sequence_counters c WHERE c.stream_no = st.stream_no), 0),
                (SELECT max(position) FROM ves_events e
                 WHERE e.position BETWEEN st.stream_no << 40 AND (st.stream_no + 1 << 40) - 1)
         FROM (SELECT name FROM sources UNION SELECT name FROM source_blocks) n LEFT JOIN sources s USING (name)
         LEFT JOIN streams st ON st.tenant_id = s.tenant_id AND st.store_id = s.store_id ORDER BY n.name",
    )?;
    let mut traces = statement
        .query_map((), |row| {
            let has_checkpoint = row.get_ref(1)? != rusqlite::types::ValueRef::Null;
            let last_event = row.get::<_, Option<i64>>(7)?.map_or(0, sequence_of);
            let last = last_event.max(row.get::<_, i64>(6)?.unsigned_abs());
            let height = row.get::<_, Option<i64>>(3)?.map(i64::unsigned_abs);
            Ok(SnapshotSourceRows {
                source: row.get(0)?,
                stream: has_checkpoint
                    .then(|| Ok::<_, rusqlite::Error>((stream_columns(row, 1)?, last)))
                    .transpose()?,
                tip: height.map(|height| Ok::<_, rusqlite::Error>((height, row.get(4)?))).transpose()?,
                blocks: Vec::new(),
            })
        })?
        .collect::<rusqlite::Result<Vec<_>>>()?;
    let mut blocks =
        connection.prepare("SELECT height, hash, head FROM source_blocks WHERE name = ?1 ORDER BY height")?;
    for trace in &mut traces {
        let block = |row: &Row<'_>| {
            Ok((row.get::<_, i64>(0)?.unsigned_abs(), row.get(1)?, row.get::<_, i64>(2)?.unsigned_abs()))
        };
        trace.blocks = blocks.query_map([&trace.source], block)?.collect::<rusqlite::Result<_>>()?;
    }
    Ok(traces)
}

fn append_step(
    connection: &mut Connection,
    change_epochs: &ChangeEpochs,
    gate: &ContinuityGate,
    advance: &SourceCheckpointAdvance,
    batch: VerifiedBatch,
    signer: &SequencerSigner,
    now: Timestamp,
) -> Result<u64, StatementError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let stored = checkpoints::select(&advance.source).on_sqlite(&transaction)?;
    let stored = stored.first().map(checkpoints::checkpoint_from_row).transpose()?;
    let at = stored.map_or((0, None), |stored| (stored.generation, stored.block.map(|b| (b.height, b.hash))));
    if at != advance.expected {
        return Err(StoreError::SourceMoved(advance.source.clone()).into());
    }
    let head = head(&transaction, advance.stream)?;
    let count = batch.events.len() as u64;
    let mark = AcknowledgedEventPosition::from_source_step(batch.events.last(), head + count, now);
    if count > 0 {
        append_in_transaction(&transaction, change_epochs, gate, batch, signer, now)?;
    }
    set_stream_name(&transaction, advance)?;
    update_retained_blocks(&transaction, advance, head)?;
    move_checkpoint(&transaction, advance, now)?;
    write_on_sqlite(&transaction, advance.stream, advance.time)?;
    commit(transaction)?;
    gate.acknowledge(mark);
    Ok(head + count)
}

fn head(transaction: &Transaction<'_>, stream: StreamId) -> rusqlite::Result<u64> {
    let Some(number) = stream_no(transaction, stream)? else { return Ok(0) };
    transaction
        .prepare_cached("SELECT current_sequence FROM sequence_counters WHERE stream_no = ?1")?
        .query_row([number], |row| unsigned(row, 0))
}

fn set_stream_name(transaction: &Transaction<'_>, advance: &SourceCheckpointAdvance) -> rusqlite::Result<()> {
    let Some(number) = stream_no(transaction, advance.stream)? else { return Ok(()) };
    transaction
        .prepare_cached("UPDATE streams SET name = ?2 WHERE stream_no = ?1 AND name IS NOT ?2")?
        .execute((number, advance.source.as_str()))
        .map(drop)
}

/// Updates the retained blocks. `head` is the stream's head before the step.
fn update_retained_blocks(
    transaction: &Transaction<'_>,
    advance: &SourceCheckpointAdvance,
    head: u64,
) -> rusqlite::Result<()> {
    let source = advance.source.as_str();
    if let Some(above) = advance.delete_above {
        transaction
            .execute("DELETE FROM source_blocks WHERE name = ?1 AND height > ?2", (source, signed(above)))?;
    }
    let mut insert =
        transaction.prepare_cached("INSERT OR REPLACE INTO source_blocks VALUES (?1, ?2, ?3, ?4)")?;
    for (height, hash, count) in &advance.blocks {
        insert.execute((source, signed(*height), hash.as_bytes(), signed(head + count)))?;
    }
    transaction
        .prepare_cached(
            "DELETE FROM source_blocks WHERE name = ?1 AND height <=
                 (SELECT height FROM source_blocks WHERE name = ?1 ORDER BY height DESC LIMIT 1 OFFSET ?2)",
        )?
        .execute((source, BLOCKS_MAX))
        .map(drop)
}

/// Sets the checkpoint to the highest retained block.
fn move_checkpoint(
    transaction: &Transaction<'_>,
    advance: &SourceCheckpointAdvance,
    now: Timestamp,
) -> rusqlite::Result<()> {
    let stream = advance.stream;
    transaction
        .prepare_cached(
            "INSERT INTO sources
             SELECT ?1, ?2, ?3, b.height, b.hash, ?4, ?5 FROM (SELECT 1) LEFT JOIN
                 (SELECT height, hash FROM source_blocks WHERE name = ?1 ORDER BY height DESC LIMIT 1) b WHERE true
             ON CONFLICT (name) DO UPDATE SET tenant_id = excluded.tenant_id, store_id = excluded.store_id,
                 height = excluded.height, hash = excluded.hash,
                 generation = excluded.generation, updated_at = excluded.updated_at",
        )?
        .execute((
            advance.source.as_str(),
            stream.tenant_id.as_bytes(),
            stream.store_id.as_bytes(),
            signed(advance.generation),
            now.micros(),
        ))
        .map(drop)
}
