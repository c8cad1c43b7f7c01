//! Gathers facts about a PostgreSQL store for operators, using bounded, read-only statements.
//!
//! In a node, they run on a pooled connection. An external inspector runs them on its own read-only
//! connection.

mod actions;

use std::sync::Arc;

use bowline_runtime::{Fact, async_trait};
use bowline_types::{EngineKind, EventId, StreamId, TenantId, Timestamp};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};
use tokio::sync::Mutex;

use crate::Diagnostics;
use crate::StoreError;
use crate::archive::ARCHIVE_SINCE;
use crate::archive::postgres::ARCHIVED_IDS;
use crate::dead_letters::records::LetterStatus;
use crate::diagnostics::reader::{DiagnosticsReader, PostgresDiagnosticsReader, PostgresReaderConnection};
use crate::diagnostics::records::{
    BackendActivity, CommitmentChainFacts, ConnectionFacts, DeadLetterCount, DeadLetterFacts, DiagnosisScope,
    IndexFacts, ROWS_MAX, STREAMS_MAX, SchemaFacts, StoreFacts, StreamCounterLockInfo, StreamFacts,
    TableFacts, TenantLoad, expected_indexes,
};
use crate::migrations::DatabaseSchema;
use crate::postgres::error::to_store_error;
use crate::postgres::rows::{
    COMMITMENT_COLUMNS, COMMITMENT_STATUS_COLUMNS, commitment, signed, stream, timestamp, unsigned,
};
use crate::postgres::sessions::connect_once;
use crate::postgres::{PostgresStore, history};

/// The inspector's statement timeout, in milliseconds.
const STATEMENT_MS_MAX: u32 = 30_000;

/// The inspector's lock timeout, in milliseconds. It is short because a table that is locked for longer is
/// itself a finding, and each of a dozen facts may have to wait for one.
const LOCK_MS_MAX: u32 = 500;

/// Inspects a database over a read-only connection, independently of the nodes that use it.
#[derive(Debug)]
pub struct PostgresInspector {
    connection: Mutex<PgConnection>,
    schema: DatabaseSchema,
}

impl PostgresInspector {
    /// Connects to the database. `schema` is the expected schema, which the database may not match.
    ///
    /// # Errors
    /// The database is unreachable, or the URL is invalid.
    pub async fn connect(url: &str, schema: DatabaseSchema) -> Result<Arc<dyn Diagnostics>, StoreError> {
        let mut connection = connect_once(url, "bowline-doctor").await?;
        let settings = format!(
            "SET default_transaction_read_only = on; SET statement_timeout = {STATEMENT_MS_MAX};
             SET lock_timeout = {LOCK_MS_MAX}"
        );
        let settled = sqlx::raw_sql(AssertSqlSafe(settings)).execute(&mut connection).await;
        settled.map_err(|e| to_store_error(&e))?;
        Ok(Arc::new(Self { connection: Mutex::new(connection), schema }))
    }
}

macro_rules! diagnostics {
    ($store:ty, $self:ident => $connection:expr, $kind:ident) => {
        #[async_trait]
        impl Diagnostics for $store {
            async fn reader(&self) -> Result<DiagnosticsReader<'_>, StoreError> {
                let $self = self;
                Ok(DiagnosticsReader::Postgres(PostgresDiagnosticsReader(PostgresReaderConnection::$kind(
                    $connection,
                ))))
            }

            async fn database_time(&self) -> Result<Timestamp, StoreError> {
                let $self = self;
                database_time(&mut *$connection).await.map_err(|e| to_store_error(&e))
            }

            async fn diagnose(&self, scope: DiagnosisScope) -> Result<StoreFacts, StoreError> {
                let $self = self;
                Ok(diagnose(&mut *$connection, &$self.schema, scope).await)
            }

            async fn streams_of_event(&self, event_id: EventId) -> Result<Vec<StreamId>, StoreError> {
                let $self = self;
                streams_of_event(&mut *$connection, event_id).await.map_err(|e| to_store_error(&e))
            }

            async fn dead_letters_of_event(
                &self,
                event_id: EventId,
            ) -> Result<Vec<DeadLetterFacts>, StoreError> {
                let $self = self;
                dead_letters_of_event(&mut *$connection, event_id).await.map_err(|e| to_store_error(&e))
            }
        }
    };
}

diagnostics!(PostgresInspector, inspector => inspector.connection.lock().await, Inspector);
diagnostics!(
    PostgresStore,
    store => store.observe_result(store.pool()?.acquire().await.map_err(|e| to_store_error(&e)))?,
    Pooled
);

