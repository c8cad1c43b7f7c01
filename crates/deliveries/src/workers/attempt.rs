//! One attempt at a claimed job: prepares its action, checks the circuit breakers, runs the attempt and
//! reports its conclusion.
//!
//! This module does not decide which attempts run concurrently. An attempt begins only while the job's claim
//! is held.

mod gone;
mod recovery;

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bowline_causation::ActionKind;
use bowline_causation::gate::EffectPermit;
use bowline_outbound::guard::ProtectedDestinations;
use bowline_outbound::outcome::{AttemptFailure, FailureCode, SendOutcome};
use bowline_outbound::owner::JobOwner;
use bowline_runtime::TraceContext;
use bowline_runtime::traces::{OpenSpan, SpanKind};
use bowline_store::StoreError;
use bowline_types::{EventId, TenantId, Timestamp};
use tokio::sync::mpsc;
use tokio::time::Instant;

use self::recovery::mark_recovery_attempt;
use super::call::CallAttempt;
use super::causal::EventAppendingAttempt;
use super::claimer::JobClaimer;
use super::claims::HeldClaims;
use super::conclusion::{
    ClaimedJobResult, CompletedAttempt, RequeueReason, block_on_breaker, cancel, conclude,
    leave_to_other_workers, requeue,
};
use super::unsupported::ExcludedActions;
use super::{causal, cause};
use crate::actions::{SendableActionResult, job_input};
use crate::breakers::{BreakerCheck, BreakerDecision, DeliveryBreakers};
use crate::dispatch::CALL_OWNER;
use crate::owners::{JobOwnerCache, PreparedJobOwner};
use crate::protection::ActionAuthor;
use crate::service::DeliveryContext;
use crate::tables::{BreakerKey, ClaimedJob, JobRecord, NewJob, traces};

/// The delay before retrying a job that was held up by other deliveries of its organization or to its
/// receiver.
pub(crate) const BUSY_BACKOFF: Duration = Duration::from_secs(1);

/// The delay before rechecking a job whose owner is disabled, or whose process cannot send anything.
const DISABLED_BACKOFF: Duration = Duration::from_secs(60);

/// The cancellation reason for a job whose deadline has passed.
const DEADLINE_PASSED: &str = "DEADLINE_PASSED: it was not delivered within its action's deadline";

/// The grace period beyond its action's own time limit, after which an attempt is aborted.
const TIMEOUT_GRACE: Duration = Duration::from_secs(30);

/// Runs attempts. One runner is shared by all attempts in a process.
pub(crate) struct AttemptRunner {
    pub(crate) context: Arc<DeliveryContext>,
    pub(crate) breakers: Arc<DeliveryBreakers>,
    pub(crate) owners: JobOwnerCache,
    pub(crate) held_claims: Arc<HeldClaims>,
    pub(crate) excluded_actions: Arc<ExcludedActions>,
    /// The channel to the task that writes conclusions.
    pub(crate) conclusions: mpsc::Sender<ClaimedJobResult>,
}

/// A claimed job with its owner and its action.
pub(crate) struct PreparedJob {
    pub(crate) claimed: ClaimedJob,
    owner: JobOwner,
    prepared_owner: Arc<PreparedJobOwner>,
    pub(crate) action: SendableActionResult,
    /// The trace context with which the job's event arrived.
    trace: Option<TraceContext>,
}

impl PreparedJob {
    pub(crate) fn tenant_id(&self) -> TenantId {
        self.claimed.tenant_id
    }

    pub(crate) fn destination(&self) -> &str {
        self.action.as_ref().map_or("", |action| &action.destination)
    }

    /// The job's event, if the action propagates its trace.
    fn traced_event(&self) -> Option<(TenantId, EventId)> {
        let job = &self.claimed;
        self.action
            .as_ref()
            .is_ok_and(|action| action.kind.is_webhook())
            .then_some((job.stream.tenant_id, job.event_id))
    }

    fn endpoint(&self) -> &str {
        self.action.as_ref().map_or("", |action| &action.endpoint)
    }
}

