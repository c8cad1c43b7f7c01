//! Endpoints whose receivers fail, and those that the node has disabled for it, each with the reason.
//!
//! A row is about an endpoint whose circuit breaker is not closed, or that was disabled by the node; enabling it, or deleting it,
//! deletes the row. Disabling and its reason are one transaction, so that no endpoint is off without one.

use bowline_store::sql::{Failure, dialects, only, sql};
use bowline_store::tables::postgres::refuse;
use bowline_store::{Diagnostics, Engine, Reader, StoreError, Tx, reading, writing};
use bowline_types::{TenantId, Timestamp};
use uuid::Uuid;

use super::TRIGGERS;
use super::postgres::outages as postgres;
use super::sqlite::outages as sqlite;
use super::store::next_revision;

/// Rows that one statement reads or tells of at most.
pub(crate) const ROWS_MAX: i64 = 1_000;

/// Days for which the doctor tells of an endpoint that was disabled.
pub(crate) const RECENT_DAYS: i64 = 7;

/// Why the node disabled an endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutageReason {
    /// Its receiver answered that it is gone for good (HTTP 410).
    Gone,
    /// Every attempt failed for days.
    Failing,
}

impl OutageReason {
    /// The word in the database and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Gone => "gone",
            Self::Failing => "failing",
        }
    }

    pub(crate) fn parse(word: &str) -> Option<Self> {
        [Self::Gone, Self::Failing].into_iter().find(|reason| reason.as_str() == word)
    }
}

/// An endpoint that the node disabled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DisabledEndpoint {
    /// The endpoint.
    pub endpoint_id: Uuid,
    /// Its organization.
    pub tenant_id: TenantId,
    /// Its name.
    pub name: String,
    /// The reason.
    pub reason: OutageReason,
    /// When it was disabled.
    pub disabled_at: Timestamp,
    /// Since when every attempt had failed.
    pub failing_since: Option<Timestamp>,
}

/// An endpoint that is to be disabled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Disabling {
    pub(crate) endpoint_id: Uuid,
    pub(crate) reason: OutageReason,
    pub(crate) failing_since: Option<Timestamp>,
    pub(crate) now: Timestamp,
}

/// Disables an endpoint; false if it is disabled already, or none.
pub(crate) async fn disable(engine: &Engine, disabling: Disabling) -> Result<bool, StoreError> {
    let revision = engine.transact(move |tx| Box::pin(write_disabled(tx, disabling))).await?;
    if let Some(revision) = revision {
        engine.changes().observe(TRIGGERS, revision);
    }
    Ok(revision.is_some())
}

/// The epoch of triggers afterwards; none if there is no such endpoint that is enabled.
async fn write_disabled(tx: &mut Tx<'_>, disabling: Disabling) -> Result<Option<u64>, Failure> {
    let Disabling { endpoint_id, reason, failing_since, now } = disabling;
    // Checked before the epoch is raised, which would tell every process of a change that is none.
    let select = "SELECT EXISTS (SELECT 1 FROM triggers
         WHERE trigger_id = $1 AND is_endpoint AND enabled AND deleted_at IS NULL) AS is_enabled";
    if !only(sql(select).bind(endpoint_id).query(tx).await?)?.get::<bool>("is_enabled")? {
        return Ok(None);
    }
    let revision = next_revision(tx).await?;
    let update = "UPDATE triggers SET enabled = false, updated_at = $2, revision = $3
         WHERE trigger_id = $1 AND enabled AND deleted_at IS NULL";
    if sql(update).bind(endpoint_id).bind(now).bind(revision).execute(tx).await? == 0 {
        // Another process has disabled or deleted it meanwhile.
        return Ok(None);
    }
    let row = "endpoint_outages (trigger_id, failing_since, reason, disabled_at, is_told) VALUES ($1, $2, $3, $4, false)";
    let upsert = dialects(
        format!("INSERT OR REPLACE INTO {row}"),
        format!(
            "INSERT INTO {row} ON CONFLICT (trigger_id) DO UPDATE SET failing_since = excluded.failing_since,
                 reason = excluded.reason, disabled_at = excluded.disabled_at, is_told = false"
        ),
    );
    upsert.bind(endpoint_id).bind(failing_since).bind(reason.as_str()).bind(now).execute(tx).await?;
    Ok(Some(revision))
}

/// Notes which endpoints' circuit breakers are not closed: of those that were not noted before, `now` is the beginning. Returns the
/// enabled ones among them, each with its beginning.
pub(crate) async fn note_failing(
    engine: &Engine,
    failing: Vec<Uuid>,
    now: Timestamp,
) -> Result<Vec<(Uuid, Timestamp)>, StoreError> {
    writing!(engine, note_failing(&failing, now))
}

/// Begins to count an endpoint's failures anew: a delivery has succeeded since.
pub(crate) async fn begin_anew(engine: &Engine, endpoint_id: Uuid, now: Timestamp) -> Result<(), StoreError> {
    let update =
        sql("UPDATE endpoint_outages SET failing_since = $2 WHERE trigger_id = $1 AND reason IS NULL");
    update.bind(endpoint_id).bind(now).change(engine).await.map(drop)
}

/// Those of these endpoints that the node disabled.
pub(crate) async fn disabled(
    engine: &Engine,
    endpoints: Vec<Uuid>,
) -> Result<Vec<DisabledEndpoint>, StoreError> {
    reading!(engine, disabled(&endpoints))
}

/// Disabled endpoints of which no event has told yet, the first ones first.
pub(crate) async fn untold(engine: &Engine) -> Result<Vec<DisabledEndpoint>, StoreError> {
    reading!(engine, untold())
}

/// An event has told of an endpoint that was disabled at that time.
pub(crate) async fn told(
    engine: &Engine,
    endpoint_id: Uuid,
    disabled_at: Timestamp,
) -> Result<(), StoreError> {
    let update = sql("UPDATE endpoint_outages SET is_told = true WHERE trigger_id = $1 AND disabled_at = $2");
    update.bind(endpoint_id).bind(disabled_at).change(engine).await.map(drop)
}

/// The endpoints that the node disabled in the last days and that are still disabled, the last ones first.
pub(crate) async fn recent(inspector: &dyn Diagnostics) -> Result<Vec<DisabledEndpoint>, StoreError> {
    match inspector.reader().await? {
        Reader::Sqlite(file) => file.run(|connection| Ok(sqlite::recent(connection)?)).await,
        Reader::Postgres(mut connection) => {
            postgres::recent(&mut connection).await.map_err(|error| refuse(&error))
        }
    }
}
