//! Consumers and batches as clients see them.
//!
//! The names of the members are the contract of the API; the records of the tables may change without them.

use bowline_types::{StoreId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use utoipa::ToSchema;
use uuid::Uuid;

use bowline_http::{ApiError, schemas};

use crate::Start;
use crate::figures::secs_since;
use crate::tables::ConsumerRecord;

/// A consumer: a named cursor in a stream.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Consumer {
    /// Its name.
    name: String,
    /// The stream's tenant.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: TenantId,
    /// The stream's store.
    #[schema(value_type = String, format = "uuid")]
    store_id: StoreId,
    /// The type of its events, if it is for one type; `event_types` has several.
    event_type: Option<String>,
    /// The types of its events; empty for every type.
    event_types: Vec<String>,
    /// It gets only events about this type of entity.
    entity_type: Option<String>,
    /// It gets only events about this entity.
    entity_id: Option<String>,
    /// The number up to which every event is acknowledged, or was passed over by the filters.
    acknowledged: u64,
    /// The number of the stream's last event.
    head_sequence: u64,
    /// Events behind the cursor, whether the filters pass them or not.
    lag_events: u64,
    /// Seconds since the first of them got its number; 0 if there is none.
    lag_secs: u64,
    /// How often the next event was delivered without an acknowledgement.
    deliveries: u32,
    /// The batch that a reader has.
    batch: Option<BatchUnderWay>,
    /// The time at which the consumer was made.
    #[schema(value_type = String, format = "date-time")]
    created_at: Timestamp,
    /// The time at which its cursor moved last.
    #[schema(value_type = String, format = "date-time")]
    moved_at: Timestamp,
}

/// A batch that is not acknowledged yet.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct BatchUnderWay {
    /// The number of its last event.
    last_sequence: u64,
    /// The time from which on another reader may take it over.
    #[schema(value_type = String, format = "date-time")]
    lease_until: Timestamp,
}

/// A batch of events for one reader.
#[derive(Debug, Default, Serialize, ToSchema)]
pub(super) struct ConsumerBatch {
    /// The token for acknowledgements; null if there are no events.
    pub(super) token: Option<Uuid>,
    /// The events, ascending by number; empty if none came in time, or another reader has the consumer's batch.
    #[schema(value_type = Vec<schemas::SequencedEvent>)]
    pub(super) events: Vec<Box<RawValue>>,
    /// The number of the last of them: who acknowledges it acknowledges all.
    pub(super) last_sequence: Option<u64>,
    /// The time from which on another reader may take the batch over.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub(super) lease_until: Option<Timestamp>,
    /// How often the first event was delivered without an acknowledgement, this time included: 2 or more tell of a reader
    /// that ended.
    pub(super) deliveries: u32,
    /// The number of the stream's last event.
    pub(super) head_sequence: u64,
}

/// Where a consumer begins.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(untagged)]
pub(super) enum StartRequest {
    /// A place by its name.
    Place(StartPlace),
    /// The number of the first event, at most one more than the stream's last.
    Number(u64),
}

/// A place in a stream.
#[derive(Debug, Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum StartPlace {
    /// Before the first event.
    Beginning,
    /// Behind the last event.
    Now,
}

impl StartRequest {
    pub(super) fn start(self) -> Result<Start, ApiError> {
        match self {
            Self::Place(StartPlace::Beginning) => Ok(Start::Beginning),
            Self::Place(StartPlace::Now) => Ok(Start::Now),
            Self::Number(0) => Err(ApiError::field("start", "events are numbered from 1 on")),
            Self::Number(number) => Ok(Start::Number(number)),
        }
    }
}

impl Consumer {
    /// A consumer as it is at that time.
    pub(super) fn of(record: ConsumerRecord, now: Timestamp) -> Self {
        let (lag_events, lag_secs) = (record.lag(), secs_since(record.waiting_since, now));
        let (entity_type, entity_id) = match record.selection.entity {
            Some(entity) => (Some(entity.entity_type), entity.entity_id),
            None => (None, None),
        };
        Self {
            name: record.key.name,
            tenant_id: record.selection.stream.tenant_id,
            store_id: record.selection.stream.store_id,
            event_type: match record.selection.event_types.as_slice() {
                [one] => Some(one.clone()),
                _ => None,
            },
            event_types: record.selection.event_types,
            entity_type,
            entity_id,
            acknowledged: record.acknowledged,
            head_sequence: record.head,
            lag_events,
            lag_secs,
            deliveries: record.deliveries,
            batch: record
                .batch
                .map(|batch| BatchUnderWay { last_sequence: batch.last, lease_until: batch.until }),
            created_at: record.created_at,
            moved_at: record.moved_at,
        }
    }
}
