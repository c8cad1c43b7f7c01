//! SQLite storage for triggers, condition state and processed-event records.
//!
//! A trigger is read with its conditions and actions in one transaction, so no reader sees a partial change.

pub(crate) mod facts;
pub(crate) mod matches;
pub(crate) mod outages;
pub(crate) mod watches;

use bowline_deliveries::tables::{ActionRecord, BreakerSettings};
use bowline_store::ChangeEpochs;
use bowline_store::tables::sqlite::{
    StatementError, bump, fixed_bytes, optional_unsigned, signed, stream_columns, timestamp, unsigned,
};
use bowline_types::{TenantId, Timestamp};
use rusqlite::types::Value;
use rusqlite::{Connection, OptionalExtension, Row, Transaction, TransactionBehavior, params_from_iter};
use uuid::Uuid;

use crate::tables::authors::{KEEP_AUTHOR, SET_AUTHOR};
use crate::tables::records::{CHANGES_BYTES_MAX, STATE_BYTES_MAX};
use crate::tables::{
    ConditionRecord, ConditionStateKey, PutTriggerOutcome, TRIGGERS, TriggerAuthorKey, TriggerChange,
    TriggerFilter, TriggerQuota, TriggerRecord, TriggerWriteAttribution,
};

const COLUMNS: &str = "trigger_id, tenant_id, name, description, chain_id, registry, enabled, is_stateful, \
     failure_threshold, recovery_secs, half_open_calls_max, created_at, updated_at, revision, deleted_at, \
     author_key, authored_at, is_author_revoked";

/// Builds the `WHERE` clause and parameters for a filter. It has conditions only for the filter fields that
/// are set, so that the planner can use an index.
fn filter_clause(filter: &TriggerFilter) -> (String, Vec<Value>) {
    let mut conditions = vec!["deleted_at IS NULL".to_owned()];
    let mut values = Vec::new();
    for (column, value) in [
        ("tenant_id", filter.tenant_id.map(|tenant_id| Value::Blob(tenant_id.as_bytes().to_vec()))),
        ("enabled", filter.enabled.map(|enabled| Value::Integer(enabled.into()))),
        ("chain_id", filter.chain_id.map(|chain_id| Value::Integer(signed(chain_id)))),
        ("is_endpoint", filter.is_endpoint.map(|is_endpoint| Value::Integer(is_endpoint.into()))),
    ] {
        if let Some(value) = value {
            values.push(value);
            conditions.push(format!("{column} = ?{}", values.len()));
        }
    }
    (conditions.join(" AND "), values)
}

pub(super) fn put(
    connection: &mut Connection,
    changes: &ChangeEpochs,
    trigger: &TriggerRecord,
    expected: Option<u64>,
    quota: TriggerQuota,
    attribution: TriggerWriteAttribution,
) -> Result<PutTriggerOutcome, StatementError> {
    let transaction = connection.transaction_with_behavior(TransactionBehavior::Immediate)?;
    let outcome = put_in_transaction(&transaction, trigger, expected, quota)?;
    if let PutTriggerOutcome::Written(revision) = outcome {
        let id = trigger.trigger_id.as_bytes();
        if let Some(by_admin) = attribution.by_admin() {
            transaction.prepare_cached(SET_AUTHOR)?.execute((id, signed(revision), by_admin))?;
        } else if let Some(previous) = expected {
            transaction.prepare_cached(KEEP_AUTHOR)?.execute((signed(revision), id, signed(previous)))?;
        }
        transaction.commit()?;
        changes.observe(TRIGGERS, revision);
    }
    Ok(outcome)
}

