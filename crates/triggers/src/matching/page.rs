//! Evaluates a page of events against the triggers, producing state changes and jobs.
//!
//! It first evaluates the stateless conditions for all events, then loads the state that the matches need, and then
//! applies the stateful conditions in event order. An event that fails or panics is retried, and then set aside. The
//! task yields between events, so a step can be cancelled at any event. No field values are kept for an event that
//! matches nothing.

mod history;
mod revocations;

use std::collections::HashMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use bowline_deliveries::tables::NewJob;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::StreamId;
use metrics::{counter, histogram};
use uuid::Uuid;

use self::history::ChainHistory;
use self::revocations::find_revoked;
use super::MatchingContext;
use super::jobs::{EventJobBuilder, JobScope, retraction_jobs};
use super::lagging::MatchedTenants;
use super::log::EventMatchOutcome;
use super::ruleset::StatelessMatchCandidates;
use super::state_cache::ConditionStateCache;
use super::watches::{build_watch, record_follow_up};
use crate::metrics::{EVALUATED, SECONDS, WITHOUT_PAYLOAD};
use crate::rules::{
    ConditionStateKind, ConditionStateReversal, EventFacts, EventView, FieldCache, IndexLookupBuffers,
    PackedRule, REVOKED_EVENT_TYPE, RuleOutcome, StoredConditionState, TriggerRule, expired_watch_occurrence,
};
use crate::tables::{ConditionStateKey, ProcessedEvent, RetractionJob, WatchChanges};

/// Maximum number of revocations per step.
const REVOCATIONS_MAX: usize = 25;

/// Memory budget for the parsed fields of a step's events. The last event may exceed it.
const TREE_BYTES_MAX: usize = 32 << 20;

/// Memory budget for the states loaded at once, assuming that each has its maximum size. The last event may exceed it.
const LOADED_BYTES_MAX: usize = 128 << 20;

/// How long evaluation runs before it yields to other tasks.
const TIME_SLICE: Duration = Duration::from_millis(5);

/// The effects of a page.
#[derive(Debug, Default)]
pub(super) struct PageEffects {
    pub(super) jobs: Vec<NewJob>,
    pub(super) retracted: Vec<Uuid>,
    pub(super) retractions: Vec<RetractionJob>,
    pub(super) watch_changes: WatchChanges,
    pub(super) processed: Vec<ProcessedEvent>,
    pub(super) outcomes: Vec<EventMatchOutcome>,
}

/// An event after its stateless conditions were evaluated.
struct EvaluatedEvent {
    /// `None` if the event matches no trigger and is neither a retraction nor a revocation.
    facts: Option<EventFacts>,
    passed: StatelessMatchCandidates,
    /// The feedback that this event revokes, or whose revocation it retracts.
    revoked: Option<Box<RevokedFeedback>>,
    /// Why the event was withheld from triggers whose conditions it meets.
    signer_problem: Option<String>,
    micros: u64,
}

struct RevokedFeedback {
    facts: EventFacts,
    passed: Vec<PackedRule>,
    is_revoked: bool,
}

/// Why an event can't be matched.
struct EvaluationFailure {
    problem: String,
    outcome: EventMatchOutcome,
}

/// What is needed to match a page, including the organizations whose triggers apply.
pub(super) struct PageContext<'p> {
    pub(super) context: &'p MatchingContext,
    pub(super) stream: StreamId,
    pub(super) audience: MatchedTenants<'p>,
    pub(super) visited: &'p mut IndexLookupBuffers,
}

impl PageContext<'_> {
    /// Evaluates an event against all stateless conditions.
    fn evaluate(&mut self, event: &StoredEvent) -> Result<EvaluatedEvent, String> {
        if bowline_causation::is_imported_history(event) {
            return Ok(EvaluatedEvent {
                facts: None,
                passed: StatelessMatchCandidates::default(),
                revoked: None,
                signer_problem: None,
                micros: 0,
            });
        }
        let began = Instant::now();
        // Most events match nothing, so the full field tree is built only when needed.
        let (mut passed, facts) = match EventView::read(event) {
            Some(view) => {
                let passed = self.find_passed_triggers(&view);
                let is_needed =
                    passed.has_any() || view.is_retraction || view.event_type() == REVOKED_EVENT_TYPE;
                (passed, if is_needed { Some(EventFacts::from_event(event)?) } else { None })
            }
            None => {
                let facts = EventFacts::from_event(event)?;
                counter!(WITHOUT_PAYLOAD).increment(u64::from(facts.is_blank()));
                let passed = self.find_passed_triggers(&EventView::from(&facts));
                let is_needed =
                    passed.has_any() || facts.is_retraction || facts.event_type == REVOKED_EVENT_TYPE;
                (passed, is_needed.then_some(facts))
            }
        };
        if let Some(facts) = facts.as_ref().filter(|facts| facts.is_opt_in()) {
            passed.rules.retain(|rule| rule.unpack().applies_to(facts));
        }
        let micros = u64::try_from(began.elapsed().as_micros()).unwrap_or(u64::MAX);
        Ok(EvaluatedEvent { facts, passed, revoked: None, signer_problem: None, micros })
    }

    /// Finds the triggers in the page's audience whose stateless conditions the event passes.
    fn find_passed_triggers(&mut self, event: &EventView<'_>) -> StatelessMatchCandidates {
        let known = self.context.rules.read();
        let (mut passed, evaluated_count) = known.index.find(event, self.visited);
        counter!(EVALUATED).increment(evaluated_count as u64);
        passed.retain(|rule| self.audience.includes(rule.tenant_id()));
        known.partition_passed(passed)
    }
}

