//! Maintains the index of a network's stream. It can be rebuilt from the event log.
//!
//! Events are indexed by height, hash, account and topic. Their JSON stays in the event log.

use bowline_projection::{
    Projection, ProjectionEffects, ProjectionError, ProjectionKind as TableKind, effects,
};
use bowline_runtime::async_trait;
use bowline_store::StoredEvent;
use bowline_types::StreamId;
use bowline_ves::Payload;
use serde::Deserialize;

use crate::account::account_hash;
use crate::event::BLOCK_ADDED;
use crate::network::{EXPIRED, PROCESSED};
use crate::tables::{self, CasperIndexKind, CasperIndexRow, TransactionEndStatus, digest};

/// The name of the index's cursor and lease.
pub const FOLLOWER: &str = "casper-index";

/// Indexes one network's stream.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CasperEventIndexer {
    pub(crate) stream: StreamId,
}

/// The payload members by which an event is indexed. A number stored as a string is larger than any possible
/// height or era.
#[derive(Default, Deserialize)]
#[serde(default)]
struct IndexedFields {
    block_height: Option<u64>,
    era_id: Option<u64>,
    block_hash: Option<String>,
    account: Option<String>,
    error_message: Option<String>,
    amount: Option<String>,
    recipients: Vec<String>,
    /// The event that has the same transaction without its messages.
    completes: Option<String>,
    topics: Vec<String>,
    contracts: Vec<String>,
}

#[async_trait]
impl Projection for CasperEventIndexer {
    fn name(&self) -> &'static str {
        FOLLOWER
    }

    fn kind(&self) -> TableKind {
        TableKind::Rebuildable(|| effects(|tx| Box::pin(tables::clear(tx))))
    }

    fn stream(&self) -> Option<StreamId> {
        Some(self.stream)
    }

    async fn reset(&mut self, store: &dyn bowline_store::EventLogStore) -> Result<(), ProjectionError> {
        Ok(tables::reset::clear_indexes_without_cursor(store, FOLLOWER).await?)
    }

    async fn project(
        &mut self,
        stream: StreamId,
        events: &[StoredEvent],
    ) -> Result<ProjectionEffects, ProjectionError> {
        let marks: Vec<CasperIndexRow> = events.iter().flat_map(index_rows).collect();
        Ok(effects(move |tx| Box::pin(async move { tables::add(tx, stream.store_id, &marks).await })))
    }
}

/// Returns an event's index rows, without duplicates.
pub(crate) fn index_rows(event: &StoredEvent) -> Vec<CasperIndexRow> {
    let event_type = event.envelope.event_type.as_str();
    // A rebuild leaves the rows of removed payloads as they are.
    if event.envelope.payload == Payload::Removed
        || !matches!(event_type, BLOCK_ADDED | "Fault" | PROCESSED | EXPIRED)
    {
        return Vec::new();
    }
    let listed: IndexedFields = serde_json::from_str(event.envelope.payload.text()).unwrap_or_default();
    let mut places: Vec<(CasperIndexKind, u64)> = match event_type {
        BLOCK_ADDED => {
            listed.block_height.map(|height| (CasperIndexKind::Block, height)).into_iter().collect()
        }
        PROCESSED => listed.transaction_keys(),
        EXPIRED => vec![(CasperIndexKind::Ending, TransactionEndStatus::Expired as u64)],
        _ => listed.era_id.map(|era| (CasperIndexKind::Fault, era)).into_iter().collect(),
    };
    places.sort_unstable();
    places.dedup();
    let sequence_number = event.receipt.sequence_number;
    places.into_iter().map(|(kind, number)| CasperIndexRow { kind, number, sequence_number }).collect()
}

impl IndexedFields {
    /// Returns the index keys of an executed transaction.
    fn transaction_keys(self) -> Vec<(CasperIndexKind, u64)> {
        let topics = self.topics.iter().map(|topic| (CasperIndexKind::Topic, digest(topic)));
        let contracts = self.contracts.iter().map(|contract| (CasperIndexKind::Contract, digest(contract)));
        let mut places: Vec<(CasperIndexKind, u64)> = topics.chain(contracts).collect();
        // The event that this one completes is already indexed as a transaction and transfer.
        if self.completes.is_some() {
            return places;
        }
        let ending = if self.error_message.is_none() {
            TransactionEndStatus::Succeeded
        } else {
            TransactionEndStatus::Failed
        };
        places.push((CasperIndexKind::Ending, ending as u64));
        places.extend(self.block_hash.map(|hash| (CasperIndexKind::TransactionBlock, digest(&hash))));
        places.extend(self.account.map(|account| (CasperIndexKind::Sender, digest(&account_hash(&account)))));
        places.extend(self.amount.map(|_| (CasperIndexKind::Transfer, 0)));
        places.extend(self.recipients.iter().map(|account| (CasperIndexKind::Recipient, digest(account))));
        places
    }
}
