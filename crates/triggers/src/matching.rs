//! Follows chain streams and organizations' own streams, and writes jobs for the events that triggers match.
//!
//! The process that holds a stream's lease matches it. Each commit advances the cursor and writes the jobs,
//! condition state and processed-event records in one transaction, so a process that crashes or stalls
//! neither loses nor duplicates anything. An event that cannot be matched, or that repeatedly crashes the
//! process, is set aside and never blocks later events. When the queue is full, the organizations that
//! filled it are matched later than the others (see the `lagging` module). If a stream's lane (its matching
//! task) fails, a new one is started.

mod combiner;
mod commit;
mod groups;
mod jobs;
mod lagging;
mod lane;
mod lanes;
mod log;
mod ordering;
mod page;
mod page_sizer;
mod pressure;
mod reorgs;
mod ruleset;
mod shares;
mod signers;
mod state_cache;
mod watch_limit;
mod watches;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use bowline_causation::{CausationJournal, PortRegistry};
use bowline_deliveries::RedisQueue;
use bowline_deliveries::tables::JobStore;
use bowline_runtime::{Clock, ShutdownSignal, background};
use bowline_store::{EventLogStore, NotificationListenerState, StoreError, StreamGrowthBuffer};
use bowline_types::{StreamId, TenantId, Timestamp, public_tenant};
use metrics::gauge;
use tokio::time::Instant;
use uuid::Uuid;

use self::groups::LaneGroupQueues;
use self::jobs::JobScope;
pub(crate) use self::jobs::{job_id, load_event_text};
use self::lane::MatchingLane;
use self::lanes::{
    FailedLane, LaneExitReason, LaneFactory, LaneSupervisor, RESTART_BACKOFF, TenantLaneLimits,
};
use self::log::MatchingLogger;
pub(crate) use self::ordering::{ordered_actions, render_keys};
use self::pressure::QueueBackpressure;
use self::ruleset::Ruleset;
use self::signers::TypeOwnerCache;
use self::watch_limit::WatchLimit;
use crate::config::MatchingConfig;
use crate::handle::resume_jobs;
use crate::metrics::LISTENING;
use crate::service::TriggerDependencies;
use crate::streams::streams_for_tenants;
use crate::tables::watches::FOLLOW_UP_RETENTION_SECS;
use crate::tables::{self, MatchCommit, TriggerStore};
use crate::{TRIGGER, trigger_owner};

pub(crate) use crate::tables::FOLLOWER;

/// The interval at which to check the queue depth, look for new streams and flush the log.
const TICK_INTERVAL: Duration = Duration::from_secs(1);

/// The interval between log lines that confirm that polling is still running.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between log lines with event counts.
const COUNTS_LOG_INTERVAL: Duration = Duration::from_secs(30);

/// The interval between scans for expired processed-event records and for jobs that are parked by mistake.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(600);

/// The number of expired records deleted per batch.
const CLEANUP_BATCH_ROWS: u64 = 10_000;

/// The state that all lanes share.
#[derive(Debug)]
pub(crate) struct MatchingContext {
    pub(crate) config: MatchingConfig,
    pub(crate) store: Arc<dyn EventLogStore>,
    pub(crate) tables: Arc<dyn TriggerStore>,
    pub(crate) jobs: Arc<dyn JobStore>,
    redis: Option<RedisQueue>,
    /// The journal of native actions. It is `None` outside a node, where no native action runs.
    journal: Option<CausationJournal>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) instance: String,
    pub(crate) lease_holder: Uuid,
    pub(crate) rules: Ruleset,
    ports: PortRegistry,
    type_owners: TypeOwnerCache,
    job_scope: tokio::sync::OnceCell<JobScope>,
    group_queues: LaneGroupQueues,
    trigger_watch_limit: WatchLimit,
    tenant_watch_limit: WatchLimit,
    pub(crate) backpressure: QueueBackpressure,
    pub(crate) log: MatchingLogger,
    /// The number of events that this process has yet to match, across all streams.
    pub(crate) lag: AtomicU64,
}

impl MatchingContext {
    fn step_time_max(&self) -> Duration {
        Duration::from_secs(self.config.step_secs_max)
    }

