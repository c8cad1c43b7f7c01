//! Back-tests: evaluates a trigger against past events to show when it would have fired.
//!
//! Condition state starts empty, events retracted by a reorg do not count, and the trigger's `created_at` is
//! ignored. Each call is limited in events, time and memory, and returns a cursor for continuing.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use bowline_http::schemas;
use bowline_store::{ReadQuery, StoredEvent, StreamHead};
use bowline_types::{EventId, StreamId, TenantId, Timestamp, chain_stream, public_tenant};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use uuid::Uuid;

use super::backtest_cursor::{BacktestConditionStates, BacktestCursor};
use super::backtest_following::{FollowUpTracker, PendingBacktestEvent};
use super::{DryRunTrigger, Handle};
use crate::TriggerError;
use crate::rules::{
    self, ConditionStateKind, ConditionStateName, ConditionStateReversal, EventFacts, FieldCache,
    NotFollowedByCondition, StoredConditionState,
};
use crate::streams::{stream_watermark, tenant_streams};

/// The scope of a back-test.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct BacktestQuery {
    /// The stream. Defaults to the trigger's chain, or to each chain in turn if it has none.
    #[serde(skip)]
    pub stream: Option<StreamId>,
    /// Only events at or after this time.
    pub since: Option<Timestamp>,
    /// Only events before this time.
    pub until: Option<Timestamp>,
    /// Maximum events to scan, up to 1,000,000. Defaults to 100,000.
    pub events_max: Option<u64>,
    /// Maximum firings to list, up to 1,000. Defaults to 100. All firings are counted.
    pub fired_max: Option<usize>,
    /// The cursor from an earlier back-test of the same trigger and range.
    pub cursor: Option<String>,
}

/// The result of a back-test.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Backtest {
    /// The number of events scanned.
    pub events_looked_at: u64,
    /// The number of times it would have fired.
    pub count: u64,
    /// Firings on events retracted by a reorg; not included in `count`.
    pub retracted: u64,
    /// The first firings.
    pub fired: Vec<TriggerFiring>,
    /// The event time of the first firing.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub first: Option<Timestamp>,
    /// The event time of the last firing.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub last: Option<Timestamp>,
    /// The bucket width in seconds.
    pub bucket_secs: u64,
    /// Firing counts in up to 60 consecutive buckets, starting at `first`.
    pub buckets: Vec<FiringCountBucket>,
    /// The buckets as a sparkline.
    pub sparkline: String,
    /// The cursor for continuing; not set if all events were scanned.
    pub cursor: Option<String>,
    /// Whether the condition state was too large for the cursor, in which case the next request starts with empty state.
    pub memory_lost: bool,
}

/// A single firing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BacktestFiring)]
pub struct TriggerFiring {
    /// The event.
    #[schema(value_type = String, format = "uuid")]
    pub event_id: EventId,
    /// Its stream.
    #[schema(value_type = schemas::StreamIdSchema)]
    pub stream: StreamId,
    /// Its sequence number.
    pub sequence_number: u64,
    /// Its type.
    pub event_type: String,
    /// Its agent.
    pub agent_id: Option<String>,
    /// When it happened.
    #[schema(value_type = String, format = "date-time")]
    pub happened_at: Timestamp,
}

/// A time bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = BacktestBucket)]
pub struct FiringCountBucket {
    /// When it begins.
    #[schema(value_type = String, format = "date-time")]
    pub from: Timestamp,
    /// The number of times it would have fired.
    pub count: u64,
}

/// The default and maximum number of events to scan.
const SCANNED_EVENTS_LIMITS: (u64, u64) = (100_000, 1_000_000);

/// The default and maximum number of firings to list.
const LISTED_FIRINGS_LIMITS: (usize, usize) = (100, 1_000);

/// The number of events per store read.
const READ_BATCH_EVENTS: usize = 500;

/// The maximum time for one call.
pub(super) const TIME_MAX: Duration = Duration::from_secs(10);

