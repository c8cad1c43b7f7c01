//! The recipients who already have an email that is being retried for others.
//!
//! An email that no recipient defers writes nothing here. Losing a row can repeat an email, but never loses one.

use bowline_store::tables::postgres::refuse;
use bowline_store::tables::sqlite::Failure;
use bowline_store::{Engine, StoreError, TxConnection};
use bowline_types::Timestamp;
use rusqlite::OptionalExtension as _;
use uuid::Uuid;

use super::enqueue::refused;

/// 30 days. Each write deletes up to 100 older rows.
const RETENTION_MICROS: i64 = 30 * 86_400 * 1_000_000;

pub(crate) async fn accepted(engine: &Engine, job_id: Uuid) -> Result<Vec<String>, StoreError> {
    let lines: Option<String> = match engine {
        Engine::Sqlite(store) => {
            let select = "SELECT accepted FROM partial_emails WHERE job_id = ?1";
            store
                .with_reader(move |connection| {
                    Ok(connection.query_row(select, [job_id.as_bytes()], |row| row.get(0)).optional()?)
                })
                .await?
        }
        Engine::Postgres(store) => {
            let select = sqlx::query_scalar("SELECT accepted FROM partial_emails WHERE job_id = $1");
            select.bind(job_id).fetch_optional(store.connections()?).await.map_err(|error| refuse(&error))?
        }
    };
    Ok(lines.unwrap_or_default().lines().map(str::to_owned).collect())
}

/// Replaces the job's list.
pub(crate) async fn record(
    engine: &Engine,
    job_id: Uuid,
    accepted: &[String],
    now: Timestamp,
) -> Result<(), StoreError> {
    let (lines, expired) = (accepted.join("\n"), Timestamp::from_micros(now.micros() - RETENTION_MICROS));
    let written = engine.transact(move |tx| {
        Box::pin(async move {
            match tx.connection() {
                TxConnection::Sqlite(connection) => {
                    let upsert = "INSERT OR REPLACE INTO partial_emails (job_id, accepted, updated_at) VALUES (?1, ?2, ?3)";
                    connection.execute(upsert, (job_id.as_bytes(), lines, now.micros()))?;
                    let delete = "DELETE FROM partial_emails WHERE job_id IN (
                         SELECT job_id FROM partial_emails WHERE updated_at < ?1 LIMIT 100)";
                    connection.execute(delete, [expired.micros()])?;
                }
                TxConnection::Postgres(connection) => {
                    let upsert = sqlx::query(
                        "WITH expired AS (DELETE FROM partial_emails WHERE job_id IN (
                             SELECT job_id FROM partial_emails WHERE updated_at < $4 AND job_id <> $1 LIMIT 100 FOR UPDATE SKIP LOCKED))
                         INSERT INTO partial_emails (job_id, accepted, updated_at) VALUES ($1, $2, $3)
                         ON CONFLICT (job_id) DO UPDATE SET accepted = $2, updated_at = $3",
                    );
                    let upsert = upsert.bind(job_id).bind(lines).bind(now.to_chrono()).bind(expired.to_chrono());
                    upsert.execute(connection).await.map_err(refused)?;
                }
            }
            Ok::<_, Failure>(())
        })
    });
    written.await
}