/// Evaluates events in order until the step reaches one of its limits, leaving the rest for the next page. The
/// evaluation time is added to `evaluated`, even if this future is cancelled.
pub(super) async fn evaluate_events(
    page: &mut PageContext<'_>,
    events: &[StoredEvent],
    state_cache: &mut ConditionStateCache,
    evaluated: &mut Duration,
) -> Result<PageEffects, StoreError> {
    let context = page.context;
    let stream = page.stream;
    let mut evaluations = Vec::with_capacity(events.len());
    let mut time_slice = TimeSlice::new();
    let mut jobs_max = context.config.step_jobs_max;
    let mut revocations_max = REVOCATIONS_MAX;
    let mut tree_bytes_left = TREE_BYTES_MAX;
    let mut history = ChainHistory::default();
    for event in events {
        if jobs_max == 0 || revocations_max == 0 || tree_bytes_left == 0 {
            break;
        }
        revocations_max -= usize::from(event.envelope.event_type == REVOKED_EVENT_TYPE);
        let mut evaluation = timed_attempt(evaluated, context.config.tries_max, || page.evaluate(event));
        if let Ok(EvaluatedEvent { facts: Some(facts), passed, signer_problem, .. }) = &mut evaluation {
            *signer_problem = context.withhold_if_forged(facts, passed).await?;
            if history.contains(context, event, facts).await? {
                *passed = StatelessMatchCandidates::default();
            }
        }
        let facts = evaluation.as_ref().ok().and_then(|evaluation| evaluation.facts.as_ref());
        tree_bytes_left = tree_bytes_left.saturating_sub(facts.map_or(0, |facts| facts.tree_bytes));
        let jobs = |evaluation: &EvaluatedEvent| {
            let jobs: usize = evaluation.passed.rules.iter().map(|rule| rule.actions_count().max(1)).sum();
            jobs + evaluation.passed.followed.len()
        };
        jobs_max = jobs_max.saturating_sub(evaluation.as_ref().map_or(0, jobs));
        evaluations.push(evaluation);
        time_slice.yield_if_expired().await;
    }
    find_revoked(page, &mut evaluations, evaluated).await?;
    let scope = context.job_scope().await?;
    let mut outcome = PageEffects::default();
    let mut evaluations = evaluations.into_iter();
    let mut loaded_count = 0;
    for event in events.iter().take(evaluations.len()) {
        if loaded_count == 0 {
            if state_cache.is_full() && !outcome.processed.is_empty() {
                break;
            }
            let (keys, count) = next_state_keys(stream, evaluations.as_slice());
            state_cache.load(context.tables.as_ref(), keys).await?;
            loaded_count = count;
        }
        let Some(evaluation) = evaluations.next() else { break };
        loaded_count -= 1;
        let mut done = evaluation.and_then(|evaluation| {
            let effects = timed_attempt(evaluated, context.config.tries_max, || {
                Ok(event_effects(event, &evaluation, state_cache, scope))
            })?;
            Ok((evaluation, effects))
        });
        if let Ok((EvaluatedEvent { facts: Some(facts), .. }, effects)) = &mut done
            && facts.tenant_id.is_none()
        {
            match facts.is_retraction {
                true => effects.retracted.extend(Box::pin(context.record_retraction(event, facts)).await?),
                false if facts.chain_id.is_some() => {
                    context.identify_payments(event, &mut effects.jobs).await?
                }
                false => {}
            }
        }
        outcome.add(context, event, done, state_cache);
        time_slice.yield_if_expired().await;
    }
    Ok(outcome)
}

/// The time at which this task last yielded.
struct TimeSlice(Instant);

impl TimeSlice {
    fn new() -> Self {
        Self(Instant::now())
    }

