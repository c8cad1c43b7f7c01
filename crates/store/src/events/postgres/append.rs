//! The PostgreSQL write path. A batch of any size takes two statements, each in its own transaction. A new
//! stream, a replay or another process writing to the same stream costs a few more.
//!
//! The first statement reads, in one snapshot, the counters and the existing state that the batch refers to,
//! while the previous batch is being written (see `prepared`). The second locks the counters in key order and
//! writes only if none has moved since. An unchanged counter means that no event was added, so the earlier
//! read is still valid. If another process wrote first, the batch is sequenced again. That attempt and a
//! number of later appends lock the counters before reading anything.
//!
//! The first array of each row set is wrapped in a subquery to hide its length from the planner. Otherwise
//! the cached plan looks too expensive for a small batch and every batch is planned again, which takes a
//! third of a single-event append's time.

use std::collections::{BTreeSet, HashMap};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bowline_types::{CommandId, StreamId, Timestamp};
use bowline_ves::{SequencerSigner, VerifiedEvent};
use chrono::{DateTime, Utc};
use sqlx::{AssertSqlSafe, PgConnection, PgPool};

use super::known::{read_known_state, stream_id_arrays};
use crate::continuity::{ContinuityGate, FENCE};
use crate::events::prepared::{BatchWritePlan, UnwrittenBatches};
use crate::events::records::AppendReport;
use crate::events::sequencing::{
    BatchOrigin, KnownBatchState, SequencedBatch, SequencedRow, StreamCounter, sequence,
};
use crate::postgres::cached_connection::CachedConnectionSlot;
use crate::postgres::cancelled_waits::detect_cancelled_wait;
use crate::postgres::error::{to_commit_error, to_store_error};
use crate::postgres::rows::{EVENT_COLUMNS, signed, unsigned};
use crate::{ChangeKind, StoreError};

/// How many appends lock their counters first after a conflict with another process. This avoids sequencing a
/// batch twice, which also means signing it twice.
const LOCK_FIRST_APPENDS: u32 = 64;

/// The largest batch that is signed inline on a thread that serves connections, which takes about a
/// millisecond. Under load, the result from another thread would queue behind the requests.
const INLINE_SIGNING_EVENTS_MAX: usize = 64;

/// The input of an append.
pub(crate) struct PostgresAppend {
    pub(crate) batch: Arc<Vec<VerifiedEvent>>,
    /// The agent keys' epoch that the batch was verified under.
    pub(crate) keys_epoch: u64,
    pub(crate) signer: Arc<SequencerSigner>,
    pub(crate) now: Timestamp,
    /// The origin of these events.
    pub(crate) origin: BatchOrigin,
    pub(crate) gate: Arc<ContinuityGate>,
}

/// Counts down the appends that lock their counters first after a lost race against another process.
#[derive(Debug, Default)]
pub(crate) struct AppendContention {
    lock_first: AtomicU32,
}

impl AppendContention {
    /// Whether the next append should lock first. Each call uses up one of the remaining count.
    pub(crate) fn should_lock_first(&self) -> bool {
        let one_less = |left: u32| left.checked_sub(1);
        self.lock_first.fetch_update(Ordering::Relaxed, Ordering::Relaxed, one_less).is_ok()
    }

    fn record_conflict(&self) {
        self.lock_first.store(LOCK_FIRST_APPENDS, Ordering::Relaxed);
    }
}

impl PostgresAppend {
    fn streams(&self) -> BTreeSet<StreamId> {
        self.batch.iter().map(|event| event.envelope.stream).collect()
    }

