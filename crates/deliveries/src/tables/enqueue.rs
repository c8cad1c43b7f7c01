//! Jobs as part of their owner's transaction: a job and what its owner writes with it are committed together.
//!
//! An owner calls these in this order: tags are locked before its own rows, those before rows of jobs. A transaction
//! that locks rows of several tables takes cursor, tags, memory and jobs in this order, so that none wait in a circle. What
//! becomes of a job afterwards is the workers' business.

use std::collections::BTreeSet;

use bowline_store::sql::{Failure, dialects, sql};
use bowline_store::tables::postgres::refuse;
use bowline_store::{Tx, TxConnection};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use super::postgres::insert::Tags;
use super::queueing::{Insertion, in_order_of_claims};
use super::{BREAKERS, BreakerKey, JOBS, JobRecord, JobState, NewJob, postgres, sqlite};
use crate::JobOwner;

pub(super) fn refused(error: sqlx::Error) -> Failure {
    refuse(&error).into()
}

/// The right to give tags to jobs of some tenants until the transaction ends. An SQLite store has one writer, which needs
/// none.
#[derive(Debug)]
pub struct TagLock(Option<Tags>);

impl TagLock {
    /// Whether jobs of that tenant may be inserted under it.
    pub fn covers(&self, tenant_id: TenantId) -> bool {
        self.0.as_ref().is_none_or(|tags| tags.has(tenant_id))
    }
}

/// Locks the tags of those tenants that have had a job and whose tags are free. It never waits, so it may come in any order.
///
/// # Errors
/// The store's.
pub async fn try_lock_tags(tx: &mut Tx<'_>, tenants: &BTreeSet<TenantId>) -> Result<TagLock, Failure> {
    match tx.connection() {
        TxConnection::Sqlite(_) => Ok(TagLock(None)),
        TxConnection::Postgres(connection) => {
            Ok(TagLock(Some(Tags::try_lock(connection, tenants).await.map_err(refused)?)))
        }
    }
}

/// Locks the tags of the tenants of `jobs`, before any other row but the owner's cursor.
///
/// # Errors
/// The store's.
pub async fn lock_tags(tx: &mut Tx<'_>, jobs: &[NewJob]) -> Result<TagLock, Failure> {
    match tx.connection() {
        TxConnection::Sqlite(_) => Ok(TagLock(None)),
        TxConnection::Postgres(connection) => {
            let tags = Tags::lock(connection, jobs.iter().map(|job| job.tenant_id)).await;
            Ok(TagLock(Some(tags.map_err(refused)?)))
        }
    }
}

/// Cancels the waiting jobs of occurrences that the chain has taken back.
/// The jobs that the same transaction may bring back, or take back by [`take_back_sent`], are locked with them: `others`. With a
/// tenant only that one's jobs are cancelled.
///
/// # Errors
/// The store's.
pub async fn cancel_retracted(
    tx: &mut Tx<'_>,
    of: Option<TenantId>,
    occurrences: &[Uuid],
    others: &[Uuid],
    now: Timestamp,
) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => {
            sqlite::insert::cancel_retracted(connection, of, occurrences, now)
        }
        TxConnection::Postgres(connection) => {
            postgres::insert::cancel_retracted(connection, of, occurrences, others, now)
                .await
                .map_err(refused)
        }
    }
}

/// Takes back those of these jobs that may have reached their receivers, and returns them. They are cancelled as by
/// [`cancel_retracted`], and so wait again if their event comes back, with all of their attempts.
///
/// # Errors
/// The store's.
pub async fn take_back_sent(tx: &mut Tx<'_>, jobs: &[Uuid], now: Timestamp) -> Result<Vec<Uuid>, Failure> {
    if jobs.is_empty() {
        return Ok(Vec::new());
    }
    match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::insert::take_back_sent(connection, jobs, now),
        TxConnection::Postgres(connection) => {
            postgres::insert::take_back_sent(connection, jobs, now).await.map_err(refused)
        }
    }
}

/// Inserts jobs that are not there; one that a retraction cancelled waits again, and any other one stays as it is. Raises
/// [`JOBS`] if one waits for it. Returns how many do.
///
/// # Errors
/// The store's.
pub async fn insert(tx: &mut Tx<'_>, tags: TagLock, jobs: &[NewJob], now: Timestamp) -> Result<u64, Failure> {
    let inserted = write(tx, tags, jobs, Insertion { now, is_handed: false }).await?.len() as u64;
    if inserted > 0 {
        tx.raise(JOBS);
    }
    Ok(inserted)
}

/// As [`insert`], for an owner that gives the returned jobs to [`crate::RedisQueue::push_new`] after the commit. They count
/// as handed over, and Redis wakes the workers in the place of [`JOBS`].
///
/// # Errors
/// The store's.
pub async fn insert_handed(
    tx: &mut Tx<'_>,
    tags: TagLock,
    jobs: &[NewJob],
    now: Timestamp,
) -> Result<Vec<JobRecord>, Failure> {
    let inserted = write(tx, tags, jobs, Insertion { now, is_handed: true }).await?;
    let mut records = Vec::with_capacity(inserted.len());
    for (job, tag) in inserted {
        records.push(JobRecord {
            job: job.clone(),
            state: JobState::Waiting,
            tag: tag.unsigned_abs(),
            attempts: 0,
            attempts_before: 0,
            due_at: now,
            created_at: now,
            ended_at: None,
            last_error: None,
        });
    }
    in_order_of_claims(&mut records);
    Ok(records)
}

/// Returns the jobs that wait for it, with their tags.
pub(super) async fn write<'j>(
    tx: &mut Tx<'_>,
    tags: TagLock,
    jobs: &'j [NewJob],
    insertion: Insertion,
) -> Result<Vec<(&'j NewJob, i64)>, Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::insert::insert(connection, jobs, insertion),
        TxConnection::Postgres(connection) => {
            let tags = tags.0.unwrap_or_default();
            postgres::insert::insert(connection, tags, jobs, insertion).await.map_err(refused)
        }
    }
}

/// Cancels the waiting jobs of an owner, for that reason.
///
/// # Errors
/// The store's.
pub async fn cancel_waiting(
    tx: &mut Tx<'_>,
    owner: JobOwner,
    reason: &str,
    now: Timestamp,
) -> Result<(), Failure> {
    match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::insert::cancel_waiting(connection, owner, reason, now),
        TxConnection::Postgres(connection) => {
            postgres::insert::cancel_waiting(connection, owner, reason, now).await.map_err(refused)
        }
    }
}

/// Forgets a circuit breaker, and raises [`BREAKERS`].
///
/// # Errors
/// The store's.
pub async fn forget_breaker(tx: &mut Tx<'_>, key: &BreakerKey) -> Result<(), Failure> {
    let delete = match key {
        BreakerKey::Owner(owner) => {
            // SQLite keeps this ID as text.
            let delete = dialects(
                "DELETE FROM circuit_breaker_state WHERE trigger_id = $1 AND owner_kind = $2",
                "DELETE FROM circuit_breaker_state WHERE trigger_id = $1::uuid AND owner_kind = $2",
            );
            delete.bind(owner.id.to_string()).bind(owner.kind.to_string())
        }
        BreakerKey::Destination(name) => {
            sql("DELETE FROM destination_breakers WHERE destination = $1").bind(name)
        }
    };
    delete.execute(tx).await?;
    tx.raise(BREAKERS);
    Ok(())
}
