//! Queries on the dead letter table: listing, retries and the sweep.
//!
//! An unknown status is read as pending, so that an operator reviews the dead letter.

use bowline_runtime::async_trait;
use bowline_types::{LetterId, Timestamp};

use super::insertion::insert_within_limits;
use crate::archive::postgres::ARCHIVED_IDS;
use crate::sql::{EngineBackedStore, SqlRow, Statement, by_engine, decode, dialects, single_row, sql};
use crate::{
    DeadLetter, DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits, DeadLetterOrder,
    DeadLetterRetryOutcome, DeadLetterStore, DeadLetterSweepCounts, DeadLetterSweepCutoffs, LetterReason,
    LetterStatus, NewDeadLetter, StoreError,
};

const COLUMNS: &str = "id, event_id, tenant_id, store_id, event_type, reason, status, error_message, retry_count, \
     max_retries, last_retry_at, created_at, CAST(coalesce(metadata, '{}') AS text) AS metadata, follower, \
     sequence_number, seen_count, last_seen_at, payload";

/// Resets a dead letter's status after a retry that was interrupted or did not evaluate the event.
const RESET_STATUS_SQL: &str = "UPDATE dead_letter_events SET status = CASE WHEN retry_count >= max_retries THEN 'failed' ELSE 'pending' END";

#[async_trait]
impl<S: EngineBackedStore> DeadLetterStore for S {
    async fn insert_dead_letters(
        &self,
        letters: Vec<NewDeadLetter>,
        limits: DeadLetterLimits,
        now: Timestamp,
    ) -> Result<DeadLetterInsertCounts, StoreError> {
        self.database().transact(move |tx| Box::pin(insert_within_limits(tx, letters, limits, now))).await
    }

    async fn list_dead_letters(
        &self,
        filter: DeadLetterFilter,
        order: DeadLetterOrder,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        let (compare, mark, sort) = order.sql();
        let after = mark.map(|_| format!("AND (created_at, id) {compare} ($6, $7)")).unwrap_or_default();
        let sql_suffix = format!("{after} ORDER BY created_at {sort}, id {sort} LIMIT $8");
        let select = select_matching(&filter.columns(COLUMNS), &filter, &sql_suffix);
        let select = select.bind(mark.map(|mark| mark.created_at)).bind(mark.map(|mark| mark.id)).bind(limit);
        decode(&select.read(&self.database()).await?, dead_letter_from_row)
    }

    async fn dead_letter(&self, id: LetterId) -> Result<Option<DeadLetter>, StoreError> {
        let select = sql(format!("SELECT {COLUMNS} FROM dead_letter_events WHERE id = $1"));
        select.bind(id).read_one(&self.database()).await?.as_ref().map(dead_letter_from_row).transpose()
    }

    async fn count_dead_letters(&self, filter: DeadLetterFilter) -> Result<u64, StoreError> {
        single_row(select_matching("count(*) AS letters", &filter, "").read(&self.database()).await?)?
            .get("letters")
    }

    async fn dead_letter_counts_by_status(
        &self,
    ) -> Result<Vec<(LetterStatus, LetterReason, u64)>, StoreError> {
        let select =
            sql("SELECT status, reason, count(*) AS letters FROM dead_letter_events GROUP BY status, reason");
        decode(&select.read(&self.database()).await?, |row| {
            Ok((status_from_row(row)?, reason_from_row(row)?, row.get("letters")?))
        })
    }

    async fn begin_retries(&self, ids: Vec<LetterId>, now: Timestamp) -> Result<Vec<DeadLetter>, StoreError> {
        let update = by_engine(|dialect| {
            format!(
                "UPDATE dead_letter_events SET status = 'retrying', last_retry_at = $2
                 WHERE id = {} AND status IN ('pending', 'failed') RETURNING {COLUMNS}",
                dialect.any(1)
            )
        });
        let rows = update.bind_each(ids.clone()).bind(now).autocommit(&self.database()).await?;
        let mut started = decode(&rows, dead_letter_from_row)?;
        // Restore the caller's order, which matters for events of the same entity.
        started.sort_by_key(|letter| ids.iter().position(|id| *id == letter.id));
        Ok(started)
    }

    async fn end_retries(&self, ends: Vec<(LetterId, DeadLetterRetryOutcome)>) -> Result<(), StoreError> {
        let mut taken = Vec::new();
        let mut undone = Vec::new();
        let mut refused = Vec::new();
        let mut reasons = Vec::new();
        let mut problems = Vec::new();
        for (id, end) in ends {
            match end {
                DeadLetterRetryOutcome::Taken => taken.push(id),
                DeadLetterRetryOutcome::Undone => undone.push(id),
                DeadLetterRetryOutcome::Refused(reason, problem) => {
                    refused.push(id);
                    reasons.push(reason.as_str());
                    problems.push(problem);
                }
            }
        }
        let reset = by_engine(|dialect| format!("{RESET_STATUS_SQL} WHERE id = {}", dialect.any(1)))
            .bind_each(undone);
        let reject = by_engine(|dialect| {
            format!(
                "UPDATE dead_letter_events AS d SET retry_count = d.retry_count + 1, reason = k.reason, error_message = k.problem,
                     status = CASE WHEN d.retry_count + 1 >= d.max_retries THEN 'failed' ELSE 'pending' END
                 FROM {} WHERE d.id = k.id",
                dialect.list_table(1, "id, reason, problem")
            )
        });
        let reject = reject.bind_each(refused).bind_each(reasons).bind_each(problems);
        let engine = self.database();
        let ended = engine.transact(move |tx| {
            Box::pin(async move {
                delete(taken).execute(tx).await?;
                reset.execute(tx).await?;
                reject.execute(tx).await.map(drop)
            })
        });
        ended.await
    }