    /// Sequences and signs the batch in advance, or defers that to the write.
    pub(crate) async fn plan(
        &self,
        pool: &PgPool,
        slot: &CachedConnectionSlot,
        unwritten: &UnwrittenBatches,
    ) -> BatchWritePlan {
        let Some(earlier) = unwritten.pending_effects_for(&self.batch) else {
            return unwritten.defer_sequencing(&self.batch, true);
        };
        let known = match self.read_known_state(pool, slot).await {
            Ok(known) => known,
            // The previous batch may be holding the last connection, which it will release.
            Err(_) if !earlier.is_empty() => return unwritten.defer_sequencing(&self.batch, true),
            // Fail now, because the write would only wait again for the same connection, lock or response.
            Err(error) => return BatchWritePlan::Failed(to_store_error(&error)),
        };
        let batch = Arc::clone(&self.batch);
        let signer = Arc::clone(&self.signer);
        let now = self.now;
        let unwritten = unwritten.clone();
        let decide = move || unwritten.sequence_in_advance(&batch, known, earlier, &signer, now);
        let decided = match self.batch.len() <= INLINE_SIGNING_EVENTS_MAX {
            true => catch_unwind(AssertUnwindSafe(decide)).map_err(|_| "a decision panicked".to_owned()),
            false => bowline_runtime::spawn_blocking(decide).await.map_err(|error| error.to_string()),
        };
        match decided {
            Ok(Ok(decision)) => BatchWritePlan::Decided(decision),
            Ok(Err(error)) => BatchWritePlan::Failed(error),
            Err(problem) => BatchWritePlan::Failed(StoreError::Internal(problem)),
        }
    }

    /// Reads the stored state that the batch refers to, first creating any of its streams that do not exist.
    async fn read_known_state(
        &self,
        pool: &PgPool,
        slot: &CachedConnectionSlot,
    ) -> sqlx::Result<KnownBatchState> {
        let streams = self.streams();
        let mut taken = slot.acquire(pool).await?;
        let mut found = read_known_state(&mut taken.connection, &self.batch, &streams, &self.origin).await?;
        if found.counters.len() < streams.len() {
            create_streams(&mut taken.connection, &streams, self.now).await?;
            found = read_known_state(&mut taken.connection, &self.batch, &streams, &self.origin).await?;
        }
        slot.cache(pool, taken);
        Ok(found)
    }

    /// Writes the prepared result, or sequences the batch now if there is none or it is no longer valid.
    pub(crate) async fn run(
        &self,
        pool: &PgPool,
        slot: &CachedConnectionSlot,
        plan: BatchWritePlan,
        contention: &AppendContention,
    ) -> Result<AppendReport, StoreError> {
        match plan {
            BatchWritePlan::Decided(decision)
                if decision.are_dependencies_written()
                    && self.gate.find_reused_mark(&decision.sequenced).is_none() =>
            {
                let mut taken = slot.acquire(pool).await.map_err(|e| to_store_error(&e))?;
                let write = self.write(&mut taken.connection, &decision.sequenced, &decision.counters_before);
                match detect_cancelled_wait(Box::pin(write)).await.map_err(|e| to_commit_error(&e))? {
                    AppendStatementOutcome::All => {
                        decision.mark_written();
                        slot.cache(pool, taken);
                        return Ok(decision.sequenced.into_report());
                    }
                    AppendStatementOutcome::KeysChanged { epoch } => {
                        return Err(StoreError::KeysChanged { epoch });
                    }
                    AppendStatementOutcome::CounterMoved => contention.record_conflict(),
                    AppendStatementOutcome::Fenced => return Err(StoreError::Rewound),
                }
            }
            BatchWritePlan::Failed(error) => return Err(error),
            BatchWritePlan::Decided(_) | BatchWritePlan::Open { .. } => {}
        }
        self.append_with_locks(pool, &self.streams()).await
    }

    /// Locks the counters before it reads, so that no other process can append in between.
    async fn append_with_locks(
        &self,
        pool: &PgPool,
        streams: &BTreeSet<StreamId>,
    ) -> Result<AppendReport, StoreError> {
        let mut transaction = pool.begin().await.map_err(|e| to_store_error(&e))?;
        let Some(report) = self.append_in_transaction(&mut transaction, streams).await? else {
            // Creating a stream may wait for another process that creates the same one, and that process may wait for a
            // counter that is locked here: so release the counters first.
            transaction.rollback().await.map_err(|e| to_store_error(&e))?;
            self.ensure_streams(pool, streams).await?;
            return Box::pin(self.append_with_locks(pool, streams)).await;
        };
        detect_cancelled_wait(transaction.commit()).await.map_err(|e| to_commit_error(&e))?;
        Ok(report)
    }