    async fn yield_if_expired(&mut self) {
        if self.0.elapsed() >= TIME_SLICE {
            tokio::task::yield_now().await;
            self.0 = Instant::now();
        }
    }
}

/// The effects of one event, before they are written.
#[derive(Default)]
struct EventEffects {
    jobs: Vec<NewJob>,
    states: Vec<(ConditionStateKey, StoredConditionState)>,
    /// The retracted occurrence, and the derived occurrences under which its expired watches fire.
    retracted: Vec<Uuid>,
    retractions: Vec<RetractionJob>,
    watch_changes: WatchChanges,
    triggers_matched: u32,
    micros: u64,
}

fn event_effects(
    event: &StoredEvent,
    evaluation: &EvaluatedEvent,
    state_cache: &ConditionStateCache,
    scope: JobScope,
) -> EventEffects {
    let began = Instant::now();
    let Some(facts) = &evaluation.facts else {
        return EventEffects { micros: evaluation.micros, ..Default::default() };
    };
    let stream = event.envelope.stream;
    let mut effects = EventEffects::default();
    // One event may both reverse and advance the same state, so the advance must see the reversal.
    let mut pending_states: HashMap<ConditionStateKey, StoredConditionState> = HashMap::new();
    if let Some(revoked) = &evaluation.revoked {
        let reversal = ConditionStateReversal::Revoke(revoked.is_revoked);
        reverse_states(stream, &revoked.facts, &revoked.passed, reversal, state_cache, &mut pending_states);
    }
    if facts.is_retraction {
        reverse_states(
            stream,
            facts,
            &evaluation.passed.rules,
            ConditionStateReversal::Remove,
            state_cache,
            &mut pending_states,
        );
        effects.retracted.push(facts.occurrence);
        let awaited = evaluation.passed.awaited.iter();
        effects
            .retracted
            .extend(awaited.map(|it| expired_watch_occurrence(it.condition_id, facts.occurrence)));
        let rules = evaluation.passed.rules.iter().map(PackedRule::unpack_matched);
        let retractions_for = |rule: TriggerRule| {
            retraction_jobs(event, facts, &rule, evaluation.passed.follow_up_condition(rule.trigger_id))
        };
        effects.retractions = rules.flat_map(retractions_for).collect();
    } else {
        let mut described = EventJobBuilder::new(event, facts, scope);
        let fields = FieldCache::new(facts);
        effects.watch_changes.follow_ups =
            evaluation.passed.followed.iter().filter_map(|it| record_follow_up(event, &fields, it)).collect();
        for rule in evaluation.passed.rules.iter().map(PackedRule::unpack_matched) {
            // A trigger ignores events that were sequenced before its creation.
            if event.receipt.sequenced_at < rule.created_at {
                continue;
            }
            let advance = if rule.is_stateful {
                let remembered = |name: &_, fallback| {
                    let key = rule.state_key(name, stream, facts);
                    pending_states.get(&key).cloned().unwrap_or_else(|| state_cache.get(&key, fallback))
                };
                let mut advance = rule.advance(&fields, remembered);
                for (name, state) in std::mem::take(&mut advance.states) {
                    pending_states.insert(rule.state_key(&name, stream, facts), state);
                }
                advance
            } else {
                RuleOutcome { fires: true, ..RuleOutcome::default() }
            };
            match evaluation.passed.follow_up_condition(rule.trigger_id) {
                _ if !advance.fires => {}
                Some(following) => {
                    effects.watch_changes.opened.extend(build_watch(event, &fields, following))
                }
                None => {
                    effects.triggers_matched += 1;
                    effects.jobs.extend(described.build_jobs(&rule, &advance));
                }
            }
        }
    }
    effects.states = pending_states.into_iter().collect();
    effects.micros = evaluation.micros + u64::try_from(began.elapsed().as_micros()).unwrap_or(0);
    effects
}

fn reverse_states(
    stream: StreamId,
    facts: &EventFacts,
    passed: &[PackedRule],
    reversal: ConditionStateReversal,
    state_cache: &ConditionStateCache,
    ahead: &mut HashMap<ConditionStateKey, StoredConditionState>,
) {
    for rule in passed.iter().filter(|rule| rule.is_stateful()).map(PackedRule::unpack_matched) {
        let remembered = |name: &_, fallback| {
            let key = rule.state_key(name, stream, facts);
            ahead.get(&key).cloned().unwrap_or_else(|| state_cache.get(&key, fallback))
        };
        for (name, state) in rule.reverse(facts, reversal, remembered) {
            ahead.insert(rule.state_key(&name, stream, facts), state);
        }
    }
}

