//! A network's events on the line, as every interface looks them up.
//!
//! It reads and never writes, and needs no node of the network.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bowline_store::{Engine, EntityFilter, ReadQuery, StoreError, StoredEvent, StreamHead};
use bowline_types::StreamId;
use bowline_ves::Payload;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::account::account_hash;
use crate::backfilled::{NotRecovered, Notes};
use crate::metrics::original;
use crate::progress::Progress;
use crate::silence::Silence;
use crate::tables::{self, Kind};

/// Events of one list.
pub(crate) const LIST_MAX: usize = 1_000;

pub(crate) const ACCEPTED: &str = "TransactionAccepted";
pub(crate) const PROCESSED: &str = "TransactionProcessed";
pub(crate) const EXPIRED: &str = "TransactionExpired";
pub(crate) const FINALITY_SIGNATURE: &str = "FinalitySignature";

/// One network's events.
#[derive(Debug, Clone)]
pub(crate) struct Network {
    pub(crate) line: bowline_line::Handle,
    pub(crate) stream: StreamId,
    pub(crate) name: Arc<str>,
    pub(crate) silence: Silence,
    pub(crate) progress: Progress,
    pub(crate) notes: Notes,
}

/// The payload of a stored event.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Stored {
    pub(crate) api_version: String,
    /// The node's JSON.
    pub(crate) raw: String,
    pub(crate) block_height: Option<u64>,
    /// Of the note before a block that was asked for later: that block's.
    pub(crate) height: Option<u64>,
    pub(crate) block_hash: Option<String>,
    pub(crate) era_id: Option<u64>,
    pub(crate) state_root_hash: Option<String>,
    pub(crate) timestamp: Option<String>,
    pub(crate) transaction_hash: Option<String>,
    pub(crate) account: Option<String>,
    pub(crate) topics: Vec<String>,
    pub(crate) contracts: Vec<String>,
    pub(crate) error_message: Option<String>,
    /// The hash of `account`, computed once for all readers of the event.
    #[serde(skip)]
    pub(crate) sender: OnceLock<String>,
    /// Whether the payload was removed; then nothing else is there.
    #[serde(skip)]
    pub(crate) is_removed: bool,
    /// The data that may be missing from its block, if that was looked up.
    #[serde(skip)]
    pub(crate) not_recovered: Option<NotRecovered>,
}

type Members = BTreeMap<String, Box<RawValue>>;

/// A stored event's payload. An event of another kind of payload can't be on the stream, and reads as empty.
pub(crate) fn stored(event: &StoredEvent) -> Stored {
    if event.envelope.payload == Payload::Removed {
        return Stored { is_removed: true, ..Stored::default() };
    }
    serde_json::from_str(event.envelope.payload.text()).unwrap_or_default()
}

/// The same of an event that was looked up for an answer.
fn fetched(event: &StoredEvent) -> Stored {
    let stored = stored(event);
    original::fetched(event.envelope.event_type.as_str(), stored.raw.len());
    stored
}

impl Stored {
    /// The value of the event's only member: what the node says of its subject.
    pub(crate) fn value(&self) -> Option<Box<RawValue>> {
        serde_json::from_str::<Members>(&self.raw).ok()?.into_values().next()
    }

    /// A member of what the node says, under the name of its first use.
    pub(crate) fn member(&self, name: &str) -> Option<Box<RawValue>> {
        serde_json::from_str::<Members>(self.value()?.get()).ok()?.remove(name)
    }

    /// The items of such a member that is a list.
    pub(crate) fn items(&self, name: &str) -> Vec<Box<RawValue>> {
        self.member(name).and_then(|list| serde_json::from_str(list.get()).ok()).unwrap_or_default()
    }

    /// Whether the account with that hash sent the transaction.
    pub(crate) fn is_from(&self, hash: &str) -> bool {
        let sender = |account: &String| self.sender.get_or_init(|| account_hash(account)) == hash;
        self.account.as_ref().is_some_and(sender)
    }
}

impl Network {
    /// The store's engine, for the tables of this crate.
    pub(crate) fn engine(&self) -> Engine {
        self.line.store.engine()
    }

    /// Seconds since the stream's last event.
    pub(crate) fn silence_secs(&self, head: &StreamHead) -> i64 {
        let by_clock = (self.line.clock.now().micros() - head.updated_at.micros()) / 1_000_000;
        self.silence.secs(head.head, by_clock, Instant::now())
    }

    /// The event with that sequence number.
    pub(crate) async fn at(&self, place: u64) -> Result<Option<Stored>, StoreError> {
        let page = self.line.reader.read(ReadQuery::from(self.stream, place, 1)).await?;
        Ok(page.events.first().map(fetched))
    }

    /// The events of that type about a subject, ascending.
    pub(crate) async fn about(
        &self,
        (entity_type, entity_id): (&str, &str),
        event_type: &str,
        limit: usize,
    ) -> Result<Vec<Stored>, StoreError> {
        let entity =
            EntityFilter { entity_type: entity_type.to_owned(), entity_id: Some(entity_id.to_owned()) };
        let query = ReadQuery {
            entity: Some(entity),
            event_type: Some(event_type.to_owned()),
            ..ReadQuery::from(self.stream, 1, limit)
        };
        Ok(self.line.reader.read(query).await?.events.iter().map(fetched).collect())
    }

    /// The events with that number, ascending.
    pub(crate) async fn numbered(&self, kind: Kind, number: Option<u64>) -> Result<Vec<Stored>, StoreError> {
        let places = tables::find(&self.engine(), self.stream.store_id, kind, number).await?;
        let mut found = Vec::new();
        for place in places.into_iter().take(LIST_MAX) {
            found.extend(self.at(place).await?);
        }
        Ok(found)
    }

    /// Whether the transaction of an event was executed, whatever the event says of it.
    pub(crate) async fn was_executed(&self, event: &Stored) -> Result<bool, StoreError> {
        let Some(hash) = &event.transaction_hash else { return Ok(false) };
        for kind in ["deploy", "version1"] {
            if !self.about((kind, hash), PROCESSED, 1).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The newest event of that type about a transaction.
    pub(crate) async fn of_transaction(
        &self,
        of: &(String, String),
        event_type: &str,
    ) -> Result<Option<Stored>, StoreError> {
        Ok(self.about((&of.0, &of.1), event_type, LIST_MAX).await?.pop())
    }
}