/// Claims jobs and prepares them. If `overtaken` is set, it claims only jobs of tenants other than those, and
/// does not wait for any.
pub(crate) async fn claim(
    mut claimer: JobClaimer,
    runner: Arc<AttemptRunner>,
    limit: usize,
    overtaken: Option<Vec<TenantId>>,
) -> (JobClaimer, Vec<PreparedJob>) {
    let jobs = match overtaken {
        Some(tenants) => claimer.claim_overtaking(limit, tenants).await,
        None => claimer.next_jobs(limit).await,
    };
    let mut prepared = Vec::with_capacity(jobs.len());
    for job in jobs {
        match runner.prepare(job).await {
            Ok(job) => prepared.push(job),
            Err(conclusion) => runner.report(*conclusion).await,
        }
    }
    // A failure to load the traces must not prevent the deliveries.
    let events = prepared.iter().filter_map(PreparedJob::traced_event).collect();
    let traces = traces::traces_of(&runner.context.engine, events).await.unwrap_or_default();
    for job in &mut prepared {
        job.trace = job.traced_event().and_then(|event| traces.get(&event).copied());
    }
    (claimer, prepared)
}

/// The event data needed to deliver a job.
struct JobEvent<'j> {
    /// The job with the event's text.
    record: Cow<'j, JobRecord>,
    /// The event as it was signed, for an action that sends it.
    signed: Option<String>,
    /// The destinations that the event must not be sent to.
    protected: Option<Arc<ProtectedDestinations>>,
}

impl AttemptRunner {
    async fn prepare(&self, job: ClaimedJob) -> Result<PreparedJob, Box<ClaimedJobResult>> {
        let owner = job.owner;
        let action_id = job.action_id;
        let ready = match self.owners.owner(owner).await {
            Ok(Some(ready)) => ready,
            Ok(None) => return Err(Box::new(cancel(&job, format!("the {} was deleted", owner.kind)))),
            Err(error) => {
                let kind = owner.kind;
                tracing::warn!(component = "triggers", %error, "Failed to read a job's {kind}, retrying");
                let now = self.context.clock.now();
                return Err(Box::new(requeue(&job, BUSY_BACKOFF, RequeueReason::Busy, now)));
            }
        };
        if !ready.is_enabled {
            // The job arrived or was in flight when its owner was disabled, so it was not parked with the
            // others.
            let now = self.context.clock.now();
            return Err(Box::new(requeue(&job, DISABLED_BACKOFF, RequeueReason::Disabled, now)));
        }
        let action = ready.action(&job).cloned();
        let for_others = action.as_ref().and_then(|action| match action {
            Ok(action) => causal::check_unavailable(&self.context, &job, action),
            Err(failure) => (failure.code == FailureCode::SecretsUnreadable).then(|| failure.clone()),
        });
        if let Some(failure) = &for_others {
            let is_noted = match failure.code {
                FailureCode::SecretsUnreadable => {
                    self.excluded_actions.exclude_undecryptable(action_id, &failure.message, Instant::now())
                }
                _ => self.excluded_actions.exclude(action_id, Instant::now()),
            };
            let wait = if is_noted { Duration::ZERO } else { BUSY_BACKOFF };
            return Err(Box::new(leave_to_other_workers(&job, wait, failure, self.context.clock.now())));
        }
        match action {
            Some(Ok(action))
                if owner.kind != CALL_OWNER
                    && action.kind.native().map(|native| native.kind)
                        != ActionKind::parse(&job.action_type) =>
            {
                Err(Box::new(cancel(&job, "the action was replaced by one of another type".to_owned())))
            }
            Some(Ok(action)) if !action.is_enabled => {
                Err(Box::new(cancel(&job, "the action is disabled".to_owned())))
            }
            Some(Ok(action))
                if action.deadline_of(&job).is_some_and(|deadline| deadline <= self.context.clock.now()) =>
            {
                Err(Box::new(cancel(&job, DEADLINE_PASSED.to_owned())))
            }
            Some(Ok(action)) if causal::is_paused(&self.context, &action) => {
                let is_noted = self.excluded_actions.exclude_briefly(action_id, Instant::now());
                let wait = if is_noted { Duration::ZERO } else { BUSY_BACKOFF };
                Err(Box::new(requeue(&job, wait, RequeueReason::Busy, self.context.clock.now())))
            }
            Some(action) => {
                Ok(PreparedJob { claimed: job, owner, prepared_owner: ready, action, trace: None })
            }
            None => Err(Box::new(cancel(&job, "the action was deleted".to_owned()))),
        }
    }

