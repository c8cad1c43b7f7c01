//! PostgreSQL storage for triggers, condition state and processed-event records.
//!
//! A trigger is read with its conditions and actions in one statement, so no reader sees a partial change.

pub(crate) mod facts;
mod listing;
pub(crate) mod matches;
pub(crate) mod outages;
pub(crate) mod watches;

use bowline_deliveries::tables::{ActionRecord, BreakerSettings};
use bowline_store::tables::postgres::{
    PostgresPool, bump, corrupt, optional_unsigned, signed, stream, timestamp, to_commit_error,
    to_store_error, unsigned,
};
use bowline_store::{ChangeEpochs, StoreError};
use bowline_types::{TenantId, Timestamp};
use sqlx::postgres::PgRow;
use sqlx::{AssertSqlSafe, PgConnection, Row};
use uuid::Uuid;

pub(super) use self::listing::list;
use crate::tables::authors::{KEEP_AUTHOR, SET_AUTHOR};
use crate::tables::records::{CHANGES_BYTES_MAX, STATE_BYTES_MAX};
use crate::tables::{
    ConditionRecord, ConditionStateKey, PutTriggerOutcome, TRIGGERS, TriggerAuthorKey, TriggerChange,
    TriggerQuota, TriggerRecord, TriggerWriteAttribution,
};

const COLUMNS: &str = "t.trigger_id, t.tenant_id, t.name, t.description, t.chain_id, t.registry, t.enabled, \
     t.is_stateful, t.failure_threshold, t.recovery_secs, t.half_open_calls_max, t.created_at, t.updated_at, \
     t.revision, t.author_key, t.authored_at, t.is_author_revoked, t.deleted_at IS NOT NULL AS deleted, c.*, a.*";

/// The parts of a trigger, as arrays of equal length.
const PARTS: &str = "CROSS JOIN LATERAL (
         SELECT array_agg(p.condition_id ORDER BY p.ordinal) AS c_id, array_agg(p.condition_type ORDER BY p.ordinal) AS c_type,
             array_agg(p.field ORDER BY p.ordinal) AS c_field, array_agg(p.operator ORDER BY p.ordinal) AS c_operator,
             array_agg(p.value ORDER BY p.ordinal) AS c_value, array_agg(p.config ORDER BY p.ordinal) AS c_config
         FROM trigger_conditions p WHERE p.trigger_id = t.trigger_id) AS c
     CROSS JOIN LATERAL (
         SELECT array_agg(p.action_id ORDER BY p.ordinal) AS a_id, array_agg(p.action_type ORDER BY p.ordinal) AS a_type,
             array_agg(p.priority ORDER BY p.ordinal) AS a_priority, array_agg(p.config ORDER BY p.ordinal) AS a_config,
             array_agg(p.sealed ORDER BY p.ordinal) AS a_sealed
         FROM trigger_actions p WHERE p.trigger_id = t.trigger_id) AS a";

pub(super) async fn put(
    pool: &PostgresPool,
    changes: &ChangeEpochs,
    trigger: &TriggerRecord,
    expected: Option<u64>,
    quota: TriggerQuota,
    attribution: TriggerWriteAttribution,
) -> Result<PutTriggerOutcome, StoreError> {
    let mut transaction = pool.begin().await.map_err(|e| to_store_error(&e))?;
    // Increment the epoch first. Its row stays locked until the commit, which serializes the quota and
    // revision checks.
    let revision = bump(&mut transaction, TRIGGERS).await.map_err(|e| to_store_error(&e))?;
    let in_the_way = check_preconditions(&mut transaction, trigger, expected, quota).await;
    if let Some(outcome) = in_the_way.map_err(|e| to_store_error(&e))? {
        return Ok(outcome);
    }
    write(&mut transaction, trigger, revision, quota.bytes).await.map_err(|e| to_store_error(&e))?;
    let id = trigger.trigger_id;
    if let Some(by_admin) = attribution.by_admin() {
        let set = sqlx::query(SET_AUTHOR).bind(id).bind(signed(revision)).bind(by_admin);
        set.execute(&mut *transaction).await.map_err(|e| to_store_error(&e))?;
    } else if let Some(previous) = expected {
        let keep = sqlx::query(KEEP_AUTHOR).bind(signed(revision)).bind(id).bind(signed(previous));
        keep.execute(&mut *transaction).await.map_err(|e| to_store_error(&e))?;
    }
    transaction.commit().await.map_err(|e| to_commit_error(&e))?;
    changes.observe(TRIGGERS, revision);
    Ok(PutTriggerOutcome::Written(revision))
}