    /// Appends within the caller's transaction, with the counters locked. Returns `None` if a stream does not
    /// exist. The caller rolls back after an error.
    pub(crate) async fn append_in_transaction(
        &self,
        transaction: &mut PgConnection,
        streams: &BTreeSet<StreamId>,
    ) -> Result<Option<AppendReport>, StoreError> {
        if lock_counters(transaction, streams).await.map_err(|e| to_store_error(&e))? < streams.len() as u64 {
            return Ok(None);
        }
        let known = read_known_state(transaction, &self.batch, streams, &self.origin)
            .await
            .map_err(|e| to_store_error(&e))?;
        let read = known.counters.clone();
        let sequenced = self.sequence(known).await?;
        self.gate.admit(&sequenced)?;
        match self.write(transaction, &sequenced, &read).await.map_err(|e| to_store_error(&e))? {
            AppendStatementOutcome::All => Ok(Some(sequenced.into_report())),
            AppendStatementOutcome::KeysChanged { epoch } => Err(StoreError::KeysChanged { epoch }),
            AppendStatementOutcome::Fenced => Err(StoreError::Rewound),
            AppendStatementOutcome::CounterMoved => {
                Err(StoreError::Internal("a locked counter moved".to_owned()))
            }
        }
    }

    pub(crate) async fn ensure_streams(
        &self,
        pool: &PgPool,
        streams: &BTreeSet<StreamId>,
    ) -> Result<(), StoreError> {
        let mut connection = pool.acquire().await.map_err(|e| to_store_error(&e))?;
        create_streams(&mut connection, streams, self.now).await.map_err(|e| to_store_error(&e))
    }

    /// Sequences and signs the batch on a blocking thread, off the threads that serve connections.
    async fn sequence(&self, known: KnownBatchState) -> Result<SequencedBatch, StoreError> {
        let batch = Arc::clone(&self.batch);
        let signer = Arc::clone(&self.signer);
        let now = self.now;
        let source = self.origin.clone();
        bowline_runtime::spawn_blocking(move || sequence(&batch, known, &signer, now, &source))
            .await
            .map_err(|e| StoreError::Internal(e.to_string()))?
    }
}

/// Locks the streams' counters, and returns how many of them exist.
async fn lock_counters(connection: &mut PgConnection, streams: &BTreeSet<StreamId>) -> sqlx::Result<u64> {
    let (tenants, stores) = stream_id_arrays(streams);
    sqlx::query(
        "SELECT 1 FROM sequence_counters
         WHERE (tenant_id, store_id) IN (SELECT * FROM UNNEST($1::uuid[], $2::uuid[]))
         ORDER BY tenant_id, store_id FOR UPDATE",
    )
    .bind(tenants)
    .bind(stores)
    .execute(connection)
    .await
    .map(|locked| locked.rows_affected())
}

async fn create_streams(
    connection: &mut PgConnection,
    streams: &BTreeSet<StreamId>,
    now: Timestamp,
) -> sqlx::Result<()> {
    let (tenants, stores) = stream_id_arrays(streams);
    sqlx::query(
        "WITH named AS (SELECT * FROM UNNEST($1::uuid[], $2::uuid[]) AS s (tenant_id, store_id)),
         made AS (INSERT INTO streams (tenant_id, store_id, created_at)
                  SELECT tenant_id, store_id, $3 FROM named ORDER BY 1, 2 ON CONFLICT DO NOTHING)
         INSERT INTO sequence_counters (tenant_id, store_id, current_sequence, updated_at)
         SELECT tenant_id, store_id, 0, $3 FROM named ORDER BY 1, 2 ON CONFLICT DO NOTHING",
    )
    .bind(tenants)
    .bind(stores)
    .bind(now.to_chrono())
    .execute(connection)
    .await?;
    Ok(())
}

/// The result of the write statement.
enum AppendStatementOutcome {
    All,
    /// Nothing was written, because a counter has moved since it was read.
    CounterMoved,
    /// Nothing was written, because another process has detected a data loss.
    Fenced,
    /// Nothing was written, because agent keys have changed since the batch was verified.
    KeysChanged {
        epoch: u64,
    },
}

