//! Source checkpoints in PostgreSQL. A checkpoint moves in the transaction that writes the events up to it.
//!
//! Every process that reads a source locks the checkpoint's row before the stream's counter. If two processes
//! race, one waits and then finds that the checkpoint has moved. The `sources` module decides which steps are
//! valid.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Instant;

use bowline_runtime::async_trait;
use bowline_types::{SourceName, StreamId, Timestamp};
use bowline_ves::{Hash, SequencerSigner};
use sqlx::{PgConnection, PgPool, Row as _};

use super::checkpoints;
use crate::continuity::AcknowledgedEventPosition;
use crate::events::postgres::append::PostgresAppend;
use crate::events::sequencing::BatchOrigin;
use crate::metrics::record_append;
use crate::postgres::PostgresStore;
use crate::postgres::cancelled_waits::detect_cancelled_wait;
use crate::postgres::error::{to_commit_error, to_store_error};
use crate::postgres::rows::{hash, signed, stream, unsigned};
use crate::sources::records::{BLOCKS_MAX, SnapshotSourceRows, check_step};
use crate::sources::times::write_on_postgres;
use crate::sql::EngineBackedStore as _;
use crate::{
    ChangeKind, SourceBlock, SourceCheckpoint, SourceCheckpointAdvance, SourceStore, StoreError,
    VerifiedBatch,
};

