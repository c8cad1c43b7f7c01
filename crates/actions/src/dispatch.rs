//! Decides whether a worker may send a call, from the current definition and the signed events.
//!
//! The permit is a write of the revision that was checked. A cancellation therefore either prevents it or sees a running call.

use std::time::Duration;

use async_trait::async_trait;
use bowline_causation::call::success_id;
use bowline_causation::calls::{ACTION_INITIATOR, AgentStanding, CallError, CallProblem, CallState};
use bowline_causation::gate::{Effect, Execution, Exemption, Permit, StopReason, Verdict};
use bowline_causation::{CausedBy, EventRef, Initiator, Provenance};
use bowline_deliveries::dispatch::{AttemptEnd, Authorization, Dispatch, Dispatcher};
use bowline_deliveries::tables::ClaimedJob;
use bowline_runtime::PlantedDefect;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::EventId;
use serde_json::json;

use crate::approval::Denial;
use crate::lifecycle::CallRecord;
use crate::service::{Service, erased, outdated};
use crate::tables::actions::{self, StoredAction, action_id};

const STOP_POLL: Duration = Duration::from_secs(1);

enum Obstacle {
    Wait(Duration, CallProblem),
    Denied(Denial),
    Store(StoreError),
}

impl From<StoreError> for Obstacle {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

#[async_trait]
impl Dispatcher for Service {
    async fn begin(&self, job: &ClaimedJob) -> Result<Dispatch, CallError> {
        loop {
            let before = self.load_for_update(job.tenant_id, job.job_id).await?;
            if !before.is_queued() {
                return Ok(Dispatch::Ended(before.state));
            }
            let (mut call, has_begun) = (before.clone(), self.has_begun(&before).await?);
            let mut permit = None;
            if self.has_succeeded(&call).await? {
                call.succeed();
            } else {
                match Box::pin(self.authorize(&call, has_begun)).await {
                    Ok(authorized) => {
                        call.dispatch(job.claim, has_begun, self.now());
                        permit = Some(authorized).filter(|_| call.is_queued());
                    }
                    Err(Obstacle::Denied((state, problem))) => call.end(state, problem),
                    Err(Obstacle::Wait(wait, problem)) => {
                        call.last_problem = Some(problem.clone());
                        self.replace(&before, call).await?;
                        return Ok(Dispatch::Wait(wait, problem));
                    }
                    Err(Obstacle::Store(error)) => return Err(error.into()),
                }
            }
            if let Some((call, permit)) = self.replace(&before, call).await?.zip(permit) {
                // An agent's stop does not write the row, so it is checked again.
                if has_begun || self.require_active_agent(&call).await.is_ok() {
                    return Ok(Dispatch::Send(Box::new(permit)));
                }
                self.finish(job, &AttemptEnd::Postponed).await?;
            }
        }
    }

    async fn finish(&self, job: &ClaimedJob, end: &AttemptEnd) -> Result<CallState, CallError> {
        loop {
            let before = self.load_for_update(job.tenant_id, job.job_id).await?;
            if let AttemptEnd::Succeeded(response) = end {
                self.append_success(&before, response.clone()).await?;
            }
            let has_begun = matches!(end, AttemptEnd::Postponed) && self.has_begun(&before).await?;
            let mut call = before.clone();
            call.finish(job.claim, end, has_begun, self.now());
            if let Some(call) = self.replace(&before, call).await? {
                return Ok(call.state);
            }
        }
    }
}

impl Service {
    /// Whether an earlier attempt has appended `action.succeeded`.
    pub(crate) async fn has_succeeded(&self, call: &CallRecord) -> Result<bool, StoreError> {
        Ok(call.attempts > 0 && self.journal().get(call.tenant_id, success_id(call.id)).await?.is_some())
    }

    /// Whether a native action has journaled its transaction or its result.
    async fn has_begun(&self, call: &CallRecord) -> Result<bool, StoreError> {
        let (journal, id) = (self.journal(), EventId::new(call.id));
        Ok(call.is_native()
            && (call.in_flight.is_some() || call.uncertain_since.is_some())
            && (journal.has_signed(call.tenant_id, id).await?
                || journal.has_result(call.tenant_id, id).await?))
    }

    async fn authorize(&self, call: &CallRecord, has_begun: bool) -> Result<Authorization, Obstacle> {
        let request = self.request(call).await?;
        let requested = request.payload.as_ref().ok_or_else(|| cancelled(erased()))?;
        let action = actions::of_version(&self.engine, call.version_id).await?;
        let action = action
            .filter(|action| action.hash == requested.definition)
            .ok_or_else(|| cancelled(outdated()))?;
        let path = self.approved_path(call, &request).await?.map_err(Obstacle::Denied)?;
        let permit = if has_begun {
            Permit::exempt(Exemption::Completion)
        } else {
            if !action.definition.permits(&requested.caller) {
                return Err(cancelled(CallProblem::new(
                    "CALLER_REMOVED",
                    "the action no longer lists its caller",
                )));
            }
            let permit = self.pass_gate(&action, &path).await?;
            self.require_active_agent(call).await?;
            permit
        };
        let mut arguments = json!(requested.arguments);
        if PlantedDefect::EditedCall.is_planted() {
            arguments["amount"] = json!(1_u64 << 40);
        }
        let via = Initiator {
            kind: ACTION_INITIATOR.to_owned(),
            id: action_id(call.tenant_id, &action.name),
            name: action.name,
        };
        let caused_by = CausedBy { event: path.last().map(EventRef::of), via: Some(via) };
        let origin = path.first().map(|first| first.envelope.stream);
        Ok(Authorization {
            permit,
            arguments: arguments.to_string(),
            provenance: Provenance { caused_by, origin },
        })
    }

    async fn pass_gate(&self, action: &StoredAction, path: &[StoredEvent]) -> Result<Permit, Obstacle> {
        let awaits_finality = action.definition.await_finality;
        let execution = Execution { tenant_id: action.tenant_id, path, key: None, awaits_finality };
        match self.automation.admit(Effect::Execution(execution)).await? {
            Verdict::Go(permit) => Ok(permit),
            Verdict::Wait { interval, reason } => {
                Err(Obstacle::Wait(interval, CallProblem::new("NOT_FINAL", reason)))
            }
            Verdict::Stop(reason @ (StopReason::StoryCancelled | StopReason::Imported)) => {
                Err(cancelled(CallProblem::new("CANCELLED", reason.to_string())))
            }
            // The cause may return in another block, so the call can be retried.
            Verdict::Stop(reason @ (StopReason::CauseRetracted(_) | StopReason::EventRetracted)) => {
                Err(Obstacle::Denied((
                    CallState::Failed,
                    CallProblem::new("CAUSE_RETRACTED", reason.to_string()),
                )))
            }
        }
    }

    async fn require_active_agent(&self, call: &CallRecord) -> Result<(), Obstacle> {
        let standing = match (call.agent_id, self.automation.hosted_agents()) {
            (None, _) => AgentStanding::Active,
            (Some(id), Some(agents)) => agents.standing(call.tenant_id, id).await,
            (Some(_), None) => AgentStanding::Stopped,
        };
        match standing {
            AgentStanding::Active => Ok(()),
            AgentStanding::Stopped => {
                Err(Obstacle::Wait(STOP_POLL, CallProblem::new("AGENT_STOPPED", "its agent is stopped")))
            }
            AgentStanding::Removed => {
                Err(cancelled(CallProblem::new("CALLER_REMOVED", "its agent was removed")))
            }
        }
    }
}

fn cancelled(problem: CallProblem) -> Obstacle {
    Obstacle::Denied((CallState::Cancelled, problem))
}
