//! Consumers as they are kept, in words of the line rather than of a database.
//!
//! Rows become these records without any decision on the way.

use bowline_store::{EntityFilter, ReadQuery};
use bowline_types::{StreamId, TenantId, Timestamp};
use uuid::Uuid;

/// A consumer's name, and the tenant that has it.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct ConsumerKey {
    /// The owner, which may read the stream.
    pub tenant_id: TenantId,
    /// The name, unique among the owner's.
    pub name: String,
}

/// The separator of a consumer's types in its row: the unit separator, which no filter may have.
pub const TYPE_SEPARATOR: &str = "\u{1f}";

/// The events that a consumer gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selection {
    /// The stream.
    pub stream: StreamId,
    /// Only events of these types, ascending; of every type if empty.
    pub event_types: Vec<String>,
    /// Only events about this entity type or entity.
    pub entity: Option<EntityFilter>,
}

impl Selection {
    /// Whether each event of the stream passes.
    pub(crate) fn is_everything(&self) -> bool {
        self.event_types.is_empty() && self.entity.is_none()
    }

    /// The reads that find the first selected events between two numbers, `limit` at most: one for each type, since each has an
    /// index of its own.
    pub(crate) fn queries(&self, from: u64, to: u64, limit: usize) -> Vec<ReadQuery> {
        let of_type = |event_type: Option<&String>| ReadQuery {
            to: Some(to),
            event_type: event_type.cloned(),
            entity: self.entity.clone(),
            ..ReadQuery::from(self.stream, from, limit)
        };
        match self.event_types.as_slice() {
            [] => vec![of_type(None)],
            types => types.iter().map(|event_type| of_type(Some(event_type))).collect(),
        }
    }

    /// The types as a row has them, all in one column.
    pub(super) fn types_column(&self) -> Option<String> {
        (!self.event_types.is_empty()).then(|| self.event_types.join(TYPE_SEPARATOR))
    }

    /// The types that [`Self::types_column`] wrote.
    pub(super) fn types_of(column: Option<String>) -> Vec<String> {
        column.map_or_else(Vec::new, |types| types.split(TYPE_SEPARATOR).map(str::to_owned).collect())
    }
}

/// A consumer that is to be made.
#[derive(Debug, Clone)]
pub struct NewConsumer {
    /// Its name.
    pub key: ConsumerKey,
    /// Its events.
    pub selection: Selection,
    /// Its cursor: events up to this number are not delivered.
    pub acknowledged: u64,
    /// The time at which it is made.
    pub now: Timestamp,
}

/// The outcome of making a consumer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Insertion {
    /// It is there now.
    Written,
    /// One of that name was there.
    Exists,
    /// The tenant has as many as it may.
    TooMany,
}

/// A consumer, with what the line says of its stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerRecord {
    /// Its name.
    pub key: ConsumerKey,
    /// Its events.
    pub selection: Selection,
    /// Its cursor: the number up to which everything is acknowledged, or was passed over by its filters.
    pub acknowledged: u64,
    /// The time at which it was made, which tells it from a later one of the same name.
    pub created_at: Timestamp,
    /// The time at which its cursor moved last.
    pub moved_at: Timestamp,
    /// How often the next event was delivered without an acknowledgement.
    pub deliveries: u32,
    /// The batch that a reader has.
    pub batch: Option<BatchRecord>,
    /// The number of the stream's last event.
    pub head: u64,
    /// The time of the first event behind the cursor; none if there is none.
    pub waiting_since: Option<Timestamp>,
}

impl ConsumerRecord {
    /// Events behind the cursor, whether its filters pass them or not.
    pub fn lag(&self) -> u64 {
        self.head.saturating_sub(self.acknowledged)
    }

    /// Whether a reader has a batch that no other one may take yet.
    pub fn is_held(&self) -> bool {
        self.batch.is_some_and(|batch| batch.is_held)
    }
}

/// A batch under way.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BatchRecord {
    /// The token with which its reader acknowledges it.
    pub token: Uuid,
    /// The number of its last event.
    pub last: u64,
    /// The time from which on another reader may take it over.
    pub until: Timestamp,
    /// Whether that time is still to come, by the database's clock where it is a server.
    pub is_held: bool,
}

/// A batch that a reader wants to have.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The consumer.
    pub key: ConsumerKey,
    /// The time at which it was made; a later one of the same name is another one.
    pub created_at: Timestamp,
    /// The cursor behind which the batch was read.
    pub acknowledged: u64,
    /// The number of the batch's last event.
    pub last: u64,
    /// The token with which the reader will acknowledge it.
    pub token: Uuid,
    /// Seconds until another reader may take the batch over.
    pub lease_secs: u64,
    /// The time now.
    pub now: Timestamp,
}

/// A claim that succeeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claimed {
    /// How often the batch's first event was delivered without an acknowledgement, this time included.
    pub deliveries: u32,
    /// The time from which on another reader may take the batch over.
    pub until: Timestamp,
}

/// A move of a cursor.
#[derive(Debug, Clone)]
pub struct CursorMove {
    /// The consumer.
    pub key: ConsumerKey,
    /// The cursor's new place.
    pub to: u64,
    /// The time now.
    pub now: Timestamp,
}

/// Figures of all consumers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Figures {
    /// Consumers.
    pub consumers: u64,
    /// Events behind the cursor that is the farthest from its head.
    pub lag_max: u64,
    /// The time of the oldest event behind a cursor.
    pub waiting_since: Option<Timestamp>,
}

/// A cursor's way over events that the filters don't pass.
#[derive(Debug, Clone)]
pub struct Passage {
    /// The consumer.
    pub key: ConsumerKey,
    /// The time at which it was made.
    pub created_at: Timestamp,
    /// The cursor's place until now.
    pub from: u64,
    /// Its new place: no event up to it passes the filters.
    pub to: u64,
    /// The time now.
    pub now: Timestamp,
}
