//! Backs up and restores a database's tables as binary `COPY` streams, out of one snapshot and into one
//! transaction.
//!
//! A backup copies every table of the event log as of the snapshot. [`PostgresRestore`] builds the tables in
//! a separate schema within one transaction, where they can be audited, and finally swaps them in for the old
//! ones. Other connections see nothing before the commit. The old tables are moved intact to another schema.

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use sqlx::{AssertSqlSafe, PgConnection, Row};

use super::MIGRATION_LOCK;
use super::catalog::{SchemaObjectKind, existing_objects, table_names};
use super::error::{to_commit_error, to_store_error};
use crate::keys::ends::RevocationCarryOver;
use crate::keys::ends::postgres::carry_over_key_revocations;
use crate::migrations::{DatabaseSchema, Migration};
use crate::snapshot::postgres::{PostgresSnapshot, connect};
use crate::{StoreError, StoreSnapshot};

/// The prefix of the table comment that records which restore created the tables.
const RESTORED_BY: &str = "restored by ";

/// A table and the columns to copy, which are all except generated columns.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TableLayout {
    /// The table.
    pub name: String,
    /// Its columns, in order.
    pub columns: Vec<String>,
}

impl TableLayout {
    fn copy_sql(&self, direction: &str) -> String {
        format!("COPY {} ({}) {direction} (FORMAT binary)", self.name, self.columns.join(", "))
    }
}

impl PostgresSnapshot {
    /// The event log's tables that store rows directly, in ascending order of name.
    ///
    /// # Errors
    /// The database cannot be read.
    pub async fn tables(&mut self, schema: &DatabaseSchema) -> Result<Vec<TableLayout>, StoreError> {
        // A rollback leaves the tables of later migrations, which a restore of this schema version does not create.
        let schema = schema.up_to(self.schema_version());
        layouts(self.client(), &schema).await.map_err(|e| to_store_error(&e))
    }

    /// Streams a table's rows in `COPY` format.
    ///
    /// # Errors
    /// The database cannot be read.
    pub async fn copy_out(
        &mut self,
        table: &TableLayout,
    ) -> Result<BoxStream<'_, Result<Bytes, StoreError>>, StoreError> {
        let copied =
            self.client().copy_out_raw(&table.copy_sql("TO STDOUT")).await.map_err(|e| to_store_error(&e))?;
        Ok(copied.map(|chunk| chunk.map_err(|e| to_store_error(&e))).boxed())
    }
}

/// The destination and parameters of a restore.
#[derive(Debug, Clone)]
pub struct RestoreTarget {
    /// The database URL.
    pub url: String,
    /// The schema version of the backup.
    pub schema_version: i64,
    /// The suffix for the names of the schemas that the restore creates. It consists of letters, digits and
    /// `_`.
    pub label: String,
    /// The names that nodes show in `pg_stat_activity`.
    pub node_application_names: Vec<String>,
    /// The tables that this binary knows.
    pub schema: DatabaseSchema,
}

/// A restore in progress, which is an open transaction that holds the new tables.
#[derive(Debug)]
pub struct PostgresRestore {
    snapshot: PostgresSnapshot,
    label: String,
    /// The schema in which the tables end up.
    target_schema: String,
    node_application_names: Vec<String>,
    schema: DatabaseSchema,
}

/// A table that rows are being copied into.
pub struct TableLoader<'c> {
    copy: sqlx::postgres::PgCopyIn<&'c mut PgConnection>,
}

impl std::fmt::Debug for TableLoader<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TableLoad").finish_non_exhaustive()
    }
}

impl TableLoader<'_> {
    /// Sends a chunk of `COPY` data.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn send(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.copy.send(bytes).await.map(drop).map_err(|e| to_store_error(&e))
    }

    /// Finishes the copy and returns the number of rows loaded.
    ///
    /// # Errors
    /// The data does not consist of valid rows for this table.
    pub async fn finish(self) -> Result<u64, StoreError> {
        self.copy.finish().await.map_err(|e| to_store_error(&e))
    }
}

impl PostgresRestore {
    /// Begins the transaction and creates empty tables of the backup's schema version in it.
    ///
    /// # Errors
    /// The database is unreachable, this binary does not know the version, or a schema cannot be created.
    pub async fn begin(target: RestoreTarget) -> Result<Self, StoreError> {
        // Migrations wait for this lock, so no node starts meanwhile.
        Self::begin_with(target, &format!("BEGIN; SELECT pg_advisory_xact_lock({MIGRATION_LOCK})")).await
    }

