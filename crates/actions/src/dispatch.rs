//! Decides whether a worker may send a call, from the current definition and the signed events.
//!
//! A worker may send only after a compare-and-swap on the row revision that it checked. A concurrent
//! cancellation therefore either prevents the send or sees a running call.

use std::time::Duration;

use bowline_causation::call::success_id;
use bowline_causation::calls::{ACTION_INITIATOR, AgentDispatchState, CallError, CallProblem, CallState};
use bowline_causation::gate::{
    EffectPermit, GateExemption, GateVerdict, GatedEffect, GatedExecution, StopReason,
};
use bowline_causation::{CausedBy, EventRef, Initiator, Provenance};
use bowline_deliveries::PreparationError;
use bowline_deliveries::dispatch::{AuthorizedAttempt, CallAttemptOutcome, CallDispatcher, DispatchDecision};
use bowline_deliveries::tables::ClaimedJob;
use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::EventId;

use crate::approval::CallDenial;
use crate::evidence::CallEvidence;
use crate::lifecycle::{CallRecord, InFlightAttempt};
use crate::revocation::revoked_problem;
use crate::service::{NamedActionService, erased_problem, outdated_problem};
use crate::tables::actions::{self, StoredAction, action_id};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SEND_LOG_RETRY: Duration = Duration::from_secs(5);
/// Maximum number of retries when reverting the start of an attempt; enough to outlast a failover.
const REVERT_RETRIES_MAX: u32 = 60;
const REVERT_INTERVAL: Duration = Duration::from_secs(1);

enum DispatchBlocker {
    Wait(Duration, CallProblem),
    Denied(CallDenial),
    Store(StoreError),
}

impl From<StoreError> for DispatchBlocker {
    fn from(error: StoreError) -> Self {
        Self::Store(error)
    }
}

#[async_trait]
impl CallDispatcher for NamedActionService {
    async fn begin(&self, job: &ClaimedJob) -> Result<DispatchDecision, CallError> {
        let mut started = None;
        loop {
            match Box::pin(self.try_begin(job, &mut started)).await {
                Ok(Some(dispatch)) => return Ok(dispatch),
                // A write that seems to have lost a race may have succeeded in a group commit whose response
                // was lost.
                Ok(None) => self.revert_start(job, started.take()).await?,
                Err(error) => {
                    self.revert_start(job, started).await?;
                    return Err(error);
                }
            }
        }
    }

    async fn finish(&self, job: &ClaimedJob, end: &CallAttemptOutcome) -> Result<CallState, CallError> {
        loop {
            let before = self.load_for_update(job.tenant_id, job.job_id).await?;
            // The caller has already been given the outcome, and a late response to a read-only call proves
            // no side effect.
            if before.is_read_only && !before.is_queued() {
                return Ok(before.state);
            }
            if let CallAttemptOutcome::Succeeded(response) = end {
                self.append_success(&before, response.clone()).await?;
            }
            let has_begun =
                matches!(end, CallAttemptOutcome::Postponed(_)) && self.has_native_progress(&before).await?;
            let mut call = before.clone();
            call.finish(job.claim, end, has_begun, self.now());
            if let Some(call) = self.replace(&before, call).await? {
                if matches!(end, CallAttemptOutcome::Succeeded(_)) && call.needs_evidence() {
                    self.send_log.buffer_success(CallEvidence::from_call(&call));
                }
                return Ok(call.state);
            }
        }
    }
}

