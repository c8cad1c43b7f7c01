//! Rewrites the tables without their old row versions, which plain `VACUUM` leaves in the files.
//!
//! A rewrite keeps every version that an older transaction can still see, so it first waits for those to end.

use std::time::Duration;

use sqlx::{AssertSqlSafe, Connection as _, PgConnection};

use super::PostgresStore;
use super::error::to_store_error;
use crate::StoreError;

const OLDER_READER_POLLS: u32 = 50;
const OLDER_READER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The ordinary tables of the store's schema.
const TABLES: &str = "FROM pg_class WHERE relkind = 'r' AND relnamespace = current_schema()::regnamespace";

/// Whether anything holds a view of the database from before the transaction `$1`. A writer in another database counts,
/// because the rewrite's own snapshot has to allow for it.
const HAS_OLDER_READER: &str = "SELECT EXISTS (
    SELECT 1 FROM (
        SELECT backend_xmin FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND coalesce(datname = current_database(), true)
        UNION ALL SELECT backend_xid FROM pg_stat_activity
        UNION ALL SELECT transaction FROM pg_prepared_xacts
        UNION ALL SELECT xmin FROM pg_replication_slots
    ) AS held (id) WHERE age(id) > age($1::text::xid))";

impl PostgresStore {
    /// The size of all tables with their indexes, in bytes.
    pub async fn table_bytes(&self) -> Result<u64, StoreError> {
        let sql = format!("SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint {TABLES}");
        let bytes: sqlx::Result<i64> =
            sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(self.connections()?).await;
        bytes.map(i64::unsigned_abs).map_err(|error| to_store_error(&error))
    }

    /// Removes everything that was deleted before the call from the tables' files. Each table's readers and writers
    /// wait while it is rewritten. The write-ahead log is not changed.
    pub async fn compact(&self) -> Result<(), StoreError> {
        let connection = self.connections()?.0.acquire().await.map_err(|error| to_store_error(&error))?;
        // Its timeouts are changed, so it must not return to the pool.
        let mut connection = connection.detach();
        let obstacle = rewrite_tables(&mut connection).await.map_err(|error| to_store_error(&error));
        drop(connection.close().await);
        obstacle?.map_or(Ok(()), |obstacle| Err(StoreError::Unavailable(obstacle)))
    }
}

/// Returns what prevented the rewrite, if anything.
async fn rewrite_tables(connection: &mut PgConnection) -> sqlx::Result<Option<String>> {
    if !await_older_readers(connection).await? {
        return Ok(Some(
            "an older transaction, such as a backup, or a replication slot can still see the data".to_owned(),
        ));
    }
    // Other sessions queue behind a waiting rewrite, so it gives up quickly.
    sqlx::raw_sql("SET statement_timeout = 0; SET lock_timeout = '1s'").execute(&mut *connection).await?;
    let list = format!(
        "SELECT oid::regclass::text, pg_has_role(relowner, 'USAGE') {TABLES} AND pg_relation_size(oid) > 0"
    );
    let tables: Vec<(String, bool)> = sqlx::query_as(AssertSqlSafe(list)).fetch_all(&mut *connection).await?;
    for (table, is_owned) in tables {
        // `VACUUM` would skip it with a warning.
        if !is_owned {
            return Ok(Some(format!("the node's database role does not own the table {table}")));
        }
        sqlx::raw_sql(AssertSqlSafe(format!("VACUUM (FULL, ANALYZE) {table}")))
            .execute(&mut *connection)
            .await?;
    }
    Ok(None)
}

async fn await_older_readers(connection: &mut PgConnection) -> sqlx::Result<bool> {
    let now: i64 =
        sqlx::query_scalar("SELECT txid_current() % 4294967296").fetch_one(&mut *connection).await?;
    for _ in 0..OLDER_READER_POLLS {
        if !sqlx::query_scalar::<_, bool>(HAS_OLDER_READER)
            .bind(now.to_string())
            .fetch_one(&mut *connection)
            .await?
        {
            return Ok(true);
        }
        tokio::time::sleep(OLDER_READER_POLL_INTERVAL).await;
    }
    Ok(false)
}