    /// Like [`Self::begin`], for a restore that will be rolled back. Nodes can start meanwhile.
    ///
    /// # Errors
    /// As for [`Self::begin`].
    pub async fn begin_trial(target: RestoreTarget) -> Result<Self, StoreError> {
        Self::begin_with(target, "BEGIN").await
    }

    async fn begin_with(target: RestoreTarget, begin: &str) -> Result<Self, StoreError> {
        let version = target.schema_version;
        let known = target.schema.version();
        if !(1..=known).contains(&version) {
            return Err(StoreError::NewerSchema { found: version, known });
        }
        let mut connection = connect(&target.url, "bowline restore").await?;
        let home = prepare(&mut connection, begin, &target.label).await.map_err(|e| to_store_error(&e))?;
        let mut restore = Self {
            snapshot: PostgresSnapshot::from_connection(connection, version),
            label: target.label,
            target_schema: home,
            node_application_names: target.node_application_names,
            schema: target.schema,
        };
        restore.migrate(|migration| migration.version <= version).await?;
        restore.clear_tables().await?;
        Ok(restore)
    }

    /// The tables of the schema version being restored.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn tables(&mut self) -> Result<Vec<TableLayout>, StoreError> {
        self.snapshot.tables(&self.schema).await
    }

    /// Starts loading a table.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn load(&mut self, table: &TableLayout) -> Result<TableLoader<'_>, StoreError> {
        let copy = self.snapshot.client().copy_in_raw(&table.copy_sql("FROM STDIN")).await;
        Ok(TableLoader { copy: copy.map_err(|e| to_store_error(&e))? })
    }

    /// Resets the identity sequences and migrates to this binary's schema version. Call it after all tables
    /// are loaded.
    ///
    /// # Errors
    /// A statement failed.
    pub async fn complete(&mut self) -> Result<(), StoreError> {
        let connection = self.snapshot.client();
        reset_identities(connection).await.map_err(|e| to_store_error(&e))?;
        self.run("SAVEPOINT before_migrations").await?;
        let version = self.snapshot.schema_version();
        self.migrate(|migration| migration.version > version).await?;
        self.snapshot.set_schema_version(self.schema.version());
        self.run("ANALYZE ves_events, ves_commitments").await
    }

    /// Undoes the migrations of [`Self::complete`], which the audit needs, so that the backup's own schema is published.
    /// [`Self::snapshot`] MUST NOT be read afterwards.
    ///
    /// # Errors
    /// The connection broke.
    pub async fn undo_migrations(&mut self) -> Result<(), StoreError> {
        self.run("ROLLBACK TO SAVEPOINT before_migrations; ANALYZE ves_events, ves_commitments").await
    }

    /// The restored tables, read within the transaction.
    pub fn snapshot(&mut self) -> &mut PostgresSnapshot {
        &mut self.snapshot
    }

    /// Returns what prevents the tables from being swapped in, if anything. With `replace`, an existing store
    /// is not an obstacle.
    ///
    /// # Errors
    /// The connection was lost.
    pub async fn obstacle(&mut self, replace: bool) -> Result<Option<RestoreObstacle>, StoreError> {
        let found = self.find_obstacle(replace).await;
        found.map_err(|e| to_store_error(&e))
    }

    async fn find_obstacle(&mut self, replace: bool) -> sqlx::Result<Option<RestoreObstacle>> {
        let mut sessions = 0_i64;
        // The sessions of a node that has just stopped take a moment to end.
        for wait_secs in [0.0_f64, 0.1, 0.4, 1.5] {
            // Clear the statistics snapshot, or the transaction would keep its first view of the sessions.
            sqlx::query("SELECT pg_sleep($1), pg_stat_clear_snapshot()")
                .bind(wait_secs)
                .execute(self.snapshot.client())
                .await?;
            sessions = sqlx::query_scalar(
                "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
                 AND application_name = ANY($1)",
            )
            .bind(&self.node_application_names)
            .fetch_one(self.snapshot.client())
            .await?;
            if sessions == 0 {
                break;
            }
        }
        if sessions > 0 {
            return Ok(Some(RestoreObstacle::NodesConnected(sessions.unsigned_abs())));
        }
        let taken = !replace && self.target_schema_has_rows().await?;
        Ok(taken.then_some(RestoreObstacle::NotEmpty))
    }

    /// Carries key revocations and expirations over from the old tables, if any of them have rows, and raises
    /// the key cache epochs.
    ///
    /// # Errors
    /// The new tables cannot be written. Unreadable old tables are not an error, and are reported as
    /// [`RevocationCarryOver::Unreadable`].
    pub async fn carry_over_key_revocations(&mut self) -> Result<RevocationCarryOver, StoreError> {
        let old = self
            .target_schema_has_rows()
            .await
            .map_err(|e| to_store_error(&e))?
            .then_some(self.target_schema.as_str());
        carry_over_key_revocations(self.snapshot.client(), old).await.map_err(|e| to_store_error(&e))
    }

    /// Swaps the new tables in and commits. Returns the schema that now holds the old tables, if any of them
    /// had rows.
    ///
    /// # Errors
    /// Nothing was changed, unless the error is [`StoreError::OutcomeUnknown`].
    pub async fn publish(mut self) -> Result<Option<String>, StoreError> {
        let aside = self.swap_tables().await.map_err(|e| to_store_error(&e))?;
        let committed = sqlx::raw_sql("COMMIT").execute(self.snapshot.client()).await;
        committed.map_err(|e| to_commit_error(&e))?;
        Ok(aside)
    }

    /// Rolls the restore back.
    ///
    /// # Errors
    /// The connection was lost, which also rolls it back.
    pub async fn roll_back(mut self) -> Result<(), StoreError> {
        self.run("ROLLBACK").await
    }

    async fn swap_tables(&mut self) -> sqlx::Result<Option<String>> {
        let aside = if self.target_schema_has_rows().await? {
            let aside = format!("before_restore_{}", self.label);
            self.execute(&format!("CREATE SCHEMA {aside}")).await?;
            let home = self.target_schema.clone();
            self.move_tables(&home, &aside).await?;
            Some(aside)
        } else {
            for table in existing_objects(
                self.snapshot.client(),
                &self.schema,
                &self.target_schema,
                SchemaObjectKind::Table,
            )
            .await?
            {
                let home = &self.target_schema;
                let drop = format!("DROP TABLE IF EXISTS {home}.{table} CASCADE");
                sqlx::raw_sql(AssertSqlSafe(drop)).execute(self.snapshot.client()).await?;
            }
            let home = self.target_schema.clone();
            for function in
                existing_objects(self.snapshot.client(), &self.schema, &home, SchemaObjectKind::Function)
                    .await?
            {
                self.execute(&format!("DROP FUNCTION {home}.{function}()")).await?;
            }
            None
        };
        let new = staging_schema_name(&self.label);
        let home = self.target_schema.clone();
        self.move_tables(&new, &home).await?;
        let remark = format!("COMMENT ON TABLE {home}.schema_migrations IS '{RESTORED_BY}{}'", self.label);
        self.execute(&format!("DROP SCHEMA {new}; {remark}")).await?;
        Ok(aside)
    }

    async fn move_tables(&mut self, from: &str, to: &str) -> sqlx::Result<()> {
        for kind in SchemaObjectKind::ALL {
            for name in existing_objects(self.snapshot.client(), &self.schema, from, kind).await? {
                self.execute(&kind.move_statement(&name, from, to)).await?;
            }
        }
        Ok(())
    }

    async fn target_schema_has_rows(&mut self) -> sqlx::Result<bool> {
        let home = self.target_schema.clone();
        let connection = self.snapshot.client();
        for table in existing_objects(connection, &self.schema, &home, SchemaObjectKind::Table).await? {
            // These tables have rows even in a new store.
            if ["schema_migrations", "change_epochs", "used_features"].contains(&table.as_str()) {
                continue;
            }
            let found = read_old_tables(connection, format!("SELECT 1 FROM {home}.{table} LIMIT 1")).await?;
            // A damaged table must not be treated as empty.
            if !matches!(found, Ok(0)) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn migrate(&mut self, due: impl Fn(&Migration) -> bool) -> Result<(), StoreError> {
        let schema = self.schema.clone();
        for (_, migration) in schema.migrations().filter(|(_, migration)| due(migration)) {
            self.run(migration.postgres).await?;
            let version = migration.version;
            let noted = format!(
                "INSERT INTO schema_migrations (version, name) VALUES ({version}, '{}')",
                migration.name
            );
            self.run(&noted).await?;
        }
        Ok(())
    }

    /// Deletes the rows that migrations inserted, because the backup's own rows are restored instead.
    async fn clear_tables(&mut self) -> Result<(), StoreError> {
        for table in self.tables().await? {
            self.run(&format!("DELETE FROM {}", table.name)).await?;
        }
        Ok(())
    }

    async fn run(&mut self, sql: &str) -> Result<(), StoreError> {
        self.execute(sql).await.map_err(|e| to_store_error(&e))
    }

    async fn execute(&mut self, sql: &str) -> sqlx::Result<()> {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(self.snapshot.client()).await.map(drop)
    }
}

/// The label of the restore that created a database's tables, if any.
///
/// # Errors
/// The database cannot be read.
pub async fn restored_by(url: &str) -> Result<Option<String>, StoreError> {
    let mut connection = connect(url, "bowline restore").await?;
    let remark = "SELECT obj_description(to_regclass('schema_migrations')::oid, 'pg_class')";
    let found: Option<String> =
        sqlx::query_scalar(remark).fetch_one(&mut connection).await.map_err(|e| to_store_error(&e))?;
    Ok(found.and_then(|remark| remark.strip_prefix(RESTORED_BY).map(str::to_owned)))
}

/// Why restored tables cannot be swapped in.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RestoreObstacle {
    /// Nodes are connected to the database.
    #[error("{0} sessions of nodes are connected to the database")]
    NodesConnected(u64),
    /// The database already contains a store.
    #[error("the database already contains a store")]
    NotEmpty,
}