async fn check_preconditions(
    connection: &mut PgConnection,
    trigger: &TriggerRecord,
    expected: Option<u64>,
    quota: TriggerQuota,
) -> sqlx::Result<Option<PutTriggerOutcome>> {
    let found: Option<(Uuid, i64, bool)> =
        sqlx::query_as("SELECT tenant_id, revision, deleted_at IS NULL FROM triggers WHERE trigger_id = $1")
            .bind(trigger.trigger_id)
            .fetch_optional(&mut *connection)
            .await?;
    let found =
        found.map(|(tenant, revision, there)| (TenantId::new(tenant), revision.unsigned_abs(), there));
    match (expected, found) {
        (Some(expected), Some((tenant_id, revision, true))) if tenant_id == trigger.tenant_id => {
            if revision != expected {
                return Ok(Some(PutTriggerOutcome::Changed(revision)));
            }
        }
        (Some(_), _) => return Ok(Some(PutTriggerOutcome::Absent)),
        (None, Some((_, revision, _))) => return Ok(Some(PutTriggerOutcome::Changed(revision))),
        (None, None) => {}
    }
    let (others, bytes): (i64, i64) = sqlx::query_as(
        "SELECT count(*), coalesce(sum(bytes), 0)::bigint FROM triggers
         WHERE tenant_id = $1 AND deleted_at IS NULL AND trigger_id <> $2",
    )
    .bind(trigger.tenant_id.uuid())
    .bind(trigger.trigger_id)
    .fetch_one(connection)
    .await?;
    Ok(quota.check_exceeded(expected.is_none(), others.unsigned_abs(), bytes.unsigned_abs()))
}

async fn write(
    connection: &mut PgConnection,
    trigger: &TriggerRecord,
    revision: u64,
    bytes: u64,
) -> sqlx::Result<()> {
    sqlx::query(
        "INSERT INTO triggers (trigger_id, tenant_id, name, description, chain_id, registry, enabled, is_stateful,
             failure_threshold, recovery_secs, half_open_calls_max, created_at, updated_at, revision, bytes, is_endpoint,
             author_key, authored_at, is_author_revoked)
         VALUES ($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19)
         ON CONFLICT (trigger_id) DO UPDATE SET name = excluded.name, description = excluded.description,
             chain_id = excluded.chain_id, registry = excluded.registry, enabled = excluded.enabled,
             is_stateful = excluded.is_stateful, failure_threshold = excluded.failure_threshold,
             recovery_secs = excluded.recovery_secs, half_open_calls_max = excluded.half_open_calls_max,
             created_at = excluded.created_at, updated_at = excluded.updated_at, revision = excluded.revision,
             bytes = excluded.bytes, is_endpoint = excluded.is_endpoint, author_key = excluded.author_key,
             authored_at = excluded.authored_at, is_author_revoked = excluded.is_author_revoked",
    )
    .bind(trigger.trigger_id)
    .bind(trigger.tenant_id.uuid())
    .bind(&trigger.name)
    .bind(&trigger.description)
    .bind(trigger.chain_id.map(signed))
    .bind(&trigger.registry)
    .bind(trigger.enabled)
    .bind(trigger.is_stateful)
    .bind(setting_to_i32(trigger.breaker.failure_threshold))
    .bind(setting_to_i32(trigger.breaker.recovery_secs))
    .bind(setting_to_i32(trigger.breaker.half_open_calls_max))
    .bind(trigger.created_at.to_chrono())
    .bind(trigger.updated_at.to_chrono())
    .bind(signed(revision))
    .bind(signed(bytes))
    .bind(trigger.is_endpoint())
    .bind(trigger.author.as_ref().map(|author| author.prefix.as_str()))
    .bind(trigger.author.as_ref().map(|author| author.written_at.micros()))
    .bind(trigger.is_author_revoked())
    .execute(&mut *connection)
    .await?;
    for table in ["trigger_conditions", "trigger_actions"] {
        let sql = format!("DELETE FROM {table} WHERE trigger_id = $1");
        sqlx::query(AssertSqlSafe(sql)).bind(trigger.trigger_id).execute(&mut *connection).await?;
    }
    write_parts(connection, trigger).await?;
    if trigger.enabled && trigger.is_endpoint() {
        outages::clear_outage(connection, trigger.trigger_id).await?;
    }
    // Delete the state of removed conditions.
    sqlx::query(
        "DELETE FROM trigger_state WHERE (trigger_id, condition_id, tenant_id, store_id, subject) IN (
             SELECT trigger_id, condition_id, tenant_id, store_id, subject FROM trigger_state
             WHERE trigger_id = $1
                 AND condition_id NOT IN (SELECT condition_id FROM trigger_conditions WHERE trigger_id = $1)
             ORDER BY trigger_id, condition_id, tenant_id, store_id, subject FOR UPDATE)",
    )
    .bind(trigger.trigger_id)
    .execute(connection)
    .await
    .map(drop)
}

