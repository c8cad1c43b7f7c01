//! A snapshot of a PostgreSQL database: a read-only transaction that does not see later commits.
//!
//! It takes only read locks, so nodes can continue to write. Events are read through the primary key's index
//! but counted in the table itself, so a row that the index lacks shows up as a mismatch between the two.

use std::collections::BTreeSet;

use bowline_runtime::async_trait;
use bowline_types::{AgentId, StreamId, TenantId};
use bowline_ves::Hash;
use futures_util::TryStreamExt;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};

use crate::archive::postgres::event_ids;
use crate::keys::sequencers;
use crate::migrations::{CORRECTIONS_SINCE, DatabaseSchema};
use crate::postgres::applied_versions;
use crate::postgres::error::to_store_error;
use crate::postgres::rows::{
    COMMITMENT_COLUMNS, COMMITMENT_STATUS_COLUMNS, EVENT_COLUMNS, commitment, hash, public_key, signed,
    stored_event, stream, unsigned,
};
use crate::postgres::sessions::connect_once;
use crate::snapshot::{
    DatabaseIntegrityProblem, EntityVersionGap, RepeatedId, SnapshotCommitmentRow, SnapshotConnection,
    SnapshotEventRow, SnapshotStreamSummary, StoreSnapshot, UndecodableRow,
};
use crate::sql::{decode, sql};
use crate::{CursorRecord, SequencerKeyRecord, SnapshotSourceRows, StoreError, sources};

/// Session settings that let statements run without a timeout.
const NO_TIMEOUT_SETTINGS: &str = "SET statement_timeout = 0; SET idle_in_transaction_session_timeout = 0; \
     SET lock_timeout = '10s'; SET jit = off";

/// A transaction that sees the database at one point in time.
#[derive(Debug)]
pub struct PostgresSnapshot {
    connection: PgConnection,
    schema_version: i64,
}

impl PostgresSnapshot {
    /// Connects and takes the snapshot. `application_name` is shown in `pg_stat_activity`.
    ///
    /// # Errors
    /// The database is unreachable, contains no store, or has a newer schema than this binary.
    pub async fn open(
        url: &str,
        application_name: &str,
        schema: &DatabaseSchema,
    ) -> Result<Self, StoreError> {
        let mut connection = connect(url, application_name).await?;
        sqlx::raw_sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            .execute(&mut connection)
            .await
            .map_err(|e| to_store_error(&e))?;
        let applied = applied_versions(&mut connection).await.map_err(|e| to_store_error(&e))?;
        match schema.database_version(&applied) {
            0 => Err(StoreError::Internal("the database contains no event store".to_owned())),
            found => {
                schema.reject_newer(&applied)?;
                Ok(Self::from_connection(connection, found))
            }
        }
    }

    /// The versions of the applied migrations.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn applied_migrations(&mut self) -> Result<BTreeSet<i64>, StoreError> {
        applied_versions(&mut self.connection).await.map_err(|e| to_store_error(&e))
    }

    /// Wraps a connection's open transaction. Reads see that transaction's own writes.
    pub(crate) fn from_connection(connection: PgConnection, schema_version: i64) -> Self {
        Self { connection, schema_version }
    }

    pub(crate) fn set_schema_version(&mut self, schema_version: i64) {
        self.schema_version = schema_version;
    }

    pub(crate) fn client(&mut self) -> &mut PgConnection {
        &mut self.connection
    }
}

/// Opens a connection without a statement timeout.
pub(crate) async fn connect(url: &str, application_name: &str) -> Result<PgConnection, StoreError> {
    let mut connection = connect_once(url, application_name).await?;
    sqlx::raw_sql(NO_TIMEOUT_SETTINGS).execute(&mut connection).await.map_err(|e| to_store_error(&e))?;
    Ok(connection)
}

/// The SQL condition that selects one stream, given in `$1` and `$2`, or all streams.
const STREAM_CONDITION: &str = "($1::uuid IS NULL OR (tenant_id = $1 AND store_id = $2))";

