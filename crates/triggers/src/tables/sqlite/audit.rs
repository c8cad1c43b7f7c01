//! Rows of triggers, their jobs and marks that break a rule, in SQLite.
//! It only reads.

use bowline_store::tables::sqlite::{Failure, fixed, signed, stream_columns, unsigned};
use bowline_types::StreamId;
use rusqlite::types::Value;
use rusqlite::{Connection, Row, params_from_iter};
use uuid::Uuid;

use crate::tables::FOLLOWER;
use crate::tables::audit::{JOBS_AT_ONCE, JobNames, TriggerBreak, TriggerFault};

/// Rows that break a rule, `limit` at most of each kind; of one stream, or of all. Triggers are of no stream.
pub(crate) fn breaks(
    connection: &Connection,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerBreak>, Failure> {
    let mut breaks = job_ids(connection, of, limit)?;
    let events = "SELECT 1 FROM ves_event_ids e JOIN streams s ON s.stream_no = e.stream_no";
    let of_jobs = format!(
        "SELECT j.stream_tenant_id, j.stream_store_id, j.sequence_number, j.job_id FROM action_jobs j
         WHERE j.owner_kind = 'trigger' AND (?1 IS NULL OR (j.stream_tenant_id = ?1 AND j.stream_store_id = ?2))
           AND NOT EXISTS ({events} WHERE e.event_id = j.event_id AND s.tenant_id = j.stream_tenant_id
               AND s.store_id = j.stream_store_id AND e.position = (s.stream_no << 40) + j.sequence_number) LIMIT ?3"
    );
    let of_stream = "(?1 IS NULL OR (p.tenant_id = ?1 AND p.store_id = ?2))";
    let marked = format!(
        "SELECT p.tenant_id, p.store_id, p.sequence_number, p.event_id FROM processed_events p
         WHERE {of_stream} AND NOT EXISTS ({events} WHERE e.event_id = p.event_id AND s.tenant_id = p.tenant_id
             AND s.store_id = p.store_id AND e.position = (s.stream_no << 40) + p.sequence_number) LIMIT ?3"
    );
    let ahead = format!(
        "SELECT p.tenant_id, p.store_id, p.sequence_number, p.event_id FROM processed_events p
         WHERE {of_stream} AND p.sequence_number > coalesce((
             SELECT f.sequence_number FROM follower_cursors f JOIN streams s USING (stream_no)
             WHERE f.follower = '{FOLLOWER}' AND s.tenant_id = p.tenant_id AND s.store_id = p.store_id), 0) LIMIT ?3"
    );
    for (fault, what, sql) in [
        (TriggerFault::JobEvent, "job", of_jobs),
        (TriggerFault::MarkedEvent, "mark of event", marked),
        (TriggerFault::Mark, "mark of event", ahead),
    ] {
        let found = |row: &Row<'_>| {
            let (place, id) =
                ((stream_columns(row, 0)?, unsigned(row, 2)?), Uuid::from_bytes(fixed(row, 3)?));
            let found = format!("one of number {}", place.1);
            Ok(TriggerBreak { fault, place: Some(place), subject: format!("{what} {id}"), found })
        };
        let mut statement = connection.prepare(&sql)?;
        for row in statement.query_map(params_from_iter(values(of, limit)), found)? {
            breaks.push(row?);
        }
    }
    if of.is_none() {
        of_triggers(connection, limit, &mut breaks)?;
    }
    Ok(breaks)
}

fn values(of: Option<StreamId>, limit: usize) -> [Value; 3] {
    let bytes = |bytes: &[u8; 16]| Value::Blob(bytes.to_vec());
    let stream = of.map(|stream| (bytes(stream.tenant_id.as_bytes()), bytes(stream.store_id.as_bytes())));
    let (tenant, store) = stream.unwrap_or((Value::Null, Value::Null));
    [tenant, store, Value::Integer(signed(limit as u64))]
}

/// Reads the names of all triggers' jobs, a page at a time.
fn job_ids(
    connection: &Connection,
    of: Option<StreamId>,
    limit: usize,
) -> Result<Vec<TriggerBreak>, Failure> {
    let mut statement = connection.prepare(
        "SELECT job_id, trigger_id, action_id, occurrence, stream_tenant_id, stream_store_id, sequence_number
         FROM action_jobs WHERE job_id > ?1 AND owner_kind = 'trigger' ORDER BY job_id LIMIT ?2",
    )?;
    let id = |row: &Row<'_>, column| fixed(row, column).map(Uuid::from_bytes);
    let names = |row: &Row<'_>| {
        Ok(JobNames {
            job_id: id(row, 0)?,
            trigger_id: id(row, 1)?,
            action_id: id(row, 2)?,
            occurrence: id(row, 3)?,
            stream: stream_columns(row, 4)?,
            sequence_number: unsigned(row, 6)?,
        })
    };
    let (mut after, mut breaks) = (Value::Blob(Vec::new()), Vec::new());
    loop {
        let page = statement.query_map(params_from_iter([after, Value::Integer(JOBS_AT_ONCE)]), names)?;
        let page = page.collect::<rusqlite::Result<Vec<_>>>()?;
        let Some(last) = page.last() else { return Ok(breaks) };
        after = Value::Blob(last.job_id.into_bytes().to_vec());
        let asked = page.iter().filter(|job| of.is_none_or(|stream| stream == job.stream));
        breaks.extend(asked.filter_map(JobNames::judge).take(limit - breaks.len()));
    }
}

fn of_triggers(connection: &Connection, limit: usize, breaks: &mut Vec<TriggerBreak>) -> Result<(), Failure> {
    let stray = |table: &str| {
        format!(
            "SELECT p.trigger_id, 'none' FROM {table} p WHERE NOT EXISTS (
                 SELECT 1 FROM triggers t WHERE t.trigger_id = p.trigger_id AND t.deleted_at IS NULL) LIMIT ?1"
        )
    };
    let revision = "SELECT trigger_id, 'revision ' || revision FROM triggers
         WHERE revision > (SELECT coalesce(max(epoch), 0) FROM change_epochs WHERE kind = 'triggers') LIMIT ?1";
    for (fault, what, sql) in [
        (TriggerFault::StrayPart, "condition of trigger", stray("trigger_conditions")),
        (TriggerFault::StrayPart, "action of trigger", stray("trigger_actions")),
        (TriggerFault::Revision, "trigger", revision.to_owned()),
    ] {
        let found = |row: &Row<'_>| {
            let subject = format!("{what} {}", Uuid::from_bytes(fixed(row, 0)?));
            Ok(TriggerBreak { fault, place: None, subject, found: row.get(1)? })
        };
        let mut statement = connection.prepare(&sql)?;
        for row in statement.query_map([signed(limit as u64)], found)? {
            breaks.push(row?);
        }
    }
    Ok(())
}