    async fn job_scope(&self) -> Result<JobScope, StoreError> {
        self.job_scope.get_or_try_init(|| JobScope::read(self.store.engine())).await.copied()
    }

    /// Returns the Redis queue if these steps have jobs and Redis currently accepts new ones.
    async fn redis_for(&self, steps: &[MatchCommit]) -> Option<&RedisQueue> {
        if steps.iter().all(|step| step.jobs.is_empty()) {
            return None;
        }
        let redis = self.redis.as_ref()?;
        redis.accepts_direct_push().await.then_some(redis)
    }

    /// Like [`TriggerStore::commit_matches`], but returns `None` if the store timed out.
    ///
    /// The step's jobs are pushed to Redis immediately if it accepts them. Redis has a separate timeout, so
    /// it never makes a step time out and a push is never cut short.
    async fn commit(&self, step: MatchCommit) -> Result<Option<()>, StoreError> {
        let limit = self.step_time_max();
        let keys = render_keys(&self.store, self.ordered_jobs(&step)).await?;
        let paused = self.paused_owners(&step);
        if !keys.is_empty() || !paused.is_empty() {
            let engine = self.store.engine();
            let holds = tables::JobDeferralReasons {
                keys,
                disabled_endpoints: paused.clone(),
                parked_max: self.config.tenant_depth(),
            };
            let written = tables::commit_with_holds(&engine, step, holds, self.clock.now());
            let written = tokio::time::timeout(limit, written).await.ok().transpose()?;
            for id in paused {
                // The trigger may have been enabled since the page was matched.
                if self.tables.trigger(id).await?.is_some_and(|record| record.delivers()) {
                    resume_jobs(self.jobs.as_ref(), trigger_owner(id), self.clock.as_ref()).await?;
                }
            }
            return Ok(written);
        }
        if let Some(redis) = self.redis_for(std::slice::from_ref(&step)).await {
            let engine = self.store.engine();
            let written = tables::commit_for_redis(&engine, step, self.clock.now());
            let Ok(written) = tokio::time::timeout(limit, written).await else { return Ok(None) };
            redis.push_new(self.jobs.as_ref(), &written?).await;
            return Ok(Some(()));
        }
        tokio::time::timeout(limit, self.tables.commit_matches(step, self.clock.now())).await.ok().transpose()
    }

    /// Whether this process is notified of new events, in which case polling is only a fallback.
    fn receives_notifications(&self) -> bool {
        matches!(self.store.engine(), bowline_store::Engine::Sqlite(_))
            || self.store.tail().listening().borrow().is_listening
    }
}

/// The background task that runs matching.
#[derive(Debug)]
pub(crate) struct Matcher {
    context: Arc<MatchingContext>,
}

impl Matcher {
    pub(crate) fn new(
        config: &MatchingConfig,
        dependencies: &TriggerDependencies,
        journal: Option<CausationJournal>,
    ) -> Self {
        let TriggerDependencies { store, clock, redis, instance, ports, .. } = dependencies.clone();
        let engine = store.engine();
        let context = MatchingContext {
            config: config.clone(),
            store,
            tables: tables::open(&engine),
            jobs: bowline_deliveries::tables::open(&engine),
            redis,
            journal,
            clock,
            instance,
            lease_holder: Uuid::new_v4(),
            rules: Ruleset::default(),
            ports,
            type_owners: TypeOwnerCache::default(),
            job_scope: tokio::sync::OnceCell::new(),
            group_queues: LaneGroupQueues::default(),
            trigger_watch_limit: WatchLimit::per_trigger(),
            tenant_watch_limit: WatchLimit::per_tenant(config.tenant_watches_max),
            backpressure: QueueBackpressure::new(config),
            log: MatchingLogger::new(config.log_each_event),
            lag: AtomicU64::new(0),
        };
        Self { context: Arc::new(context) }
    }

