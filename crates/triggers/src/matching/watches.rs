//! Triggers that fire if nothing follows an event: their watches begin and end with events, and time decides the others.
//!
//! The time is the stream's own. A chain's is that of its last block on the line, so that a chain which is read late or not at
//! all sets nothing off; an organization's events happen when the line takes them. A lane decides only while it holds the lease
//! and has matched every event, in a step that moves no cursor: if another process was faster, nothing is written.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::Arc;
use std::time::Duration;

use bowline_deliveries::tables::NewJob;
use bowline_runtime::Shutdown;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::TenantId;
use tokio::time::timeout;

use super::MatchingContext;
use super::jobs::unfollowed_jobs;
use super::lane::Lane;
use crate::rules::{FieldCache, Following, Rule};
use crate::streams::stream_time;
use crate::tables::watches::KEPT_SECS;
use crate::tables::{Follow, MatchCommit, Watch, Watching};

/// Watches that one step ends at most.
const ENDED_AT_ONCE: usize = 200;

/// When a stream's next watch ends, as far as its lane knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum NextWatch {
    /// It has not looked since something changed.
    #[default]
    Unknown,
    /// No watch is open.
    Nothing,
    /// The first one ends then, by the stream's clock.
    Ends(i64),
}

/// The watch that an event opens; none if it does not have what the following event must share.
pub(super) fn watch(event: &StoredEvent, fields: &FieldCache<'_>, following: &Following) -> Option<Watch> {
    let facts = fields.facts;
    Some(Watch {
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

/// An event that may follow others of a trigger.
pub(super) fn follow(event: &StoredEvent, fields: &FieldCache<'_>, following: &Following) -> Option<Follow> {
    let facts = fields.facts;
    // A trigger knows nothing of what came before it.
    if event.receipt.sequenced_at < following.created_at {
        return None;
    }
    Some(Follow {
        trigger_id: following.trigger_id,
        organization_id: following.tenant_id,
        subject: following.subject(fields)?,
        occurrence: facts.occurrence,
        sequence_number: event.receipt.sequence_number,
        happened_at: facts.happened_at,
        kept_until: facts.happened_at.saturating_add(following.window_secs).saturating_add(KEPT_SECS),
    })
}

impl Lane {
    /// The time before which watches have ended; none if none has, or if the stream's time is not known.
    pub(super) async fn watches_end(&mut self) -> Result<Option<i64>, StoreError> {
        // Without the lease another process may have begun watches since.
        if self.next_watch == NextWatch::Unknown || self.lease.is_none() {
            let next = self.context.tables.next_watch(self.stream).await?;
            self.next_watch = next.map_or(NextWatch::Nothing, NextWatch::Ends);
        }
        let NextWatch::Ends(ends_at) = self.next_watch else { return Ok(None) };
        let MatchingContext { store, clock, .. } = &*self.context;
        let time = stream_time(&**store, self.stream, clock.now()).await?;
        let ended = time.filter(|until| ends_at < *until);
        // The cursor is read under the lease, so that it is still the right one when triggers fire.
        if ended.is_some() && !self.hold_lease().await? {
            return Ok(None);
        }
        Ok(ended)
    }

    /// Fires the triggers whose watches ended before `until`. Every event up to then is matched.
    pub(super) async fn fire_unfollowed(
        &mut self,
        until: i64,
        shutdown: &Shutdown,
    ) -> Result<(), StoreError> {
        let context = Arc::clone(&self.context);
        let MatchingContext { config, pressure, .. } = &*context;
        if !pressure.admits(self.line_of()) {
            self.end_turn();
        }
        let room = pressure.pass(self.line_of(), shutdown);
        if timeout(Duration::from_millis(config.poll_ms), room).await.is_err() {
            return Ok(());
        }
        loop {
            let step = tokio::select! {
                biased;
                () = shutdown.begun() => return Ok(()),
                step = self.unfollowed_step(until) => step?,
            };
            let Some(step) = step else { break };
            let (events, jobs) = (step.watching.ended.len(), step.jobs.len());
            if context.commit(step).await?.is_none() {
                // Whether it was written is found out when the watches are read again.
                self.forget();
                return Ok(());
            }
            pressure.add(jobs);
            self.end_turn();
            tracing::info!(component = "triggers", events, jobs, "Nothing followed events in time");
        }
        self.next_watch = NextWatch::Unknown;
        Ok(())
    }

    /// The step that ends some watches; none if there is nothing to end, or if another process matches the stream.
    async fn unfollowed_step(&mut self, until: i64) -> Result<Option<MatchCommit>, StoreError> {
        self.take_turn().await;
        if !self.hold_lease().await? {
            return Ok(None);
        }
        // Without a cursor another process may have matched events since.
        let (Some(cursor), Some((lease, _))) = (self.cursor, self.lease.clone()) else { return Ok(None) };
        let context = Arc::clone(&self.context);
        // What follows for organizations that are behind is not known yet.
        let held = context.pressure.held();
        let but: Vec<TenantId> = self.behind.tenants().chain(held.iter().copied()).collect();
        let ended = context.tables.ended_watches(self.stream, until, but, ENDED_AT_ONCE).await?;
        if ended.is_empty() {
            return Ok(None);
        }
        // The ordering keys come from the ruleset, which no event may have loaded since a restart.
        context.rules.refresh(context.tables.as_ref()).await?;
        let mut rules = HashMap::new();
        let (mut jobs, mut watching): (Vec<NewJob>, Watching) = (Vec::new(), Watching::default());
        for watch in ended {
            if jobs.len() >= context.config.step_jobs_max {
                break;
            }
            let rule = match rules.entry((watch.trigger_id, watch.condition_id)) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(unknown) => unknown.insert(fires(&context, &watch).await?),
            };
            if let Some(rule) = rule {
                jobs.extend(unfollowed_jobs(self.stream, &watch, rule));
            }
            watching.ended.push((watch.trigger_id, watch.occurrence));
        }
        let step = self.empty_step(cursor, None);
        Ok(Some(MatchCommit { jobs, watching, lease: Some(lease), ..step }))
    }
}

/// The rule of a watch's trigger as it is now; none if the trigger is disabled, gone, or asks for something else by now.
async fn fires(context: &MatchingContext, watch: &Watch) -> Result<Option<Rule>, StoreError> {
    let Some(record) = context.tables.trigger(watch.trigger_id).await? else { return Ok(None) };
    let still_asks = record.conditions.iter().any(|condition| condition.condition_id == watch.condition_id);
    if !(record.enabled && still_asks) {
        return Ok(None);
    }
    Ok(Rule::compile(&record).map_err(|problems| super::ruleset::report_damage(&record, &problems)).ok())
}
