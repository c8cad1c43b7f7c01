//! The storage level of a database, and the steps that precede raising it.
//!
//! Each level begins with a migration that binaries of lower levels reject. Every other migration keeps the
//! level, and its name ends in `_min_N`. This module never migrates.

use sqlx::PgConnection;

use crate::postgres::error::to_store_error;
use crate::postgres::nodes;
pub use crate::postgres::nodes::{APPLICATION_NAMES, ConnectedNode};
use crate::{DatabaseSchema, Diagnostics, DiagnosticsReader, StoreError, connect_once, postgres, sqlite};

/// The schema version at which each level begins, from level 1 on.
const FIRST_SCHEMA_VERSIONS: [i64; bowline_runtime::STORAGE_LEVEL as usize] = [75, 84, 91, 92, 96];

/// The key of the advisory lock that [`UpgradeLock`] holds.
const UPGRADE_LOCK: i64 = postgres::MIGRATION_LOCK + 1;

/// The exclusive right to raise the level of a PostgreSQL database. Nodes that start together therefore write
/// one backup, and no migration overlaps it. Dropping it releases the lock.
#[derive(Debug)]
pub struct UpgradeLock(PgConnection);

/// The level of a database with this schema version.
pub fn of_schema(version: i64) -> u32 {
    FIRST_SCHEMA_VERSIONS.iter().map(|first| u32::from(*first <= version)).sum()
}

/// Reads the level of a database, and changes nothing.
///
/// # Errors
/// The database has no store, or has a higher level than `schema`.
pub async fn of_database(store: &dyn Diagnostics, schema: &DatabaseSchema) -> Result<u32, StoreError> {
    let history = match store.reader().await? {
        DiagnosticsReader::Sqlite(file) => file.run(|connection| Ok(sqlite::history(connection)?)).await?,
        DiagnosticsReader::Postgres(mut connection) => {
            postgres::history(&mut connection).await.map_err(|error| to_store_error(&error))?
        }
    };
    let applied = schema.without_compatible(&history);
    schema.reject_newer(&applied)?;
    let version = applied.last().ok_or_else(|| StoreError::Unfit("it contains no event store".to_owned()))?;
    Ok(of_schema(*version))
}

/// Lists the nodes that are connected to a PostgreSQL database. The list is empty on SQLite.
pub async fn connected_nodes(store: &dyn Diagnostics) -> Result<Vec<ConnectedNode>, StoreError> {
    match store.reader().await? {
        DiagnosticsReader::Sqlite(_) => Ok(Vec::new()),
        DiagnosticsReader::Postgres(mut connection) => nodes::connected(&mut connection).await,
    }
}

impl UpgradeLock {
    /// Waits for the lock without a time limit, because its holder may be backing up a large database. Returns
    /// `None` if another process has raised the level in the meantime.
    ///
    /// # Errors
    /// [`StoreError::Unavailable`] while a node of a lower level is connected.
    pub async fn acquire(url: &str) -> Result<Option<Self>, StoreError> {
        let mut lock = Self(connect_once(url, "bowline upgrade").await?);
        let applied = lock.wait_and_read_versions().await.map_err(|error| to_store_error(&error))?;
        if applied.last().is_some_and(|version| of_schema(*version) == bowline_runtime::STORAGE_LEVEL) {
            return Ok(None);
        }
        nodes::require_none(&mut lock.0).await?;
        Ok(Some(lock))
    }

    async fn wait_and_read_versions(&mut self) -> sqlx::Result<std::collections::BTreeSet<i64>> {
        sqlx::raw_sql("SET lock_timeout = 0; SET statement_timeout = 0; SET idle_session_timeout = 0")
            .execute(&mut self.0)
            .await?;
        sqlx::query("SELECT pg_advisory_lock($1)").bind(UPGRADE_LOCK).execute(&mut self.0).await?;
        postgres::applied_versions(&mut self.0).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_current_level_begins_at_the_last_migration_that_other_binaries_reject() {
        let schema = DatabaseSchema::default();
        let last_break = schema.migrations().map(|(_, migration)| migration.binary_version_min()).max();
        assert_eq!(last_break.as_ref(), FIRST_SCHEMA_VERSIONS.last());
        assert_eq!([16, 75, 84, 91, 95, 96].map(of_schema), [0, 1, 2, 3, 4, 5]);
    }
}
