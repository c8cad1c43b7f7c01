//! Queue maintenance, which runs concurrently with deliveries.
//!
//! It renews leases, reclaims expired ones, moves circuit breakers to half-open, turns jobs that a breaker has blocked
//! for too long into dead letters, deletes old jobs, relays jobs to Redis and publishes the queue depth. Any number of
//! processes may run it at once.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::ShutdownSignal;
use bowline_store::StoreError;
use bowline_types::Timestamp;
use metrics::gauge;
use tokio::time::Instant;

use super::claims::HeldClaims;
use crate::breakers::DeliveryBreakers;
use crate::metrics::{DLQ_SIZE, QUEUE_DEPTH};
use crate::service::DeliveryContext;
use crate::tables::{JOBS, JobRecord, traces};
use crate::{DeadLetterEntry, GiveUpReason, GiveUpTally, RedisQueue, relay_once};

/// The interval between maintenance rounds.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

/// The maximum number of old jobs deleted per call.
const PURGE_BATCH_MAX: u64 = 5_000;

/// The interval between queue depth measurements, as a multiple of the poll interval.
const DEPTH_POLLS: u32 = 5;

/// The maximum interval between queue depth measurements, however long the poll interval is.
const DEPTH_PERIOD_MAX: Duration = Duration::from_secs(5);

/// After start-up or an outage, wait this long before reclaiming expired leases, so that live workers renew first.
const RECLAIM_DELAY: Duration = Duration::from_secs(5);

/// Seconds after which an endpoint's half-open breaker is deleted if no job has probed it.
const UNPROBED_BREAKER_TTL_SECS: i64 = 600;

/// Hours after its last failure at which a closed breaker is deleted.
const CLOSED_BREAKER_TTL_HOURS: u64 = 24;

/// Hours for which an event's trace context is kept. This is longer than its deliveries are retried.
const TRACE_RETENTION_HOURS: u64 = 96;

/// The maximum number of batches of blocked jobs turned into dead letters per round. The next round handles the rest.
const CALLS_MAX: u32 = 20;

/// Renews the leases of this process's claims. Keeps running during shutdown, until the last delivery has ended.
pub(crate) async fn renew_leases(context: Arc<DeliveryContext>, held_claims: Arc<HeldClaims>) {
    let period = context.config.lease_duration() / 3;
    let mut delay = period;
    loop {
        tokio::time::sleep(delay).await;
        delay = period;
        if let Err(error) = renew_leases_once(&context, &held_claims).await {
            tracing::warn!(component = "triggers", %error, "Failed to renew job claims, retrying");
            delay = period.min(MAINTENANCE_INTERVAL);
        }
    }
}

async fn renew_leases_once(context: &DeliveryContext, held_claims: &HeldClaims) -> Result<(), StoreError> {
    let claims = held_claims.claims();
    if claims.is_empty() {
        return Ok(());
    }
    let lease = context.config.lease_duration();
    // The store skips leases with more than half of their time left, so only half a lease is guaranteed.
    let until = Instant::now() + lease / 2;
    let held = context.jobs.extend_claims(claims.clone(), lease, context.clock.now()).await?;
    held_claims.apply_renewal(&claims, &held, until);
    Ok(())
}

/// Maintains the jobs and circuit breakers of all processes until shutdown begins.
pub(crate) async fn run_maintenance(
    context: Arc<DeliveryContext>,
    breakers: Arc<DeliveryBreakers>,
    held_claims: Arc<HeldClaims>,
    shutdown: ShutdownSignal,
) -> Result<(), StoreError> {
    let tally = GiveUpTally::new(GiveUpReason::BlockedTooLong);
    let unfinished = GiveUpTally::new(GiveUpReason::WorkerDied);
    let depth_period = (context.config.poll_interval() * DEPTH_POLLS).min(DEPTH_PERIOD_MAX);
    let mut depth_published_at: Option<Instant> = None;
    let mut is_failing = false;
    let mut reclaims_from = Instant::now() + RECLAIM_DELAY;
    while !shutdown.has_begun() {
        let is_due = depth_published_at.is_none_or(|at| at.elapsed() >= depth_period);
        let round = async {
            breakers.sweep().await?;
            renew_leases_once(&context, &held_claims).await?;
            if Instant::now() >= reclaims_from {
                reclaim(&context, &unfinished).await?;
            }
            if is_due { clean_up(&context, &tally).await } else { Ok(()) }
        };
        // A round can be cancelled between any two steps: the next round of any process continues the work.
        let round = tokio::select! { round = round => round, () = shutdown.begun() => break };
        match round {
            Ok(()) => is_failing = false,
            Err(error) => {
                reclaims_from = Instant::now() + RECLAIM_DELAY;
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(component = "triggers", %error, "Job maintenance failed, retrying");
                }
            }
        }
        if is_due {
            depth_published_at = Some(Instant::now());
        }
        tokio::select! {
            () = tokio::time::sleep(MAINTENANCE_INTERVAL) => {}
            () = shutdown.begun() => {}
        }
    }
    Ok(())
}