async fn database_time(connection: &mut PgConnection) -> sqlx::Result<Timestamp> {
    let row = sqlx::query("SELECT clock_timestamp() AS now").fetch_one(connection).await?;
    timestamp(&row, "now")
}

async fn diagnose(
    connection: &mut PgConnection,
    expected_schema: &DatabaseSchema,
    scope: DiagnosisScope,
) -> StoreFacts {
    StoreFacts {
        engine: EngineKind::Postgres,
        schema: to_fact(schema(connection, expected_schema).await),
        streams: to_fact(streams(connection, scope.events_per_stream).await),
        chains: to_fact(chains(connection, scope.commitments_per_stream).await),
        dead_letters: to_fact(dead_letters(connection).await),
        tables: to_fact(tables(connection).await),
        indexes: to_fact(indexes(connection, expected_schema).await),
        connections: to_fact(connections(connection).await),
        activity: to_fact(activity(connection).await),
        counter_locks: to_fact(counter_locks(connection).await),
        busiest_tenants: to_fact(busiest_tenants(connection, scope.events_per_stream).await),
        sources: to_fact(actions::sources(connection).await),
        damage: Err("use `pg_amcheck` to check the database server's files".to_owned()),
    }
}

fn to_fact<T>(fact: sqlx::Result<T>) -> Fact<T> {
    fact.map_err(|error| to_store_error(&error).to_string())
}

async fn schema(
    connection: &mut PgConnection,
    expected_schema: &DatabaseSchema,
) -> sqlx::Result<SchemaFacts> {
    Ok(SchemaFacts::from_history(expected_schema, &history(connection).await?))
}

/// Reads the facts of the most recently appended streams. It uses a single statement, so that counters
/// and events come from the same snapshot.
async fn streams(connection: &mut PgConnection, window: u64) -> sqlx::Result<Vec<StreamFacts>> {
    let first_local = match history(connection).await?.contains_key(&ARCHIVE_SINCE) {
        true => {
            "(SELECT least(archived_through + 1, current_sequence) FROM archive_streams a
              WHERE a.tenant_id = n.tenant_id AND a.store_id = n.store_id)"
        }
        false => "1",
    };
    let rows = sqlx::query(AssertSqlSafe(format!(
        "SELECT c.*, committed.upto AS committed, found.*,
                (SELECT e.sequenced_at FROM ves_events e
                 WHERE e.tenant_id = c.tenant_id AND e.store_id = c.store_id
                   AND e.sequence_number = committed.upto + 1) AS uncommitted_since
         FROM (SELECT tenant_id, store_id, current_sequence, updated_at,
                      greatest(current_sequence - $1 + 1, 1, {first_local}) AS looked_from
               FROM sequence_counters n WHERE current_sequence > 0 ORDER BY updated_at DESC LIMIT $2) c,
         LATERAL (SELECT coalesce((SELECT m.sequence_end FROM ves_commitments m
                                   WHERE m.tenant_id = c.tenant_id AND m.store_id = c.store_id
                                   ORDER BY m.sequence_start DESC LIMIT 1), 0) AS upto) committed,
         LATERAL (SELECT count(*) AS present, coalesce(max(e.sequence_number), 0) AS last FROM ves_events e
                  WHERE e.tenant_id = c.tenant_id AND e.store_id = c.store_id
                    AND e.sequence_number >= c.looked_from) found"
    )))
    .bind(signed(window.max(1)))
    .bind(i64::from(STREAMS_MAX))
    .fetch_all(&mut *connection)
    .await?;
    let mut streams = Vec::with_capacity(rows.len());
    for row in &rows {
        let mut facts = stream_facts(row)?;
        if facts.present != facts.head + 1 - facts.scanned_from || facts.last != facts.head {
            facts.gaps = gaps(connection, &facts).await?;
        }
        streams.push(facts);
    }
    Ok(streams)
}

fn stream_facts(row: &PgRow) -> sqlx::Result<StreamFacts> {
    let since: Option<chrono::DateTime<chrono::Utc>> = row.try_get("uncommitted_since")?;
    Ok(StreamFacts {
        stream: stream(row)?,
        head: unsigned(row, "current_sequence")?,
        committed: unsigned(row, "committed")?,
        updated_at: timestamp(row, "updated_at")?,
        uncommitted_since: since.map(Timestamp::from_chrono),
        scanned_from: unsigned(row, "looked_from")?,
        present: unsigned(row, "present")?,
        last: unsigned(row, "last")?,
        gaps: Vec::new(),
    })
}