async fn write_parts(connection: &mut PgConnection, trigger: &TriggerRecord) -> sqlx::Result<()> {
    let conditions = &trigger.conditions;
    sqlx::query(
        "INSERT INTO trigger_conditions
         SELECT $1, p.ordinal - 1, p.id, p.type, p.field, p.operator, p.value, p.config
         FROM UNNEST($2::uuid[], $3::text[], $4::text[], $5::text[], $6::text[], $7::text[])
             WITH ORDINALITY AS p (id, type, field, operator, value, config, ordinal)",
    )
    .bind(trigger.trigger_id)
    .bind(conditions.iter().map(|c| c.condition_id).collect::<Vec<_>>())
    .bind(conditions.iter().map(|c| c.condition_type.clone()).collect::<Vec<_>>())
    .bind(conditions.iter().map(|c| c.field.clone()).collect::<Vec<_>>())
    .bind(conditions.iter().map(|c| c.operator.clone()).collect::<Vec<_>>())
    .bind(conditions.iter().map(|c| c.value.clone()).collect::<Vec<_>>())
    .bind(conditions.iter().map(|c| c.config.clone()).collect::<Vec<_>>())
    .execute(&mut *connection)
    .await?;
    let actions = &trigger.actions;
    sqlx::query(
        "INSERT INTO trigger_actions
         SELECT $1, p.ordinal - 1, p.id, p.type, p.priority, p.config, p.sealed
         FROM UNNEST($2::uuid[], $3::text[], $4::integer[], $5::text[], $6::bytea[])
             WITH ORDINALITY AS p (id, type, priority, config, sealed, ordinal)",
    )
    .bind(trigger.trigger_id)
    .bind(actions.iter().map(|a| a.action_id).collect::<Vec<_>>())
    .bind(actions.iter().map(|a| a.action_type.clone()).collect::<Vec<_>>())
    .bind(actions.iter().map(|a| a.priority).collect::<Vec<_>>())
    .bind(actions.iter().map(|a| a.config.clone()).collect::<Vec<_>>())
    .bind(actions.iter().map(|a| a.sealed.clone()).collect::<Vec<_>>())
    .execute(connection)
    .await
    .map(drop)
}

/// Converts a circuit breaker setting, which is at most 604,800.
fn setting_to_i32(value: u32) -> i32 {
    i32::try_from(value).unwrap_or(i32::MAX)
}

