//! Watches for `not_followed_by` conditions. An event opens a watch, a follow-up event closes it, and a watch that
//! expires fires its trigger.
//!
//! Expiry uses the stream's own clock. For a chain, that is the time of its last block in the event log, so a lagging
//! or stalled indexer fires nothing. An organization's events happen when they are sequenced. A lane fires watches only
//! while it holds the lease and has matched every event. The step does not move the cursor, and writes nothing if
//! another process got there first.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bowline_deliveries::tables::NewJob;
use bowline_runtime::ShutdownSignal;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::TenantId;
use tokio::time::timeout;

use super::MatchingContext;
use super::jobs::expired_watch_jobs;
use super::lane::MatchingLane;
use crate::rules::{FieldCache, NotFollowedByCondition, TriggerRule};
use crate::streams::stream_watermark;
use crate::tables::watches::FOLLOW_UP_RETENTION_SECS;
use crate::tables::{FollowUpEvent, FollowUpWatch, MatchCommit, WatchChanges};

/// Maximum number of expired watches closed per step.
const EXPIRED_BATCH_MAX: usize = 200;

/// A lane's cached deadline of its stream's earliest watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum NextWatchDeadline {
    /// The deadline must be read from the store.
    #[default]
    Unknown,
    /// No watch is open.
    Nothing,
    /// The earliest watch expires at this time on the stream's clock, in Unix seconds.
    Ends(i64),
}

/// Builds the watch that an event opens. Returns `None` if the event lacks the value that a follow-up must share.
pub(super) fn build_watch(
    event: &StoredEvent,
    fields: &FieldCache<'_>,
    following: &NotFollowedByCondition,
) -> Option<FollowUpWatch> {
    let facts = fields.facts;
    Some(FollowUpWatch {
        trigger_id: following.trigger_id,
        condition_id: following.condition_id,
        organization_id: following.tenant_id,
        subject: following.subject(fields)?,
        occurrence: facts.occurrence,
        event_id: event.envelope.event_id,
        sequence_number: event.receipt.sequence_number,
        happened_at: facts.happened_at,
        ends_at: facts.happened_at.saturating_add(following.window_secs),
    })
}

/// Records an event as a possible follow-up for a trigger's watches.
pub(super) fn record_follow_up(
    event: &StoredEvent,
    fields: &FieldCache<'_>,
    following: &NotFollowedByCondition,
) -> Option<FollowUpEvent> {
    let facts = fields.facts;
    // A trigger ignores events that were sequenced before its creation.
    if event.receipt.sequenced_at < following.created_at {
        return None;
    }
    Some(FollowUpEvent {
        trigger_id: following.trigger_id,
        organization_id: following.tenant_id,
        subject: following.subject(fields)?,
        occurrence: facts.occurrence,
        sequence_number: event.receipt.sequence_number,
        happened_at: facts.happened_at,
        kept_until: facts
            .happened_at
            .saturating_add(following.window_secs)
            .saturating_add(FOLLOW_UP_RETENTION_SECS),
    })
}

impl MatchingLane {
    /// Returns the stream's current time if a watch has expired before it. Returns `None` if none has, if that time is
    /// unknown, or if another process holds the lease.
    pub(super) async fn watch_expiry_cutoff(&mut self) -> Result<Option<i64>, StoreError> {
        // Without the lease the cache is unreliable, because another process may have opened watches.
        if self.next_watch == NextWatchDeadline::Unknown || self.lease.is_none() {
            let next = self.context.tables.next_watch_deadline(self.stream).await?;
            self.next_watch = next.map_or(NextWatchDeadline::Nothing, NextWatchDeadline::Ends);
        }
        let NextWatchDeadline::Ends(ends_at) = self.next_watch else { return Ok(None) };
        let MatchingContext { store, clock, .. } = &*self.context;
        let time = stream_watermark(&**store, self.stream, clock.now()).await?;
        let ended = time.filter(|until| ends_at < *until);
        // Take the lease before the cursor is read, so that the cursor is still current when triggers fire.
        if ended.is_some() && !self.hold_lease().await? {
            return Ok(None);
        }
        Ok(ended)
    }