/// Runs statements that read the old tables, and returns the number of rows or the damage that the database
/// reports. They run under a savepoint, so that such damage does not abort the restore's transaction.
pub(crate) async fn read_old_tables(
    connection: &mut PgConnection,
    sql: String,
) -> sqlx::Result<Result<u64, StoreError>> {
    sqlx::raw_sql("SAVEPOINT before_reading").execute(&mut *connection).await?;
    match sqlx::raw_sql(AssertSqlSafe(sql)).execute(&mut *connection).await {
        Ok(read) => Ok(Ok(read.rows_affected())),
        Err(error) => match to_store_error(&error) {
            damage @ StoreError::Internal(_) => {
                sqlx::raw_sql("ROLLBACK TO SAVEPOINT before_reading").execute(connection).await?;
                Ok(Err(damage))
            }
            _ => Err(error),
        },
    }
}

fn staging_schema_name(label: &str) -> String {
    format!("restoring_{label}")
}

/// Begins the transaction in a new schema, and returns the schema that the connection normally uses.
async fn prepare(connection: &mut PgConnection, begin: &str, label: &str) -> sqlx::Result<String> {
    let home = "SELECT quote_ident(coalesce(current_schema(), 'public'))";
    let home: String = sqlx::query_scalar(home).fetch_one(&mut *connection).await?;
    let new = staging_schema_name(label);
    let begin = format!(
        "{begin}; CREATE SCHEMA {new}; SET LOCAL search_path = {new};
         CREATE TABLE schema_migrations (
             version bigint PRIMARY KEY, name text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now())"
    );
    sqlx::raw_sql(AssertSqlSafe(begin)).execute(&mut *connection).await?;
    Ok(home)
}