impl PostgresAppend {
    /// Writes the rows and advances the counters, provided that the counters have not moved since they were
    /// read and no agent key has changed. This is one statement, with an array parameter per column.
    ///
    /// The epoch's row stays locked until the rows are committed, so a key change waits for them, and nothing
    /// verified before the change is written after it. That row is locked after the counters, so that an
    /// append that is waiting for a counter does not delay a key change.
    async fn write(
        &self,
        connection: &mut PgConnection,
        sequenced: &SequencedBatch,
        read: &HashMap<StreamId, StreamCounter>,
    ) -> sqlx::Result<AppendStatementOutcome> {
        let batch = &self.batch;
        fn column<'a, T>(rows: &'a [SequencedRow], value: impl Fn(&'a SequencedRow) -> T) -> Vec<T> {
            rows.iter().map(value).collect()
        }
        let rows = &sequenced.rows[..];
        if rows.is_empty() {
            // All events are replays, and the first commit may not be replicated yet.
            sqlx::query(crate::continuity::AWAIT_STANDBY).execute(connection).await?;
            return Ok(AppendStatementOutcome::All);
        }
        let event = |row: &SequencedRow| &batch[row.index];
        // The signature and the attestation are both empty if the receipt is not signed yet.
        fn signature(row: &SequencedRow) -> &[u8] {
            row.receipt.signatures.as_ref().map_or(&[], |both| both.receipt_signature.as_bytes())
        }
        fn attestation(row: &SequencedRow) -> Vec<u8> {
            row.receipt.signatures.as_ref().map_or_else(Vec::new, |both| both.attestation.to_bytes())
        }
        let moved: BTreeSet<StreamId> = rows.iter().map(|row| row.receipt.stream).collect();
        let counter =
            |counters: &HashMap<StreamId, StreamCounter>, stream: &StreamId| counters.get(stream).copied();
        let counters: Vec<(StreamId, StreamCounter, StreamCounter)> = moved
            .iter()
            .filter_map(|s| Some((*s, counter(read, s)?, counter(&sequenced.counters, s)?)))
            .collect();
        if counters.len() != moved.len() {
            return Err(sqlx::Error::Protocol(
                "a stream was sequenced whose counter was not read".to_owned(),
            ));
        }
        let sql = write_sql();
        let written = sqlx::query(AssertSqlSafe(sql))
            .bind(column(rows, |r| r.receipt.stream.tenant_id.uuid()))
            .bind(column(rows, |r| r.receipt.stream.store_id.uuid()))
            .bind(column(rows, |r| signed(r.receipt.sequence_number)))
            .bind(column(rows, |r| r.receipt.event_id.uuid()))
            .bind(column(rows, |r| i64::from(event(r).envelope.ves_version)))
            .bind(column(rows, |r| event(r).envelope.source_agent_id.uuid()))
            .bind(column(rows, |r| i64::from(event(r).envelope.agent_key_id)))
            .bind(column(rows, |r| event(r).envelope.entity_type.as_str()))
            .bind(column(rows, |r| event(r).envelope.entity_id.as_str()))
            .bind(column(rows, |r| event(r).envelope.event_type.as_str()))
            .bind(column(rows, |r| event(r).envelope.created_at.as_str()))
            .bind(column(rows, |r| i16::from(event(r).envelope.payload.kind() != 0)))
            .bind(column(rows, |r| event(r).envelope.payload.text()))
            .bind(column(rows, |r| &event(r).envelope.payload_plain_hash.as_bytes()[..]))
            .bind(column(rows, |r| &event(r).envelope.payload_cipher_hash.as_bytes()[..]))
            .bind(column(rows, |r| &event(r).signing_hash.as_bytes()[..]))
            .bind(column(rows, |r| &event(r).envelope.agent_signature.as_bytes()[..]))
            .bind(column(rows, |r| event(r).envelope.agent_signature_scheme.map(i64::from)))
            .bind(column(rows, |r| event(r).envelope.command_id.map(CommandId::uuid)))
            .bind(column(rows, |r| event(r).envelope.base_version.map(signed)))
            .bind(column(rows, |r| signed(r.entity_version)))
            .bind(column(rows, |r| r.receipt.sequenced_at.to_chrono()))
            .bind(column(rows, |r| r.receipt.sequencer_id))
            .bind(column(rows, |r| i64::from(r.receipt.key_version)))
            .bind(column(rows, |r| &r.receipt.receipt_hash.as_bytes()[..]))
            .bind(column(rows, signature))
            .bind(column(rows, attestation))
            .bind(column(rows, |r| -> DateTime<Utc> { event(r).created_at.to_chrono() }))
            .bind(column(rows, |r| &r.leaf.as_bytes()[..]))
            .bind(counters.iter().map(|(s, _, _)| s.tenant_id.uuid()).collect::<Vec<_>>())
            .bind(counters.iter().map(|(s, _, _)| s.store_id.uuid()).collect::<Vec<_>>())
            .bind(counters.iter().map(|(_, before, _)| signed(before.current)).collect::<Vec<_>>())
            .bind(counters.iter().map(|(_, _, after)| signed(after.current)).collect::<Vec<_>>())
            .bind(counters.iter().map(|(_, _, after)| after.updated_at.to_chrono()).collect::<Vec<_>>())
            .bind(ChangeKind::AGENT_KEYS.as_str())
            .bind(signed(self.keys_epoch))
            .bind(FENCE.as_str())
            .bind(signed(self.gate.fence()))
            .fetch_one(connection)
            .await?;
        let epoch = unsigned(&written, "epoch")?;
        let moved = unsigned(&written, "moved")?;
        Ok(match moved {
            0 if unsigned(&written, "fenced")? > 0 => AppendStatementOutcome::Fenced,
            _ if epoch > self.keys_epoch => AppendStatementOutcome::KeysChanged { epoch },
            0 => AppendStatementOutcome::CounterMoved,
            // The statement writes all rows or none. It is known to have written, so any other count is a bug
            // and not a rejection.
            n if n == counters.len() as u64 => AppendStatementOutcome::All,
            n => return Err(sqlx::Error::Protocol(format!("{n} of {} counters moved", counters.len()))),
        })
    }
}

