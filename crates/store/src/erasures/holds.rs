//! Legal holds. A damaged hold is an error, never an absent one.

use bowline_types::{EventId, StreamId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{Entity, HOLD_CHANGES, postgres, sqlite};
use crate::features::{self, Feature};
use crate::{Engine, StoreError, reading, writing};

/// The maximum number of legal holds per tenant.
pub const HOLDS_MAX: i64 = 1_000;

/// A legal hold on an event, on an entity or, if it names neither, on the whole stream.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hold {
    /// Its ID.
    pub id: Uuid,
    /// The stream.
    pub stream: StreamId,
    /// The held entity.
    pub entity: Option<Entity>,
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
pub struct Subject {
    /// The stream.
    pub stream: StreamId,
    /// The entity.
    pub entity: Entity,
    /// An event's ID and number; `None` stands for the entity's rejected events.
    pub event: Option<(EventId, u64)>,
}

impl Hold {
    /// Whether it forbids the erasure of any of the subjects.
    pub fn covers(&self, subjects: &[Subject]) -> bool {
        subjects.iter().any(|subject| {
            self.stream == subject.stream
                && self.entity.as_ref().is_none_or(|entity| *entity == subject.entity)
                && self.event_id.is_none_or(|held| subject.event.is_some_and(|(id, _)| id == held))
        })
    }
}

/// A tenant's holds, oldest first.
pub async fn holds(engine: &Engine, tenant_id: TenantId) -> Result<Vec<Hold>, StoreError> {
    let rows = reading!(engine, holds(tenant_id))?;
    decode(&rows)
}

/// Places a hold; `false` if the tenant has [`HOLDS_MAX`]. Once it returns, no request that the hold covers is accepted.
pub async fn place_hold(engine: &Engine, hold: &Hold) -> Result<bool, StoreError> {
    let json = serde_json::to_string(hold).map_err(|error| StoreError::Internal(error.to_string()))?;
    let (stream, id) = (hold.stream, hold.id);
    features::require(engine, Feature::ERASURE).await?;
    writing!(engine, place_hold(stream, id, &json), HOLD_CHANGES)
}

/// Releases a hold; `false` if the stream has none with that ID.
pub async fn release_hold(engine: &Engine, stream: StreamId, id: Uuid) -> Result<bool, StoreError> {
    writing!(engine, release_hold(stream, id), HOLD_CHANGES)
}

/// Places a hold that a restore has lost, unless it exists or was released. The tenant's limit does not apply.
pub async fn reinstate_hold(engine: &Engine, hold: &Hold) -> Result<(), StoreError> {
    let (stream, id, json) = (hold.stream, hold.id, serde_json::json!(hold).to_string());
    features::record(engine, Feature::ERASURE).await?;
    writing!(engine, reinstate_hold(stream, id, &json), HOLD_CHANGES)
}

/// Repeats a release that a restore has lost, even if it has lost the hold too.
pub async fn reinstate_release(engine: &Engine, stream: StreamId, id: Uuid) -> Result<(), StoreError> {
    release_hold(engine, stream, id).await?;
    writing!(engine, record_release(stream, id), HOLD_CHANGES)
}

pub(super) fn decode(rows: &[String]) -> Result<Vec<Hold>, StoreError> {
    let decoded: Result<Vec<Hold>, _> = rows.iter().map(|json| serde_json::from_str(json)).collect();
    let mut holds = decoded.map_err(|error| StoreError::damaged(format!("a legal hold: {error}")))?;
    holds.sort_by_key(|hold| (hold.placed_at, hold.id));
    Ok(holds)
}