    /// Matches until the shutdown begins.
    ///
    /// # Errors
    /// None at present: every failure is retried.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), StoreError> {
        let context = self.context;
        let mut lanes = LaneSupervisor::new(MatchingLaneFactory {
            context: Arc::clone(&context),
            shutdown: shutdown.clone(),
        });
        let mut listening = context.store.tail().listening();
        report_listener_state(&context, *listening.borrow_and_update());
        let mut housekeeping = MatchingHousekeeping::new(&context);
        while !shutdown.has_begun() {
            // Run in the background while any tenant is a noisy neighbour, because long stream listings and
            // large triggers also count as that tenant's work.
            background::move_task(context.store.background().has_noisy_tenant()).await;
            // A housekeeping round is safe to cancel between any two steps.
            tokio::select! {
                biased;
                () = shutdown.begun() => break,
                () = housekeeping.run_due_tasks(&context, &mut lanes) => {}
            }
            tokio::select! {
                () = tokio::time::sleep(TICK_INTERVAL) => {}
                Ok(()) = listening.changed() => report_listener_state(&context, *listening.borrow_and_update()),
                () = shutdown.begun() => {}
                () = context.backpressure.wait_until_full() => {}
                FailedLane { stream, cause } = lanes.next_failure() => {
                    if !shutdown.has_begun() {
                        context.log.lane_ended(stream, &cause, RESTART_BACKOFF.as_secs());
                    }
                }
            }
        }
        lanes.join().await;
        context.log.tick();
        context.log.log_counts();
        Ok(())
    }
}

/// Creates lanes that match until the shutdown begins.
struct MatchingLaneFactory {
    context: Arc<MatchingContext>,
    shutdown: ShutdownSignal,
}

impl LaneFactory for MatchingLaneFactory {
    fn create_lane(
        &self,
        stream: StreamId,
        share: Arc<TenantLaneLimits>,
    ) -> impl Future<Output = LaneExitReason> + Send + 'static {
        let lane = MatchingLane::new(Arc::clone(&self.context), stream, share);
        self.context.store.background().movable(lane.run(self.shutdown.clone()))
    }
}

/// The periodic work that runs alongside the lanes, and when each task is next due.
struct MatchingHousekeeping {
    grown_streams: StreamGrowthBuffer,
    next_poll_at: Instant,
    next_heartbeat_at: Instant,
    next_counts_log_at: Instant,
    next_cleanup_at: Instant,
}

impl MatchingHousekeeping {
    fn new(context: &MatchingContext) -> Self {
        let began = Instant::now();
        let grown = context.store.tail().grown_streams();
        Self {
            grown_streams: grown,
            next_poll_at: began,
            next_heartbeat_at: began,
            next_counts_log_at: began + COUNTS_LOG_INTERVAL,
            next_cleanup_at: began,
        }
    }

    /// Runs the tasks that are due.
    async fn run_due_tasks(
        &mut self,
        context: &MatchingContext,
        lanes: &mut LaneSupervisor<MatchingLaneFactory>,
    ) {
        let time = context.clock.now();
        context.backpressure.poll(context.jobs.as_ref(), time).await;
        lanes.restart_due_lanes();
        // Only a full listing finds streams that grew without a notification or before they had a trigger.
        let mut grown = self.grown_streams.take();
        if Instant::now() >= self.next_poll_at {
            grown = None;
        }
        match &mut grown {
            None => self.next_poll_at = Instant::now() + Duration::from_millis(context.config.poll_ms),
            Some(grown) => {
                let known: Vec<_> = grown.extract_if(.., |stream, _| lanes.is_tracked(*stream)).collect();
                known.into_iter().for_each(|(stream, head)| lanes.report_head(stream, head, time));
            }
        }
        if grown.as_ref().is_none_or(|grown| !grown.is_empty()) {
            // If the refresh fails, the cached triggers determine which streams get a lane. A lane matches
            // nothing until it has read the changes, but it still reports how many events are pending.
            if let Err(error) = context.rules.refresh(context.tables.as_ref()).await {
                self.next_poll_at = Instant::now();
                context.log.log_failure("Failed to read trigger changes", &error);
            }
            match relevant_stream_heads(context, lanes.tenants_with_parked_streams().collect(), grown).await {
                Ok(heads) => {
                    heads.into_iter().for_each(|(stream, head)| lanes.report_head(stream, head, time))
                }
                Err(error) => {
                    self.next_poll_at = Instant::now();
                    context.log.log_failure("Failed to list streams", &error);
                }
            }
        }
        context.log.tick();
        let now = Instant::now();
        if now >= self.next_heartbeat_at {
            self.next_heartbeat_at = now + HEARTBEAT_INTERVAL;
            context.log.heartbeat(context.config.poll_ms);
        }
        if now >= self.next_counts_log_at {
            self.next_counts_log_at = now + COUNTS_LOG_INTERVAL;
            context.log.log_counts();
        }
        if now >= self.next_cleanup_at {
            self.next_cleanup_at = now + CLEANUP_INTERVAL;
            delete_expired_records(context).await;
            if let Err(error) = resume_parked(context).await {
                context.log.log_failure("Failed to update parked jobs", &error);
            }
        }
    }
}