#[async_trait]
impl StoreSnapshot for PostgresSnapshot {
    fn engine(&self) -> &'static str {
        "postgres"
    }

    fn schema_version(&self) -> i64 {
        self.schema_version
    }

    async fn engine_problems(&mut self, limit: usize) -> Result<Vec<DatabaseIntegrityProblem>, StoreError> {
        let connection = &mut self.connection;
        let Some(schema) = amcheck_schema(connection).await.map_err(|e| to_store_error(&e))? else {
            return Ok(Vec::new());
        };
        let mut problems = check_indexes(connection, &schema).await.map_err(|e| to_store_error(&e))?;
        problems.truncate(limit);
        Ok(problems)
    }

    async fn streams(&mut self) -> Result<Vec<SnapshotStreamSummary>, StoreError> {
        // Scan the table without any index, because later index reads are compared with this result.
        self.set_planner_options("enable_indexscan = off; SET LOCAL enable_indexonlyscan = off").await?;
        let rows = sqlx::query(
            "SELECT tenant_id, store_id, c.current_sequence, coalesce(e.last, 0) AS last_event,
                    coalesce(e.count, 0) AS rows
             FROM (SELECT tenant_id, store_id, max(sequence_number) AS last, count(*) AS count
                   FROM ves_events GROUP BY tenant_id, store_id) e
             FULL JOIN sequence_counters c USING (tenant_id, store_id)
             FULL JOIN streams USING (tenant_id, store_id) ORDER BY tenant_id, store_id",
        )
        .fetch_all(&mut self.connection)
        .await
        .map_err(|e| to_store_error(&e))?;
        self.set_planner_options("enable_indexscan = on; SET LOCAL enable_indexonlyscan = on").await?;
        rows.iter().map(stream_summary_from_row).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
    }

    async fn events(
        &mut self,
        of: StreamId,
        from: u64,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Vec<SnapshotEventRow>, StoreError> {
        // The server counts the bytes, so that what does not fit is not sent.
        let sql = format!(
            "SELECT * FROM (
                 SELECT *, coalesce(sum(octet_length(payload)) OVER (
                     ORDER BY sequence_number ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0) AS bytes_before
                 FROM (SELECT {EVENT_COLUMNS}, leaf FROM ves_events
                       WHERE tenant_id = $1 AND store_id = $2 AND sequence_number >= $3
                       ORDER BY sequence_number LIMIT $4) AS page) AS counted
             WHERE bytes_before <= $5 ORDER BY sequence_number"
        );
        // Only the primary key provides this order without sorting.
        self.set_planner_options(
            "enable_seqscan = off; SET LOCAL enable_bitmapscan = off; SET LOCAL enable_sort = off",
        )
        .await?;
        let mut rows = sqlx::query(AssertSqlSafe(sql))
            .bind(of.tenant_id.uuid())
            .bind(of.store_id.uuid())
            .bind(signed(from))
            .bind(signed(limit as u64))
            .bind(signed(bytes_max as u64))
            .fetch(&mut self.connection);
        let mut traces = Vec::new();
        while let Some(row) = rows.try_next().await.map_err(|e| to_store_error(&e))? {
            traces.push(event_from_row(&row).map_err(|e| to_store_error(&e))?);
        }
        drop(rows);
        self.set_planner_options(
            "enable_seqscan = on; SET LOCAL enable_bitmapscan = on; SET LOCAL enable_sort = on",
        )
        .await?;
        Ok(traces)
    }

    async fn commitments(
        &mut self,
        of: StreamId,
        after: (u64, u64),
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError> {
        let what = "upper_levels FROM ves_commitments
             WHERE tenant_id = $1 AND store_id = $2 AND (sequence_start, chain_position) > ($3, $4)
             ORDER BY sequence_start, chain_position LIMIT $5";
        self.query_commitment_rows(of, what, after, limit).await
    }

    async fn chain(
        &mut self,
        of: StreamId,
        after: u64,
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError> {
        let what = "''::bytea AS upper_levels FROM ves_commitments
             WHERE tenant_id = $1 AND store_id = $2 AND $3::bigint = 0 AND chain_position > $4
             ORDER BY chain_position LIMIT $5";
        self.query_commitment_rows(of, what, (0, after), limit).await
    }

    async fn last_state_root(&mut self, of: StreamId) -> Result<Option<Hash>, StoreError> {
        // Before corrections were introduced, chain order was the same as sequence order.
        let order = if self.schema_version < CORRECTIONS_SINCE { "sequence_start" } else { "chain_position" };
        let row = sqlx::query(AssertSqlSafe(format!(
            "SELECT new_state_root FROM ves_commitments WHERE tenant_id = $1 AND store_id = $2
             ORDER BY {order} DESC LIMIT 1"
        )))
        .bind(of.tenant_id.uuid())
        .bind(of.store_id.uuid())
        .fetch_optional(&mut self.connection)
        .await
        .map_err(|e| to_store_error(&e))?;
        row.map(|row| hash(&row, "new_state_root")).transpose().map_err(|e| to_store_error(&e))
    }

    async fn entity_version_gaps(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<EntityVersionGap>, StoreError> {
        let sql = format!(
            "SELECT * FROM (
                 SELECT tenant_id, store_id, sequence_number, entity_type, entity_id, entity_version,
                        coalesce(lag(entity_version) OVER (
                            PARTITION BY tenant_id, store_id, entity_type, entity_id
                            ORDER BY sequence_number), CASE WHEN archived_through > 0 THEN entity_version - 1 END, 0) + 1 AS expected
                 FROM ves_events LEFT JOIN archive_streams USING (tenant_id, store_id) WHERE {STREAM_CONDITION}) AS versions
             WHERE entity_version <> expected LIMIT $3"
        );
        let rows = self.query_stream_rows(sql, of, limit).await?;
        rows.iter().map(version_gap_from_row).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
    }

    async fn repeated_ids(
        &mut self,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<RepeatedId>, StoreError> {
        // Scan the table without any index, because this check must not trust the unique index.
        self.set_planner_options("enable_indexscan = off; SET LOCAL enable_indexonlyscan = off").await?;
        let mut repeated = Vec::new();
        for (kind, events) in [("event_id", event_ids()), ("command_id", "ves_events".to_owned())] {
            let sql = format!(
                "SELECT tenant_id, store_id, {kind} AS id, min(sequence_number) AS first,
                        max(sequence_number) AS last, count(*) AS count
                 FROM {events} events WHERE {kind} IS NOT NULL AND {STREAM_CONDITION}
                 GROUP BY tenant_id, store_id, {kind} HAVING count(*) > 1 LIMIT $3"
            );
            for row in self.query_stream_rows(sql, of, limit).await? {
                repeated.push(repeated_id(&row, kind).map_err(|e| to_store_error(&e))?);
            }
        }
        self.set_planner_options("enable_indexscan = on; SET LOCAL enable_indexonlyscan = on").await?;
        Ok(repeated)
    }

    fn connection(&mut self) -> SnapshotConnection<'_> {
        SnapshotConnection::Postgres(&mut self.connection)
    }

    async fn cursors(&mut self) -> Result<Vec<CursorRecord>, StoreError> {
        let rows = sqlx::query("SELECT * FROM follower_cursors ORDER BY follower, tenant_id, store_id")
            .fetch_all(&mut self.connection)
            .await
            .map_err(|e| to_store_error(&e))?;
        let cursor = |row: &PgRow| {
            Ok(CursorRecord {
                follower: row.try_get("follower")?,
                stream: stream(row)?,
                sequence_number: row.try_get::<i64, _>("sequence_number")?.unsigned_abs(),
            })
        };
        rows.iter().map(cursor).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
    }

    async fn sources(&mut self) -> Result<Vec<SnapshotSourceRows>, StoreError> {
        sources::postgres::read_snapshot_rows(&mut self.connection).await.map_err(|e| to_store_error(&e))
    }

    async fn agent_key(
        &mut self,
        tenant_id: TenantId,
        agent_id: AgentId,
        key_id: u32,
    ) -> Result<Option<[u8; 32]>, StoreError> {
        let row = sqlx::query(
            "SELECT public_key FROM agent_keys WHERE tenant_id = $1 AND agent_id = $2 AND key_id = $3",
        )
        .bind(tenant_id.uuid())
        .bind(agent_id.uuid())
        .bind(i64::from(key_id))
        .fetch_optional(&mut self.connection)
        .await
        .map_err(|e| to_store_error(&e))?;
        row.map(|row| public_key(&row, "public_key")).transpose().map_err(|e| to_store_error(&e))
    }

    async fn sequencer_keys(&mut self) -> Result<Vec<SequencerKeyRecord>, StoreError> {
        decode(&sql(sequencers::SELECT_ALL_SQL).read_in_snapshot(self).await?, sequencers::record_from_row)
    }
}

impl PostgresSnapshot {
    /// Runs a statement that takes the parameters of [`STREAM_CONDITION`] and a limit.
    async fn query_stream_rows(
        &mut self,
        sql: String,
        of: Option<StreamId>,
        limit: usize,
    ) -> Result<Vec<PgRow>, StoreError> {
        sqlx::query(AssertSqlSafe(sql))
            .bind(of.map(|stream| stream.tenant_id.uuid()))
            .bind(of.map(|stream| stream.store_id.uuid()))
            .bind(signed(limit as u64))
            .fetch_all(&mut self.connection)
            .await
            .map_err(|e| to_store_error(&e))
    }

    /// Sets planner options until the end of the transaction.
    async fn set_planner_options(&mut self, how: &str) -> Result<(), StoreError> {
        let set =
            sqlx::raw_sql(AssertSqlSafe(format!("SET LOCAL {how}"))).execute(&mut self.connection).await;
        set.map(drop).map_err(|e| to_store_error(&e))
    }
}

/// Returns the schema of the `amcheck` extension, which checks an index against its table, if the extension
/// is installed and may be used.
async fn amcheck_schema(connection: &mut PgConnection) -> sqlx::Result<Option<String>> {
    sqlx::query_scalar(
        "SELECT quote_ident(n.nspname) FROM pg_extension e JOIN pg_namespace n ON n.oid = e.extnamespace
         WHERE e.extname = 'amcheck'
           AND has_function_privilege(
               to_regprocedure(quote_ident(n.nspname) || '.bt_index_check(regclass, boolean)'), 'EXECUTE')",
    )
    .fetch_optional(connection)
    .await
}

/// Checks every index against its table. A failed check aborts the transaction, so each runs within a
/// savepoint.
async fn check_indexes(
    connection: &mut PgConnection,
    schema: &str,
) -> sqlx::Result<Vec<DatabaseIntegrityProblem>> {
    let indexes: Vec<String> = sqlx::query_scalar(
        "SELECT i.indexrelid::regclass::text FROM pg_index i JOIN pg_class c ON c.oid = i.indexrelid
         JOIN pg_am a ON a.oid = c.relam
         WHERE a.amname = 'btree' AND c.relkind = 'i' AND i.indisvalid
           AND c.relnamespace = current_schema()::regnamespace ORDER BY 1",
    )
    .fetch_all(&mut *connection)
    .await?;
    let mut problems = Vec::new();
    for index in indexes {
        sqlx::raw_sql("SAVEPOINT index_check").execute(&mut *connection).await?;
        let sql = format!("SELECT {schema}.bt_index_check($1::regclass, true)");
        let checked = sqlx::query(AssertSqlSafe(sql)).bind(&index).execute(&mut *connection).await;
        if let Err(sqlx::Error::Database(error)) = checked {
            sqlx::raw_sql("ROLLBACK TO SAVEPOINT index_check").execute(&mut *connection).await?;
            let expected = format!("index {index} matches its table");
            let found = error.message().to_owned();
            problems.push(DatabaseIntegrityProblem { stream: None, check: "amcheck", expected, found });
        } else {
            checked?;
        }
    }
    Ok(problems)
}

fn stream_summary_from_row(row: &PgRow) -> sqlx::Result<SnapshotStreamSummary> {
    let last_event = unsigned(row, "last_event")?;
    let counter: Option<i64> = row.try_get("current_sequence")?;
    Ok(SnapshotStreamSummary {
        stream: stream(row)?,
        counter: counter.map(i64::unsigned_abs),
        last_event,
        last_leaf: last_event,
        rows: Some(unsigned(row, "rows")?),
    })
}

fn event_from_row(row: &PgRow) -> sqlx::Result<SnapshotEventRow> {
    Ok(SnapshotEventRow {
        sequence_number: unsigned(row, "sequence_number")?,
        leaf: Hash::from_slice(row.try_get("leaf")?),
        event: stored_event(row).map_err(|error| UndecodableRow(error.to_string())),
    })
}

impl PostgresSnapshot {
    async fn query_commitment_rows(
        &mut self,
        of: StreamId,
        what: &str,
        after: (u64, u64),
        limit: usize,
    ) -> Result<Vec<SnapshotCommitmentRow>, StoreError> {
        let sql = format!("SELECT {COMMITMENT_COLUMNS}, {COMMITMENT_STATUS_COLUMNS}, {what}");
        let rows = sqlx::query(AssertSqlSafe(sql))
            .bind(of.tenant_id.uuid())
            .bind(of.store_id.uuid())
            .bind(signed(after.0))
            .bind(signed(after.1))
            .bind(signed(limit as u64))
            .fetch_all(&mut self.connection)
            .await
            .map_err(|e| to_store_error(&e))?;
        rows.iter().map(commitment_from_row).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
    }
}

fn commitment_from_row(row: &PgRow) -> sqlx::Result<SnapshotCommitmentRow> {
    let whole = commitment(row).and_then(|record| Ok((record, row.try_get("upper_levels")?)));
    Ok(SnapshotCommitmentRow {
        sequence_start: row.try_get::<i64, _>("sequence_start")?.unsigned_abs(),
        chain_position: row.try_get::<i64, _>("chain_position")?.unsigned_abs(),
        commitment: whole.map_err(|error| UndecodableRow(error.to_string())),
    })
}

fn version_gap_from_row(row: &PgRow) -> sqlx::Result<EntityVersionGap> {
    Ok(EntityVersionGap {
        stream: stream(row)?,
        sequence_number: unsigned(row, "sequence_number")?,
        entity_type: row.try_get("entity_type")?,
        entity_id: row.try_get("entity_id")?,
        expected: row.try_get::<i64, _>("expected")?.unsigned_abs(),
        found: row.try_get("entity_version")?,
    })
}

fn repeated_id(row: &PgRow, kind: &'static str) -> sqlx::Result<RepeatedId> {
    Ok(RepeatedId {
        stream: stream(row)?,
        kind,
        id: row.try_get("id")?,
        first: unsigned(row, "first")?,
        last: unsigned(row, "last")?,
        count: unsigned(row, "count")?,
    })
}
