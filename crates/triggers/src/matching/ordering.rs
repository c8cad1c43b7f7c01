//! The ordering keys of a step's jobs.
//!
//! The key's template comes from the job's owner, so an endpoint's setting also applies to the events that
//! triggers send to it. Keys are rendered before the step's transaction begins.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bowline_deliveries::OrderingRule;
use bowline_deliveries::tables::NewJob;
use bowline_deliveries::tables::ordering::OrderingKeys;
use bowline_runtime::compute;
use bowline_store::{EventLogStore, StoreError};
use uuid::Uuid;

use super::MatchingContext;
use crate::TriggerJobOwners;
use crate::tables::{MatchCommit, TriggerRecord};

/// Jobs are rendered in batches with about this much event text.
const BATCH_BYTES: usize = 256 << 10;

/// The rules of an owner's ordered actions, by action ID.
pub(crate) type OrderedActions = HashMap<Uuid, Arc<OrderingRule>>;

pub(crate) fn ordered_actions(record: &TriggerRecord) -> OrderedActions {
    let rules = record.actions.iter().filter_map(|action| {
        let rule = OrderingRule::from_action(action, &record.name)?;
        // Each endpoint gets its own queues, because endpoints on one host can belong to different customers.
        Some((
            action.action_id,
            Arc::new(if record.is_endpoint() { rule.scoped_to_action(action) } else { rule }),
        ))
    });
    rules.collect()
}

impl MatchingContext {
    /// Returns the step's jobs whose actions require ordered delivery, with their rules.
    pub(super) fn ordered_jobs(&self, step: &MatchCommit) -> Vec<(NewJob, Arc<OrderingRule>)> {
        let known = self.rules.read();
        let jobs = step.retractions.iter().map(|retraction| &retraction.job).chain(&step.jobs);
        let ordered = jobs.filter_map(|job| {
            let rule = known.ordered_actions.get(&job.owner.id)?.get(&job.action_id)?;
            Some((job.clone(), Arc::clone(rule)))
        });
        ordered.collect()
    }

    /// The disabled endpoints that get jobs in the step.
    pub(super) fn paused_owners(&self, step: &MatchCommit) -> BTreeSet<Uuid> {
        let known = self.rules.read();
        let jobs = step.retractions.iter().map(|retraction| &retraction.job).chain(&step.jobs);
        jobs.map(|job| job.owner.id).filter(|id| known.paused_owners.contains(id)).collect()
    }
}

pub(crate) async fn render_keys(
    store: &Arc<dyn EventLogStore>,
    mut jobs: Vec<(NewJob, Arc<OrderingRule>)>,
) -> Result<OrderingKeys, StoreError> {
    let mut keys = OrderingKeys::new();
    while !jobs.is_empty() {
        let owners = TriggerJobOwners::new(store);
        let mut batch = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES
            && let Some((mut job, rule)) = jobs.pop()
        {
            rule.load_event(&owners, &mut job).await?;
            bytes += job.event.len();
            batch.push((job, rule));
        }
        let rendered = compute(move || {
            batch.iter().filter_map(|(job, rule)| Some((job.job_id, rule.key(job)?))).collect::<Vec<_>>()
        });
        keys.extend(rendered.await.map_err(|error| StoreError::Internal(error.to_string()))?);
    }
    Ok(keys)
}
