//! The identity of an EVM log across reorgs, and the guard against paying twice for it.
//!
//! A log's content can change when its transaction is mined again. That is a new event, which starts new approvals and
//! messages. Their payments are listed under the log's position, so that only one version of the log is paid.

use bowline_store::{EventLogStore, ReadQuery, StoreError, StoredEvent};
use bowline_types::{EventId, TenantId, public_tenant};
use serde::Deserialize;
use uuid::Uuid;

use crate::{ActionError, CausationJournal, CausedBy, names};

const PAGE_EVENTS: u16 = 32;
/// The maximum number of earlier payments that are compared with a new one. They are those made for the same
/// log through the same triggers and agents.
const PAYMENTS_MAX: usize = 100;

/// A log of an indexed EVM chain.
#[derive(Debug, Deserialize)]
pub struct EvmLog {
    block_hash: String,
    transaction_hash: String,
    address: String,
    log_index: u64,
    /// Whether the log was indexed after the rest of its block, in which case its position can collide with
    /// another log's.
    #[serde(default)]
    pub found_late: bool,
}

impl EvmLog {
    /// The log that an event holds.
    pub fn from_event(event: &StoredEvent) -> Option<Self> {
        let envelope = &event.envelope;
        let is_candidate = envelope.stream.tenant_id == public_tenant() && envelope.event_type != "Retracted";
        is_candidate.then(|| serde_json::from_str(envelope.payload.text()).ok())?
    }

    /// Identifies the log by its transaction, and its position among that transaction's logs of the same contract and type.
    ///
    /// # Errors
    /// The store failed.
    pub async fn position(&self, store: &dyn EventLogStore, event: &StoredEvent) -> Result<Uuid, StoreError> {
        // A transaction's logs are adjacent in the stream, unless some were found late.
        let stream = event.envelope.stream;
        let event_type = &event.envelope.event_type;
        let mut end = event.receipt.sequence_number;
        let mut count = 0_u64;
        'search: while end > 1 {
            let from = end.saturating_sub(PAGE_EVENTS.into()).max(1);
            let mut query =
                ReadQuery { to: Some(end - 1), ..ReadQuery::from(stream, from, PAGE_EVENTS.into()) };
            let mut logs = Vec::new();
            while query.from < end {
                let page = store.read(query.clone()).await?;
                logs.extend(
                    page.events
                        .iter()
                        .map(|other| (Self::from_event(other), other.envelope.event_type == *event_type)),
                );
                query.from = page.next.unwrap_or(end);
            }
            for (other, has_type) in logs.into_iter().rev() {
                let earlier = other.filter(|other| {
                    (&other.block_hash, &other.transaction_hash) == (&self.block_hash, &self.transaction_hash)
                        && other.log_index <= self.log_index
                });
                let Some(earlier) = earlier else { break 'search };
                count += u64::from(has_type && earlier.address == self.address);
            }
            end = from;
        }
        let name = format!("{}/{}/{event_type}/{count}", self.transaction_hash, self.address);
        Ok(Uuid::new_v5(&stream.store_id.uuid(), name.as_bytes()))
    }
}

impl CausationJournal {
    /// If an EVM log started the story, lists a transaction in the journal under that log. `signing` is the
    /// ID of the signing event that is about to be appended for the transaction.
    ///
    /// # Errors
    /// [`ActionError::Rejected`] if the same triggers and agents have signed a payment for a retracted
    /// version of that log.
    pub async fn claim_log(
        &self,
        tenant_id: TenantId,
        signing: EventId,
        caused_by: &CausedBy,
    ) -> Result<(), ActionError> {
        let path = self.path_of(tenant_id, caused_by).await?;
        // Two cases need no claim. A payment caused directly by the log has an ID that already derives from
        // the log's position. A payment that follows a retraction notice is a compensation, which is allowed
        // for every retraction.
        let [first, second, ..] = path.as_slice() else { return Ok(()) };
        let Some(log) = EvmLog::from_event(first) else { return Ok(()) };
        if crate::retraction::is_notice(second) {
            return Ok(());
        }
        let initiators = path.iter().filter_map(|event| CausedBy::of(&event.envelope)?.via);
        let route: Vec<u8> =
            initiators.chain(caused_by.via.clone()).flat_map(|via| via.id.into_bytes()).collect();
        let position = log.position(self.line().store.as_ref(), first).await?;
        let key = format!("paid/{}", Uuid::new_v5(&position, &route));
        for earlier in self.events_under_key(tenant_id, key.clone(), PAYMENTS_MAX).await? {
            let results = self.result_of(tenant_id, &earlier).await?;
            let has_failed =
                results.iter().any(|result| result.envelope.event_type == names::CONTRACT_FAILED);
            let event_id = earlier.envelope.event_id;
            if !has_failed && self.retraction_in(&self.path_to(tenant_id, earlier).await?).await?.is_some() {
                return Err(ActionError::Rejected(format!(
                    "a payment for this log was signed before a reorg changed it; see `bowline explain {event_id}`"
                )));
            }
        }
        self.list_under(key, tenant_id, signing).await
    }
}
