//! Leases in PostgreSQL. Each is one row, whose lock serializes takeovers with the writes made under the
//! lease.
//!
//! Only the database's clock determines when a lease expires. This module is not concerned with the work done
//! under a lease.

use std::sync::PoisonError;
use std::time::Duration;

use bowline_runtime::async_trait;
use bowline_types::Timestamp;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, PgPool, Row};
use uuid::Uuid;

use crate::leases::lease_lost_error;
use crate::postgres::PostgresStore;
use crate::postgres::error::{to_commit_error, to_store_error};
use crate::postgres::rows::{signed, timestamp, unsigned};
use crate::{Lease, LeaseStore, StoreError};

/// The maximum lease duration, which is a century.
const SECONDS_MAX: f64 = 3_155_760_000.0;

/// Prevents a takeover of the lease until the transaction ends. Fails if it has already been taken over.
pub async fn lock_shared(connection: &mut PgConnection, lease: &Lease) -> Result<(), StoreError> {
    check(connection, lease, "SHARE").await
}

/// Like [`lock_shared`], but also blocks other writes under the lease until the transaction ends.
pub async fn lock_exclusive(connection: &mut PgConnection, lease: &Lease) -> Result<(), StoreError> {
    check(connection, lease, "UPDATE").await
}

async fn check(connection: &mut PgConnection, lease: &Lease, lock: &str) -> Result<(), StoreError> {
    let sql = format!("SELECT 1 FROM leases WHERE name = $1 AND holder = $2 AND epoch = $3 FOR {lock}");
    let held = sqlx::query(AssertSqlSafe(sql))
        .bind(&lease.name)
        .bind(lease.holder)
        .bind(signed(lease.epoch))
        .fetch_optional(connection)
        .await
        .map_err(|e| to_store_error(&e))?;
    held.map(drop).ok_or_else(|| lease_lost_error(lease))
}

fn lease_from_row(row: &PgRow) -> sqlx::Result<Lease> {
    Ok(Lease {
        name: row.try_get("name")?,
        holder: row.try_get("holder")?,
        epoch: unsigned(row, "epoch")?,
        expires_at: timestamp(row, "expires_at")?,
    })
}

async fn acquire(
    pool: &PgPool,
    name: &str,
    holder: Uuid,
    ttl: Duration,
) -> Result<Option<Lease>, StoreError> {
    // The update reads the clock again, because it may have waited for the row lock.
    let row = sqlx::query(
        "INSERT INTO leases AS held VALUES ($1, $2, 1, clock_timestamp() + $3 * interval '1 second')
         ON CONFLICT (name) DO UPDATE SET holder = $2,
             epoch = held.epoch + (held.holder IS DISTINCT FROM $2)::int,
             expires_at = clock_timestamp() + $3 * interval '1 second'
         WHERE held.holder IS NULL OR held.holder = $2 OR held.expires_at <= clock_timestamp()
         RETURNING *",
    )
    .bind(name)
    .bind(holder)
    .bind(ttl.as_secs_f64().min(SECONDS_MAX))
    .fetch_optional(pool)
    .await
    .map_err(|e| to_commit_error(&e))?;
    row.as_ref().map(lease_from_row).transpose().map_err(|e| to_store_error(&e))
}

async fn release(pool: &PgPool, lease: &Lease) -> sqlx::Result<()> {
    sqlx::query("UPDATE leases SET holder = NULL WHERE name = $1 AND holder = $2 AND epoch = $3")
        .bind(&lease.name)
        .bind(lease.holder)
        .bind(signed(lease.epoch))
        .execute(pool)
        .await
        .map(drop)
}

async fn find(pool: &PgPool, name: &str) -> sqlx::Result<Option<Lease>> {
    let found = sqlx::query("SELECT * FROM leases WHERE name = $1 AND holder IS NOT NULL");
    found.bind(name).fetch_optional(pool).await?.as_ref().map(lease_from_row).transpose()
}

#[async_trait]
impl LeaseStore for PostgresStore {
    async fn acquire_lease(
        &self,
        name: &str,
        holder: Uuid,
        ttl: Duration,
        _now: Timestamp,
    ) -> Result<Option<Lease>, StoreError> {
        self.lease_holders.lock().unwrap_or_else(PoisonError::into_inner).insert(holder);
        self.observe_result(acquire(self.pool()?, name, holder, ttl).await)
    }

    async fn release_lease(&self, lease: &Lease) -> Result<(), StoreError> {
        self.observe_result(release(self.pool()?, lease).await.map_err(|e| to_commit_error(&e)))
    }

    async fn lease(&self, name: &str) -> Result<Option<Lease>, StoreError> {
        self.observe_result(find(self.pool()?, name).await.map_err(|e| to_store_error(&e)))
    }
}