/// Returns the heads of the streams that known triggers may apply to or that belong to `tenants`. Only the
/// streams in `grown` are considered, or all streams if it is `None`.
async fn relevant_stream_heads(
    context: &MatchingContext,
    mut tenants: BTreeSet<TenantId>,
    grown: Option<BTreeMap<StreamId, u64>>,
) -> Result<Vec<(StreamId, u64)>, StoreError> {
    {
        let rules = context.rules.read();
        tenants.extend(rules.index.tenants_with_line_triggers());
        tenants.extend(rules.disabled_line_triggers.values());
    }
    if let Some(grown) = grown {
        tenants.insert(public_tenant());
        return Ok(grown.into_iter().filter(|(stream, _)| tenants.contains(&stream.tenant_id)).collect());
    }
    let heads = streams_for_tenants(context.store.as_ref(), tenants).await?;
    Ok(heads.into_iter().map(|head| (head.stream, head.head)).collect())
}

/// Logs and records whether wake-ups are being received. With PostgreSQL they come from other processes,
/// whereas a single-process store has only its own.
fn report_listener_state(context: &MatchingContext, listening: NotificationListenerState) {
    if matches!(context.store.engine(), bowline_store::Engine::Sqlite(_)) {
        tracing::info!(component = "triggers", "Listening for in-process notifications");
        gauge!(LISTENING).set(1.0);
        return;
    }
    gauge!(LISTENING).set(f64::from(u8::from(listening.is_listening)));
    if listening.is_listening {
        tracing::info!(
            component = "triggers",
            connects = listening.connects,
            "Listening for PostgreSQL NOTIFY"
        );
    } else if listening.connects > 0 {
        tracing::warn!(
            component = "triggers",
            "No notifications are arriving; polling for events until they do"
        );
    }
}

async fn delete_expired_records(context: &MatchingContext) {
    let days = i64::try_from(context.config.processed_keep_days).unwrap_or(i64::MAX);
    let age = days.saturating_mul(24 * 60 * 60 * 1_000_000);
    let before = Timestamp::from_micros(context.clock.now().micros().saturating_sub(age));
    loop {
        match context.tables.purge_processed(before, CLEANUP_BATCH_ROWS).await {
            Ok(forgotten) if forgotten >= CLEANUP_BATCH_ROWS => {}
            Ok(_) => break,
            Err(error) => return context.log.log_failure("Failed to delete old match records", &error),
        }
    }
    let followed_before = context.clock.now().micros().div_euclid(1_000_000) - FOLLOW_UP_RETENTION_SECS;
    loop {
        match context.tables.purge_watches(followed_before, CLEANUP_BATCH_ROWS).await {
            Ok(forgotten) if forgotten >= CLEANUP_BATCH_ROWS => {}
            Ok(_) => return,
            Err(error) => return context.log.log_failure("Failed to delete old watches", &error),
        }
    }
}

/// Resumes jobs that are parked although their trigger is enabled, which happens if a process died while
/// enabling the trigger.
async fn resume_parked(context: &MatchingContext) -> Result<(), StoreError> {
    for owner in context.jobs.parked_owners().await?.into_iter().filter(|owner| owner.kind == TRIGGER) {
        if context.tables.trigger(owner.id).await?.is_some_and(|record| record.delivers()) {
            resume_jobs(context.jobs.as_ref(), owner, context.clock.as_ref()).await?;
        }
    }
    Ok(())
}

/// The lease under which a stream is matched.
pub(crate) fn lease_name(stream: bowline_types::StreamId) -> String {
    format!("triggers/{stream}")
}