fn read_record(row: &PgRow) -> sqlx::Result<TriggerRecord> {
    let setting =
        |column: &str| u32::try_from(row.try_get::<i32, _>(column)?).map_err(|_| corrupt(column, "negative"));
    Ok(TriggerRecord {
        trigger_id: row.try_get("trigger_id")?,
        tenant_id: TenantId::new(row.try_get("tenant_id")?),
        name: row.try_get("name")?,
        description: row.try_get("description")?,
        chain_id: optional_unsigned(row, "chain_id")?,
        registry: row.try_get("registry")?,
        enabled: row.try_get("enabled")?,
        is_stateful: row.try_get("is_stateful")?,
        breaker: BreakerSettings {
            failure_threshold: setting("failure_threshold")?,
            recovery_secs: setting("recovery_secs")?,
            half_open_calls_max: setting("half_open_calls_max")?,
        },
        conditions: conditions(row)?,
        actions: actions(row)?,
        created_at: timestamp(row, "created_at")?,
        updated_at: timestamp(row, "updated_at")?,
        revision: unsigned(row, "revision")?,
        author: TriggerAuthorKey::from_columns(
            row.try_get("author_key")?,
            row.try_get("authored_at")?,
            row.try_get("is_author_revoked")?,
        ),
    })
}

fn conditions(row: &PgRow) -> sqlx::Result<Vec<ConditionRecord>> {
    let Some(ids) = row.try_get::<Option<Vec<Uuid>>, _>("c_id")? else { return Ok(Vec::new()) };
    let types: Vec<String> = row.try_get("c_type")?;
    let mut texts = ["c_field", "c_operator", "c_value", "c_config"]
        .into_iter()
        .map(|column| row.try_get::<Vec<Option<String>>, _>(column).map(Vec::into_iter))
        .collect::<sqlx::Result<Vec<_>>>()?;
    let mut text = |column: usize| texts.get_mut(column).and_then(Iterator::next).flatten();
    let records = ids.into_iter().zip(types).map(|(condition_id, condition_type)| ConditionRecord {
        condition_id,
        condition_type,
        field: text(0),
        operator: text(1),
        value: text(2),
        config: text(3),
    });
    Ok(records.collect())
}

fn actions(row: &PgRow) -> sqlx::Result<Vec<ActionRecord>> {
    let Some(ids) = row.try_get::<Option<Vec<Uuid>>, _>("a_id")? else { return Ok(Vec::new()) };
    let types: Vec<String> = row.try_get("a_type")?;
    let priorities: Vec<i32> = row.try_get("a_priority")?;
    let configs: Vec<String> = row.try_get("a_config")?;
    let sealed: Vec<Option<Vec<u8>>> = row.try_get("a_sealed")?;
    let parts = ids.into_iter().zip(types).zip(priorities.into_iter().zip(configs.into_iter().zip(sealed)));
    let records = parts.map(|((action_id, action_type), (priority, (config, sealed)))| ActionRecord {
        action_id,
        action_type,
        priority,
        config,
        sealed,
    });
    Ok(records.collect())
}

pub(super) async fn one(pool: &PostgresPool, trigger_id: Uuid) -> Result<Option<TriggerRecord>, StoreError> {
    let sql =
        format!("SELECT {COLUMNS} FROM triggers t {PARTS} WHERE t.trigger_id = $1 AND t.deleted_at IS NULL");
    let row = sqlx::query(AssertSqlSafe(sql)).bind(trigger_id).fetch_optional(pool).await;
    row.map_err(|e| to_store_error(&e))?.as_ref().map(read_record).transpose().map_err(|e| to_store_error(&e))
}