/// The approximate memory limit for condition state. A call that reaches it stops and returns a cursor.
const STATE_BYTES_MAX: usize = 32 << 20;

/// How long to run before yielding to other tasks. A single event can take milliseconds when windows are
/// full.
const TIME_SLICE_MAX: Duration = Duration::from_millis(2);

/// How far to scan past the end of the range for retractions of events within it.
const RETRACTION_SECS: i64 = 60 * 60;

impl Handle {
    /// Reports when a trigger would have fired.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], [`TriggerError::Invalid`] (including for an invalid cursor),
    /// [`TriggerError::Busy`], or a store error.
    pub async fn backtest(
        &self,
        tenant_id: TenantId,
        rule: DryRunTrigger,
        query: BacktestQuery,
    ) -> Result<Backtest, TriggerError> {
        let (record, rule) = self.compile_trigger(tenant_id, rule).await?;
        let _running = self.0.backtests.try_acquire(tenant_id)?;
        let mut streams = self.backtest_streams(tenant_id, &rule).await?;
        if let Some(stream) = query.stream {
            streams.retain(|head| head.stream == stream);
        }
        let name = BacktestCursor::fingerprint(&record, &query);
        let following = NotFollowedByCondition::compile(&record).map_err(TriggerError::Invalid)?;
        let mut run = BacktestRun::new(rule, following.map(FollowUpTracker::new), &query);
        run.type_owners = rules::signer::EventTypeOwners::read(&self.0.dependencies.ports, tenant_id).await?;
        let mut resumed = None;
        if let Some(text) = &query.cursor {
            let cursor = BacktestCursor::decode(text, &name).ok_or_else(|| {
                TriggerError::field("cursor", "does not belong to a back-test of this trigger and range")
            })?;
            streams.retain(|head| head.stream >= cursor.stream);
            resumed = Some((cursor.stream, cursor.next));
            if let (Some(unfollowed), Some(waiting)) = (&mut run.follow_up_tracker, &cursor.waiting) {
                unfollowed.state = waiting.clone();
            }
            run.condition_states = cursor.into_condition_states();
        }
        let began = Instant::now();
        let events_max =
            query.events_max.unwrap_or(SCANNED_EVENTS_LIMITS.0).clamp(1, SCANNED_EVENTS_LIMITS.1);
        for mut head in streams {
            let mut time = None;
            if run.follow_up_tracker.is_some() {
                // Read the time before the head, so that the scan covers every event up to that time.
                time = stream_watermark(self.store(), head.stream, self.now()).await?;
                head = self.store().head(head.stream).await?.unwrap_or(head);
            }
            let mut next = match resumed {
                Some((stream, next)) if stream == head.stream => next,
                _ => {
                    run.condition_states = BacktestConditionStates::default();
                    self.first_since(head, query.since).await?
                }
            };
            while next <= head.head && !run.is_past_range {
                if run.events_scanned >= events_max || run.is_exhausted(began) {
                    let waiting = run.follow_up_tracker.as_ref().map(|unfollowed| &unfollowed.state);
                    let (cursor, lost) =
                        BacktestCursor::encode(name, head.stream, next, &run.condition_states, waiting);
                    return Ok(run.finish(Some(cursor), lost));
                }
                let left = usize::try_from(events_max - run.events_scanned).unwrap_or(READ_BATCH_EVENTS);
                let mut page = ReadQuery::from(head.stream, next, READ_BATCH_EVENTS.min(left));
                page.to = Some(head.head);
                page.bytes_max = 4 << 20;
                let events = self.store().read(page).await?.events;
                if events.is_empty() {
                    break;
                }
                let mut slice_started_at = Instant::now();
                for event in &events {
                    run.process_event(event);
                    next = event.receipt.sequence_number + 1;
                    if run.is_exhausted(began) {
                        break;
                    }
                    if slice_started_at.elapsed() >= TIME_SLICE_MAX {
                        tokio::task::yield_now().await;
                        slice_started_at = Instant::now();
                    }
                }
            }
            run.finish_stream(time);
            run.is_past_range = false;
        }
        Ok(run.finish(None, false))
    }

