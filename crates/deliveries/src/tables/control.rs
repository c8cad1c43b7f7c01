//! Changes to individual jobs on an operator's behalf: pausing, retrying early, skipping and replaying in order.
//!
//! None is on the path of an ordinary delivery, so each statement is written once for both engines.

use std::collections::{BTreeSet, HashSet};

use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, StoreError, Tx, TxConnection};
use bowline_types::Timestamp;
use rusqlite::types::Value;
use sqlx::AssertSqlSafe;
use uuid::Uuid;

use super::enqueue::refused;
use super::ordering::{self, HELD_UNTIL, OrderingKey, OrderingKeys, UNFINISHED};
use super::queueing::ENDED;
use super::{JOBS, NewJob, lock_tags, postgres, sqlite};
use crate::dispatch::CALL_OWNER;

#[derive(Clone, Copy)]
enum Bind<'a> {
    Id(Uuid),
    Key(&'a [u8]),
    Number(u64),
    Text(&'a str),
    Time(Timestamp),
}

/// Runs a statement with PostgreSQL's placeholders, and returns the sum of its only column.
async fn run(tx: &mut Tx<'_>, sql: &str, binds: &[Bind<'_>]) -> Result<u64, Failure> {
    let numbers: Vec<i32> = match tx.connection() {
        TxConnection::Sqlite(connection) => run_sqlite(connection, sql, binds)?,
        TxConnection::Postgres(connection) => {
            let mut query = sqlx::query_scalar::<sqlx::Postgres, i32>(AssertSqlSafe(sql.to_owned()));
            for bind in binds {
                query = match *bind {
                    Bind::Id(id) => query.bind(id),
                    Bind::Key(key) => query.bind(key.to_vec()),
                    Bind::Number(number) => query.bind(number.cast_signed()),
                    Bind::Text(text) => query.bind(text.to_owned()),
                    Bind::Time(time) => query.bind(time.to_chrono()),
                };
            }
            query.fetch_all(connection).await.map_err(refused)?
        }
    };
    Ok(numbers.into_iter().map(|number| u64::from(number.unsigned_abs())).sum())
}

