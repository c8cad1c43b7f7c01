//! The ordering keys of a step's jobs.
//!
//! A job's owner has the template, so an endpoint's setting also applies to the events that triggers send to it. Keys are rendered
//! before the step's transaction begins.

use std::collections::HashMap;
use std::sync::Arc;

use bowline_deliveries::OrderingRule;
use bowline_deliveries::tables::NewJob;
use bowline_deliveries::tables::ordering::OrderingKeys;
use bowline_runtime::compute;
use bowline_store::StoreError;
use uuid::Uuid;

use super::{MatchingContext, event_of};
use crate::tables::{MatchCommit, TriggerChange};

/// Jobs are rendered in batches with about this much event text.
const BATCH_BYTES: usize = 256 << 10;

/// The rules of an owner's ordered actions, by action ID.
pub(super) type OrderedActions = HashMap<Uuid, Arc<OrderingRule>>;

pub(super) fn ordered_actions(change: &TriggerChange) -> OrderedActions {
    let TriggerChange::Put(record) = change else { return OrderedActions::new() };
    let rules = record.actions.iter().filter_map(|action| {
        let rule = OrderingRule::of(action, &record.name)?;
        // Endpoints on one host can belong to different customers.
        Some((action.action_id, Arc::new(if record.is_endpoint() { rule.private_to(action) } else { rule })))
    });
    rules.collect()
}

impl MatchingContext {
    /// The step's jobs whose actions are ordered.
    pub(super) fn ordered_jobs(&self, step: &MatchCommit) -> Vec<(NewJob, Arc<OrderingRule>)> {
        let known = self.rules.read();
        let jobs = step.retractions.iter().map(|retraction| &retraction.job).chain(&step.jobs);
        let ordered = jobs.filter_map(|job| {
            let rule = known.ordered.get(&job.owner.id)?.get(&job.action_id)?;
            Some((job.clone(), Arc::clone(rule)))
        });
        ordered.collect()
    }

    pub(super) async fn ordering_keys(&self, step: &MatchCommit) -> Result<OrderingKeys, StoreError> {
        let (mut keys, mut jobs) = (OrderingKeys::new(), self.ordered_jobs(step));
        while !jobs.is_empty() {
            let (mut batch, mut bytes) = (Vec::new(), 0);
            while bytes < BATCH_BYTES
                && let Some((mut job, rule)) = jobs.pop()
            {
                if let Some(event) = event_of(self.store.as_ref(), &job).await? {
                    job.event = event;
                }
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
}