async fn gaps(connection: &mut PgConnection, facts: &StreamFacts) -> sqlx::Result<Vec<(u64, u64)>> {
    let rows = sqlx::query(
        "SELECT number + 1 AS first, next - 1 AS last FROM (
             SELECT number, lead(number, 1, $4 + 1) OVER (ORDER BY number) AS next FROM (
                 SELECT $3 - 1 AS number UNION ALL
                 SELECT sequence_number FROM ves_events
                 WHERE tenant_id = $1 AND store_id = $2 AND sequence_number BETWEEN $3 AND $4) AS numbers
         ) AS pairs WHERE next > number + 1 ORDER BY number LIMIT $5",
    )
    .bind(facts.stream.tenant_id.uuid())
    .bind(facts.stream.store_id.uuid())
    .bind(signed(facts.scanned_from))
    .bind(signed(facts.head))
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    rows.iter().map(|row| Ok((unsigned(row, "first")?, unsigned(row, "last")?))).collect()
}

async fn chains(connection: &mut PgConnection, count: u64) -> sqlx::Result<Vec<CommitmentChainFacts>> {
    let sql = format!(
        "SELECT last.* FROM (
             SELECT tenant_id AS tenant, store_id AS store FROM sequence_counters ORDER BY updated_at DESC LIMIT $2) s,
         LATERAL (SELECT {COMMITMENT_COLUMNS}, {COMMITMENT_STATUS_COLUMNS} FROM ves_commitments
                  WHERE tenant_id = s.tenant AND store_id = s.store
                  ORDER BY chain_position DESC LIMIT $1) last
         ORDER BY last.tenant_id, last.store_id, last.chain_position"
    );
    let rows = sqlx::query(AssertSqlSafe(sql))
        .bind(signed(count))
        .bind(i64::from(STREAMS_MAX))
        .fetch_all(connection)
        .await?;
    let mut chains: Vec<CommitmentChainFacts> = Vec::new();
    for row in &rows {
        let next = commitment(row)?;
        match chains.last_mut() {
            Some(chain)
                if chain
                    .commitments
                    .first()
                    .is_some_and(|first| first.commitment.stream == next.commitment.stream) =>
            {
                chain.commitments.push(next);
            }
            _ => chains.push(CommitmentChainFacts { commitments: vec![next], is_complete: false }),
        }
    }
    for chain in &mut chains {
        chain.is_complete = (chain.commitments.len() as u64) < count;
    }
    Ok(chains)
}

async fn dead_letters(connection: &mut PgConnection) -> sqlx::Result<Vec<DeadLetterCount>> {
    let rows = sqlx::query(
        "SELECT status, count(*) AS count, min(created_at) AS oldest FROM dead_letter_events GROUP BY status",
    )
    .fetch_all(connection)
    .await?;
    let count = |row: &PgRow| {
        let status = LetterStatus::parse(row.try_get("status")?).unwrap_or(LetterStatus::Pending);
        let oldest = timestamp(row, "oldest")?;
        Ok(DeadLetterCount { status, count: unsigned(row, "count")?, oldest: Some(oldest) })
    };
    rows.iter().map(count).collect()
}

async fn tables(connection: &mut PgConnection) -> sqlx::Result<Vec<TableFacts>> {
    let rows = sqlx::query(
        "SELECT s.relname::text AS name, s.n_live_tup, s.n_dead_tup, s.n_mod_since_analyze,
                pg_total_relation_size(s.relid) AS bytes, greatest(s.last_analyze, s.last_autoanalyze) AS analyzed_at
         FROM pg_stat_user_tables s JOIN pg_class c ON c.oid = s.relid
         WHERE s.schemaname = current_schema() AND c.relkind = 'r' ORDER BY bytes DESC LIMIT $1",
    )
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    let table = |row: &PgRow| {
        let analyzed: Option<chrono::DateTime<chrono::Utc>> = row.try_get("analyzed_at")?;
        Ok(TableFacts {
            name: row.try_get("name")?,
            rows: unsigned(row, "n_live_tup")?,
            dead_rows: unsigned(row, "n_dead_tup")?,
            bytes: unsigned(row, "bytes")?,
            analyzed_at: analyzed.map(Timestamp::from_chrono),
            changed_rows: unsigned(row, "n_mod_since_analyze")?,
        })
    };
    rows.iter().map(table).collect()
}

