//! Looks up a network's events in the event log, on behalf of all of the sidecar's interfaces.
//!
//! It is read-only, and needs none of the network's nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use bowline_store::{Engine, EntityFilter, ReadQuery, StoreError, StoredEvent, StreamHead};
use bowline_types::StreamId;
use bowline_ves::Payload;
use serde::Deserialize;
use serde_json::value::RawValue;

use crate::account::account_hash;
use crate::backfilled::{BackfilledHeightsCache, UnrecoveredDataKinds};
use crate::metrics::original;
use crate::progress::NetworkHeightTracker;
use crate::silence::LastEventTimer;
use crate::tables::{self, CasperIndexKind};

/// The maximum number of events in one list.
pub(crate) const LIST_MAX: usize = 1_000;

pub(crate) const ACCEPTED: &str = "TransactionAccepted";
pub(crate) const PROCESSED: &str = "TransactionProcessed";
pub(crate) const EXPIRED: &str = "TransactionExpired";
pub(crate) const FINALITY_SIGNATURE: &str = "FinalitySignature";

/// Reads the stored events of one Casper network.
#[derive(Debug, Clone)]
pub(crate) struct CasperEventReader {
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) stream: StreamId,
    pub(crate) name: Arc<str>,
    pub(crate) silence: LastEventTimer,
    pub(crate) progress: NetworkHeightTracker,
    pub(crate) backfilled_heights: BackfilledHeightsCache,
}

/// The payload of a stored event.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct StoredNodeEvent {
    pub(crate) api_version: String,
    /// The node's JSON.
    pub(crate) raw: String,
    pub(crate) block_height: Option<u64>,
    /// For a `Backfilled` marker, the height of its block.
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
    /// Whether the payload was removed, in which case all other fields are empty.
    #[serde(skip)]
    pub(crate) is_removed: bool,
    /// The data that may be missing from its block, if that was looked up.
    #[serde(skip)]
    pub(crate) not_recovered: Option<UnrecoveredDataKinds>,
}

type NodeEventJsonMembers = BTreeMap<String, Box<RawValue>>;

/// Parses a stored event's payload. The stream cannot contain other kinds of payload, and one would be read
/// as empty.
pub(crate) fn parse_stored_event(event: &StoredEvent) -> StoredNodeEvent {
    if event.envelope.payload == Payload::Removed {
        return StoredNodeEvent { is_removed: true, ..StoredNodeEvent::default() };
    }
    serde_json::from_str(event.envelope.payload.text()).unwrap_or_default()
}

/// Like [`parse_stored_event`], but also records the lookup in the metrics.
fn parse_and_count_lookup(event: &StoredEvent) -> StoredNodeEvent {
    let stored = parse_stored_event(event);
    original::record_event_lookup(event.envelope.event_type.as_str(), stored.raw.len());
    stored
}

impl StoredNodeEvent {
    /// Returns the value of the event's single member, which is the node's data about the subject.
    pub(crate) fn value(&self) -> Option<Box<RawValue>> {
        serde_json::from_str::<NodeEventJsonMembers>(&self.raw).ok()?.into_values().next()
    }

    /// Returns a member of that value by name.
    pub(crate) fn member(&self, name: &str) -> Option<Box<RawValue>> {
        serde_json::from_str::<NodeEventJsonMembers>(self.value()?.get()).ok()?.remove(name)
    }

    /// Returns the items of a member that is an array.
    pub(crate) fn items(&self, name: &str) -> Vec<Box<RawValue>> {
        self.member(name).and_then(|list| serde_json::from_str(list.get()).ok()).unwrap_or_default()
    }

    /// Whether the account with that hash sent the transaction.
    pub(crate) fn is_from(&self, hash: &str) -> bool {
        let sender = |account: &String| self.sender.get_or_init(|| account_hash(account)) == hash;
        self.account.as_ref().is_some_and(sender)
    }
}

impl CasperEventReader {
    /// The store's engine, for the tables of this crate.
    pub(crate) fn engine(&self) -> Engine {
        self.line.store.engine()
    }

    /// Seconds since the stream's last event.
    pub(crate) fn silence_secs(&self, head: &StreamHead) -> i64 {
        let by_clock = (self.line.clock.now().micros() - head.updated_at.micros()) / 1_000_000;
        self.silence.elapsed_secs(head.head, by_clock, Instant::now())
    }

    /// The event with that sequence number.
    pub(crate) async fn event_at(&self, sequence_number: u64) -> Result<Option<StoredNodeEvent>, StoreError> {
        let page = self.line.reader.read(ReadQuery::from(self.stream, sequence_number, 1)).await?;
        Ok(page.events.first().map(parse_and_count_lookup))
    }

    /// Returns the events of one type about a subject, oldest first.
    pub(crate) async fn events_about(
        &self,
        entity_type: &str,
        entity_id: &str,
        event_type: &str,
        limit: usize,
    ) -> Result<Vec<StoredNodeEvent>, StoreError> {
        let entity =
            EntityFilter { entity_type: entity_type.to_owned(), entity_id: Some(entity_id.to_owned()) };
        let query = ReadQuery {
            entity: Some(entity),
            event_type: Some(event_type.to_owned()),
            ..ReadQuery::from(self.stream, 1, limit)
        };
        Ok(self.line.reader.read(query).await?.events.iter().map(parse_and_count_lookup).collect())
    }

    /// Returns the events indexed under that kind and number, oldest first.
    pub(crate) async fn indexed_events(
        &self,
        kind: CasperIndexKind,
        number: Option<u64>,
    ) -> Result<Vec<StoredNodeEvent>, StoreError> {
        let places = tables::find(&self.engine(), self.stream.store_id, kind, number).await?;
        let mut found = Vec::new();
        for sequence_number in places.into_iter().take(LIST_MAX) {
            found.extend(self.event_at(sequence_number).await?);
        }
        Ok(found)
    }

    /// Whether the event's transaction was executed, regardless of what the event itself says.
    pub(crate) async fn was_executed(&self, event: &StoredNodeEvent) -> Result<bool, StoreError> {
        let Some(hash) = &event.transaction_hash else { return Ok(false) };
        for kind in ["deploy", "version1"] {
            if !self.events_about(kind, hash, PROCESSED, 1).await?.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// The newest event of that type about a transaction.
    pub(crate) async fn transaction_event(
        &self,
        of: &(String, String),
        event_type: &str,
    ) -> Result<Option<StoredNodeEvent>, StoreError> {
        Ok(self.events_about(&of.0, &of.1, event_type, LIST_MAX).await?.pop())
    }
}