    async fn backtest_streams(
        &self,
        tenant_id: TenantId,
        rule: &rules::TriggerRule,
    ) -> Result<Vec<StreamHead>, TriggerError> {
        let mut streams = tenant_streams(self.store(), tenant_id).await?;
        let is_line = rule.registry.as_deref() == Some(rules::LINE);
        let chain = rule.chain_id.map(chain_stream);
        streams.retain(|head| {
            let is_public = head.stream.tenant_id == public_tenant();
            is_public != is_line && chain.is_none_or(|chain| chain == head.stream)
        });
        streams.sort_by_key(|head| head.stream);
        Ok(streams)
    }

    /// Binary-searches for the first event that may have happened at or after `since`. Times increase along a
    /// chain, except for retractions, which follow soon after the events that they retract.
    async fn first_since(&self, head: StreamHead, since: Option<Timestamp>) -> Result<u64, TriggerError> {
        let Some(since) = since else { return Ok(1) };
        let mut low = 1;
        let mut high = head.head + 1;
        while low < high {
            let middle = low + (high - low) / 2;
            let page = self.store().read(ReadQuery::from(head.stream, middle, 1)).await?;
            let facts = page.events.first().and_then(|event| EventFacts::from_event(event).ok());
            if facts.is_some_and(|facts| facts.timestamp() < since) {
                low = middle + 1
            } else {
                high = middle
            }
        }
        Ok(low)
    }
}

/// The state of a running back-test.
struct BacktestRun {
    rule: rules::TriggerRule,
    type_owners: rules::signer::EventTypeOwners,
    since: Option<Timestamp>,
    until: Option<Timestamp>,
    fired_max: usize,
    condition_states: BacktestConditionStates,
    /// Set if the trigger has a `not_followed_by` condition.
    follow_up_tracker: Option<FollowUpTracker>,
    events_scanned: u64,
    /// The time of each firing, keyed by occurrence so that retractions can find it.
    fired: HashMap<Uuid, i64>,
    listed: Vec<(Uuid, TriggerFiring)>,
    retracted: u64,
    /// Whether the scan of the current stream has passed the end of the range.
    is_past_range: bool,
}

impl BacktestRun {
    fn new(rule: rules::TriggerRule, unfollowed: Option<FollowUpTracker>, query: &BacktestQuery) -> Self {
        Self {
            rule,
            type_owners: rules::signer::EventTypeOwners::default(),
            since: query.since,
            until: query.until,
            fired_max: query.fired_max.unwrap_or(LISTED_FIRINGS_LIMITS.0).min(LISTED_FIRINGS_LIMITS.1),
            condition_states: BacktestConditionStates::default(),
            follow_up_tracker: unfollowed,
            events_scanned: 0,
            fired: HashMap::new(),
            listed: Vec::new(),
            retracted: 0,
            is_past_range: false,
        }
    }

    /// Whether the call that started at `began` has used up its time or memory.
    fn is_exhausted(&self, began: Instant) -> bool {
        let bytes =
            self.condition_states.bytes() + self.follow_up_tracker.as_ref().map_or(0, FollowUpTracker::bytes);
        bytes >= STATE_BYTES_MAX || began.elapsed() >= TIME_MAX
    }

