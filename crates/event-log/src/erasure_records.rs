//! Finds the erasure events that are returned together with erased events.
//!
//! Events that still have their payloads need no query. A database restored from an older backup can lack the
//! erasure of an archived event, so the archive is the fallback.

use std::collections::{BTreeMap, BTreeSet};

use bowline_store::{EventLogStore, StoreError, StoredEvent, archive, erasures};
use bowline_types::public_tenant;
use bowline_ves::AgentPublicKey;
use bowline_ves::erasure::{self, Erasure, ErasureError};

/// The erasure events of a page, keyed by the sequence number of the erased event.
#[derive(Debug, Default)]
pub struct ErasureRecords {
    records: BTreeMap<u64, String>,
    /// The events for which the database has no record.
    only_archived: BTreeSet<u64>,
}

impl ErasureRecords {
    /// Loads the erasures of events that all belong to one stream.
    pub async fn load(store: &dyn EventLogStore, events: &[StoredEvent]) -> Result<Self, StoreError> {
        let mut records = BTreeMap::new();
        let mut only_archived = BTreeSet::new();
        for event in events {
            let stream = event.envelope.stream;
            let number = event.receipt.sequence_number;
            if !event.envelope.payload.is_removed() || stream.tenant_id == public_tenant() {
                continue;
            }
            let engine = store.engine();
            let record =
                match erasures::erasure_records(&engine, stream, number..=number).await?.remove(&number) {
                    Some(record) => Some(record),
                    None => {
                        only_archived.insert(number);
                        Box::pin(archive::erasure_record(&engine, stream, number)).await?
                    }
                };
            records.extend(record.map(|record| (number, record)));
        }
        Ok(Self { records, only_archived })
    }

    /// Like [`Self::load`], for exports and bundles, which list only the registered sequencer keys.
    ///
    /// An archive file can contain an erasure signed by a key that a database restore has since removed, and
    /// this function then fails. The erasure is not signed again automatically, because only a key succession
    /// record vouches for the removed key, and the preceding key may have leaked.
    pub async fn load_for_verifiers(
        store: &dyn EventLogStore,
        events: &[StoredEvent],
    ) -> Result<Self, StoreError> {
        let records = Self::load(store, events).await?;
        if records.only_archived.is_empty() {
            return Ok(records);
        }
        let keys = registered_keys(store).await?;
        for event in events {
            let stream = event.envelope.stream;
            let number = event.receipt.sequence_number;
            if records.only_archived.contains(&number)
                && let Some(record) = records.get(event)
                && let Err(ErasureError::Signature) = erasure::verify(record, &event.envelope, number, &keys)
            {
                return Err(StoreError::ArchiveUnavailable(format!(
                    "event {number} of stream {stream} was erased with a key that the database lacks, as after a restore; \
                     erase that event again"
                )));
            }
        }
        Ok(records)
    }

    /// Verifies an event's erasure under the registered sequencer keys; `None` if it has no erasure.
    pub async fn verify(
        store: &dyn EventLogStore,
        event: &StoredEvent,
    ) -> Result<Option<Result<Erasure, ErasureError>>, StoreError> {
        let records = Self::load(store, std::slice::from_ref(event)).await?;
        let Some(record) = records.get(event) else { return Ok(None) };
        let keys = registered_keys(store).await?;
        Ok(Some(erasure::verify(record, &event.envelope, event.receipt.sequence_number, &keys)))
    }

    /// The JSON of an event's erasure.
    pub fn get(&self, event: &StoredEvent) -> Option<&str> {
        self.records.get(&event.receipt.sequence_number).map(String::as_str)
    }

    /// Like [`crate::event_json()`], with an `erasure` field if the event has been erased.
    pub fn event_json(&self, event: &StoredEvent, receipt: bool) -> String {
        let json = crate::event_json(event, receipt);
        if let (Some(record), Some(members)) = (self.get(event), json.strip_suffix('}')) {
            return format!(r#"{members},"erasure":{record}}}"#);
        }
        json
    }
}

async fn registered_keys(store: &dyn EventLogStore) -> Result<Vec<AgentPublicKey>, StoreError> {
    let keys = store.sequencer_keys().await?;
    Ok(keys.iter().filter_map(|key| AgentPublicKey::from_bytes(&key.public_key).ok()).collect())
}
