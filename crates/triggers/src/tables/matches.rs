//! A step of matching: cursor, memory, marks and jobs, in one transaction.
//!
//! The cursor is compared first, so of two processes with the same step one finds that it moved. Then come the tenants'
//! tags, what conditions remember, marks and jobs: every other transaction that locks some of them uses this order.

use std::borrow::Cow;

use bowline_deliveries::tables as jobs;
use bowline_deliveries::tables::{JobRecord, NewJob};
use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{CursorStep, Engine, StoreError, Tx, TxConnection};
use bowline_types::Timestamp;
use uuid::Uuid;

use super::{MatchCommit, postgres, sqlite};

/// What came of a step.
#[derive(Debug)]
pub(crate) struct WrittenStep {
    /// Events that are not watched, since their trigger has too many open watches.
    pub(crate) unwatched: u64,
    /// New jobs that count as handed over.
    pub(crate) handed: Vec<JobRecord>,
}

/// Commits a step; returns how many events are not watched, since their trigger has too many open watches.
///
/// # Errors
/// [`StoreError::CursorMoved`] if the cursor is not where the step starts, [`StoreError::Full`] while the disk has no
/// room, and the store's. Nothing was written then, unless it is [`StoreError::OutcomeUnknown`].
pub(super) async fn commit(engine: &Engine, step: MatchCommit, now: Timestamp) -> Result<u64, StoreError> {
    engine.check_room()?;
    let written =
        engine.transact_grouped(move |tx| Box::pin(async move { write(tx, &step, false, now).await }));
    Ok(written.await?.unwatched)
}

/// Commits a step whose jobs the caller pushes to Redis.
///
/// # Errors
/// Those of [`commit`].
pub(crate) async fn commit_handed(
    engine: &Engine,
    step: MatchCommit,
    now: Timestamp,
) -> Result<WrittenStep, StoreError> {
    engine.check_room()?;
    engine.transact_grouped(move |tx| Box::pin(async move { write(tx, &step, true, now).await })).await
}

/// How many triggers matched in a step, and how many jobs came of that.
pub(super) fn totals(step: &MatchCommit) -> [u64; 2] {
    let matched = step.processed.iter().map(|event| u64::from(event.triggers_matched)).sum();
    [matched, step.jobs.len() as u64]
}

async fn write(
    tx: &mut Tx<'_>,
    step: &MatchCommit,
    is_handed: bool,
    now: Timestamp,
) -> Result<WrittenStep, Failure> {
    let MatchCommit { follower, stream, from, to, behind, .. } = *step;
    if let Some(lease) = &step.lease {
        tx.hold(lease).await?;
    }
    match behind {
        None => tx.move_cursor(&CursorStep { follower, stream, from, to }).await?,
        Some(tenant_id) => match tx.connection() {
            TxConnection::Sqlite(connection) => {
                sqlite::apart::step(connection, stream, tenant_id, [from, to])?;
            }
            TxConnection::Postgres(connection) => {
                postgres::apart::step(connection, stream, tenant_id, [from, to]).await?;
            }
        },
    }
    // A retraction goes before what comes back.
    let told: Vec<NewJob> = step.retractions.iter().map(|retraction| retraction.job.clone()).collect();
    let all = if told.is_empty() {
        Cow::Borrowed(&step.jobs[..])
    } else {
        Cow::Owned([&told[..], &step.jobs].concat())
    };
    let tags = jobs::lock_tags(tx, &all).await?;
    let unwatched = match tx.connection() {
        TxConnection::Sqlite(connection) => {
            sqlite::matches::remember(connection, step, now)?;
            sqlite::matches::mark(connection, step)?;
            sqlite::watches::write(connection, step)?
        }
        TxConnection::Postgres(connection) => {
            let written = async {
                postgres::matches::remember(connection, step, now).await?;
                postgres::matches::mark(connection, step).await?;
                postgres::watches::write(connection, step).await
            };
            written.await.map_err(|error| refuse(&error))?
        }
    };
    let before: Vec<Uuid> = step.retractions.iter().map(|retraction| retraction.told).collect();
    let others: Vec<Uuid> = step.jobs.iter().map(|job| job.job_id).chain(before.iter().copied()).collect();
    jobs::cancel_retracted(tx, behind, &step.retracted, &others, now).await?;
    let sent = jobs::take_back_sent(tx, &before, now).await?;
    let new = if sent.len() == before.len() {
        all
    } else {
        // A receiver that never got the event needs no retraction.
        let heard = step.retractions.iter().filter(|retraction| sent.contains(&retraction.told));
        let heard: Vec<NewJob> = heard.map(|retraction| &retraction.job).chain(&step.jobs).cloned().collect();
        Cow::Owned(heard)
    };
    if is_handed {
        return Ok(WrittenStep { unwatched, handed: jobs::insert_handed(tx, tags, &new, now).await? });
    }
    jobs::insert(tx, tags, &new, now).await?;
    Ok(WrittenStep { unwatched, handed: Vec::new() })
}
