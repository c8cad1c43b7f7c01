//! Measures how much a store call reads, so that a test fails if the call's cost grows with table size.
//!
//! It measures actual work instead of inspecting query plans, so it covers every statement of a call,
//! including ones added later. SQLite reports the VM steps of each statement, and PostgreSQL the rows and
//! index entries read. Both a full scan and a sort of all matching rows exceed the limit. Calls that no test
//! makes are not covered.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_store::EventLogStore;
use bowline_store::tables::sqlite::StatementError;
use rusqlite::trace::{TraceEvent, TraceEventCodes};
use rusqlite::{Connection, StatementStatus};
use sqlx::PgConnection;

use crate::{TestDatabase, TestEngine, within_deadline};

/// The number of rows that [`TestDatabase::fill`] adds to a table.
pub const FILLED_ROWS: u32 = 10_000;

/// Maximum rows or index entries that PostgreSQL may read from one table or index in one call. Opening the
/// store also counts toward this.
const ROWS_READ_MAX: i64 = FILLED_ROWS as i64 / 5;

/// Maximum SQLite VM steps per statement, summed over all its executions. A statement that visits every row
/// of a filled table exceeds this.
const STEPS_MAX: i32 = FILLED_ROWS as i32 / 2;

/// The step count of each statement run on a watched connection.
static STEPS: Mutex<BTreeMap<String, i32>> = Mutex::new(BTreeMap::new());

/// SQLite's trace callback does not identify the connection, so only one call is watched at a time.
static PROFILING_LOCK: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

impl TestDatabase {
    /// Adds [`FILLED_ROWS`] copies of a table's only row and updates the planner's statistics.
    ///
    /// `changed` gives SQL expressions for the columns that differ. They can refer to the original row's
    /// columns and to the copy's number `n`, which starts at 1. `{id}` expands to an ID for the copy,
    /// `{hash}` to a hash, and `{micros}` to `n` microseconds. Columns that the engine's table lacks are
    /// ignored.
    pub async fn fill(&self, table: &str, changed: &[(&str, &str)]) {
        let (id, hash, micros) = match self.engine() {
            TestEngine::Sqlite => ("randomblob(16)", "randomblob(32)", "n"),
            TestEngine::Postgres => {
                ("md5(n::text)::uuid", "sha256(int4send(n))", "n * interval '1 microsecond'")
            }
        };
        let columns = self.columns(table).await;
        let value = |column: &String| {
            let changed = changed.iter().find(|(name, _)| name == column);
            changed.map_or_else(
                || column.clone(),
                |(_, sql)| sql.replace("{id}", id).replace("{hash}", hash).replace("{micros}", micros),
            )
        };
        let values: Vec<String> = columns.iter().map(value).collect();
        let columns = columns.join(", ");
        let values = values.join(", ");
        self.execute(&format!(
            "WITH RECURSIVE copies (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM copies WHERE n < {FILLED_ROWS})
             INSERT INTO {table} ({columns})
             SELECT {values} FROM (SELECT * FROM {table} LIMIT 1) AS original CROSS JOIN copies"
        ))
        .await;
        if self.engine() == TestEngine::Postgres {
            self.execute(&format!("ANALYZE {table}")).await;
        }
    }

    /// Returns a table's writable columns.
    async fn columns(&self, table: &str) -> Vec<String> {
        if self.engine() == TestEngine::Sqlite {
            return columns_of_file(self.sqlite_config().path, table);
        }
        let columns = sqlx::query_scalar(
            "SELECT column_name::text FROM information_schema.columns
             WHERE table_schema = current_schema() AND table_name = $1 AND is_generated = 'NEVER'",
        );
        columns.bind(table.to_owned()).fetch_all(&mut self.connect().await).await.unwrap()
    }

    /// Runs a call on a newly opened store, and fails if its reads are on the order of a filled table. The
    /// call must use the store sequentially.
    pub async fn assert_bounded_reads<F: Future<Output = ()>>(
        &self,
        call: &str,
        make: impl FnOnce(Arc<dyn EventLogStore>) -> F,
    ) {
        match self.engine() {
            TestEngine::Sqlite => self.assert_few_vm_steps(call, make).await,
            TestEngine::Postgres => self.assert_few_rows_read(call, make).await,
        }
    }