    fn process_event(&mut self, event: &StoredEvent) {
        self.events_scanned += 1;
        let Ok(facts) = EventFacts::from_event(event) else { return };
        let late = self.until.map(|until| facts.timestamp().micros() - until.micros());
        let reach = RETRACTION_SECS + self.follow_up_tracker.as_ref().map_or(0, FollowUpTracker::window_secs);
        if late.is_some_and(|late| late >= reach * 1_000_000 && !facts.is_retraction) {
            self.is_past_range = true;
        }
        let has_wrong_signer = self.type_owners.signer_problem(&facts).is_some();
        if let Some(unfollowed) = &mut self.follow_up_tracker
            && (!has_wrong_signer || unfollowed.chooses_signer())
        {
            let fired = unfollowed.process_event(&facts, event.receipt.sequence_number);
            self.fire_unfollowed(fired);
        }
        if late.is_some_and(|late| late >= 0) || self.since.is_some_and(|since| facts.timestamp() < since) {
            return;
        }
        if facts.revokes() {
            // The agent, client and index identify the feedback.
            let feedback = EventFacts { event_type: "NewFeedback".to_owned(), ..facts.clone() };
            self.reverse(&feedback, ConditionStateReversal::Revoke(!facts.is_retraction));
        }
        if facts.is_retraction {
            let waiting = self.follow_up_tracker.as_mut();
            if waiting.is_some_and(|unfollowed| unfollowed.retract(facts.occurrence)) {
                self.retracted += 1;
            } else if self.fired.remove(&facts.occurrence).is_some() {
                self.listed.retain(|(occurrence, _)| *occurrence != facts.occurrence);
                self.retracted += 1;
            }
            self.reverse(&facts, ConditionStateReversal::Remove);
            return;
        }
        if !self.rule.passes(&facts) || (has_wrong_signer && !self.rule.chooses_signer()) {
            return;
        }
        let names = state_names(&self.rule);
        let recall = |name: &_, fallback| load_state(&self.condition_states, &names, name, &facts, fallback);
        let advance = self.rule.advance(&FieldCache::new(&facts), recall);
        self.store_states(&names, &facts, advance.states);
        if !advance.fires {
            return;
        }
        let fired = TriggerFiring {
            event_id: event.envelope.event_id,
            stream: event.envelope.stream,
            sequence_number: event.receipt.sequence_number,
            event_type: facts.event_type.clone(),
            agent_id: Some(facts.subject.clone()).filter(|subject| !subject.is_empty()),
            happened_at: facts.timestamp(),
        };
        match &mut self.follow_up_tracker {
            Some(unfollowed) => unfollowed.await_follow_up(&facts, fired),
            None => self.record_firing(facts.occurrence, facts.happened_at, fired),
        }
    }

    fn record_firing(&mut self, occurrence: Uuid, happened_at: i64, fired: TriggerFiring) {
        if self.listed.len() < self.fired_max {
            self.listed.push((occurrence, fired));
        }
        self.fired.insert(occurrence, happened_at);
    }

    /// Finishes a stream. `time` is the stream's current time, if known.
    fn finish_stream(&mut self, time: Option<i64>) {
        let fired = self.follow_up_tracker.as_mut().map(|unfollowed| unfollowed.finish_stream(time));
        self.fire_unfollowed(fired.unwrap_or_default());
    }

    fn fire_unfollowed(&mut self, fired: Vec<PendingBacktestEvent>) {
        for PendingBacktestEvent { occurrence, happened_at, fired, .. } in fired {
            self.record_firing(occurrence, happened_at, fired);
        }
    }

    fn reverse(&mut self, facts: &EventFacts, reversal: ConditionStateReversal) {
        let names = state_names(&self.rule);
        let recall = |name: &_, fallback| load_state(&self.condition_states, &names, name, facts, fallback);
        let states = self.rule.reverse(facts, reversal, recall);
        self.store_states(&names, facts, states);
    }

    fn store_states(
        &mut self,
        names: &[ConditionStateName],
        facts: &EventFacts,
        states: Vec<(ConditionStateName, StoredConditionState)>,
    ) {
        for (name, state) in states {
            if let Some(place) = names.iter().position(|known| *known == name) {
                self.condition_states.insert((place, facts.subject.clone()), state);
            }
        }
    }

