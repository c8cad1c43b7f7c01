//! Erased payloads, the requests that name them, and the legal holds that block those requests.
//!
//! A payload is removed in the transaction that stores its erasure event as a record. A transaction that copies payloads calls
//! [`fence`] first, so its copies are either committed before that removal or not made.

mod holds;
pub(crate) mod postgres;
mod requests;
pub(crate) mod sqlite;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bowline_types::{EventId, StreamId};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

pub use self::holds::{
    HOLDS_MAX, Hold, Subject, holds, place_hold, reinstate_hold, reinstate_release, release_hold,
};
pub use self::requests::{Request, SaveOutcome, Stage, pending, reinstate, request, requests, save};
use crate::postgres::error::refuse;
use crate::sqlite::pool::Failure;
use crate::{
    ChangeKind, Engine, Snapshot, SnapshotConnection, StoreError, Tx, TxConnection, reading, writing,
};

/// Raised when a hold is placed or released.
pub const HOLD_CHANGES: ChangeKind = ChangeKind::new("legal_holds");
/// Raised when a request is accepted or extended.
pub const REQUEST_CHANGES: ChangeKind = ChangeKind::new("erasure_requests");

/// An event's stream and ID.
pub type EventKey = (StreamId, EventId);

/// An entity within a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entity {
    /// Its type.
    pub entity_type: String,
    /// Its ID.
    pub entity_id: String,
}

/// A payload whose erasure event is on the line.
#[derive(Debug)]
pub struct Removal {
    /// The erased event's number.
    pub sequence_number: u64,
    /// The erased event's ID.
    pub event_id: EventId,
    /// The erasure event's envelope as JSON.
    pub record: String,
}

/// The erasure events' envelopes as JSON, by the number of the erased event.
pub async fn records(
    engine: &Engine,
    stream: StreamId,
    range: RangeInclusive<u64>,
) -> Result<BTreeMap<u64, String>, StoreError> {
    reading!(engine, records(stream, range, i64::MAX))
}

/// Whether a payload in the range has been erased.
pub async fn any(engine: &Engine, stream: StreamId, range: RangeInclusive<u64>) -> Result<bool, StoreError> {
    let first = reading!(engine, records(stream, range, 1))?;
    Ok(!first.is_empty())
}

/// [`records`] in a snapshot, whose schema may predate erasures.
pub async fn records_in(
    snapshot: &mut dyn Snapshot,
    stream: StreamId,
    range: RangeInclusive<u64>,
) -> Result<BTreeMap<u64, String>, StoreError> {
    match snapshot.connection() {
        SnapshotConnection::Sqlite(file) => {
            file.run(move |connection| Ok(sqlite::records_in(connection, stream, range)?)).await
        }
        SnapshotConnection::Postgres(connection) => {
            postgres::records_in(connection, stream, range).await.map_err(|error| refuse(&error))
        }
    }
}

/// The random ID that [`save`] reserved for an event's erasure event. All requests that name the event share it.
pub async fn erasure_event_id(engine: &Engine, stream: StreamId, number: u64) -> Result<EventId, StoreError> {
    reading!(engine, erasure_event_id(stream, number))
}

/// Removes payloads, deletes their dead letters and stores their records, atomically. It is idempotent.
pub async fn remove(engine: &Engine, stream: StreamId, removals: Vec<Removal>) -> Result<(), StoreError> {
    writing!(engine, remove(stream, &removals))
}

/// Returns those of the events that are erased, and delays further removals until the transaction ends.
/// Call it before taking any other lock.
pub async fn fence(tx: &mut Tx<'_>, events: &BTreeSet<EventKey>) -> Result<BTreeSet<EventKey>, Failure> {
    if events.is_empty() {
        return Ok(BTreeSet::new());
    }
    Ok(match tx.connection() {
        TxConnection::Sqlite(connection) => sqlite::fence(connection, events)?,
        TxConnection::Postgres(connection) => {
            postgres::fence(connection, events).await.map_err(|error| refuse(&error))?
        }
    })
}

/// The IDs of an entity's events that were rejected and kept as dead letters.
pub async fn rejected_events(
    engine: &Engine,
    stream: StreamId,
    entity: &Entity,
) -> Result<Vec<EventId>, StoreError> {
    let (mut found, mut from) = (Vec::new(), Some(Uuid::nil()));
    while let Some(first) = from {
        let page = reading!(engine, rejected_events(stream, first))?;
        from = page.last().and_then(|(id, _)| id.as_u128().checked_add(1)).map(Uuid::from_u128);
        for (id, envelope) in page {
            // Parsed here, because PostgreSQL's JSON functions reject some valid payloads.
            let named: Entity = serde_json::from_str(&envelope)
                .map_err(|_| StoreError::damaged(format!("the dead letter of event {id}")))?;
            if named == *entity {
                found.push(EventId::new(id));
            }
        }
    }
    Ok(found)
}

/// Deletes the dead letters of these events.
pub async fn delete_letters(
    engine: &Engine,
    stream: StreamId,
    events: Vec<EventId>,
) -> Result<(), StoreError> {
    writing!(engine, delete_letters(stream, &events))
}