    /// Fires the triggers whose watches expired before `until`. The caller must have matched every event up to that
    /// time.
    pub(super) async fn fire_expired_watches(
        &mut self,
        until: i64,
        shutdown: &ShutdownSignal,
    ) -> Result<(), StoreError> {
        let context = Arc::clone(&self.context);
        let MatchingContext { config, backpressure: pressure, .. } = &*context;
        if !pressure.admits(self.owner_tenant()) {
            self.release_store_permit();
        }
        let admitted = pressure.wait_until_admitted(self.owner_tenant(), shutdown);
        if timeout(Duration::from_millis(config.poll_ms), admitted).await.is_err() {
            return Ok(());
        }
        loop {
            let step = tokio::select! {
                biased;
                () = shutdown.begun() => return Ok(()),
                step = self.expired_watches_step(until) => step?,
            };
            let Some(step) = step else { break };
            let events = step.watch_changes.expired.len();
            let jobs = step.jobs.len();
            if context.commit(step).await?.is_none() {
                // The commit's outcome is unknown. Rereading the watches resolves it.
                self.clear_caches();
                return Ok(());
            }
            pressure.record_enqueued(jobs);
            self.release_store_permit();
            tracing::info!(component = "triggers", events, jobs, "Watches expired without a follow-up event");
        }
        self.next_watch = NextWatchDeadline::Unknown;
        Ok(())
    }

    /// Builds a step that closes a batch of expired watches. Returns `None` if there are none, or if another process
    /// matches the stream.
    async fn expired_watches_step(&mut self, until: i64) -> Result<Option<MatchCommit>, StoreError> {
        self.acquire_store_permit().await;
        if !self.hold_lease().await? {
            return Ok(None);
        }
        // If the cached cursor was dropped, another process may have matched events in the meantime.
        let (Some(cursor), Some((lease, _))) = (self.cursor, self.lease.clone()) else { return Ok(None) };
        let context = Arc::clone(&self.context);
        // Skip lagging and paused organizations, whose follow-up events may not be matched yet.
        let held = context.backpressure.paused_tenants();
        let but: Vec<TenantId> = self.lagging_tenants.tenants().chain(held.iter().copied()).collect();
        let ended = context.tables.expired_watches(self.stream, until, but, EXPIRED_BATCH_MAX).await?;
        if ended.is_empty() {
            return Ok(None);
        }
        // The ordering keys come from the ruleset, which no event may have loaded since a restart.
        context.rules.refresh(context.tables.as_ref()).await?;
        let scope = context.job_scope().await?;
        let mut rules = HashMap::new();
        let mut jobs: Vec<NewJob> = Vec::new();
        let mut watching: WatchChanges = WatchChanges::default();
        for watch in ended {
            if jobs.len() >= context.config.step_jobs_max {
                break;
            }
            let rule = match rules.entry((watch.trigger_id, watch.condition_id)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(rule_for_watch(&context, &watch).await?),
            };
            if let Some(rule) = rule {
                jobs.extend(expired_watch_jobs(self.stream, &watch, rule, scope));
            }
            watching.expired.push((watch.trigger_id, watch.occurrence));
        }
        let step = self.empty_step(cursor, None);
        Ok(Some(MatchCommit { jobs, watch_changes: watching, lease: Some(lease), ..step }))
    }
}

/// Compiles the current rule of a watch's trigger. Returns `None` if the trigger is deleted or damaged, or if the watch's
/// condition was removed. The jobs of a disabled trigger are parked.
async fn rule_for_watch(
    context: &MatchingContext,
    watch: &FollowUpWatch,
) -> Result<Option<TriggerRule>, StoreError> {
    let Some(record) = context.tables.trigger(watch.trigger_id).await? else { return Ok(None) };
    let has_condition =
        record.conditions.iter().any(|condition| condition.condition_id == watch.condition_id);
    if !has_condition {
        return Ok(None);
    }
    Ok(TriggerRule::compile(&record)
        .map_err(|problems| super::ruleset::report_damage(&record, &problems))
        .ok())
}