    /// Sends a conclusion to the report writer.
    pub(crate) async fn report(&self, conclusion: ClaimedJobResult) {
        // Sending fails only after the writer ended, which stops this process.
        drop(self.conclusions.send(conclusion).await);
    }

    /// Whether this process still holds the job's claim. If not, another process may be delivering the job.
    pub(crate) fn holds_claim(&self, job: &PreparedJob) -> bool {
        self.held_claims.holds(job.claimed.job_id, job.claimed.claim, Instant::now())
    }

    /// Returns the job with its event's text, which is loaded through the owner if the job only references
    /// the event.
    async fn with_event<'j>(&self, job: &'j PreparedJob) -> Result<Cow<'j, JobRecord>, StoreError> {
        let record = &job.claimed.job;
        let owners =
            if record.job.event.starts_with('[') { self.context.owners.get(&job.owner.kind) } else { None };
        let Some(owners) = owners else { return Ok(Cow::Borrowed(record)) };
        // Without the text, the attempt fails and reports that the event cannot be read.
        let Some(event) = owners.event(&record.job).await? else { return Ok(Cow::Borrowed(record)) };
        Ok(Cow::Owned(JobRecord { job: NewJob { event, ..record.job.clone() }, ..record.clone() }))
    }

    /// Loads the event data that the job's attempt sends.
    async fn load_event<'j>(&self, job: &'j PreparedJob) -> Result<JobEvent<'j>, StoreError> {
        let sends_it = job.action.as_ref().is_ok_and(|action| action.kind.sends_whole_event());
        let signed = match self.context.owners.get(&job.owner.kind) {
            Some(owners) if sends_it => owners.signed_event(&job.claimed).await?,
            _ => None,
        };
        let mut record = self.with_event(job).await?;
        if let (Some(owners), Ok(action)) = (self.context.owners.get(&job.owner.kind), &job.action)
            && let Some(event) =
                action.payload_use.event_with_original_payload(owners.as_ref(), &record.job).await?
        {
            record.to_mut().job.event = event;
        }
        if let Some(owners) = self.context.owners.get(&job.owner.kind)
            && let Some(event) = owners.confidential_event(&record.job).await?
        {
            record.to_mut().job.event = event.into();
        }
        let protected = self.forbidden_destinations(job).await?;
        Ok(JobEvent { record, signed, protected })
    }

    /// Returns the protected destinations of the job's organization, if the author of the job's action is not
    /// allowed to reach them.
    async fn forbidden_destinations(
        &self,
        job: &PreparedJob,
    ) -> Result<Option<Arc<ProtectedDestinations>>, StoreError> {
        let is_native = job.action.as_ref().is_ok_and(|action| action.kind.native().is_some());
        if is_native || job.owner.kind == CALL_OWNER {
            return Ok(None);
        }
        let Some(protected) = self.context.cached_protection(job.tenant_id()).await? else { return Ok(None) };
        Ok(match self.owners.author(job.owner, &job.prepared_owner).await? {
            ActionAuthor::Administrator | ActionAuthor::Unknown => None,
            ActionAuthor::Writer => Some(protected),
        })
    }

    /// Whether this process has lost the job's claim. A lost claim is also reported.
    async fn report_if_claim_lost(&self, job: &PreparedJob) -> bool {
        if self.holds_claim(job) {
            return false;
        }
        let now = self.context.clock.now();
        self.report(requeue(&job.claimed, Duration::ZERO, RequeueReason::Lost, now)).await;
        true
    }

    /// Whether the job's owner or action was disabled or deleted since the claim. Such a job returns to the queue.
    async fn requeue_if_stopped(&self, job: &PreparedJob) -> bool {
        let is_active = |ready: &PreparedJobOwner| {
            let action = ready.action(&job.claimed);
            ready.is_enabled
                && action.is_some_and(|action| action.as_ref().ok().is_none_or(|action| action.is_enabled))
        };
        if matches!(self.owners.owner(job.owner).await, Ok(Some(ready)) if is_active(&ready)) {
            return false;
        }
        let now = self.context.clock.now();
        self.report(requeue(&job.claimed, BUSY_BACKOFF, RequeueReason::Disabled, now)).await;
        true
    }

    pub(crate) async fn conclude(
        &self,
        job: &PreparedJob,
        outcome: SendOutcome,
        began: Timestamp,
        took: Duration,
    ) {
        let outcome = match &job.action {
            Ok(action) if job.owner.kind != CALL_OWNER => action.without_unsafe_retry(outcome),
            _ => outcome,
        };
        let attempts_max = match &job.action {
            // The call decides when its attempts are exhausted, and then reports a permanent failure.
            Ok(_) if job.owner.kind == CALL_OWNER => job.claimed.attempts.saturating_add(1),
            Ok(action) => action.attempts_max.unwrap_or(self.context.config.default_attempts_max()),
            Err(_) => 1,
        };
        let is_shutdown =
            matches!(&outcome, SendOutcome::Failed(failure) if failure.code == FailureCode::Shutdown);
        let timing = job.action.as_ref().ok().and_then(|action| action.kind.timing());
        let schedule = timing.and_then(|timing| timing.schedule.as_deref());
        let attempt = CompletedAttempt {
            claimed: &job.claimed,
            owner: job.owner,
            destination: job.destination(),
            endpoint: job.endpoint(),
            attempts_max,
            deadline: job.action.as_ref().ok().and_then(|action| action.deadline_of(&job.claimed)),
            schedule: schedule.unwrap_or(&self.context.config.retry_secs),
            started_at: began,
            duration: took,
            worker: &self.context.instance,
            // A shutdown is the fault of neither the receiver nor the action, so the job is always retried.
            breaker_settings: (!is_shutdown).then_some(job.prepared_owner.breaker),
        };
        let conclusion = conclude(&attempt, outcome, &self.breakers, self.context.clock.now());
        self.report(conclusion).await;
    }
}

