//! Deletes the jobs of erased events, with their attempts and their dead letter entries in Redis.
//!
//! Responses and errors may quote the payload, so nothing of a job is kept. A running job is left until its attempt ends,
//! because it may still append a derived event that the erasure has to find.

use async_trait::async_trait;
use bowline_causation::CopyEraser;
use bowline_store::{StoreError, StoredEvent, reading, writing};
use bowline_types::StreamId;
use uuid::Uuid;

use crate::RedisQueue;
use crate::tables::ordering;

pub(crate) struct JobEraser {
    pub(crate) line: bowline_line::Handle,
    pub(crate) redis: Option<RedisQueue>,
}

#[async_trait]
impl CopyEraser for JobEraser {
    async fn erase_copies(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        let (engine, now) = (self.line.store.engine(), self.line.clock.now());
        let events: Vec<Uuid> = events.iter().map(|event| event.envelope.event_id.uuid()).collect();
        let jobs = reading!(&engine, jobs(stream, &events))?;
        if jobs.is_empty() {
            return Ok(());
        }
        let dead: Vec<Uuid> = jobs.iter().filter(|(_, is_dead)| *is_dead).map(|(id, _)| *id).collect();
        if let Some(redis) = &self.redis
            && !dead.is_empty()
        {
            redis.unbury(&dead).await.map_err(|error| StoreError::Unavailable(error.to_string()))?;
        }
        let ids: Vec<Uuid> = jobs.iter().map(|(id, _)| *id).collect();
        let deleted: Vec<Uuid> = writing!(engine, delete(&ids, now))?;
        let is_complete = deleted.len() == jobs.len();
        ordering::advance(&engine, deleted, now).await?;
        if !is_complete {
            return Err(StoreError::Unavailable("a delivery of the event is still in flight".to_owned()));
        }
        Ok(())
    }
}

mod sqlite {
    use bowline_store::tables::sqlite::fixed;
    use bowline_types::{StreamId, Timestamp};
    use rusqlite::{Connection, Result};
    use uuid::Uuid;

    pub(super) fn jobs(
        connection: &Connection,
        stream: StreamId,
        events: &[Uuid],
    ) -> Result<Vec<(Uuid, bool)>> {
        let mut select = connection.prepare(
            "SELECT job_id, state = 'dead' FROM action_jobs
             WHERE event_id = ?1 AND stream_tenant_id = ?2 AND stream_store_id = ?3",
        )?;
        let mut jobs = Vec::new();
        for event in events {
            let mut rows =
                select.query((event.as_bytes(), stream.tenant_id.as_bytes(), stream.store_id.as_bytes()))?;
            while let Some(row) = rows.next()? {
                jobs.push((Uuid::from_bytes(fixed(row, 0)?), row.get(1)?));
            }
        }
        Ok(jobs)
    }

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
    use bowline_store::tables::postgres::Pool;
    use bowline_types::{StreamId, Timestamp};
    use sqlx::{PgConnection, Result};
    use uuid::Uuid;

    pub(super) async fn jobs(pool: &Pool, stream: StreamId, events: &[Uuid]) -> Result<Vec<(Uuid, bool)>> {
        let sql = "SELECT job_id, state = 'dead' FROM action_jobs
             WHERE event_id = ANY($1) AND stream_tenant_id = $2 AND stream_store_id = $3";
        sqlx::query_as(sql)
            .bind(events)
            .bind(stream.tenant_id.uuid())
            .bind(stream.store_id.uuid())
            .fetch_all(pool)
            .await
    }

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
