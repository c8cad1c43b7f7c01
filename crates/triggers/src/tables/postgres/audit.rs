//! Rows of triggers, their jobs and marks that break a rule, in PostgreSQL.
//! It only reads.

use bowline_store::tables::postgres::{event_ids, signed, stream, unsigned};
use bowline_types::StreamId;
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};
use uuid::Uuid;

use crate::tables::FOLLOWER;
use crate::tables::audit::{JOBS_AT_ONCE, JobNames, TriggerBreak, TriggerFault};

/// Rows that break a rule, `limit` at most of each kind; of one stream, or of all. Triggers are of no stream.
pub(crate) async fn breaks(
    connection: &mut PgConnection,
    of: Option<StreamId>,
    limit: usize,
) -> sqlx::Result<Vec<TriggerBreak>> {
    let mut breaks = job_ids(connection, of, limit).await?;
    let events = event_ids();
    let of_jobs = format!("SELECT j.stream_tenant_id AS tenant_id, j.stream_store_id AS store_id, j.sequence_number, j.job_id AS id
         FROM action_jobs j
         WHERE j.owner_kind = 'trigger' AND ($1::uuid IS NULL OR (j.stream_tenant_id = $1 AND j.stream_store_id = $2))
           AND NOT EXISTS (SELECT 1 FROM {events} e WHERE e.event_id = j.event_id AND e.tenant_id = j.stream_tenant_id
               AND e.store_id = j.stream_store_id AND e.sequence_number = j.sequence_number) LIMIT $3");
    let marks = "SELECT p.tenant_id, p.store_id, p.sequence_number, p.event_id AS id FROM processed_events p
         WHERE ($1::uuid IS NULL OR (p.tenant_id = $1 AND p.store_id = $2))";
    let marked = format!(
        "{marks} AND NOT EXISTS (SELECT 1 FROM {events} e WHERE e.event_id = p.event_id AND e.tenant_id = p.tenant_id
             AND e.store_id = p.store_id AND e.sequence_number = p.sequence_number) LIMIT $3"
    );
    let ahead = format!(
        "{marks} AND p.sequence_number > coalesce((
             SELECT f.sequence_number FROM follower_cursors f
             WHERE f.follower = '{FOLLOWER}' AND f.tenant_id = p.tenant_id AND f.store_id = p.store_id), 0) LIMIT $3"
    );
    for (fault, what, sql) in [
        (TriggerFault::JobEvent, "job", of_jobs),
        (TriggerFault::MarkedEvent, "mark of event", marked),
        (TriggerFault::Mark, "mark of event", ahead),
    ] {
        let rows = sqlx::query(AssertSqlSafe(sql))
            .bind(of.map(|stream| stream.tenant_id.uuid()))
            .bind(of.map(|stream| stream.store_id.uuid()))
            .bind(signed(limit as u64))
            .fetch_all(&mut *connection)
            .await?;
        for row in &rows {
            let (place, id) =
                ((stream(row)?, unsigned(row, "sequence_number")?), row.try_get::<Uuid, _>("id")?);
            let found = format!("one of number {}", place.1);
            breaks.push(TriggerBreak { fault, place: Some(place), subject: format!("{what} {id}"), found });
        }
    }
    if of.is_none() {
        of_triggers(connection, limit, &mut breaks).await?;
    }
    Ok(breaks)
}

/// Reads the names of all triggers' jobs, a page at a time.
async fn job_ids(
    connection: &mut PgConnection,
    of: Option<StreamId>,
    limit: usize,
) -> sqlx::Result<Vec<TriggerBreak>> {
    let names = |row: &PgRow| {
        Ok::<_, sqlx::Error>(JobNames {
            job_id: row.try_get("job_id")?,
            trigger_id: row.try_get("trigger_id")?,
            action_id: row.try_get("action_id")?,
            occurrence: row.try_get("occurrence")?,
            stream: stream(row)?,
            sequence_number: unsigned(row, "sequence_number")?,
        })
    };
    let (mut after, mut breaks): (Option<Uuid>, Vec<TriggerBreak>) = (None, Vec::new());
    loop {
        let rows = sqlx::query(
            "SELECT job_id, trigger_id, action_id, occurrence, stream_tenant_id AS tenant_id,
                 stream_store_id AS store_id, sequence_number
             FROM action_jobs WHERE ($1::uuid IS NULL OR job_id > $1) AND owner_kind = 'trigger'
             ORDER BY job_id LIMIT $2",
        )
        .bind(after)
        .bind(JOBS_AT_ONCE)
        .fetch_all(&mut *connection)
        .await?;
        let page = rows.iter().map(names).collect::<sqlx::Result<Vec<_>>>()?;
        let Some(last) = page.last() else { return Ok(breaks) };
        after = Some(last.job_id);
        let asked = page.iter().filter(|job| of.is_none_or(|stream| stream == job.stream));
        breaks.extend(asked.filter_map(JobNames::judge).take(limit - breaks.len()));
    }
}

async fn of_triggers(
    connection: &mut PgConnection,
    limit: usize,
    breaks: &mut Vec<TriggerBreak>,
) -> sqlx::Result<()> {
    let stray = |table: &str| {
        format!(
            "SELECT p.trigger_id, 'none' AS found FROM {table} p WHERE NOT EXISTS (
                 SELECT 1 FROM triggers t WHERE t.trigger_id = p.trigger_id AND t.deleted_at IS NULL) LIMIT $1"
        )
    };
    let revision = "SELECT trigger_id, 'revision ' || revision AS found FROM triggers
         WHERE revision > (SELECT coalesce(max(epoch), 0) FROM change_epochs WHERE kind = 'triggers') LIMIT $1";
    for (fault, what, sql) in [
        (TriggerFault::StrayPart, "condition of trigger", stray("trigger_conditions")),
        (TriggerFault::StrayPart, "action of trigger", stray("trigger_actions")),
        (TriggerFault::Revision, "trigger", revision.to_owned()),
    ] {
        let rows =
            sqlx::query(AssertSqlSafe(sql)).bind(signed(limit as u64)).fetch_all(&mut *connection).await?;
        for row in &rows {
            let subject = format!("{what} {}", row.try_get::<Uuid, _>("trigger_id")?);
            breaks.push(TriggerBreak { fault, place: None, subject, found: row.try_get("found")? });
        }
    }
    Ok(())
}
