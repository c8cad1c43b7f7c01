//! Watches: events whose triggers fire if nothing of a kind follows them in time.
//!
//! A stream's watches are written by the process that matches the stream, in or just before its steps. Times are those of
//! the stream's own clock, in seconds since 1970. What follows an event on a chain is kept for a while, since the chain may take
//! it back: then the watch is open again.

use bowline_store::sql::{decode, sql};
use bowline_store::{Engine, StoreError, reading};
use bowline_types::{EventId, StreamId, TenantId};
use uuid::Uuid;

use super::postgres::watches as postgres;
use super::sqlite::watches as sqlite;

/// Open watches of one trigger from which on a step opens no more. An event of such a step sets off nothing, and is counted.
pub(crate) const OPEN_MAX: i64 = 100_000;

/// Seconds for which it is known what followed an event: a chain takes nothing back later.
pub(crate) const KEPT_SECS: i64 = 60 * 60;

/// An event that must not be followed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The trigger.
    pub trigger_id: Uuid,
    /// Its condition on what follows.
    pub condition_id: Uuid,
    /// The trigger's owner.
    pub organization_id: TenantId,
    /// What the following event must have in common with this one.
    pub subject: String,
    /// The event's occurrence.
    pub occurrence: Uuid,
    /// The event.
    pub event_id: EventId,
    /// Its number.
    pub sequence_number: u64,
    /// When it happened.
    pub happened_at: i64,
    /// The last second in which another event may follow.
    pub ends_at: i64,
}

/// An event that may follow others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Follow {
    /// The trigger.
    pub trigger_id: Uuid,
    /// The trigger's owner.
    pub organization_id: TenantId,
    /// What it must have in common with the event before it.
    pub subject: String,
    /// Its occurrence.
    pub occurrence: Uuid,
    /// Its number.
    pub sequence_number: u64,
    /// When it happened.
    pub happened_at: i64,
    /// When no watch that it ended can be open again.
    pub kept_until: i64,
}

/// The changes of a stream's watches in one step. What the step's retractions take back goes first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Watching {
    /// Watches that begin.
    pub begun: Vec<Watch>,
    /// Events that end the watches of those before them.
    pub follows: Vec<Follow>,
    /// Watches whose time is over, by trigger and occurrence.
    pub ended: Vec<(Uuid, Uuid)>,
}

impl Watching {
    /// Forgets an event of this step that the chain takes back within it.
    pub(crate) fn take_back(&mut self, occurrence: Uuid) {
        self.begun.retain(|watch| watch.occurrence != occurrence);
        self.follows.retain(|follow| follow.occurrence != occurrence);
    }
}

/// Those of the organizations that have at least `quota` open watches.
pub(crate) async fn tenants_at_quota(
    engine: Engine,
    tenants: Vec<Uuid>,
    quota: i64,
) -> Result<Vec<Uuid>, StoreError> {
    reading!(&engine, tenants_at_quota(&tenants, quota))
}

/// Those of the triggers that have [`OPEN_MAX`] open watches or more.
pub(super) async fn crowded(engine: &Engine, triggers: Vec<Uuid>) -> Result<Vec<Uuid>, StoreError> {
    reading!(engine, crowded(triggers))
}

/// When the first open watch of a stream ends.
pub(super) async fn next(engine: &Engine, stream: StreamId) -> Result<Option<i64>, StoreError> {
    let select =
        "SELECT ends_at FROM event_watches WHERE tenant_id = $1 AND store_id = $2 AND NOT is_followed
         ORDER BY ends_at LIMIT 1";
    Ok(decode(&sql(select).bind_stream(stream).read(engine).await?, |row| row.get("ends_at"))?.pop())
}

/// Open watches that ended before a time, the first ones first, but for those of some organizations.
pub(super) async fn ended(
    engine: &Engine,
    stream: StreamId,
    before: i64,
    but: Vec<TenantId>,
    limit: usize,
) -> Result<Vec<Watch>, StoreError> {
    reading!(engine, ended(stream, before, &but, limit))
}
