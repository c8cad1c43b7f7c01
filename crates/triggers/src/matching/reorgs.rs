//! Reorg handling for native actions. A payment keeps its job ID when its log is mined again, and the
//! retraction is recorded in the journal of each organization that started an action for the log.
//!
//! A log's occurrence covers its content, which can change when its transaction is mined again. The ID of a
//! `call_contract` or `named` job therefore derives from the transaction, and from the log's position among that
//! transaction's logs of the same contract and type.

use std::collections::BTreeSet;

use bowline_causation::{ActionError, ActionKind, EvmLog};
use bowline_deliveries::tables::{JobFilter, NewJob, control};
use bowline_store::{StoreError, StoredEvent};
use bowline_types::EventId;
use uuid::Uuid;

use super::{MatchingContext, job_id};
use crate::rules::EventFacts;

const PAGE_JOBS: usize = 1_000;

fn is_payment(job: &NewJob) -> bool {
    matches!(ActionKind::parse(&job.action_type), Some(ActionKind::CallContract | ActionKind::Named))
}

impl MatchingContext {
    /// Derives the IDs of an EVM log's payment jobs from the log's position instead of its occurrence.
    pub(super) async fn identify_payments(
        &self,
        event: &StoredEvent,
        jobs: &mut [NewJob],
    ) -> Result<(), StoreError> {
        if !jobs.iter().any(is_payment) {
            return Ok(());
        }
        let Some(log) = EvmLog::from_event(event) else { return Ok(()) };
        let position = log.position(self.store.as_ref(), event).await?;
        for job in jobs {
            // A stored payment may have an ID that derives from the occurrence. It keeps that ID, or it would be made twice.
            if !is_payment(job)
                || self.load_job(job.job_id).await?.is_some()
                || self.has_signed_transaction(job).await?
            {
                continue;
            }
            let id = job_id(job.owner.id, job.action_id, position);
            let earlier = self.load_job(id).await?;
            // A log found late may be separated from the rest of its transaction, so its position can collide with
            // another log's.
            if log.found_late
                && earlier.as_ref().is_none_or(|earlier| !earlier.event.contains(&job.occurrence.to_string()))
            {
                continue;
            }
            job.job_id = id;
            job.occurrence = position;
            if earlier.is_some() {
                control::replace_event(&self.store.engine(), job.clone()).await?;
            }
        }
        Ok(())
    }

    /// Records a retraction for each organization that started a native action for the retracted event. Returns the
    /// occurrence that the event's payments use.
    pub(super) async fn record_retraction(
        &self,
        retraction: &StoredEvent,
        facts: &EventFacts,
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
                // Also check for a signed transaction, because waiting for its block does not count as an
                // attempt.
                if ActionKind::parse(&job.action_type).is_some()
                    && (job.attempts > 0 || self.has_signed_transaction(job).await?)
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
                // A rejection by one organization's journal must not stop the chain's matching for all
                // organizations.
                Err(ActionError::Rejected(error)) => {
                    tracing::error!(component = "triggers", %tenant_id, %event_id, error, "A retraction cannot be recorded");
                }
                Err(error) => return Err(StoreError::Unavailable(error.to_string())),
            }
        }
        let Some(log) = EvmLog::from_event(&event).filter(|log| !log.found_late) else { return Ok(None) };
        log.position(self.store.as_ref(), &event).await.map(Some)
    }

    async fn load_job(&self, job_id: Uuid) -> Result<Option<NewJob>, StoreError> {
        let filter = JobFilter { job_id: Some(job_id), limit: 1, ..JobFilter::default() };
        Ok(self.jobs.jobs(filter).await?.pop().map(|record| record.job))
    }

    async fn has_signed_transaction(&self, job: &NewJob) -> Result<bool, StoreError> {
        match &self.journal {
            Some(journal) => journal.has_signed(job.tenant_id, EventId::new(job.job_id)).await,
            None => Ok(false),
        }
    }
}
