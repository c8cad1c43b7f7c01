//! Batches store calls across tenant lanes, because hundreds of lanes may each have only an event or two.
//!
//! Backlogs are read in groups, and on PostgreSQL small steps are committed in groups. A lane that is excluded from a
//! group, or whose group fails, retries on its own and gets its own error. Chain lanes and noisy neighbours never join
//! a group.

use std::time::Duration;

use bowline_runtime::{ShutdownSignal, background};
use bowline_store::{Engine, StoreError, StreamBacklog};
use bowline_types::StreamId;
use tokio::sync::Semaphore;
use tokio::time::timeout;

use super::MatchingContext;
use super::combiner::Combiner;
use super::commit::PageCommitOutcome;
use super::lane::MatchingLane;
use crate::tables::{self, FollowUpWatch, MatchCommit};

/// Maximum number of jobs in a small step.
const SMALL_JOBS_MAX: usize = 64;

/// Maximum total size of the event text in a small step's jobs.
const SMALL_BYTES_MAX: usize = 64 << 10;

/// Maximum number of small steps committed concurrently outside a group. Waiting lanes accumulate events, and leave the
/// pool's connections to API requests.
const UNGROUPED_STEPS_MAX: usize = 2;

/// How long an ungrouped step keeps its permit, so that a step waiting for a lock does not block other steps.
const UNGROUPED_PERMIT_TIME_MAX: Duration = Duration::from_millis(50);

/// The queues of lanes that wait for a group, or for a permit to commit outside a group.
#[derive(Debug)]
pub(super) struct LaneGroupQueues {
    backlogs: Combiner<(StreamId, u64), StreamBacklog>,
    /// The result is `None` for a step that the group excluded.
    steps: Combiner<MatchCommit, Option<PageCommitOutcome>>,
    ungrouped_permits: Semaphore,
}

impl Default for LaneGroupQueues {
    fn default() -> Self {
        Self {
            backlogs: Combiner::default(),
            steps: Combiner::default(),
            ungrouped_permits: Semaphore::new(UNGROUPED_STEPS_MAX),
        }
    }
}

impl MatchingLane {
    fn joins_groups(&self) -> bool {
        self.owner_tenant().is_some() && !background::is_current()
    }

    /// Reads the stream's head. A grouped read also returns events after the cursor.
    pub(super) async fn read_backlog(&self, cursor: u64) -> Result<StreamBacklog, StoreError> {
        let context = &*self.context;
        let read = |cursors| read_group(context, cursors);
        if self.joins_groups()
            && let Some(backlog) = context.group_queues.backlogs.call((self.stream, cursor), read).await
        {
            return Ok(backlog);
        }
        let head = context.store.head(self.stream).await?.map_or(0, |head| head.head);
        Ok(StreamBacklog { head, events: Vec::new() })
    }

    /// Commits the step that moves the cursor.
    pub(super) async fn commit_last(
        &self,
        step: MatchCommit,
        shutdown: &ShutdownSignal,
    ) -> Result<PageCommitOutcome, StoreError> {
        let context = &*self.context;
        // SQLite's writer already groups and paces commits.
        if !self.joins_groups() || !is_small(&step) || matches!(context.store.engine(), Engine::Sqlite(_)) {
            return commit_ungrouped(context, step).await;
        }
        let commit = |steps| commit_group(context, steps, shutdown);
        if tables::is_groupable(&step)
            && context.ordered_jobs(&step).is_empty()
            && context.paused_owners(&step).is_empty()
            && let Some(Some(end)) = context.group_queues.steps.call(step.clone(), commit).await
        {
            return Ok(end);
        }
        let permit = tokio::select! {
            biased;
            () = shutdown.begun() => return Ok(PageCommitOutcome::CutOff),
            permit = context.group_queues.ungrouped_permits.acquire() => permit,
        };
        // If the group committed but its response was lost, this step detects that the cursor has moved.
        let mut committed = Box::pin(commit_ungrouped(context, step));
        let result_with_permit = timeout(UNGROUPED_PERMIT_TIME_MAX, &mut committed).await;
        drop(permit);
        match result_with_permit {
            Ok(end) => end,
            Err(_) => committed.await,
        }
    }
}

