//! The response bodies of the routes for erasures, legal holds and compaction.
//!
//! None of them contains payload data. [`AffectedEvent`] is also part of a stored request.

use bowline_types::{EventId, StoreId, Timestamp};
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

/// An erasure request and its progress.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ErasureStatus {
    /// The request's ID; null for a dry run.
    pub id: Option<Uuid>,
    /// The next step: `payloads`, `archives` or `compaction`; then `complete`.
    pub stage: String,
    /// Why that step has not succeeded yet. The node keeps retrying it.
    pub problem: Option<String>,
    /// The stated reason.
    pub reason: String,
    /// The credential that made the request.
    pub requested_by: String,
    /// When it was accepted.
    #[schema(value_type = String, format = "date-time")]
    pub requested_at: Timestamp,
    /// The requested entity's type.
    pub entity_type: Option<String>,
    /// The requested entity's ID.
    pub entity_id: Option<String>,
    /// The selected events and those derived from them.
    pub events: Vec<AffectedEvent>,
    /// The number of the entity's rejected events whose dead letters are deleted.
    pub rejected_events: u64,
    /// If the entity has further events, the `from` value of the next request.
    pub next_from: Option<u64>,
    /// Where the database server still has the data of a complete erasure, although no query returns it.
    #[serde(default)]
    #[schema(required = true)]
    pub remaining_copies: Vec<String>,
}

/// An event that an erasure concerns.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
pub struct AffectedEvent {
    /// Its store.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: StoreId,
    /// Its ID.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// Its number.
    pub sequence_number: u64,
    /// Its type.
    pub event_type: String,
    /// Whether its payload is erased.
    pub erases_payload: bool,
    /// The SHA-256 of the approval document that is erased.
    #[schema(value_type = Option<String>)]
    pub erases_document: Option<Hash>,
    /// What is not erased.
    pub remains: Option<String>,
}

/// A page of erasure requests.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ErasurePage {
    /// The requests, oldest first.
    pub data: Vec<ErasureStatus>,
    /// The `cursor` of the next page.
    pub next: Option<u64>,
}

/// The incomplete erasures of all tenants.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct ErasureHealth {
    /// The number of incomplete erasures.
    pub pending: u64,
    /// The age in seconds of the oldest incomplete erasure.
    pub oldest_secs: u64,
    /// The problem that delays the oldest incomplete erasure.
    pub problem: Option<String>,
}

/// A legal hold on an event, on an entity or, if it names neither, on the whole stream.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LegalHold {
    /// Its ID.
    pub id: Uuid,
    /// The held event.
    #[schema(value_type = Option<String>, format = "uuid")]
    pub event_id: Option<EventId>,
    /// The held entity's type.
    pub entity_type: Option<String>,
    /// The held entity's ID.
    pub entity_id: Option<String>,
    /// The stated reason.
    pub reason: String,
    /// The credential that placed it.
    pub placed_by: String,
    /// When it was placed.
    #[schema(value_type = String, format = "date-time")]
    pub placed_at: Timestamp,
}

/// A stream's legal holds.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct LegalHoldList {
    /// The holds, oldest first.
    pub data: Vec<LegalHold>,
}

/// The last compaction that was requested from this process.
#[derive(Debug, Clone, Default, Serialize, Deserialize, ToSchema)]
pub struct CompactionStatus {
    /// Whether it is queued or running.
    pub is_running: bool,
    /// The database's previous size, once it has succeeded.
    pub bytes_before: Option<u64>,
    /// The database's new size, once it has succeeded.
    pub bytes_after: Option<u64>,
    /// Why it failed.
    pub problem: Option<String>,
}