    fn finish(self, cursor: Option<String>, memory_lost: bool) -> Backtest {
        let mut times: Vec<i64> = self.fired.into_values().collect();
        times.sort_unstable();
        let moment = |seconds: &i64| Timestamp::from_micros(seconds.saturating_mul(1_000_000));
        let (bucket_secs, buckets) = buckets(&times);
        Backtest {
            events_looked_at: self.events_scanned,
            count: times.len() as u64,
            retracted: self.retracted,
            fired: self.listed.into_iter().map(|(_, fired)| fired).collect(),
            first: times.first().map(moment),
            last: times.last().map(moment),
            bucket_secs,
            sparkline: sparkline(&buckets),
            buckets,
            cursor,
            memory_lost,
        }
    }
}

fn state_names(rule: &rules::TriggerRule) -> Vec<ConditionStateName> {
    rule.state_slots().into_iter().map(|(name, _)| name.clone()).collect()
}

fn load_state(
    memories: &BacktestConditionStates,
    names: &[ConditionStateName],
    name: &ConditionStateName,
    facts: &EventFacts,
    fallback: ConditionStateKind,
) -> StoredConditionState {
    let place = names.iter().position(|known| known == name);
    let found = place.and_then(|place| memories.get(&(place, facts.subject.clone())));
    found.cloned().unwrap_or_else(|| StoredConditionState::or_empty(None, fallback))
}

/// The maximum number of time buckets.
const BUCKETS_MAX: i64 = 60;

fn buckets(times: &[i64]) -> (u64, Vec<FiringCountBucket>) {
    const BUCKET_WIDTHS_SECS: [i64; 9] =
        [60, 300, 900, 3_600, 6 * 3_600, 86_400, 7 * 86_400, 30 * 86_400, 365 * 86_400];
    let (Some(first), Some(last)) = (times.first(), times.last()) else { return (60, Vec::new()) };
    let fits = |span: &i64| last.div_euclid(*span) - first.div_euclid(*span) < BUCKETS_MAX;
    let span = BUCKET_WIDTHS_SECS.into_iter().find(fits).unwrap_or((last - first) / (BUCKETS_MAX - 1) + 1);
    let start = first.div_euclid(span);
    let count = usize::try_from(last.div_euclid(span) - start + 1).unwrap_or(1);
    let mut counts = vec![0; count];
    for time in times {
        let place = usize::try_from(time.div_euclid(span) - start).unwrap_or(0);
        if let Some(count) = counts.get_mut(place) {
            *count += 1;
        }
    }
    let begins =
        (start..).map(|place| Timestamp::from_micros(place.saturating_mul(span).saturating_mul(1_000_000)));
    let buckets = begins.zip(counts).map(|(from, count)| FiringCountBucket { from, count });
    (span.unsigned_abs(), buckets.collect())
}

/// Renders one character per bucket, from a space for zero to a full block for the largest count.
fn sparkline(buckets: &[FiringCountBucket]) -> String {
    const BLOCKS: [char; 9] = [' ', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    let most = buckets.iter().map(|bucket| bucket.count).max().unwrap_or(0).max(1);
    let block = |bucket: &FiringCountBucket| {
        let height = usize::try_from((bucket.count * 8).div_ceil(most)).unwrap_or(8);
        BLOCKS.get(height).copied().unwrap_or('█')
    };
    buckets.iter().map(block).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_contiguous_and_render_as_sparkline() {
        let (span, found) = buckets(&[0, 10, 59, 120, 121, 240]);
        assert_eq!(span, 60);
        assert_eq!(found.iter().map(|bucket| bucket.count).collect::<Vec<_>>(), [3, 0, 2, 0, 1]);
        assert_eq!(sparkline(&found), "█ ▆ ▃");
        let (span, found) = buckets(&[0, 40 * 86_400]);
        assert_eq!((span, found.len()), (86_400, 41));
        assert_eq!(buckets(&[]), (60, Vec::new()));
        let (_, found) = buckets(&[-5_000_000_000, 5_000_000_000]);
        assert!(found.len() <= 60);
    }
}