fn is_small(step: &MatchCommit) -> bool {
    step.processed.len() <= StreamBacklog::EVENTS_MAX
        && step.jobs.len() <= SMALL_JOBS_MAX
        && step.jobs.iter().map(|job| job.event.len()).sum::<usize>() <= SMALL_BYTES_MAX
}

/// Reads the backlog after each cursor. Returns an empty list on an error or a timeout.
async fn read_group(context: &MatchingContext, cursors: Vec<(StreamId, u64)>) -> Vec<StreamBacklog> {
    let read = timeout(context.step_time_max(), context.store.engine().backlogs(cursors)).await;
    read.map_or_else(|_| Vec::new(), |read| read.unwrap_or_else(|error| log_group_failure(&error)))
}

async fn commit_ungrouped(
    context: &MatchingContext,
    mut step: MatchCommit,
) -> Result<PageCommitOutcome, StoreError> {
    let trimmed = trim_watches(context, &mut step.watch_changes.opened);
    let Ok(unwatched) = timeout(context.step_time_max(), trimmed).await else {
        return Ok(PageCommitOutcome::Late);
    };
    let unwatched = unwatched?;
    for row in &mut step.processed {
        if let Some(watch) = unwatched.iter().find(|watch| watch.sequence_number == row.sequence_number) {
            let trigger_id = watch.trigger_id;
            row.problem =
                Some(format!("TOO_MANY_WATCHES: the trigger {trigger_id} does not wait for its follow-up"));
        }
    }
    if context.commit(step).await?.is_none() {
        return Ok(PageCommitOutcome::Late);
    }
    context.log.record_rejected_watches(&unwatched);
    Ok(PageCommitOutcome::All)
}

/// Removes and returns the new watches of triggers and organizations that are at their limit.
async fn trim_watches(
    context: &MatchingContext,
    new_watches: &mut Vec<FollowUpWatch>,
) -> Result<Vec<FollowUpWatch>, StoreError> {
    let find_crowded = |triggers| context.tables.triggers_at_watch_limit(triggers);
    let mut unwatched = context.trigger_watch_limit.trim(new_watches, find_crowded).await?;
    let quota = context.config.tenant_watches_max.cast_signed();
    let find_full = |tenants| tables::watches::tenants_at_quota(context.store.engine(), tenants, quota);
    unwatched.extend(context.tenant_watch_limit.trim(new_watches, find_full).await?);
    Ok(unwatched)
}

async fn commit_group(
    context: &MatchingContext,
    steps: Vec<MatchCommit>,
    shutdown: &ShutdownSignal,
) -> Vec<Option<PageCommitOutcome>> {
    let engine = context.store.engine();
    let count = steps.len();
    if shutdown.has_begun() {
        return vec![Some(PageCommitOutcome::CutOff); count];
    }
    let redis = context.redis_for(&steps).await;
    let written = tables::commit_group(&engine, steps, redis.is_some(), context.clock.now());
    let written = match timeout(context.step_time_max(), written).await {
        Ok(Ok(written)) => written,
        Ok(Err(error)) => return log_group_failure(&error),
        Err(_) => return vec![Some(PageCommitOutcome::Late); count],
    };
    if let Some(redis) = redis {
        redis.push_new(context.jobs.as_ref(), &written.redis_jobs).await;
    }
    written.committed.into_iter().map(|is_committed| is_committed.then_some(PageCommitOutcome::All)).collect()
}

/// Logs a group's failure and returns no results, so that each lane retries on its own.
fn log_group_failure<T>(error: &StoreError) -> Vec<T> {
    tracing::debug!(component = "triggers", %error, "A grouped store call failed; its streams retry individually");
    Vec::new()
}