fn run_sqlite(
    connection: &rusqlite::Connection,
    sql: &str,
    binds: &[Bind<'_>],
) -> rusqlite::Result<Vec<i32>> {
    let values = binds.iter().map(|bind| match *bind {
        Bind::Id(id) => Value::Blob(id.as_bytes().to_vec()),
        Bind::Key(key) => Value::Blob(key.to_vec()),
        Bind::Number(number) => Value::Integer(number.cast_signed()),
        Bind::Text(text) => Value::Text(text.to_owned()),
        Bind::Time(time) => Value::Integer(time.micros()),
    });
    let mut statement = connection.prepare_cached(&sql.replace('$', "?"))?;
    statement.query_map(rusqlite::params_from_iter(values), |row| row.get(0))?.collect()
}

/// Parks those of the newly inserted `jobs` that belong to the `paused` owners. Beyond `parked_max` for an owner, they become
/// dead letters.
///
/// # Errors
/// The store cannot be written.
pub async fn park_new(
    tx: &mut Tx<'_>,
    jobs: &[NewJob],
    paused: &BTreeSet<Uuid>,
    parked_max: u64,
    now: Timestamp,
) -> Result<(), Failure> {
    const COUNT: &str =
        "SELECT CAST(count(*) AS integer) FROM action_jobs WHERE trigger_id = $1 AND state = 'parked'";
    const PARK: &str = "UPDATE action_jobs SET state = 'parked', ready = false WHERE job_id = $1 AND state = 'waiting' RETURNING 1";
    const BURY: &str = "UPDATE action_jobs SET state = 'dead', ready = false, ended_at = $2,
        last_error = 'PARKED_TOO_MANY: the disabled endpoint has reached triggers.matching.queue_tenant_depth'
        WHERE job_id = $1 AND state = 'waiting'";
    for owner_id in paused {
        let mut parked = run(tx, COUNT, &[Bind::Id(*owner_id)]).await?;
        for job in jobs {
            if job.owner.id != *owner_id {
                continue;
            }
            parked += match parked < parked_max {
                true => run(tx, PARK, &[Bind::Id(job.job_id)]).await?,
                false => run(tx, BURY, &[Bind::Id(job.job_id), Bind::Time(now)]).await?,
            };
        }
    }
    Ok(())
}

/// Ends a job's backoff. Returns false unless it is waiting and first in its ordering key.
///
/// # Errors
/// The store cannot be written.
pub async fn retry_now(engine: &Engine, job_id: Uuid, now: Timestamp) -> Result<bool, StoreError> {
    const SQL: &str = "UPDATE action_jobs SET ready = true, due_at = $2
        WHERE job_id = $1 AND state = 'waiting' AND due_at <> $3 RETURNING 1";
    change(engine, SQL, vec![Bind::Id(job_id), Bind::Time(now), Bind::Time(HELD_UNTIL)]).await
}

/// Cancels a job and releases its successor. Returns false unless it is waiting or parked.
///
/// # Errors
/// The store cannot be written.
pub async fn skip(engine: &Engine, job_id: Uuid, now: Timestamp) -> Result<bool, StoreError> {
    const SQL: &str = "UPDATE action_jobs SET state = 'cancelled', ready = false, handed_over = false, ended_at = $2,
        last_error = 'SKIPPED: an operator skipped it' WHERE job_id = $1 AND state IN ('waiting', 'parked') RETURNING 1";
    let is_skipped = change(engine, SQL, vec![Bind::Id(job_id), Bind::Time(now)]).await?;
    ordering::advance(engine, vec![job_id], now).await?;
    Ok(is_skipped)
}

async fn change(engine: &Engine, sql: &'static str, binds: Vec<Bind<'static>>) -> Result<bool, StoreError> {
    let changed = engine.transact(move |tx| {
        Box::pin(async move {
            let count = run(tx, sql, &binds).await?;
            tx.raise(JOBS);
            Ok::<_, Failure>(count > 0)
        })
    });
    changed.await
}

/// Points the stored job with this ID to the event that replaced its own in a reorg, unless it has succeeded.
///
/// # Errors
/// The store cannot be written.
pub async fn replace_event(engine: &Engine, job: NewJob) -> Result<(), StoreError> {
    const SQL: &str = "UPDATE action_jobs SET event_id = $2, sequence_number = $3, event = $4
        WHERE job_id = $1 AND state <> 'succeeded' AND sequence_number < $3";
    let replaced = engine.transact(move |tx| {
        Box::pin(async move {
            let (id, event_id) = (Bind::Id(job.job_id), Bind::Id(job.event_id.uuid()));
            run(tx, SQL, &[id, event_id, Bind::Number(job.sequence_number), Bind::Text(&job.event)]).await
        })
    });
    replaced.await.map(drop)
}

/// Puts jobs into the queues of their keys, at their original places in the order of matching, and returns their IDs. With
/// `redelivers`, only ended jobs are taken, and they wait again.
///
/// # Errors
/// The store cannot be written.
pub async fn requeue(
    engine: &Engine,
    jobs: Vec<NewJob>,
    keys: OrderingKeys,
    redelivers: bool,
    now: Timestamp,
) -> Result<Vec<Uuid>, StoreError> {
    let requeued = engine.transact(move |tx| {
        Box::pin(async move {
            lock_tags(tx, &jobs).await?;
            let (mut ids, mut ordered, mut queues) = (Vec::new(), Vec::new(), HashSet::new());
            for job in &jobs {
                if redelivers && (job.owner.kind == CALL_OWNER || !revive(tx, job.job_id, now).await?) {
                    continue;
                }
                ids.push(job.job_id);
                if let Some(key) = keys.get(&job.job_id) {
                    ordered.push((job, *key));
                    queues.insert(*key);
                }
            }
            match tx.connection() {
                TxConnection::Sqlite(connection) => sqlite::ordering::append(connection, &ordered, now)?,
                TxConnection::Postgres(connection) => {
                    postgres::ordering::append(connection, &ordered, now).await.map_err(refused)?;
                }
            }
            for key in queues {
                sort_queue(tx, key, now).await?;
            }
            tx.raise(JOBS);
            Ok::<_, Failure>(ids)
        })
    });
    requeued.await
}

/// Makes an ended job wait again. Returns false for any other.
///
/// # Errors
/// The store cannot be written.
pub async fn revive(tx: &mut Tx<'_>, job_id: Uuid, now: Timestamp) -> Result<bool, Failure> {
    let sql = format!(
        "UPDATE action_jobs SET state = 'waiting', ready = true, handed_over = false, due_at = $2, attempts_before = attempts,
             ended_at = NULL, barred_since = NULL, unfinished = 0 WHERE job_id = $1 AND state IN ({ENDED}) RETURNING 1"
    );
    Ok(run(tx, &sql, &[Bind::Id(job_id), Bind::Time(now)]).await? > 0)
}

/// Cancels the waiting job or dead letter of a call that has ended.
///
/// # Errors
/// The store cannot be written.
pub async fn withdraw(tx: &mut Tx<'_>, job_id: Uuid, now: Timestamp) -> Result<(), Failure> {
    const SQL: &str = "UPDATE action_jobs SET state = 'cancelled', ready = false, handed_over = false, ended_at = $2,
        last_error = 'CALL_ENDED: see `bowline calls show`' WHERE job_id = $1 AND state IN ('waiting', 'dead')";
    run(tx, SQL, &[Bind::Id(job_id), Bind::Time(now)]).await.map(drop)
}

/// Restores the order of matching in a queue. A job that a worker may already have stays first.
async fn sort_queue(tx: &mut Tx<'_>, key: OrderingKey, now: Timestamp) -> Result<(), Failure> {
    // `|| ''` keeps the planners from scanning all waiting jobs.
    const HOLD: &str = "UPDATE action_jobs SET ready = false, due_at = $2, barred_by = NULL
        WHERE state || '' = 'waiting' AND NOT handed_over AND due_at <> $2
            AND job_id IN (SELECT job_id FROM job_order WHERE ordering_key = $1)";
    const SORT: &str = "UPDATE job_order SET ordinal = sorted.place FROM (
            SELECT o.job_id AS id, row_number() OVER (ORDER BY (j.state = 'running' OR (j.state = 'waiting' AND j.due_at <> $2)) DESC,
                j.created_at, j.sequence_number, o.ordinal) AS place
            FROM job_order o JOIN action_jobs j ON j.job_id = o.job_id WHERE o.ordering_key = $1) AS sorted
        WHERE job_id = sorted.id AND ordinal <> sorted.place";
    let release = format!(
        "UPDATE action_jobs SET ready = true, due_at = $3 WHERE state || '' = 'waiting' AND due_at = $2 AND job_id = (
             SELECT o.job_id FROM job_order o WHERE o.ordering_key = $1 AND {UNFINISHED} ORDER BY o.ordinal LIMIT 1)"
    );
    let binds = [Bind::Key(&key.0), Bind::Time(HELD_UNTIL), Bind::Time(now)];
    run(tx, HOLD, &binds[..2]).await?;
    run(tx, SORT, &binds[..2]).await?;
    run(tx, &release, &binds).await.map(drop)
}
