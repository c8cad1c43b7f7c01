//! Legal holds. A damaged hold causes an error and is never treated as absent.
//!
//! On PostgreSQL, a per-tenant advisory lock serializes changes to holds with erasure requests.

use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{EntityRef, HOLD_CHANGES};
use crate::sql::{Dialect, SqlRow, Statement, StatementError, decode, sql};
use crate::{Engine, StoreError, Tx};

/// The first half of the advisory lock's key; the second is the tenant's hash.
const HOLDS_LOCK: i32 = i32::from_be_bytes(*b"hold");

const SELECT_HOLDS_SQL: &str = "SELECT hold_id, details FROM legal_holds WHERE tenant_id = $1";
const RECORD_RELEASE: &str = "INSERT INTO released_holds VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";

/// The maximum number of legal holds per tenant.
pub const HOLDS_MAX: i64 = 1_000;

/// A legal hold on an event, on an entity or, if it names neither, on the whole stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LegalHoldRecord {
    /// Its ID.
    pub id: Uuid,
    /// The stream.
    pub stream: StreamId,
    /// The held entity.
    pub entity: Option<EntityRef>,
    /// The held event.
    pub event_id: Option<EventId>,
    /// Why it was placed.
    pub reason: String,
    /// The credential that placed it.
    pub placed_by: String,
    /// When it was placed.
    pub placed_at: Timestamp,
}

/// Data that a request erases.
#[derive(Debug, Clone)]
pub struct ErasureSubject {
    /// The stream.
    pub stream: StreamId,
    /// The entity.
    pub entity: EntityRef,
    /// An event's ID and sequence number; `None` stands for the entity's rejected events.
    pub event: Option<(EventId, u64)>,
}

impl LegalHoldRecord {
    /// Whether this hold forbids the erasure of any of the subjects.
    pub fn covers(&self, subjects: &[ErasureSubject]) -> bool {
        subjects.iter().any(|subject| {
            self.stream == subject.stream
                && self.entity.as_ref().is_none_or(|entity| *entity == subject.entity)
                && self.event_id.is_none_or(|held| subject.event.is_some_and(|(id, _)| id == held))
        })
    }
}

/// A tenant's holds, oldest first.
pub async fn holds(engine: &Engine, tenant_id: TenantId) -> Result<Vec<LegalHoldRecord>, StoreError> {
    decode_oldest_first(&sql(SELECT_HOLDS_SQL).bind(tenant_id).read(engine).await?)
}

/// Places a hold. Returns `false` if the tenant already has [`HOLDS_MAX`] holds. Once this returns, no
/// request that the hold covers is accepted.
pub async fn place_hold(engine: &Engine, hold: &LegalHoldRecord) -> Result<bool, StoreError> {
    let json = serde_json::to_string(hold).map_err(|error| StoreError::Internal(error.to_string()))?;
    let stream = hold.stream;
    let id = hold.id;
    let insert = sql("INSERT INTO legal_holds (tenant_id, store_id, hold_id, details)
         SELECT $1, $2, $3, $4 WHERE (SELECT count(*) FROM legal_holds WHERE tenant_id = $1) < $5");
    run_under_tenant_lock(
        engine,
        stream,
        vec![insert.bind_stream(stream).bind(id).bind(json).bind(HOLDS_MAX)],
    )
    .await
}

/// Releases a hold; `false` if the stream has none with that ID.
pub async fn release_hold(engine: &Engine, stream: StreamId, id: Uuid) -> Result<bool, StoreError> {
    let steps =
        ["DELETE FROM legal_holds WHERE tenant_id = $1 AND store_id = $2 AND hold_id = $3", RECORD_RELEASE];
    run_under_tenant_lock(engine, stream, steps.map(|text| sql(text).bind_stream(stream).bind(id)).into())
        .await
}

/// Places a hold that a restore has lost, unless it exists or was released. The tenant's limit does not apply.
pub async fn reinstate_hold(engine: &Engine, hold: &LegalHoldRecord) -> Result<(), StoreError> {
    let stream = hold.stream;
    let id = hold.id;
    let json = serde_json::json!(hold).to_string();
    let insert = sql("INSERT INTO legal_holds SELECT $1, $2, $3, $4
         WHERE NOT EXISTS (SELECT 1 FROM released_holds WHERE hold_id = $3) ON CONFLICT DO NOTHING");
    run_under_tenant_lock(engine, stream, vec![insert.bind_stream(stream).bind(id).bind(json)])
        .await
        .map(drop)
}

/// Repeats a release that was lost in a restore, even if the hold itself was lost too.
pub async fn reinstate_release(engine: &Engine, stream: StreamId, id: Uuid) -> Result<(), StoreError> {
    release_hold(engine, stream, id).await?;
    sql(RECORD_RELEASE)
        .bind_stream(stream)
        .bind(id)
        .change_and_raise_epoch(engine, HOLD_CHANGES)
        .await
        .map(drop)
}

/// The oldest hold that covers any of the subjects. The tenant's holds stay as they are until the transaction ends.
pub(super) async fn find_covering_hold(
    tx: &mut Tx<'_>,
    tenant_id: TenantId,
    subjects: &[ErasureSubject],
) -> Result<Option<LegalHoldRecord>, StatementError> {
    lock(tx, tenant_id).await?;
    // Without subjects there is nothing to cover, so a damaged hold does not stop a request that was already accepted.
    if subjects.is_empty() {
        return Ok(None);
    }
    let holds = decode_oldest_first(&sql(SELECT_HOLDS_SQL).bind(tenant_id).query(tx).await?)?;
    Ok(holds.into_iter().find(|hold| hold.covers(subjects)))
}

/// Runs the statements in order under the tenant's lock, and stops at the first one that changes no row.
/// Returns whether the first statement changed a row.
async fn run_under_tenant_lock(
    engine: &Engine,
    stream: StreamId,
    steps: Vec<Statement>,
) -> Result<bool, StoreError> {
    let changed = engine.transact(move |tx| {
        Box::pin(async move {
            tx.raise_epoch(HOLD_CHANGES);
            lock(tx, stream.tenant_id).await?;
            for (done, step) in steps.into_iter().enumerate() {
                if step.execute(tx).await? == 0 {
                    return Ok(done > 0);
                }
            }
            Ok(true)
        })
    });
    changed.await
}

async fn lock(tx: &mut Tx<'_>, tenant_id: TenantId) -> Result<(), StatementError> {
    if tx.dialect() == Dialect::Postgres {
        let lock = sql("SELECT pg_advisory_xact_lock($1::integer, hashtext($2::text))");
        lock.bind(HOLDS_LOCK).bind(tenant_id).execute(tx).await?;
    }
    Ok(())
}

fn decode_oldest_first(rows: &[SqlRow]) -> Result<Vec<LegalHoldRecord>, StoreError> {
    let mut holds = decode(rows, |row| {
        let id: Uuid = row.get("hold_id")?;
        serde_json::from_str::<LegalHoldRecord>(&row.get::<String>("details")?)
            .map_err(|_| StoreError::damaged_row("legal_holds", id))
    })?;
    holds.sort_by_key(|hold| (hold.placed_at, hold.id));
    Ok(holds)
}