fn put_in_transaction(
    transaction: &Transaction<'_>,
    trigger: &TriggerRecord,
    expected: Option<u64>,
    quota: TriggerQuota,
) -> Result<PutTriggerOutcome, StatementError> {
    let found = transaction
        .prepare_cached("SELECT tenant_id, revision, deleted_at IS NULL FROM triggers WHERE trigger_id = ?1")?
        .query_row([trigger.trigger_id.as_bytes()], |row| {
            Ok((TenantId::from_bytes(fixed_bytes(row, 0)?), unsigned(row, 1)?, row.get::<_, bool>(2)?))
        })
        .optional()?;
    match (expected, found) {
        (Some(expected), Some((tenant_id, revision, true))) if tenant_id == trigger.tenant_id => {
            if revision != expected {
                return Ok(PutTriggerOutcome::Changed(revision));
            }
        }
        (Some(_), _) => return Ok(PutTriggerOutcome::Absent),
        (None, Some((_, revision, _))) => return Ok(PutTriggerOutcome::Changed(revision)),
        (None, None) => {}
    }
    let (others, bytes) = transaction
        .prepare_cached(
            "SELECT count(*), coalesce(sum(bytes), 0) FROM triggers
             WHERE tenant_id = ?1 AND deleted_at IS NULL AND trigger_id <> ?2",
        )?
        .query_row((trigger.tenant_id.as_bytes(), trigger.trigger_id.as_bytes()), |row| {
            Ok((unsigned(row, 0)?, unsigned(row, 1)?))
        })?;
    if let Some(refused) = quota.check_exceeded(expected.is_none(), others, bytes) {
        return Ok(refused);
    }
    let revision = bump(transaction, TRIGGERS)?;
    write(transaction, trigger, revision, quota.bytes)?;
    Ok(PutTriggerOutcome::Written(revision))
}

fn write(
    transaction: &Transaction<'_>,
    trigger: &TriggerRecord,
    revision: u64,
    bytes: u64,
) -> Result<(), StatementError> {
    let id = trigger.trigger_id.as_bytes();
    let sql = format!(
        "INSERT OR REPLACE INTO triggers ({COLUMNS}, bytes, is_endpoint)
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, NULL, ?17, ?18, ?19, ?15, ?16)"
    );
    transaction.prepare_cached(&sql)?.execute(rusqlite::params![
        id,
        trigger.tenant_id.as_bytes(),
        trigger.name,
        trigger.description,
        trigger.chain_id.map(signed),
        trigger.registry,
        trigger.enabled,
        trigger.is_stateful,
        trigger.breaker.failure_threshold,
        trigger.breaker.recovery_secs,
        trigger.breaker.half_open_calls_max,
        trigger.created_at.micros(),
        trigger.updated_at.micros(),
        signed(revision),
        signed(bytes),
        trigger.is_endpoint(),
        trigger.author.as_ref().map(|author| &author.prefix),
        trigger.author.as_ref().map(|author| author.written_at.micros()),
        trigger.is_author_revoked(),
    ])?;
    transaction.prepare_cached("DELETE FROM trigger_conditions WHERE trigger_id = ?1")?.execute([id])?;
    transaction.prepare_cached("DELETE FROM trigger_actions WHERE trigger_id = ?1")?.execute([id])?;
    let mut into_conditions = transaction
        .prepare_cached("INSERT INTO trigger_conditions VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)")?;
    for (ordinal, c) in trigger.conditions.iter().enumerate() {
        into_conditions.execute(rusqlite::params![
            id,
            signed(ordinal as u64),
            c.condition_id.as_bytes(),
            c.condition_type,
            c.field,
            c.operator,
            c.value,
            c.config
        ])?;
    }
    let mut into_actions =
        transaction.prepare_cached("INSERT INTO trigger_actions VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)")?;
    for (ordinal, a) in trigger.actions.iter().enumerate() {
        into_actions.execute(rusqlite::params![
            id,
            signed(ordinal as u64),
            a.action_id.as_bytes(),
            a.action_type,
            a.priority,
            a.config,
            a.sealed
        ])?;
    }
    if trigger.enabled && trigger.is_endpoint() {
        outages::clear_outage(transaction, trigger.trigger_id)?;
    }
    // Delete the state of removed conditions.
    transaction
        .prepare_cached(
            "DELETE FROM trigger_state WHERE trigger_id = ?1
             AND condition_id NOT IN (SELECT condition_id FROM trigger_conditions WHERE trigger_id = ?1)",
        )?
        .execute([id])?;
    Ok(())
}

