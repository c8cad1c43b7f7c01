//! Deletes the jobs of erased events, with their attempts and their dead letter entries in Redis.
//!
//! Responses and errors may quote the payload, so nothing of a job is kept. A running job is left until its attempt ends,
//! because it may still append a derived event that the erasure has to find.

use std::collections::BTreeMap;

use bowline_causation::{ErasedPayloadCopyRemover, names};
use bowline_runtime::async_trait;
use bowline_store::sql::{Statement, dialects, sql};
use bowline_store::{Engine, StoreError, StoredEvent, writing};
use bowline_types::StreamId;
use uuid::Uuid;

use crate::RedisQueue;
use crate::tables::ordering;

pub(crate) struct JobEraser {
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) redis: Option<RedisQueue>,
}

#[async_trait]
impl ErasedPayloadCopyRemover for JobEraser {
    async fn erase_copies(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        let engine = self.line.store.engine();
        let now = self.line.clock.now();
        let mut jobs = jobs_for_events(&engine, stream, events).await?;
        for first in events.iter().filter(|event| event.entity_version == 1) {
            if (stream.store_id, first.envelope.entity_type.as_str())
                == (names::APPROVALS_STORE, names::APPROVAL)
            {
                jobs.extend(approval_notification_jobs(&engine, stream, &first.envelope.entity_id).await?);
            }
        }
        if jobs.is_empty() {
            return Ok(());
        }
        let dead: Vec<Uuid> = jobs.iter().filter(|(_, is_dead)| **is_dead).map(|(id, _)| *id).collect();
        if let Some(redis) = &self.redis
            && !dead.is_empty()
        {
            redis
                .remove_dead_letters(&dead)
                .await
                .map_err(|error| StoreError::Unavailable(error.to_string()))?;
        }
        let ids: Vec<Uuid> = jobs.keys().copied().collect();
        let deleted: Vec<Uuid> = writing!(engine, delete(&ids, now))?;
        let is_complete = deleted.len() == jobs.len();
        ordering::release_successors(&engine, deleted, now).await?;
        if !is_complete {
            return Err(StoreError::Unavailable("a delivery of the event is still in flight".to_owned()));
        }
        Ok(())
    }
}

/// Returns the jobs for these events, each with a flag that says whether it is a dead letter.
async fn jobs_for_events(
    engine: &Engine,
    stream: StreamId,
    events: &[StoredEvent],
) -> Result<BTreeMap<Uuid, bool>, StoreError> {
    let select = |ids: &str| {
        format!(
            "SELECT job_id, state = 'dead' AS is_dead FROM action_jobs
             WHERE event_id {ids} AND stream_tenant_id = $2 AND stream_store_id = $3"
        )
    };
    let select = dialects(select("IN (SELECT unhex(value) FROM json_each($1))"), select("= ANY($1)"));
    let ids: Vec<Uuid> = events.iter().map(|event| event.envelope.event_id.uuid()).collect();
    query_jobs(select.bind(ids).bind(stream.tenant_id).bind(stream.store_id), engine).await
}

/// Returns the notification jobs that mention an approval. Their text must be searched, because one message
/// covers several approvals and its job refers only to the last event.
async fn approval_notification_jobs(
    engine: &Engine,
    stream: StreamId,
    approval: &str,
) -> Result<BTreeMap<Uuid, bool>, StoreError> {
    let select = sql(
        "SELECT job_id, state = 'dead' AS is_dead FROM action_jobs WHERE tenant_id = $1 AND owner_kind = 'person' AND event LIKE $2",
    );
    query_jobs(select.bind(stream.tenant_id).bind(format!("%{approval}%")), engine).await
}

async fn query_jobs(select: Statement, engine: &Engine) -> Result<BTreeMap<Uuid, bool>, StoreError> {
    select.read(engine).await?.iter().map(|row| Ok((row.get("job_id")?, row.get("is_dead")?))).collect()
}

mod sqlite {
    use bowline_types::Timestamp;
    use rusqlite::{Connection, Result};
    use uuid::Uuid;

    pub(super) fn delete(connection: &Connection, jobs: &[Uuid], now: Timestamp) -> Result<Vec<Uuid>> {
        let mut job = connection.prepare(
            "DELETE FROM action_jobs WHERE job_id = ?1 AND (state <> 'running' OR lease_until < ?2)",
        )?;
        let mut attempts = connection.prepare("DELETE FROM action_results WHERE job_id = ?1")?;
        let mut recipients = connection.prepare("DELETE FROM partial_emails WHERE job_id = ?1")?;
        let mut deleted = Vec::new();
        for id in jobs {
            if job.execute((id.as_bytes(), now.micros()))? > 0 {
                attempts.execute([id.as_bytes()])?;
                recipients.execute([id.as_bytes()])?;
                deleted.push(*id);
            }
        }
        Ok(deleted)
    }
}

mod postgres {
    use bowline_types::Timestamp;
    use sqlx::{PgConnection, Result};
    use uuid::Uuid;

    pub(super) async fn delete(
        connection: &mut PgConnection,
        jobs: &[Uuid],
        now: Timestamp,
    ) -> Result<Vec<Uuid>> {
        let sql = "DELETE FROM action_jobs WHERE job_id = ANY(ARRAY(
                 SELECT job_id FROM action_jobs WHERE job_id = ANY($1) AND (state <> 'running' OR lease_until < $2)
                 FOR UPDATE SKIP LOCKED))
             RETURNING job_id";
        let deleted: Vec<Uuid> =
            sqlx::query_scalar(sql).bind(jobs).bind(now.to_chrono()).fetch_all(&mut *connection).await?;
        let sql = "WITH attempts AS (DELETE FROM action_results WHERE job_id = ANY($1))
             DELETE FROM partial_emails WHERE job_id = ANY($1)";
        sqlx::query(sql).bind(&deleted).execute(connection).await?;
        Ok(deleted)
    }
}