async fn indexes(
    connection: &mut PgConnection,
    expected_schema: &DatabaseSchema,
) -> sqlx::Result<Vec<IndexFacts>> {
    let rows = sqlx::query(
        "SELECT s.indexrelname::text AS name, s.relname::text AS tbl, s.idx_scan, pg_relation_size(s.indexrelid) AS bytes,
                i.indisvalid AND i.indisready AS usable, i.indisunique AS uniq
         FROM pg_stat_user_indexes s JOIN pg_index i USING (indexrelid)
         WHERE s.schemaname = current_schema() ORDER BY s.idx_scan DESC, s.indexrelname",
    )
    .fetch_all(connection)
    .await?;
    let index = |row: &PgRow| {
        Ok(IndexFacts {
            name: row.try_get("name")?,
            table: row.try_get("tbl")?,
            scans: Some(unsigned(row, "idx_scan")?),
            bytes: unsigned(row, "bytes")?,
            usable: row.try_get("usable")?,
            unique: row.try_get("uniq")?,
        })
    };
    let mut indexes = rows.iter().map(index).collect::<sqlx::Result<Vec<_>>>()?;
    for name in expected_indexes(expected_schema.migrations().map(|(_, migration)| migration.postgres)) {
        if !indexes.iter().any(|index| index.name == name) {
            indexes.push(IndexFacts {
                name,
                table: String::new(),
                scans: None,
                bytes: 0,
                usable: false,
                unique: false,
            });
        }
    }
    Ok(indexes)
}

async fn connections(connection: &mut PgConnection) -> sqlx::Result<ConnectionFacts> {
    let row = sqlx::query(
        "SELECT count(*) FILTER (WHERE backend_type = 'client backend') AS used,
                count(*) FILTER (WHERE backend_type = 'client backend' AND state = 'active'
                                 AND pid <> pg_backend_pid()) AS active,
                current_setting('max_connections')::bigint AS max,
                count(*) FILTER (WHERE datname = current_database() AND state = 'idle'
                                 AND state_change < now() - interval '10 minutes') AS long_idle
         FROM pg_stat_activity",
    )
    .fetch_one(connection)
    .await?;
    let used = unsigned(&row, "used")?;
    let max = unsigned(&row, "max")?;
    let active = unsigned(&row, "active")?;
    let long_idle = unsigned(&row, "long_idle")?;
    Ok(ConnectionFacts { used, active, max, long_idle })
}

/// The application names of the clients connected to this database.
pub(super) async fn applications(connection: &mut PgConnection) -> Result<Vec<String>, StoreError> {
    let names = sqlx::query_scalar(
        "SELECT DISTINCT application_name FROM pg_stat_activity
         WHERE datname = current_database() AND application_name <> '' ORDER BY application_name LIMIT $1",
    );
    names.bind(i64::from(ROWS_MAX)).fetch_all(connection).await.map_err(|e| to_store_error(&e))
}

async fn activity(connection: &mut PgConnection) -> sqlx::Result<Vec<BackendActivity>> {
    let rows = sqlx::query(
        "SELECT pid, coalesce(application_name, '') AS application,
                extract(epoch FROM clock_timestamp() - coalesce(xact_start, query_start))::float8 AS secs,
                coalesce(wait_event_type = 'Lock', false) AS waits, pg_blocking_pids(pid) AS blocked_by,
                coalesce(left(regexp_replace(query, '\\s+', ' ', 'g'), 120), '') AS query
         FROM pg_stat_activity
         WHERE datname = current_database() AND pid <> pg_backend_pid() AND state <> 'idle'
           AND backend_type = 'client backend'
         ORDER BY secs DESC NULLS LAST LIMIT $1",
    )
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    let active = |row: &PgRow| {
        Ok(BackendActivity {
            pid: row.try_get("pid")?,
            application: row.try_get("application")?,
            secs: row.try_get::<Option<f64>, _>("secs")?.unwrap_or(0.0),
            waits_for_lock: row.try_get("waits")?,
            blocked_by: row.try_get("blocked_by")?,
            query: row.try_get("query")?,
        })
    };
    rows.iter().map(active).collect()
}