/// Runs one attempt, if the circuit breakers allow it.
pub(crate) async fn run_attempt(runner: Arc<AttemptRunner>, job: Arc<PreparedJob>) {
    let clock = &runner.context.clock;
    // Check the claim before the circuit breakers, because a probe that has been acquired must be used.
    if runner.report_if_claim_lost(&job).await {
        return;
    }
    // A process that cannot send is the fault of neither the job nor its receiver, so no attempt is counted.
    let needs_no_tls = job.action.as_ref().is_ok_and(|action| action.kind.needs_no_tls());
    if !needs_no_tls && let Err(error) = runner.context.actions.check_can_send() {
        tracing::error!(component = "triggers", error, "Nothing can be delivered, jobs wait");
        return runner
            .report(requeue(&job.claimed, DISABLED_BACKOFF, RequeueReason::Busy, clock.now()))
            .await;
    }
    let checked = async {
        let event = runner.load_event(&job).await?;
        // A call's definition has its own `await_finality`.
        let awaits_finality =
            job.owner.kind != CALL_OWNER && job.action.as_ref().is_ok_and(|action| action.awaits_finality);
        let admitted =
            cause::admit(&runner.context, &job.claimed, &event.record.job.event, awaits_finality).await?;
        Ok::<_, StoreError>((event, admitted))
    };
    let (event, permit) = match Box::pin(checked).await {
        Ok((event, Ok(permit))) => (event, permit),
        Ok((_, Err(conclusion))) => return runner.report(conclusion).await,
        Err(error) => {
            tracing::warn!(component = "triggers", %error, "Failed to read a job's event or author, retrying");
            runner.report(requeue(&job.claimed, BUSY_BACKOFF, RequeueReason::Busy, clock.now())).await;
            return;
        }
    };
    let endpoint = |name: &str| BreakerKey::endpoint(job.tenant_id(), name);
    // The endpoint's breaker comes first, so that a job blocked by both is still found through it when the
    // owner's breaker closes.
    let keys = [endpoint(job.endpoint()), BreakerKey::Owner(job.owner)];
    let host = endpoint(job.destination());
    let attempts_made = job.claimed.attempts.saturating_sub(job.claimed.attempts_before_redelivery);
    let host = Some(&host).filter(|host| !keys.contains(host));
    let check = BreakerCheck { keys: &keys, host, attempts_made: attempts_made.saturating_sub(1) };
    match runner.breakers.decide(check).await {
        Ok(BreakerDecision::Pass) => {}
        Ok(BreakerDecision::Blocked { wait, by }) => {
            runner.report(block_on_breaker(&job.claimed, by, wait, clock.now())).await;
            return;
        }
        Err(error) => {
            tracing::warn!(component = "triggers", %error, "Failed to read circuit breakers, retrying");
            runner.report(requeue(&job.claimed, BUSY_BACKOFF, RequeueReason::Busy, clock.now())).await;
            return;
        }
    }
    // The token is fetched before a call's attempt is recorded, so that a crash during a slow token request
    // cannot make the call `unknown`.
    if let Ok(action) = &job.action
        && action.oauth.is_some()
    {
        let token = runner.context.actions.prefetch_token(job.tenant_id(), action, event.protected.as_ref());
        if let Err(failure) = Box::pin(token).await {
            return runner.conclude(&job, SendOutcome::Failed(failure), clock.now(), Duration::ZERO).await;
        }
    }
    // Check again after consulting the breakers, because a store outage may have outlasted the lease.
    if runner.requeue_if_stopped(&job).await
        || runner.report_if_claim_lost(&job).await
        || (job.claimed.was_interrupted && !mark_recovery_attempt(&runner, &job).await)
    {
        return release_probes(&runner, keys).await;
    }
    let began = clock.now();
    let since = Instant::now();
    let mut outcome = match &job.action {
        Ok(action) if job.owner.kind == CALL_OWNER => {
            match CallAttempt::begin(&runner.context, &job.claimed).await {
                Ok(call) => {
                    Box::pin(call.run(
                        &runner.context,
                        &job.claimed,
                        action,
                        action.kind.time_max() + TIMEOUT_GRACE,
                    ))
                    .await
                }
                Err(conclusion) => {
                    runner.report(*conclusion).await;
                    return release_probes(&runner, keys).await;
                }
            }
        }
        Ok(action) if job.claimed.was_interrupted && !action.is_repeatable => {
            SendOutcome::Failed(AttemptFailure::transient(
                FailureCode::Shutdown,
                "a process stopped while it had claimed the delivery",
            ))
        }
        _ => attempt(&runner, &job, event, permit).await,
    };
    let took = since.elapsed();
    if let SendOutcome::Failed(failure) = &mut outcome {
        runner.disable_if_gone(&job, failure).await;
    }
    runner.conclude(&job, outcome, began, took).await;
}