#[async_trait]
impl SourceStore for PostgresStore {
    async fn append_from_source(
        &self,
        advance: SourceCheckpointAdvance,
        batch: VerifiedBatch,
        signer: Arc<SequencerSigner>,
        now: Timestamp,
    ) -> Result<u64, StoreError> {
        let began = Instant::now();
        check_step(&advance, &batch)?;
        let keys_epoch = batch.keys_epoch;
        let batch = Arc::new(batch.events);
        let now = self.continuity.receipt_time(now);
        let gate = Arc::clone(&self.continuity);
        let append = PostgresAppend { batch, keys_epoch, signer, now, origin: BatchOrigin::Chain, gate };
        let appended = append_step(self.pool()?, &advance, &append).await;
        if let Err(StoreError::KeysChanged { epoch }) = &appended {
            self.changes.observe(ChangeKind::AGENT_KEYS, *epoch);
        }
        let head = self.observe_result(appended)?;
        self.continuity.acknowledge(AcknowledgedEventPosition::from_source_step(
            append.batch.last(),
            head,
            now,
        ));
        record_append(began.elapsed(), append.batch.len());
        self.analyze_if_due(append.batch.len() as u64);
        self.wake_followers(&HashMap::from([(advance.stream, head)]));
        Ok(head)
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
pub(crate) async fn read_snapshot_rows(
    connection: &mut PgConnection,
) -> sqlx::Result<Vec<SnapshotSourceRows>> {
    let rows = sqlx::query(
        "SELECT n.name, s.tenant_id, s.store_id, s.height, s.hash,
                greatest((SELECT current_sequence FROM sequence_counters c
                          WHERE c.tenant_id = s.tenant_id AND c.store_id = s.store_id),
                         (SELECT max(sequence_number) FROM ves_events e
                          WHERE e.tenant_id = s.tenant_id AND e.store_id = s.store_id), 0) AS last
         FROM (SELECT name FROM sources UNION SELECT name FROM source_blocks) n LEFT JOIN sources s USING (name)
         ORDER BY n.name COLLATE \"C\"",
    )
    .fetch_all(&mut *connection)
    .await?;
    let mut traces = Vec::with_capacity(rows.len());
    for row in &rows {
        let source: String = row.try_get("name")?;
        let has_checkpoint = row.try_get::<Option<uuid::Uuid>, _>("tenant_id")?.is_some();
        let stream = has_checkpoint.then(|| Ok::<_, sqlx::Error>((stream(row)?, unsigned(row, "last")?)));
        let height = row.try_get::<Option<i64>, _>("height")?.map(i64::unsigned_abs);
        let tip = height.map(|height| Ok::<_, sqlx::Error>((height, row.try_get("hash")?)));
        let blocks = sqlx::query_as::<_, (i64, Vec<u8>, i64)>(
            "SELECT height, hash, head FROM source_blocks WHERE name = $1 ORDER BY height",
        )
        .bind(&source)
        .fetch_all(&mut *connection)
        .await?;
        let block =
            |(height, hash, head): (i64, Vec<u8>, i64)| (height.unsigned_abs(), hash, head.unsigned_abs());
        let blocks = blocks.into_iter().map(block).collect();
        traces.push(SnapshotSourceRows {
            source,
            stream: stream.transpose()?,
            tip: tip.transpose()?,
            blocks,
        });
    }
    Ok(traces)
}

async fn append_step(
    pool: &PgPool,
    advance: &SourceCheckpointAdvance,
    append: &PostgresAppend,
) -> Result<u64, StoreError> {
    let streams: BTreeSet<StreamId> = append.batch.iter().map(|event| event.envelope.stream).collect();
    let mut transaction = pool.begin().await.map_err(|e| to_store_error(&e))?;
    let at = lock_checkpoint(&mut transaction, advance, append.now).await.map_err(|e| to_store_error(&e))?;
    if at != advance.expected {
        return Err(StoreError::SourceMoved(advance.source.clone()));
    }
    if !streams.is_empty() && append.append_in_transaction(&mut transaction, &streams).await?.is_none() {
        transaction.rollback().await.map_err(|e| to_store_error(&e))?;
        append.ensure_streams(pool, &streams).await?;
        return Box::pin(append_step(pool, advance, append)).await;
    }
    let written = async {
        let head = head(&mut transaction, advance.stream).await?;
        let before = head.saturating_sub(append.batch.len() as u64);
        set_stream_name(&mut transaction, advance).await?;
        update_retained_blocks(&mut transaction, advance, before).await?;
        move_checkpoint(&mut transaction, advance, append.now).await?;
        write_on_postgres(&mut transaction, advance.stream, advance.time).await?;
        Ok(head)
    };
    let head = written.await.map_err(|e: sqlx::Error| to_store_error(&e))?;
    detect_cancelled_wait(transaction.commit()).await.map_err(|e| to_commit_error(&e))?;
    Ok(head)
}

/// Locks the source's row, creating it if necessary, and returns its generation and block.
async fn lock_checkpoint(
    connection: &mut PgConnection,
    advance: &SourceCheckpointAdvance,
    now: Timestamp,
) -> sqlx::Result<(u64, Option<(u64, Hash)>)> {
    sqlx::query(
        "INSERT INTO sources (name, tenant_id, store_id, generation, updated_at) VALUES ($1, $2, $3, 0, $4)
         ON CONFLICT DO NOTHING",
    )
    .bind(advance.source.as_str())
    .bind(advance.stream.tenant_id.uuid())
    .bind(advance.stream.store_id.uuid())
    .bind(now.to_chrono())
    .execute(&mut *connection)
    .await?;
    let row = sqlx::query("SELECT generation, height, hash FROM sources WHERE name = $1 FOR UPDATE")
        .bind(advance.source.as_str())
        .fetch_one(connection)
        .await?;
    let block = match row.try_get::<Option<i64>, _>("height")? {
        Some(_) => Some((unsigned(&row, "height")?, hash(&row, "hash")?)),
        None => None,
    };
    Ok((unsigned(&row, "generation")?, block))
}

/// The stream's head, including this transaction's own events.
async fn head(connection: &mut PgConnection, stream: StreamId) -> sqlx::Result<u64> {
    let head: Option<i64> = sqlx::query_scalar(
        "SELECT current_sequence FROM sequence_counters WHERE tenant_id = $1 AND store_id = $2 FOR SHARE",
    )
    .bind(stream.tenant_id.uuid())
    .bind(stream.store_id.uuid())
    .fetch_optional(connection)
    .await?;
    Ok(head.unwrap_or_default().unsigned_abs())
}

async fn set_stream_name(
    connection: &mut PgConnection,
    advance: &SourceCheckpointAdvance,
) -> sqlx::Result<()> {
    sqlx::query(
        "UPDATE streams SET name = $3 WHERE tenant_id = $1 AND store_id = $2 AND name IS DISTINCT FROM $3",
    )
    .bind(advance.stream.tenant_id.uuid())
    .bind(advance.stream.store_id.uuid())
    .bind(advance.source.as_str())
    .execute(connection)
    .await
    .map(drop)
}

/// Updates the retained blocks. `head` is the stream's head before the step.
async fn update_retained_blocks(
    connection: &mut PgConnection,
    advance: &SourceCheckpointAdvance,
    head: u64,
) -> sqlx::Result<()> {
    let source = advance.source.as_str();
    if let Some(above) = advance.delete_above {
        sqlx::query("DELETE FROM source_blocks WHERE name = $1 AND height > $2")
            .bind(source)
            .bind(signed(above))
            .execute(&mut *connection)
            .await?;
    }
    let blocks = &advance.blocks;
    if blocks.is_empty() {
        return Ok(());
    }
    sqlx::query(
        "INSERT INTO source_blocks (name, height, hash, head)
         SELECT $1, * FROM UNNEST($2::bigint[], $3::bytea[], $4::bigint[])
         ON CONFLICT (name, height) DO UPDATE SET hash = excluded.hash, head = excluded.head",
    )
    .bind(source)
    .bind(blocks.iter().map(|block| signed(block.0)).collect::<Vec<_>>())
    .bind(blocks.iter().map(|block| &block.1.as_bytes()[..]).collect::<Vec<_>>())
    .bind(blocks.iter().map(|block| signed(head + block.2)).collect::<Vec<_>>())
    .execute(&mut *connection)
    .await?;
    sqlx::query(
        "DELETE FROM source_blocks WHERE name = $1 AND height <=
             (SELECT height FROM source_blocks WHERE name = $1 ORDER BY height DESC LIMIT 1 OFFSET $2)",
    )
    .bind(source)
    .bind(BLOCKS_MAX)
    .execute(connection)
    .await
    .map(drop)
}

/// Sets the checkpoint to the highest retained block.
async fn move_checkpoint(
    connection: &mut PgConnection,
    advance: &SourceCheckpointAdvance,
    now: Timestamp,
) -> sqlx::Result<()> {
    sqlx::query(
        "UPDATE sources SET tenant_id = $2, store_id = $3, generation = $4, updated_at = $5,
             (height, hash) = (SELECT height, hash FROM source_blocks WHERE name = $1 ORDER BY height DESC LIMIT 1)
         WHERE name = $1",
    )
    .bind(advance.source.as_str())
    .bind(advance.stream.tenant_id.uuid())
    .bind(advance.stream.store_id.uuid())
    .bind(signed(advance.generation))
    .bind(now.to_chrono())
    .execute(connection)
    .await
    .map(drop)
}