/// Reads a trigger without its conditions and actions, and whether it is deleted.
fn read_trigger_row(row: &Row<'_>) -> rusqlite::Result<(TriggerRecord, bool)> {
    let record = TriggerRecord {
        trigger_id: Uuid::from_bytes(fixed_bytes(row, 0)?),
        tenant_id: TenantId::from_bytes(fixed_bytes(row, 1)?),
        name: row.get(2)?,
        description: row.get(3)?,
        chain_id: optional_unsigned(row, 4)?,
        registry: row.get(5)?,
        enabled: row.get(6)?,
        is_stateful: row.get(7)?,
        breaker: BreakerSettings {
            failure_threshold: row.get(8)?,
            recovery_secs: row.get(9)?,
            half_open_calls_max: row.get(10)?,
        },
        conditions: Vec::new(),
        actions: Vec::new(),
        created_at: timestamp(row, 11)?,
        updated_at: timestamp(row, 12)?,
        revision: unsigned(row, 13)?,
        author: TriggerAuthorKey::from_columns(row.get(15)?, row.get(16)?, row.get(17)?),
    };
    Ok((record, row.get::<_, Option<i64>>(14)?.is_some()))
}

/// Loads a trigger's conditions and actions.
fn load_parts(connection: &Connection, record: &mut TriggerRecord) -> Result<(), StatementError> {
    let id = record.trigger_id.as_bytes();
    let mut conditions = connection.prepare_cached(
        "SELECT condition_id, condition_type, field, operator, value, config FROM trigger_conditions
         WHERE trigger_id = ?1 ORDER BY ordinal",
    )?;
    let condition = |row: &Row<'_>| {
        Ok(ConditionRecord {
            condition_id: Uuid::from_bytes(fixed_bytes(row, 0)?),
            condition_type: row.get(1)?,
            field: row.get(2)?,
            operator: row.get(3)?,
            value: row.get(4)?,
            config: row.get(5)?,
        })
    };
    record.conditions = conditions.query_map([id], condition)?.collect::<Result<_, _>>()?;
    let mut actions = connection.prepare_cached(
        "SELECT action_id, action_type, priority, config, sealed FROM trigger_actions
         WHERE trigger_id = ?1 ORDER BY ordinal",
    )?;
    let action = |row: &Row<'_>| {
        Ok(ActionRecord {
            action_id: Uuid::from_bytes(fixed_bytes(row, 0)?),
            action_type: row.get(1)?,
            priority: row.get(2)?,
            config: row.get(3)?,
            sealed: row.get(4)?,
        })
    };
    record.actions = actions.query_map([id], action)?.collect::<Result<_, _>>()?;
    Ok(())
}

pub(super) fn one(
    connection: &mut Connection,
    trigger_id: Uuid,
) -> Result<Option<TriggerRecord>, StatementError> {
    let transaction = connection.transaction()?;
    let sql = format!("SELECT {COLUMNS} FROM triggers WHERE trigger_id = ?1 AND deleted_at IS NULL");
    let found =
        transaction.prepare_cached(&sql)?.query_row([trigger_id.as_bytes()], read_trigger_row).optional()?;
    let Some((mut record, _)) = found else { return Ok(None) };
    load_parts(&transaction, &mut record)?;
    Ok(Some(record))
}