/// Releases the probes of an attempt that is not made, so that another job can probe the breakers.
async fn release_probes(runner: &AttemptRunner, keys: [BreakerKey; 2]) {
    let probes = keys.into_iter().filter_map(|key| runner.breakers.unused_probe(key)).collect();
    if let Err(error) = runner.breakers.return_probes(probes).await {
        tracing::warn!(component = "triggers", %error, "Failed to report deliveries to circuit breakers");
    }
}

async fn attempt(
    runner: &AttemptRunner,
    job: &PreparedJob,
    event: JobEvent<'_>,
    permit: EffectPermit,
) -> SendOutcome {
    let action = match &job.action {
        Ok(action) => action,
        Err(failure) => return SendOutcome::Failed(failure.clone()),
    };
    let span = OpenSpan::begin(SpanKind::Client, job.trace);
    let now = runner.context.clock.now();
    let mut input = match job_input::attempt_input(
        &event.record,
        job.owner,
        &job.prepared_owner.name,
        action.template_options(),
        now,
    ) {
        Ok(input) => input,
        Err(failure) => return SendOutcome::Failed(failure),
    };
    input.signed_event = event.signed;
    input.trace = span.context();
    input.protected = event.protected;
    let time_max = action.kind.time_max() + TIMEOUT_GRACE;
    let causal = EventAppendingAttempt {
        context: &runner.context,
        action,
        record: &event.record,
        owner_name: &job.prepared_owner.name,
    };
    let outcome = match tokio::time::timeout(time_max, causal.run(permit, &input)).await {
        Ok(outcome) => outcome,
        Err(_) => {
            SendOutcome::Failed(AttemptFailure::transient(FailureCode::Timeout, "the attempt did not finish"))
        }
    };
    let attributes =
        vec![("server.address", action.destination.clone()), ("bowline.delivery", input.job_id.to_string())];
    span.end(format_args!("deliver event"), attributes, matches!(outcome, SendOutcome::Failed(_)));
    outcome
}

#[cfg(test)]
mod tests;