/// Returns the state keys that a prefix of the events needs, and the length of that prefix. It is at least 1 unless
/// `evaluations` is empty.
fn next_state_keys(
    stream: StreamId,
    evaluations: &[Result<EvaluatedEvent, EvaluationFailure>],
) -> (Vec<(ConditionStateKey, ConditionStateKind)>, usize) {
    let mut keys = Vec::new();
    let mut bytes = 0;
    for (index, evaluation) in evaluations.iter().enumerate() {
        let Ok(evaluation) = evaluation else { continue };
        let own = evaluation.facts.iter().map(|facts| (facts, &evaluation.passed.rules));
        for (facts, passed) in own.chain(evaluation.revoked.iter().map(|it| (&it.facts, &it.passed))) {
            for rule in passed.iter().filter(|rule| rule.is_stateful()).map(PackedRule::unpack_matched) {
                bytes += rule.state_bytes_max();
                let memories = rule.state_slots().into_iter();
                keys.extend(memories.map(|(name, fallback)| (rule.state_key(name, stream, facts), fallback)));
            }
        }
        if bytes >= LOADED_BYTES_MAX {
            return (keys, index + 1);
        }
    }
    (keys, evaluations.len())
}

/// Runs [`attempt`] and adds the elapsed time to `evaluated`.
fn timed_attempt<T>(
    evaluated: &mut Duration,
    tries_max: u32,
    run: impl FnMut() -> Result<T, String>,
) -> Result<T, EvaluationFailure> {
    let began = Instant::now();
    let done = attempt(tries_max, run);
    *evaluated += began.elapsed();
    done
}

/// Runs part of an evaluation up to `tries_max` times, retrying on errors and panics.
fn attempt<T>(tries_max: u32, run: impl FnMut() -> Result<T, String>) -> Result<T, EvaluationFailure> {
    let mut run = run;
    let mut failure = EvaluationFailure {
        problem: "no attempts are allowed".to_owned(),
        outcome: EventMatchOutcome::Failed,
    };
    for _ in 0..tries_max {
        failure = match catch_unwind(AssertUnwindSafe(&mut run)) {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(problem)) => EvaluationFailure { problem, outcome: EventMatchOutcome::Failed },
            Err(panic) => {
                let text = panic.downcast_ref::<String>().map(String::as_str);
                let text = text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
                EvaluationFailure {
                    problem: format!("panicked: {text}"),
                    outcome: EventMatchOutcome::Panicked,
                }
            }
        };
    }
    Err(failure)
}

impl PageEffects {
    fn add(
        &mut self,
        context: &MatchingContext,
        event: &StoredEvent,
        done: Result<(EvaluatedEvent, EventEffects), EvaluationFailure>,
        state_cache: &mut ConditionStateCache,
    ) {
        let event_id = event.envelope.event_id;
        let sequence_number = event.receipt.sequence_number;
        let mut row = ProcessedEvent {
            event_id,
            sequence_number,
            processed_at: context.clock.now(),
            duration_us: 0,
            triggers_matched: 0,
            actions_enqueued: 0,
            problem: None,
        };
        match done {
            Ok((evaluation, effects)) => {
                row.problem = evaluation.signer_problem;
                for occurrence in effects.retracted {
                    // Drop the jobs and watches that this page itself created for the occurrence.
                    self.jobs.retain(|job| job.occurrence != occurrence);
                    self.watch_changes.retract(occurrence);
                    self.retracted.push(occurrence);
                }
                self.retractions.extend(effects.retractions);
                self.watch_changes.opened.extend(effects.watch_changes.opened);
                self.watch_changes.follow_ups.extend(effects.watch_changes.follow_ups);
                row.duration_us = effects.micros;
                row.triggers_matched = effects.triggers_matched;
                row.actions_enqueued = u32::try_from(effects.jobs.len()).unwrap_or(u32::MAX);
                self.jobs.extend(effects.jobs);
                for (key, state) in effects.states {
                    state_cache.set(key, state);
                }
                self.outcomes.push(EventMatchOutcome::Succeeded);
            }
            Err(failure) => {
                row.problem = Some(failure.problem.replace('\0', "\u{fffd}"));
                self.outcomes.push(failure.outcome);
            }
        }
        self.processed.push(row);
    }

    /// Counts and logs the page's events.
    pub(super) fn record(&self, context: &MatchingContext) {
        for (row, end) in self.processed.iter().zip(&self.outcomes) {
            context.log.record_outcome(1, *end);
            histogram!(SECONDS).record(row.duration_us as f64 / 1e6);
            match &row.problem {
                Some(problem) => context.log.set_aside(&row.event_id, row.sequence_number, problem),
                None => context.log.log_event(&row.event_id, row.triggers_matched, row.actions_enqueued),
            }
        }
    }
}