impl NamedActionService {
    /// Returns `None` if the call has changed meanwhile. `started` is set before the start of an attempt is written.
    async fn try_begin(
        &self,
        job: &ClaimedJob,
        started: &mut Option<InFlightAttempt>,
    ) -> Result<Option<DispatchDecision>, CallError> {
        // Check this before reading the call, so that the call reflects the evidence of every node that has
        // reported.
        let awaits_evidence = self.awaits_evidence().await?;
        let before = self.load_for_update(job.tenant_id, job.job_id).await?;
        if !before.is_queued() {
            return Ok(Some(DispatchDecision::Ended(before.state)));
        }
        let mut call = before.clone();
        if self.has_succeeded(&call).await? {
            call.succeed();
            return self.replace(&before, call).await.map(|_| None);
        }
        let has_begun = self.has_native_progress(&call).await?;
        if !has_begun && call.reapply_lost_outcome() {
            return self.replace(&before, call).await.map(|_| None);
        }
        let mut authorized = Box::pin(self.authorize(&call, has_begun)).await;
        if awaits_evidence && authorized.is_ok() && call.needs_evidence() && call.uncertain_since.is_none() {
            let message = "a node that has not started since the restore may know whether it was sent";
            authorized =
                Err(DispatchBlocker::Wait(POLL_INTERVAL, CallProblem::new("AWAITING_NODES", message)));
        }
        let authorization = match authorized {
            Ok(authorization) => authorization,
            Err(DispatchBlocker::Denied((state, problem))) => {
                call.end(state, problem);
                return self.replace(&before, call).await.map(|_| None);
            }
            Err(DispatchBlocker::Wait(wait, problem)) => {
                call.last_problem = Some(problem.clone());
                self.replace(&before, call).await?;
                return Ok(Some(DispatchDecision::Wait(wait, problem)));
            }
            Err(DispatchBlocker::Store(error)) => return Err(error.into()),
        };
        call.dispatch(job.claim, has_begun, self.now());
        *started = call.in_flight;
        let Some(call) = self.replace(&before, call).await?.filter(CallRecord::is_queued) else {
            return Ok(None);
        };
        if call.needs_evidence()
            && let Err(error) = self.send_log.record_attempt(CallEvidence::from_call(&call)).await
        {
            tracing::error!(component = "actions", call_id = %call.id, %error, "A call cannot be recorded, so it is not sent");
            self.revert_start(job, started.take()).await?;
            let problem =
                CallProblem::new("SEND_LOG_FAILED", "a node cannot write to its data folder; see its log");
            return Ok(Some(DispatchDecision::Wait(SEND_LOG_RETRY, problem)));
        }
        // Stopping an agent does not update the call's row, so check the agent again as the last step.
        let may_send = has_begun || self.require_active_agent(&call).await.is_ok();
        Ok(may_send.then(|| DispatchDecision::Send(Box::new(authorization))))
    }

    /// Reverts the start of an attempt that was not sent. Otherwise the next dispatch would make the call
    /// `unknown`.
    async fn revert_start(
        &self,
        job: &ClaimedJob,
        started: Option<InFlightAttempt>,
    ) -> Result<(), CallError> {
        if started.is_none() {
            return Ok(());
        }
        let mut retries = REVERT_RETRIES_MAX;
        loop {
            let reverted = async {
                if self.load(job.tenant_id, job.job_id).await?.in_flight == started {
                    self.finish(job, &CallAttemptOutcome::Postponed(None)).await?;
                }
                Ok::<_, CallError>(())
            };
            match Box::pin(reverted).await {
                Err(CallError::Interrupted(_)) if retries > 0 => retries -= 1,
                result => return result,
            }
            tokio::time::sleep(REVERT_INTERVAL).await;
        }
    }

    /// Whether an earlier attempt has appended `action.succeeded`.
    pub(crate) async fn has_succeeded(&self, call: &CallRecord) -> Result<bool, StoreError> {
        Ok(call.attempts > 0 && self.journal().get(call.tenant_id, success_id(call.id)).await?.is_some())
    }

    /// Whether a native action has journaled its transaction or its result.
    async fn has_native_progress(&self, call: &CallRecord) -> Result<bool, StoreError> {
        let journal = self.journal();
        let id = EventId::new(call.id);
        Ok(call.is_native()
            && (call.in_flight.is_some() || call.uncertain_since.is_some())
            && (journal.has_signed(call.tenant_id, id).await?
                || journal.has_result(call.tenant_id, id).await?))
    }