pub(super) async fn changes_after(
    pool: &PostgresPool,
    after: u64,
    limit: usize,
) -> Result<Vec<TriggerChange>, StoreError> {
    let sql = format!(
        "SELECT {COLUMNS} FROM (
             SELECT *, sum(bytes) OVER (ORDER BY revision) - bytes AS bytes_before FROM triggers
             WHERE revision > $1 ORDER BY revision LIMIT $2) t {PARTS}
         WHERE t.bytes_before < $3::bigint ORDER BY t.revision"
    );
    let rows = sqlx::query(AssertSqlSafe(sql))
        .bind(signed(after))
        .bind(signed(limit as u64))
        .bind(signed(CHANGES_BYTES_MAX as u64))
        .fetch_all(pool)
        .await
        .map_err(|e| to_store_error(&e))?;
    let change = |row: &PgRow| {
        let record = read_record(row)?;
        Ok(if row.try_get("deleted")? {
            TriggerChange::Deleted { trigger_id: record.trigger_id, revision: record.revision }
        } else {
            TriggerChange::Put(Box::new(record))
        })
    };
    rows.iter().map(change).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
}

pub(super) async fn state(
    pool: &PostgresPool,
    keys: Vec<ConditionStateKey>,
) -> Result<Vec<(ConditionStateKey, String)>, StoreError> {
    let rows: Vec<(i64, String)> = sqlx::query_as(
        "SELECT k.ordinal, s.state_data
         FROM UNNEST($1::uuid[], $2::uuid[], $3::uuid[], $4::uuid[], $5::text[])
             WITH ORDINALITY AS k (trigger_id, condition_id, tenant_id, store_id, subject, ordinal),
         LATERAL (SELECT state_data FROM trigger_state WHERE (trigger_id, condition_id, tenant_id, store_id, subject)
                      = (k.trigger_id, k.condition_id, k.tenant_id, k.store_id, k.subject) LIMIT 1) s",
    )
    .bind(keys.iter().map(|k| k.trigger_id).collect::<Vec<_>>())
    .bind(keys.iter().map(|k| k.condition_id).collect::<Vec<_>>())
    .bind(keys.iter().map(|k| k.stream.tenant_id.uuid()).collect::<Vec<_>>())
    .bind(keys.iter().map(|k| k.stream.store_id.uuid()).collect::<Vec<_>>())
    .bind(keys.iter().map(|k| k.subject.clone()).collect::<Vec<_>>())
    .fetch_all(pool)
    .await
    .map_err(|e| to_store_error(&e))?;
    let key = |ordinal: i64| usize::try_from(ordinal - 1).ok().and_then(|index| keys.get(index)).cloned();
    Ok(rows.into_iter().filter_map(|(ordinal, state)| Some((key(ordinal)?, state))).collect())
}

pub(super) async fn state_of(
    pool: &PostgresPool,
    trigger_id: Uuid,
    limit: usize,
) -> Result<Vec<(ConditionStateKey, String, Timestamp)>, StoreError> {
    let rows = sqlx::query(
        "SELECT * FROM (
             SELECT *, coalesce(sum(octet_length(state_data)) OVER (
                 ORDER BY condition_id, tenant_id, store_id, subject COLLATE \"C\"
                 ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING), 0)::bigint AS bytes_before
             FROM (SELECT condition_id, tenant_id, store_id, subject, state_data, last_updated FROM trigger_state
                   WHERE trigger_id = $1
                   ORDER BY condition_id, tenant_id, store_id, subject COLLATE \"C\" LIMIT $2) AS listed) AS counted
         WHERE bytes_before <= $3 ORDER BY condition_id, tenant_id, store_id, subject COLLATE \"C\"",
    )
    .bind(trigger_id)
    .bind(signed(limit as u64))
    .bind(signed(STATE_BYTES_MAX as u64))
    .fetch_all(pool)
    .await
    .map_err(|e| to_store_error(&e))?;
    let entry = |row: &PgRow| {
        let condition_id = row.try_get("condition_id")?;
        let subject = row.try_get("subject")?;
        let key = ConditionStateKey { trigger_id, condition_id, stream: stream(row)?, subject };
        Ok((key, row.try_get("state_data")?, timestamp(row, "last_updated")?))
    };
    rows.iter().map(entry).collect::<sqlx::Result<_>>().map_err(|e| to_store_error(&e))
}