/// Recovers jobs with expired leases. A job during which two workers have died becomes a dead letter, and the others
/// are requeued.
async fn reclaim(context: &DeliveryContext, tally: &GiveUpTally) -> Result<(), StoreError> {
    let now = context.clock.now();
    let jobs = context.jobs.dead_letter_crashed(now).await?;
    tally.add(&jobs);
    copy_dead_letters_to_redis(context, jobs, now).await;
    let reclaimed = context.jobs.reclaim_jobs(now).await?;
    if reclaimed > 0 {
        tracing::warn!(component = "triggers", jobs = reclaimed, "Requeued the jobs of a dead worker");
    }
    Ok(())
}

/// Turns jobs that a breaker has blocked for too long into dead letters, publishes the queue depth, and deletes unused
/// breakers and old jobs.
async fn clean_up(context: &DeliveryContext, tally: &GiveUpTally) -> Result<(), StoreError> {
    let now = context.clock.now();
    let before = hours_before(now, context.config.breaker_wait_hours_max);
    for _ in 0..CALLS_MAX {
        let jobs = context.jobs.dead_letter_blocked(before, now).await?;
        tally.add(&jobs);
        if jobs.is_empty() {
            break;
        }
        copy_dead_letters_to_redis(context, jobs, now).await;
    }
    let depth = context.jobs.queue_depth(now).await?;
    gauge!(QUEUE_DEPTH).set(depth.waiting as f64);
    gauge!(DLQ_SIZE).set(depth.dead as f64);
    let untried = Timestamp::from_micros(now.micros().saturating_sub(UNPROBED_BREAKER_TTL_SECS * 1_000_000));
    context.jobs.purge_unused_breakers(untried, hours_before(now, CLOSED_BREAKER_TTL_HOURS)).await?;
    purge_expired(context, now).await
}

/// Copies new dead letters to Redis. If that fails, the relay copies them later.
async fn copy_dead_letters_to_redis(context: &DeliveryContext, jobs: Vec<JobRecord>, now: Timestamp) {
    if let Some(queue) = &context.queue
        && !jobs.is_empty()
    {
        let buried: Vec<_> = jobs.into_iter().map(|job| DeadLetterEntry { job, failed_at: now }).collect();
        queue.add_dead_letters(&buried).await.ok();
    }
}

fn hours_before(now: Timestamp, hours: u64) -> Timestamp {
    let hours = i64::try_from(hours).unwrap_or(i64::MAX);
    Timestamp::from_micros(now.micros().saturating_sub(hours.saturating_mul(60 * 60 * 1_000_000)))
}

/// Deletes a batch of jobs, traces and dead letters that are past their retention. The next round handles the rest.
async fn purge_expired(context: &DeliveryContext, now: Timestamp) -> Result<(), StoreError> {
    let before = hours_before(now, context.config.jobs_keep_days.saturating_mul(24));
    context.jobs.purge_finished_jobs(before, PURGE_BATCH_MAX).await?;
    traces::purge(&context.engine, hours_before(now, TRACE_RETENTION_HOURS)).await?;
    let days = context.config.dead_letters_keep_days;
    if days > 0 {
        context.jobs.purge_dead_letters(hours_before(now, days.saturating_mul(24)), PURGE_BATCH_MAX).await?;
    }
    Ok(())
}

/// Relays due jobs to Redis until shutdown begins.
pub(crate) async fn run_relay(
    context: Arc<DeliveryContext>,
    queue: RedisQueue,
    shutdown: ShutdownSignal,
) -> Result<(), StoreError> {
    let mut changes = context.jobs.changes().watch();
    let mut is_failing = false;
    while !shutdown.has_begun() {
        let seen_epoch = context.jobs.changes().epoch(JOBS);
        let now = context.clock.now();
        let relayed = tokio::select! {
            relayed = relay_once(context.jobs.as_ref(), &queue, now) => relayed,
            () = shutdown.begun() => break,
        };
        match relayed {
            Ok(relayed) => {
                is_failing = false;
                if relayed.was_lost {
                    tracing::warn!(component = "triggers", "Redis had lost the queue and is filled again");
                }
                if relayed.has_more {
                    continue;
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(component = "triggers", %error, "Failed to hand jobs over to Redis, retrying");
                }
            }
        }
        let until = Instant::now() + MAINTENANCE_INTERVAL;
        while is_failing || context.jobs.changes().epoch(JOBS) == seen_epoch {
            tokio::select! {
                changed = tokio::time::timeout_at(until, changes.changed()) => {
                    if !matches!(changed, Ok(Ok(()))) {
                        break;
                    }
                }
                () = shutdown.begun() => break,
            }
        }
    }
    Ok(())
}