pub(super) fn list(
    connection: &mut Connection,
    filter: &TriggerFilter,
    from: Option<Timestamp>,
) -> Result<(Vec<TriggerRecord>, u64), StatementError> {
    let transaction = connection.transaction()?;
    let (mut condition, mut values) = filter_clause(filter);
    if let Some(from) = from {
        values.push(Value::Integer(from.micros()));
        condition.push_str(&format!(" AND created_at >= ?{}", values.len()));
    }
    let count = transaction
        .prepare_cached(&format!("SELECT count(*) FROM triggers WHERE {condition}"))?
        .query_row(params_from_iter(&values), |row| unsigned(row, 0))?;
    values.extend([signed(filter.offset), signed(filter.limit as u64)].map(Value::Integer));
    let sql = format!(
        "SELECT {COLUMNS} FROM triggers WHERE {condition} ORDER BY created_at, trigger_id
         LIMIT ?{} OFFSET ?{}",
        values.len(),
        values.len() - 1
    );
    let mut statement = transaction.prepare_cached(&sql)?;
    let mut records = statement
        .query_map(params_from_iter(values), |row| Ok(read_trigger_row(row)?.0))?
        .collect::<Result<Vec<_>, _>>()?;
    for record in &mut records {
        load_parts(&transaction, record)?;
    }
    Ok((records, count))
}

pub(super) fn changes_after(
    connection: &mut Connection,
    after: u64,
    limit: usize,
) -> Result<Vec<TriggerChange>, StatementError> {
    let transaction = connection.transaction()?;
    let sql = format!("SELECT {COLUMNS} FROM triggers WHERE revision > ?1 ORDER BY revision LIMIT ?2");
    let mut statement = transaction.prepare_cached(&sql)?;
    let rows = statement.query_map((signed(after), signed(limit as u64)), read_trigger_row)?;
    let mut changes = Vec::new();
    let mut bytes = 0;
    for row in rows {
        if bytes >= CHANGES_BYTES_MAX {
            break;
        }
        let (mut record, deleted) = row?;
        changes.push(if deleted {
            TriggerChange::Deleted { trigger_id: record.trigger_id, revision: record.revision }
        } else {
            load_parts(&transaction, &mut record)?;
            bytes += record.text_bytes();
            TriggerChange::Put(Box::new(record))
        });
    }
    Ok(changes)
}

pub(super) fn state(
    connection: &mut Connection,
    keys: Vec<ConditionStateKey>,
) -> Result<Vec<(ConditionStateKey, String)>, StatementError> {
    let transaction = connection.transaction()?;
    let mut statement = transaction.prepare_cached(
        "SELECT state_data FROM trigger_state
         WHERE trigger_id = ?1 AND condition_id = ?2 AND tenant_id = ?3 AND store_id = ?4 AND subject = ?5",
    )?;
    let mut found = Vec::new();
    for key in keys {
        let tenant = key.stream.tenant_id;
        let store = key.stream.store_id;
        let columns = (
            key.trigger_id.as_bytes(),
            key.condition_id.as_bytes(),
            tenant.as_bytes(),
            store.as_bytes(),
            &key.subject,
        );
        if let Some(state) = statement.query_row(columns, |row| row.get(0)).optional()? {
            found.push((key, state));
        }
    }
    Ok(found)
}

pub(super) fn state_of(
    connection: &Connection,
    trigger_id: Uuid,
    limit: usize,
) -> Result<Vec<(ConditionStateKey, String, Timestamp)>, StatementError> {
    let mut statement = connection.prepare_cached(
        "SELECT condition_id, tenant_id, store_id, subject, state_data, last_updated FROM trigger_state
         WHERE trigger_id = ?1 ORDER BY condition_id, tenant_id, store_id, subject LIMIT ?2",
    )?;
    let mut rows = statement.query((trigger_id.as_bytes(), signed(limit as u64)))?;
    let mut found = Vec::new();
    let mut bytes = 0;
    while bytes <= STATE_BYTES_MAX
        && let Some(row) = rows.next()?
    {
        let condition_id = Uuid::from_bytes(fixed_bytes(row, 0)?);
        let stream = stream_columns(row, 1)?;
        let key = ConditionStateKey { trigger_id, condition_id, stream, subject: row.get(3)? };
        let state: String = row.get(4)?;
        bytes += state.len();
        found.push((key, state, timestamp(row, 5)?));
    }
    Ok(found)
}