    async fn authorize(
        &self,
        call: &CallRecord,
        has_begun: bool,
    ) -> Result<AuthorizedAttempt, DispatchBlocker> {
        let request = self.load_request_event(call).await?;
        let requested = request.payload.as_ref().ok_or_else(|| cancelled(erased_problem()))?;
        let action = actions::get_by_version(&self.engine, call.version_id).await?;
        let action = action
            .filter(|action| action.hash == requested.definition)
            .ok_or_else(|| cancelled(outdated_problem()))?;
        let path = self
            .approved_path(call, &request, Some(&action.definition))
            .await?
            .map_err(DispatchBlocker::Denied)?;
        let permit = if has_begun {
            EffectPermit::exempt(GateExemption::Completion)
        } else {
            if !action.definition.permits(&requested.caller) {
                return Err(cancelled(CallProblem::new(
                    "CALLER_REMOVED",
                    "the action no longer lists its caller",
                )));
            }
            if self.is_revoked(call).await? {
                return Err(cancelled(revoked_problem()));
            }
            let permit = self.acquire_gate_permit(&action, &path).await?;
            self.require_active_agent(call).await?;
            permit
        };
        let content = self.request_content(&action, requested).await.map_err(|error| match error {
            // Version 0.4.0 accepted calls whose arguments do not produce a valid request.
            PreparationError::Invalid(problem) => {
                DispatchBlocker::Denied((CallState::Failed, CallProblem::new("TEMPLATE_FAILED", problem)))
            }
            PreparationError::Unavailable(problem) => {
                DispatchBlocker::Wait(POLL_INTERVAL, CallProblem::new("SECRETS_UNREADABLE", problem))
            }
        })?;
        let via = Initiator {
            kind: ACTION_INITIATOR.to_owned(),
            id: action_id(call.tenant_id, &action.name),
            name: action.name,
        };
        let caused_by = CausedBy { event: path.last().map(EventRef::of), via: Some(via) };
        let origin = path.first().map(|first| first.envelope.stream);
        Ok(AuthorizedAttempt { permit, request: content, provenance: Provenance { caused_by, origin } })
    }

    async fn acquire_gate_permit(
        &self,
        action: &StoredAction,
        path: &[StoredEvent],
    ) -> Result<EffectPermit, DispatchBlocker> {
        let awaits_finality = action.definition.await_finality;
        let execution = GatedExecution { tenant_id: action.tenant_id, path, key: None, awaits_finality };
        match self.automation.admit(GatedEffect::Execution(execution)).await? {
            GateVerdict::Go(permit) => Ok(permit),
            GateVerdict::Wait { code, interval, reason } => {
                Err(DispatchBlocker::Wait(interval, CallProblem::new(code, reason)))
            }
            GateVerdict::Stop(reason @ (StopReason::StoryCancelled | StopReason::Imported)) => {
                Err(cancelled(CallProblem::new("CANCELLED", reason.to_string())))
            }
            // The cause may return in another block, so the call can be retried.
            GateVerdict::Stop(reason @ (StopReason::CauseRetracted(_) | StopReason::EventRetracted)) => {
                Err(DispatchBlocker::Denied((
                    CallState::Failed,
                    CallProblem::new("CAUSE_RETRACTED", reason.to_string()),
                )))
            }
        }
    }

    async fn require_active_agent(&self, call: &CallRecord) -> Result<(), DispatchBlocker> {
        let agent_status = match (call.agent_id, self.automation.hosted_agents()) {
            (None, _) => AgentDispatchState::Active,
            (Some(id), Some(agents)) => agents.dispatch_state(call.tenant_id, id).await,
            (Some(_), None) => AgentDispatchState::Stopped,
        };
        match agent_status {
            AgentDispatchState::Active => Ok(()),
            AgentDispatchState::Stopped => Err(DispatchBlocker::Wait(
                POLL_INTERVAL,
                CallProblem::new("AGENT_STOPPED", "its agent is stopped"),
            )),
            AgentDispatchState::Removed => {
                Err(cancelled(CallProblem::new("CALLER_REMOVED", "its agent was removed")))
            }
        }
    }
}

fn cancelled(problem: CallProblem) -> DispatchBlocker {
    DispatchBlocker::Denied((CallState::Cancelled, problem))
}
