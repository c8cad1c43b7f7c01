//! Appends the outcome events that announce the end of requests.
//!
//! The projection calls this before it commits its cursor, and the event IDs are deterministic. Each outcome event is
//! therefore written exactly once, even if a process crashes.

use bowline_causation::AutomationRegistry;
use bowline_causation::call::bound_call;
use bowline_event_log::NodeEventOutcome;
use bowline_store::StoreError;
use bowline_types::TenantId;
use bowline_ves::{Draft, Rejection};
use futures_util::future::join_all;
use uuid::Uuid;

use super::{ApprovalService, serialize_payload};
use crate::entity::{NODE_AGENT, approvals_stream};
use crate::metrics;
use crate::outcome_event::{ENTITY_TYPE, OutcomeEvent};

const BATCH_EVENTS_MAX: usize = 100;
const CONCURRENT_CALLS_MAX: usize = 32;

impl ApprovalService {
    /// Appends the outcome events that are not yet in the log. After an error, the caller must retry all of them.
    pub(crate) async fn append_outcome_events(
        &self,
        tenant_id: TenantId,
        mut outcomes: Vec<OutcomeEvent>,
    ) -> Result<(), StoreError> {
        outcomes.sort_by_key(|outcome| outcome.decided_at);
        Box::pin(self.plan_unapproved_recordings(tenant_id, &outcomes))
            .await
            .map_err(|error| outcome_append_error(error.message()))?;
        for batch in outcomes.chunks(BATCH_EVENTS_MAX) {
            self.append_outcome_batch(tenant_id, batch).await?;
        }
        self.continue_calls(tenant_id, &outcomes).await
    }

    /// Reports the outcomes to the calls that wait for them. Calls are independent, and those that continue
    /// together share a commit.
    async fn continue_calls(&self, tenant_id: TenantId, outcomes: &[OutcomeEvent]) -> Result<(), StoreError> {
        let Some(calls) = self.0.automation.get().and_then(AutomationRegistry::calls) else { return Ok(()) };
        let call_ids: Vec<Uuid> =
            outcomes.iter().filter_map(|outcome| bound_call(outcome.approval_id, &outcome.data)).collect();
        for group in call_ids.chunks(CONCURRENT_CALLS_MAX) {
            // Every call of the group runs to its end, so that a failure interrupts no other call's write.
            let results = join_all(group.iter().map(|id| calls.approval_ended(tenant_id, *id))).await;
            for result in results {
                result.map_err(|error| outcome_append_error(&error.to_string()))?;
            }
        }
        Ok(())
    }

    /// Like [`Self::append_outcome_events`], but registers no signing key if every outcome event already exists.
    pub(super) async fn append_missing_outcome_events(
        &self,
        tenant_id: TenantId,
        outcomes: Vec<OutcomeEvent>,
    ) -> Result<(), StoreError> {
        let mut missing = Vec::new();
        for outcome in outcomes {
            if bound_call(outcome.approval_id, &outcome.data).is_some()
                || self.line().store.event(approvals_stream(tenant_id), outcome.event_id()).await?.is_none()
            {
                missing.push(outcome);
            }
        }
        self.append_outcome_events(tenant_id, missing).await
    }

    async fn append_outcome_batch(
        &self,
        tenant_id: TenantId,
        outcomes: &[OutcomeEvent],
    ) -> Result<(), StoreError> {
        let key = self.node_key();
        let agent_key_id =
            self.node_key_id(tenant_id, &key).await.map_err(|error| outcome_append_error(error.message()))?;
        let rejected = |rejection: Rejection| {
            // The node's key may have been revoked, so make the next attempt look up its ID again.
            self.key_ids().remove(&tenant_id);
            outcome_append_error(&rejection.message())
        };
        let draft = |outcome: &OutcomeEvent| Draft {
            stream: approvals_stream(tenant_id),
            event_id: outcome.event_id(),
            source_agent_id: NODE_AGENT,
            agent_key_id,
            entity_type: ENTITY_TYPE.to_owned(),
            entity_id: outcome.approval_id.to_string(),
            event_type: outcome.event_type().to_owned(),
            created_at: self.now().to_string(),
            payload: serialize_payload(outcome).into(),
            command_id: None,
            base_version: None,
        };
        let appended = self.line().node_events.append(&key, outcomes.iter().map(draft).collect()).await?;
        for (outcome, appended) in outcomes.iter().zip(appended) {
            match appended {
                NodeEventOutcome::Appended(_) => metrics::count_event(outcome.event_type()),
                NodeEventOutcome::Exists => {}
                NodeEventOutcome::Rejected(rejection) => return Err(rejected(rejection)),
            }
        }
        Ok(())
    }
}

fn outcome_append_error(problem: &str) -> StoreError {
    StoreError::Unavailable(format!("cannot append the outcome of an approval: {problem}"))
}