/// A table-level lock shows which transactions have touched a counter, and may therefore hold its row lock.
async fn counter_locks(connection: &mut PgConnection) -> sqlx::Result<Vec<StreamCounterLockInfo>> {
    let rows = sqlx::query(
        "SELECT a.pid, coalesce(a.application_name, '') AS application, bool_and(l.granted) AS granted,
                coalesce(extract(epoch FROM clock_timestamp() - max(a.xact_start)), 0)::float8 AS secs,
                (SELECT count(*) FROM pg_stat_activity w WHERE a.pid = ANY (pg_blocking_pids(w.pid))) AS blocks
         FROM pg_locks l JOIN pg_stat_activity a ON a.pid = l.pid
         WHERE l.relation = to_regclass('sequence_counters') AND l.pid <> pg_backend_pid()
           AND l.mode IN ('RowShareLock', 'RowExclusiveLock', 'ShareLock', 'ShareRowExclusiveLock',
                          'ExclusiveLock', 'AccessExclusiveLock', 'ShareUpdateExclusiveLock')
         GROUP BY a.pid, a.application_name ORDER BY secs DESC LIMIT $1",
    )
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    let lock = |row: &PgRow| {
        Ok(StreamCounterLockInfo {
            pid: row.try_get("pid")?,
            application: row.try_get("application")?,
            granted: row.try_get("granted")?,
            secs: row.try_get("secs")?,
            blocks: unsigned(row, "blocks")?,
        })
    };
    rows.iter().map(lock).collect()
}

/// A bounded form of the runbook's query, which reads only the tail of each stream instead of the whole
/// table.
async fn busiest_tenants(connection: &mut PgConnection, window: u64) -> sqlx::Result<Vec<TenantLoad>> {
    let rows = sqlx::query(
        "SELECT c.tenant_id, sum(recent.events)::bigint AS events
         FROM (SELECT * FROM sequence_counters WHERE updated_at > now() - interval '1 hour'
               ORDER BY updated_at DESC LIMIT $2) c,
         LATERAL (SELECT count(*) AS events FROM ves_events e
                  WHERE e.tenant_id = c.tenant_id AND e.store_id = c.store_id
                    AND e.sequence_number > c.current_sequence - $1
                    AND e.sequenced_at > now() - interval '1 hour') recent
         GROUP BY c.tenant_id HAVING sum(recent.events) > 0 ORDER BY events DESC LIMIT 5",
    )
    .bind(signed(window.max(1)))
    .bind(i64::from(STREAMS_MAX))
    .fetch_all(connection)
    .await?;
    let load = |row: &PgRow| {
        let tenant_id = TenantId::new(row.try_get("tenant_id")?);
        Ok(TenantLoad { tenant_id, events: unsigned(row, "events")? })
    };
    rows.iter().map(load).collect()
}

async fn streams_of_event(connection: &mut PgConnection, event_id: EventId) -> sqlx::Result<Vec<StreamId>> {
    let rows = sqlx::query(AssertSqlSafe(format!(
        "SELECT tenant_id, store_id FROM ves_events WHERE event_id = $1
         UNION ALL SELECT tenant_id, store_id FROM {ARCHIVED_IDS} a WHERE event_id = $1 LIMIT $2"
    )))
    .bind(event_id.uuid())
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    rows.iter().map(stream).collect()
}

pub(super) async fn events_between(
    connection: &mut PgConnection,
    first: EventId,
    last: EventId,
) -> Result<Vec<(EventId, StreamId)>, StoreError> {
    let rows = sqlx::query(AssertSqlSafe(format!(
        "(SELECT tenant_id, store_id, event_id FROM ves_events WHERE event_id BETWEEN $1 AND $2 ORDER BY event_id LIMIT $3)
         UNION ALL
         (SELECT tenant_id, store_id, event_id FROM {ARCHIVED_IDS} a WHERE event_id BETWEEN $1 AND $2 ORDER BY event_id LIMIT $3)
         ORDER BY event_id LIMIT $3"
    )))
    .bind(first.uuid())
    .bind(last.uuid())
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await
    .map_err(|e| to_store_error(&e))?;
    let event = |row: &PgRow| Ok((EventId::new(row.try_get("event_id")?), stream(row)?));
    rows.iter().map(event).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
}

async fn dead_letters_of_event(
    connection: &mut PgConnection,
    event_id: EventId,
) -> sqlx::Result<Vec<DeadLetterFacts>> {
    let rows = sqlx::query(
        "SELECT tenant_id, store_id, reason, status, error_message, retry_count, created_at
         FROM dead_letter_events WHERE event_id = $1 ORDER BY created_at LIMIT $2",
    )
    .bind(event_id.uuid())
    .bind(i64::from(ROWS_MAX))
    .fetch_all(connection)
    .await?;
    let letter = |row: &PgRow| {
        Ok(DeadLetterFacts {
            event_id,
            stream: stream(row)?,
            reason: row.try_get("reason")?,
            status: row.try_get("status")?,
            message: row.try_get("error_message")?,
            retries: row.try_get::<i32, _>("retry_count")?.unsigned_abs().into(),
            created_at: timestamp(row, "created_at")?,
        })
    };
    rows.iter().map(letter).collect()
}