    async fn delete_dead_letters(&self, ids: Vec<LetterId>) -> Result<u64, StoreError> {
        Ok(delete(ids).autocommit(&self.database()).await?.len() as u64)
    }

    async fn sweep_dead_letters(
        &self,
        ages: DeadLetterSweepCutoffs,
    ) -> Result<DeadLetterSweepCounts, StoreError> {
        let free = sql(format!(
            "{RESET_STATUS_SQL} WHERE status = 'retrying' AND follower = '' AND last_retry_at < $1"
        ));
        let resolve = "UPDATE dead_letter_events AS d SET status = 'resolved', last_seen_at = $1
             WHERE d.follower = '' AND d.status IN ('pending', 'failed') AND EXISTS";
        let same = "e.event_id = d.event_id AND e.tenant_id = d.tenant_id AND e.store_id = d.store_id";
        let resolve = dialects(
            format!(
                "{resolve} (SELECT 1 FROM streams s JOIN ves_event_ids e ON e.event_id = d.event_id AND e.stream_no = s.stream_no
                     WHERE s.tenant_id = d.tenant_id AND s.store_id = d.store_id)"
            ),
            format!("{resolve} (SELECT 1 FROM ves_events e WHERE {same} UNION ALL SELECT 1 FROM {ARCHIVED_IDS} e WHERE {same})"),
        );
        let expire = sql(
            "DELETE FROM dead_letter_events WHERE last_seen_at < $1 OR (status = 'resolved' AND last_seen_at < $2)",
        );
        let engine = self.database();
        let swept = engine.transact(move |tx| {
            Box::pin(async move {
                Ok(DeadLetterSweepCounts {
                    interrupted: free.bind(ages.abandoned_before).execute(tx).await?,
                    resolved: resolve.bind(ages.now).execute(tx).await?,
                    expired: expire
                        .bind(ages.expired_before)
                        .bind(ages.resolved_expired_before)
                        .execute(tx)
                        .await?,
                })
            })
        });
        swept.await
    }
}

fn delete(ids: Vec<LetterId>) -> Statement {
    by_engine(|dialect| format!("DELETE FROM dead_letter_events WHERE id = {} RETURNING id", dialect.any(1)))
        .bind_each(ids)
}

/// Selects the dead letters that match a filter, using five parameters. Only the fields that are set add a
/// condition, so that the planner can use an index.
fn select_matching(columns: &str, filter: &DeadLetterFilter, sql_suffix: &str) -> Statement {
    let select = by_engine(|dialect| {
        // The unary plus keeps SQLite on the index that provides the list's order.
        let stores =
            dialect.pick("+store_id IN (SELECT unhex(value) FROM json_each($2))", "store_id = ANY($2)");
        let conditions = [
            Some("true"),
            filter.tenant_id.map(|_| "tenant_id = $1"),
            filter.store_ids.first().map(|_| stores),
            filter.reason.map(|_| "reason = $3"),
            filter.status.map(|_| "status = $4"),
            filter.follower.as_ref().map(|_| "follower = $5"),
            // Repeat the condition of the partial index on followers, so that the planner can use it.
            filter.follower.as_ref().filter(|name| !name.is_empty()).map(|_| "follower <> ''"),
        ];
        let conditions: Vec<&str> = conditions.into_iter().flatten().collect();
        format!("SELECT {columns} FROM dead_letter_events WHERE {} {sql_suffix}", conditions.join(" AND "))
    });
    select
        .bind(filter.tenant_id)
        .bind(filter.store_ids.iter().map(|id| id.uuid()).collect::<Vec<_>>())
        .bind(filter.reason.map(|reason| reason.as_str()))
        .bind(filter.status.map(|status| status.as_str()))
        .bind(filter.follower.as_ref())
}

fn status_from_row(row: &SqlRow) -> Result<LetterStatus, StoreError> {
    Ok(LetterStatus::parse(&row.get::<String>("status")?).unwrap_or(LetterStatus::Pending))
}

fn reason_from_row(row: &SqlRow) -> Result<LetterReason, StoreError> {
    Ok(LetterReason::parse(&row.get::<String>("reason")?).unwrap_or(LetterReason::Unknown))
}

fn dead_letter_from_row(row: &SqlRow) -> Result<DeadLetter, StoreError> {
    let letter = NewDeadLetter {
        event_id: row.get("event_id")?,
        stream: row.stream()?,
        event_type: row.get("event_type")?,
        reason: reason_from_row(row)?,
        error_message: row.get("error_message")?,
        follower: row.get("follower")?,
        sequence_number: row.get("sequence_number")?,
        payload: row.get("payload")?,
        metadata: row.get("metadata")?,
    };
    Ok(DeadLetter {
        id: row.get("id")?,
        letter,
        status: status_from_row(row)?,
        retry_count: row.get("retry_count")?,
        max_retries: row.get("max_retries")?,
        last_retry_at: row.get("last_retry_at")?,
        created_at: row.get("created_at")?,
        seen_count: row.get("seen_count")?,
        last_seen_at: row.get("last_seen_at")?,
    })
}
