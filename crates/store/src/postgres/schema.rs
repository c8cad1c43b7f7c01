//! Migrates the shared database, and notices when another process changes its schema.
//!
//! Migrations that would break a running node are not applied while one is connected. A node that finds a schema it cannot use
//! rejects every call and releases its leases, so that the nodes that can use it take over.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use sqlx::{Connection, PgConnection, PgPool};
use uuid::Uuid;

use super::MIGRATION_LOCK;
use super::error::to_store_error;
use super::guard::DatabaseAvailabilityGuard;
use super::sessions::PostgresSessionFactory;
use crate::StoreError;
use crate::migrations::{AppliedMigration, DatabaseSchema, MigrationHistory};

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The IDs under which this process has requested leases.
pub(crate) type LeaseHolders = Arc<Mutex<BTreeSet<Uuid>>>;

/// Compares the database's schema with this binary's for as long as the store is open.
pub(super) struct SchemaChangeWatcher {
    pub(super) schema: DatabaseSchema,
    pub(super) pool: PgPool,
    pub(super) guard: DatabaseAvailabilityGuard,
    pub(super) lease_holders: LeaseHolders,
}

impl SchemaChangeWatcher {
    pub(super) async fn run(self) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Err(error) = self.check().await {
                // Logged only at debug level, because the store's guard already reports outages.
                tracing::debug!(component = "store", %error, "Schema check failed");
            }
        }
    }

    async fn check(&self) -> sqlx::Result<()> {
        let mut connection = self.pool.acquire().await?;
        let pending = match history(&mut connection).await {
            Ok(applied) => self.schema.pending(&self.schema.without_compatible(&applied), false),
            Err(error) => match to_store_error(&error) {
                StoreError::Unavailable(_) => return Err(error),
                // A schema that cannot be read, for example after a lost permission, is not known to be usable.
                unreadable => Err(unreadable),
            },
        };
        let Err(error) = pending else {
            if self.guard.set_schema_usable(true) {
                tracing::info!(component = "store", "Database schema is usable again");
            }
            return Ok(());
        };
        if self.guard.set_schema_usable(false) {
            tracing::error!(
                component = "store",
                %error,
                "Database schema changed or is unreadable; this node releases its leases and rejects requests"
            );
        }
        // Repeated on every check, because a renewal may have been in flight.
        let holders: Vec<Uuid> =
            self.lease_holders.lock().unwrap_or_else(PoisonError::into_inner).iter().copied().collect();
        let release = sqlx::query("UPDATE leases SET holder = NULL WHERE holder = ANY($1)");
        release.bind(holders).execute(&mut *connection).await.map(drop)
    }
}

pub(super) async fn migrate(
    sessions: &PostgresSessionFactory,
    schema: &DatabaseSchema,
    apply: bool,
) -> Result<Vec<AppliedMigration>, StoreError> {
    let mut connection = sessions.connect().await.map_err(|e| to_store_error(&e))?;
    let migrated = migrate_locked(&mut connection, schema, apply).await;
    drop(connection.close().await);
    migrated
}

/// Applies pending migrations under an advisory lock. Several processes may start at once, and the lock lets
/// one migrate while the others wait. Neither the wait nor the migration has a timeout, because indexing a
/// large table can take arbitrarily long.
async fn migrate_locked(
    connection: &mut PgConnection,
    schema: &DatabaseSchema,
    apply: bool,
) -> Result<Vec<AppliedMigration>, StoreError> {
    let mut transaction = connection.begin().await.map_err(|e| to_store_error(&e))?;
    let run = async {
        sqlx::raw_sql("SET LOCAL lock_timeout = 0; SET LOCAL statement_timeout = 0; SET LOCAL client_min_messages = warning")
            .execute(&mut *transaction)
            .await?;
        sqlx::query("SELECT pg_advisory_xact_lock($1)")
            .bind(MIGRATION_LOCK)
            .execute(&mut *transaction)
            .await?;
        history(&mut transaction).await
    };
    let known = schema.without_compatible(&run.await.map_err(|e: sqlx::Error| to_store_error(&e))?);
    let pending = schema.pending(&known, apply)?;
    if schema.breaks_running_nodes(&known) {
        super::nodes::require_none(&mut transaction).await?;
    }
    let lacks_epochs = super::leftovers::move_leftovers_aside(&mut transaction, schema, &known).await?;
    let mut applied = Vec::new();
    for (subsystem, migration) in pending {
        let step = async {
            sqlx::raw_sql(
                "CREATE TABLE IF NOT EXISTS schema_migrations (
                     version bigint PRIMARY KEY, name text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now())",
            )
            .execute(&mut *transaction)
            .await?;
            sqlx::raw_sql(migration.postgres).execute(&mut *transaction).await?;
            sqlx::query("INSERT INTO schema_migrations (version, name) VALUES ($1, $2)")
                .bind(migration.version)
                .bind(migration.name)
                .execute(&mut *transaction)
                .await
        };
        step.await.map_err(|e| to_store_error(&e))?;
        applied.push(AppliedMigration { version: migration.version, name: migration.name, subsystem });
    }
    if lacks_epochs {
        super::leftovers::record_reload(&mut transaction).await?;
    }
    transaction.commit().await.map_err(|e| to_store_error(&e))?;
    Ok(applied)
}

/// The versions of the migrations applied to the tables on the search path. The set is empty if there is no
/// store.
pub(crate) async fn applied_versions(connection: &mut PgConnection) -> sqlx::Result<BTreeSet<i64>> {
    Ok(history(connection).await?.into_keys().collect())
}

/// Like [`applied_versions`], with the migrations' names.
pub(crate) async fn history(connection: &mut PgConnection) -> sqlx::Result<MigrationHistory> {
    let exists: bool = sqlx::query_scalar("SELECT to_regclass('schema_migrations') IS NOT NULL")
        .fetch_one(&mut *connection)
        .await?;
    if !exists {
        return Ok(MigrationHistory::new());
    }
    let versions: Vec<(i64, String)> =
        sqlx::query_as("SELECT version, name FROM schema_migrations").fetch_all(connection).await?;
    Ok(versions.into_iter().collect())
}