    async fn assert_few_vm_steps<F: Future<Output = ()>>(
        &self,
        call: &str,
        make: impl FnOnce(Arc<dyn EventLogStore>) -> F,
    ) {
        let _watching = PROFILING_LOCK.lock().await;
        let store = self.open().await;
        let bowline_store::Engine::Sqlite(connections) = store.engine() else {
            panic!("the store is no file")
        };
        connections.with_writer(enable_profiling).await.unwrap();
        connections.with_reader(enable_profiling).await.unwrap();
        steps().clear();
        make(Arc::clone(&store)).await;
        store.close().await;
        let heavy = steps().iter().find(|(_, steps)| **steps >= STEPS_MAX).map(|(sql, n)| (sql.clone(), *n));
        if let Some((sql, steps)) = heavy {
            panic!(
                "{call}: {steps} steps, {STEPS_MAX} at most, of\n{sql}\n{}",
                plan(self.sqlite_config().path, &sql)
            );
        }
    }

    async fn assert_few_rows_read<F: Future<Output = ()>>(
        &self,
        call: &str,
        make: impl FnOnce(Arc<dyn EventLogStore>) -> F,
    ) {
        let mut connection = self.connect().await;
        let before = rows_read(&mut connection).await;
        let store = self.open().await;
        make(Arc::clone(&store)).await;
        store.close().await;
        drop(store);
        for (what, rows) in rows_read(&mut connection).await {
            let read = rows - before.get(&what).unwrap_or(&0);
            assert!(read <= ROWS_READ_MAX, "{call}: reads {read} entries of {what}, {ROWS_READ_MAX} at most");
        }
    }
}

fn steps() -> MutexGuard<'static, BTreeMap<String, i32>> {
    STEPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Enables statement profiling on a connection.
fn enable_profiling(connection: &mut Connection) -> Result<(), StatementError> {
    connection.trace_v2(TraceEventCodes::SQLITE_TRACE_PROFILE, Some(record_steps));
    Ok(())
}

/// Records a statement's step count, which SQLite accumulates over its executions.
fn record_steps(event: TraceEvent<'_>) {
    if let TraceEvent::Profile(statement, _) = event {
        let taken = statement.get_status(StatementStatus::VmStep);
        let mut steps = steps();
        let most = steps.entry(statement.sql().into_owned()).or_default();
        *most = taken.max(*most);
    }
}

fn columns_of_file(path: PathBuf, table: &str) -> Vec<String> {
    let connection = Connection::open(path).unwrap();
    // Generated columns are reported as hidden.
    let sql = "SELECT name FROM pragma_table_xinfo(?1) WHERE hidden = 0";
    let mut statement = connection.prepare(sql).unwrap();
    let columns = statement.query_map([table], |row| row.get::<_, String>(0)).unwrap();
    columns.collect::<Result<_, _>>().unwrap()
}

/// Returns SQLite's query plan for a statement.
fn plan(path: PathBuf, sql: &str) -> String {
    let connection = Connection::open(path).unwrap();
    let mut statement = connection.prepare(&format!("EXPLAIN QUERY PLAN {sql}")).unwrap();
    let mut plan = String::new();
    let mut rows = statement.raw_query();
    while let Some(row) = rows.next().unwrap() {
        plan += &row.get::<_, String>("detail").unwrap();
        plan.push('\n');
    }
    plan
}

/// Returns the number of entries read from each table and index. Waits for all other sessions to end first,
/// because a session reports its statistics on exit.
async fn rows_read(connection: &mut PgConnection) -> BTreeMap<String, i64> {
    let others = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database()
                      AND backend_type = 'client backend' AND pid <> pg_backend_pid()";
    within_deadline(async {
        while sqlx::query_scalar::<_, i64>(others).fetch_one(&mut *connection).await.unwrap() > 0 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let read = "SELECT 'the table ' || relname, seq_tup_read FROM pg_stat_user_tables
                UNION ALL SELECT 'the index ' || indexrelname, idx_tup_read FROM pg_stat_user_indexes";
    let read: Vec<(String, i64)> = sqlx::query_as(read).fetch_all(connection).await.unwrap();
    read.into_iter().collect()
}