async fn layouts(connection: &mut PgConnection, known: &DatabaseSchema) -> sqlx::Result<Vec<TableLayout>> {
    let rows = sqlx::query(
        "SELECT c.relname::text AS name,
                array_agg(quote_ident(a.attname) ORDER BY a.attnum) AS columns
         FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
         WHERE c.relkind = 'r' AND c.relname = ANY($1) AND c.relnamespace = current_schema()::regnamespace
           AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated = ''
         GROUP BY c.relname ORDER BY c.relname",
    )
    .bind(table_names(known))
    .fetch_all(connection)
    .await?;
    rows.iter()
        .map(|row| Ok(TableLayout { name: row.try_get("name")?, columns: row.try_get("columns")? }))
        .collect()
}

/// Sets each identity sequence to continue after the highest restored value.
async fn reset_identities(connection: &mut PgConnection) -> sqlx::Result<()> {
    let columns: Vec<(String, String)> = sqlx::query_as(
        "SELECT c.relname::text, a.attname::text FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
         WHERE a.attidentity <> '' AND c.relkind = 'r' AND c.relnamespace = current_schema()::regnamespace",
    )
    .fetch_all(&mut *connection)
    .await?;
    for (table, column) in columns {
        let set = format!(
            "SELECT setval(pg_get_serial_sequence('{table}', '{column}'), coalesce(max({column}), 1), count(*) > 0)
             FROM {table}"
        );
        sqlx::raw_sql(AssertSqlSafe(set)).execute(&mut *connection).await?;
    }
    Ok(())
}
