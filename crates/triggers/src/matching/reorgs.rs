//! What a reorg means for native actions: a payment keeps its ID, and stories record the retraction.
//!
//! A log's occurrence covers its content, which can change when its transaction is mined again. So a `call_contract` job is
//! named after the transaction, and the log's position among that transaction's logs of the same contract and type.

use std::collections::BTreeSet;

use bowline_causation::{ActionError, ActionKind};
use bowline_deliveries::tables::{JobFilter, NewJob, control};
use bowline_store::features::{self, Feature};
use bowline_store::{ReadQuery, StoreError, StoredEvent};
use bowline_types::{EventId, public_tenant};
use serde::Deserialize;
use uuid::Uuid;

use super::{MatchingContext, job_id};
use crate::rules::{Facts, RETRACTED};

const PAGE_JOBS: usize = 1_000;
const PAGE_EVENTS: u16 = 32;

#[derive(Deserialize)]
struct Log {
    block_hash: String,
    transaction_hash: String,
    address: String,
    log_index: u64,
    #[serde(default)]
    found_late: bool,
}

impl Log {
    fn of(event: &StoredEvent) -> Option<Self> {
        let envelope = &event.envelope;
        let is_candidate = envelope.stream.tenant_id == public_tenant() && envelope.event_type != RETRACTED;
        is_candidate.then(|| serde_json::from_str(envelope.payload.text()).ok())?
    }
}

fn is_payment(job: &NewJob) -> bool {
    job.action_type == ActionKind::CallContract.as_str()
}

impl MatchingContext {
    /// Names the payments among an EVM log's jobs after its position.
    pub(super) async fn identify_payments(
        &self,
        event: &StoredEvent,
        jobs: &mut [NewJob],
    ) -> Result<(), StoreError> {
        if !jobs.iter().any(is_payment) {
            return Ok(());
        }
        let Some(log) = Log::of(event) else { return Ok(()) };
        match features::require(&self.store.engine(), Feature::LOG_PAYMENTS).await {
            Err(StoreError::UpgradeIncomplete(_)) => return Ok(()),
            result => result?,
        }
        let position = self.position(event, &log).await?;
        for job in jobs {
            // Version 0.3.0 named payments after the occurrence. Those keep their IDs.
            if !is_payment(job) || self.job(job.job_id).await?.is_some() || self.has_signed(job).await? {
                continue;
            }
            let id = job_id(job.owner.id, job.action_id, position);
            let earlier = self.job(id).await?;
            // A late log may be apart from the rest of its transaction, so its position can be another log's.
            if log.found_late
                && earlier.as_ref().is_none_or(|earlier| !earlier.event.contains(&job.occurrence.to_string()))
            {
                continue;
            }
            (job.job_id, job.occurrence) = (id, position);
            if earlier.is_some() {
                control::replace_event(&self.store.engine(), job.clone()).await?;
            }
        }
        Ok(())
    }

    /// Records a retraction for each organization that began a native action for the event. Returns the occurrence of the
    /// event's payments.
    pub(super) async fn record_retraction(
        &self,
        retraction: &StoredEvent,
        facts: &Facts,
    ) -> Result<Option<Uuid>, StoreError> {
        let named = facts.fields.get("retracts").and_then(|id| id.as_str()?.parse::<EventId>().ok());
        let (Some(journal), Some(event_id)) = (&self.journal, named) else { return Ok(None) };
        let Some(event) = self.store.event(retraction.envelope.stream, event_id).await? else {
            return Ok(None);
        };
        let mut filter = JobFilter {
            event_id: Some(event_id),
            limit: PAGE_JOBS,
            without_events: true,
            ..JobFilter::default()
        };
        let mut tenants = BTreeSet::new();
        loop {
            let page = self.jobs.jobs(filter.clone()).await?;
            for job in &page {
                // Waiting for a transaction's block does not count as an attempt.
                if ActionKind::parse(&job.action_type).is_some()
                    && (job.attempts > 0 || self.has_signed(job).await?)
                {
                    tenants.insert(job.tenant_id);
                }
            }
            let Some(last) = page.get(PAGE_JOBS - 1) else { break };
            filter.before = Some((last.created_at, last.job_id));
        }
        for tenant_id in tenants {
            match journal.record_retraction(tenant_id, &event, retraction).await {
                Ok(()) => {}
                // One organization's journal must not stop the chain's matching for all.
                Err(ActionError::Rejected(error)) => {
                    tracing::error!(component = "triggers", %tenant_id, %event_id, error, "A retraction cannot be recorded");
                }
                Err(error) => return Err(StoreError::Unavailable(error.to_string())),
            }
        }
        let Some(log) = Log::of(&event).filter(|log| !log.found_late) else { return Ok(None) };
        self.position(&event, &log).await.map(Some)
    }

    /// A transaction's logs are adjacent in the stream, unless some were found late.
    async fn position(&self, event: &StoredEvent, log: &Log) -> Result<Uuid, StoreError> {
        let (stream, event_type) = (event.envelope.stream, &event.envelope.event_type);
        let (mut end, mut count) = (event.receipt.sequence_number, 0_u64);
        'search: while end > 1 {
            let from = end.saturating_sub(PAGE_EVENTS.into()).max(1);
            let mut query =
                ReadQuery { to: Some(end - 1), ..ReadQuery::from(stream, from, PAGE_EVENTS.into()) };
            let mut logs = Vec::new();
            while query.from < end {
                let page = self.store.read(query.clone()).await?;
                logs.extend(
                    page.events
                        .iter()
                        .map(|other| (Log::of(other), other.envelope.event_type == *event_type)),
                );
                query.from = page.next.unwrap_or(end);
            }
            for (other, has_type) in logs.into_iter().rev() {
                let earlier = other.filter(|other| {
                    (&other.block_hash, &other.transaction_hash) == (&log.block_hash, &log.transaction_hash)
                        && other.log_index <= log.log_index
                });
                let Some(earlier) = earlier else { break 'search };
                count += u64::from(has_type && earlier.address == log.address);
            }
            end = from;
        }
        let name = format!("{}/{}/{event_type}/{count}", log.transaction_hash, log.address);
        Ok(Uuid::new_v5(&stream.store_id.uuid(), name.as_bytes()))
    }

    async fn job(&self, job_id: Uuid) -> Result<Option<NewJob>, StoreError> {
        let filter = JobFilter { job_id: Some(job_id), limit: 1, ..JobFilter::default() };
        Ok(self.jobs.jobs(filter).await?.pop().map(|record| record.job))
    }

    async fn has_signed(&self, job: &NewJob) -> Result<bool, StoreError> {
        match &self.journal {
            Some(journal) => journal.has_signed(job.tenant_id, EventId::new(job.job_id)).await,
            None => Ok(false),
        }
    }
}