/// Builds the statement that either writes the rows and advances the counters, or does nothing. The arrays
/// are unnested in the select list, where they advance together. In `FROM`, each would first be copied into a
/// table.
fn write_sql() -> String {
    format!(
        "WITH locked AS MATERIALIZED (
             SELECT c.tenant_id, c.store_id, n.head, n.moment, c.current_sequence = n.expected AS unmoved
             FROM UNNEST((SELECT $30::uuid[]), $31::uuid[], $32::bigint[], $33::bigint[], $34::timestamptz[])
                 AS n (tenant_id, store_id, expected, head, moment)
             JOIN sequence_counters c ON c.tenant_id = n.tenant_id AND c.store_id = n.store_id
             ORDER BY c.tenant_id, c.store_id FOR UPDATE OF c),
         keys AS MATERIALIZED (
             SELECT epoch FROM change_epochs WHERE kind = $35 AND (SELECT count(*) FROM locked) >= 0 FOR SHARE),
         fence AS MATERIALIZED (SELECT count(*) AS fenced FROM change_epochs WHERE kind = $37 AND epoch > $38),
         verdict AS MATERIALIZED (
             SELECT (SELECT epoch FROM keys) <= $36 AND (SELECT fenced FROM fence) = 0
                 AND count(*) FILTER (WHERE unmoved) = cardinality($30::uuid[]) AS good FROM locked),
         added AS (
             INSERT INTO ves_events ({EVENT_COLUMNS}, created_at, leaf)
             SELECT UNNEST((SELECT $1::uuid[])), UNNEST($2::uuid[]), UNNEST($3::bigint[]), UNNEST($4::uuid[]),
                 UNNEST($5::bigint[]), UNNEST($6::uuid[]), UNNEST($7::bigint[]), UNNEST($8::text[]), UNNEST($9::text[]),
                 UNNEST($10::text[]), UNNEST($11::text[]), UNNEST($12::smallint[]), UNNEST($13::text[]),
                 UNNEST($14::bytea[]), UNNEST($15::bytea[]), UNNEST($16::bytea[]), UNNEST($17::bytea[]),
                 UNNEST($18::bigint[]), UNNEST($19::uuid[]), UNNEST($20::bigint[]), UNNEST($21::bigint[]),
                 UNNEST($22::timestamptz[]), UNNEST($23::uuid[]), UNNEST($24::bigint[]), UNNEST($25::bytea[]),
                 UNNEST($26::bytea[]), UNNEST($27::bytea[]), UNNEST($28::timestamptz[]), UNNEST($29::bytea[])
             WHERE (SELECT good FROM verdict)),
         moved AS (
             UPDATE sequence_counters c SET current_sequence = l.head, updated_at = l.moment FROM locked l
             WHERE (SELECT good FROM verdict) AND c.tenant_id = l.tenant_id AND c.store_id = l.store_id
             RETURNING c.store_id)
         SELECT (SELECT epoch FROM keys) AS epoch, (SELECT count(*) FROM moved) AS moved, (SELECT fenced FROM fence)"
    )
}
