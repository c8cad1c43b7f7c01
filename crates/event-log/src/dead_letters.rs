//! Dead letters: rejected events that are kept until a client or an operator has fixed the cause.
//!
//! A rejected event is put in a bounded in-memory buffer and written by a separate task, so storing it never
//! delays or fails a response. If the buffer is full, the event is counted and dropped. Dead letters are
//! never retried automatically, because the client was notified of the rejection and may have acted on it.
//! Only events from [`EventIntake`](crate::EventIntake) get here, and its callers have checked permission to write to
//! the stream.

use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, ShutdownSignal};
use bowline_store::{
    DeadLetterInsertCounts, DeadLetterLimits, DeadLetterSweepCutoffs, EventLogStore, LetterReason,
    LetterStatus, NewDeadLetter, StoreError,
};
use bowline_types::Timestamp;
use bowline_ves::{Envelope, KeyObjection, MlDsaSignature, Rejection};
use metrics::{counter, gauge};

use crate::config::DeadLetterConfig;
use crate::dead_letter_buffer::{DeadLetterBuffer, PendingDeadLetter};
use crate::metrics::{DEAD_LETTERS, DLQ_DEPTH, DLQ_DROPPED, DLQ_REMOVED, DLQ_STORED};

/// The maximum number of dead letters written in one transaction.
const WRITE_BATCH_MAX: usize = 256;

/// The interval between sweeps of the stored dead letters.
const SWEEP_PERIOD: Duration = Duration::from_secs(5);

/// The delay between write attempts while the store is unavailable.
const WRITE_RETRY: Duration = Duration::from_secs(1);

/// Seconds after which a retry is considered abandoned. No request runs longer than this.
const RETRY_SECS_MAX: i64 = 300;

/// Seconds for which a resolved dead letter remains visible.
const RESOLVED_SECS_MAX: i64 = 24 * 60 * 60;

/// Returns the dead letter reason for a rejection, or `None` if its cause cannot be fixed.
pub(crate) fn dead_letter_reason(rejection: &Rejection) -> Option<LetterReason> {
    match rejection {
        Rejection::SchemaValidation { .. } => Some(LetterReason::SchemaValidation),
        Rejection::VersionConflict { .. } => Some(LetterReason::VersionConflict),
        Rejection::AgentKeyInvalid(KeyObjection::NotRegistered(_) | KeyObjection::NotValidYet(_)) => {
            Some(LetterReason::AgentKeyNotRegistered)
        }
        Rejection::MalformedEvent { .. }
        | Rejection::UnsupportedVersion { .. }
        | Rejection::UnsupportedScheme { .. }
        | Rejection::InexactNumber { .. }
        | Rejection::DuplicateName { .. }
        | Rejection::PayloadTooLarge { .. }
        | Rejection::AgentMismatch
        | Rejection::InvalidPayloadHash
        | Rejection::InvalidCipherHash
        | Rejection::AgentKeyInvalid(KeyObjection::Invalid(_))
        | Rejection::InvalidSignature
        | Rejection::DuplicateEventId
        | Rejection::DuplicateCommandId => None,
    }
}

/// Buffers a rejected event as a dead letter if its cause can be fixed.
pub(crate) fn buffer_if_fixable(
    buffer: &DeadLetterBuffer,
    envelope: Envelope,
    ml_dsa: Option<MlDsaSignature>,
    rejection: &Rejection,
) {
    if let Some(reason) = dead_letter_reason(rejection) {
        buffer.put(PendingDeadLetter { envelope, ml_dsa, reason, problem: rejection.message() });
    }
}

/// The task that writes buffered dead letters and sweeps the stored ones.
#[derive(Debug)]
pub(crate) struct DeadLetterWriter {
    buffer: DeadLetterBuffer,
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    config: DeadLetterConfig,
}

pub(crate) fn build(
    config: &DeadLetterConfig,
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
) -> (DeadLetterBuffer, DeadLetterWriter) {
    let buffer = DeadLetterBuffer::new(config.waiting_max, config.waiting_bytes_max);
    let writer = DeadLetterWriter { buffer: buffer.clone(), store, clock, config: config.clone() };
    (buffer, writer)
}

impl DeadLetterWriter {
    /// Runs until shutdown begins, then flushes the buffer.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) -> Result<(), crate::Error> {
        let mut next_sweep = tokio::time::Instant::now();
        let mut unwritten = Vec::new();
        while !shutdown.has_begun() {
            unwritten = self.write(unwritten).await;
            if tokio::time::Instant::now() >= next_sweep {
                self.sweep().await;
                next_sweep = tokio::time::Instant::now() + SWEEP_PERIOD;
            }
            let retry = tokio::time::Instant::now() + WRITE_RETRY;
            let wake = if unwritten.is_empty() { next_sweep } else { next_sweep.min(retry) };
            tokio::select! {
                () = self.buffer.wait_for_entries(), if unwritten.is_empty() => {}
                () = tokio::time::sleep_until(wake) => {}
                () = shutdown.begun() => {}
            }
        }
        let mut lost = self.write(unwritten).await.len();
        // Flush the buffer too, unless the write above showed that the store is unavailable.
        lost += if lost == 0 { self.write(Vec::new()).await.len() } else { self.buffer.take().len() };
        if lost > 0 {
            counter!(DLQ_DROPPED, "cause" => "store_away").increment(lost as u64);
        }
        Ok(())
    }

    /// Writes `unwritten`, or the buffered dead letters if it is empty. Returns those left unwritten after a
    /// retryable error.
    async fn write(&self, unwritten: Vec<NewDeadLetter>) -> Vec<NewDeadLetter> {
        let mut letters = unwritten;
        if letters.is_empty() {
            letters = self.buffer.take().into_iter().map(PendingDeadLetter::into_dead_letter).collect();
        }
        while !letters.is_empty() {
            let rest = letters.split_off(letters.len().min(WRITE_BATCH_MAX));
            let kept =
                self.store.insert_dead_letters(letters.clone(), limits(&self.config), self.clock.now()).await;
            match kept {
                Ok(kept) => {
                    record_insert_metrics(&letters, kept);
                    letters = rest;
                }
                Err(error) if error.retryable() => {
                    tracing::warn!(component = "line", %error, letters = letters.len(), "Dead letters not written, retrying");
                    letters.extend(rest);
                    return letters;
                }
                Err(error) => {
                    tracing::error!(component = "line", %error, letters = letters.len(), "Dead letters lost");
                    counter!(DLQ_DROPPED, "cause" => "store_refused").increment(letters.len() as u64);
                    letters = rest;
                }
            }
        }
        letters
    }

    async fn sweep(&self) {
        if let Err(error) = self.try_sweep().await {
            tracing::debug!(component = "line", %error, "Failed to sweep dead letters");
        }
    }

    async fn try_sweep(&self) -> Result<(), StoreError> {
        let now = self.clock.now();
        let ago = |seconds: i64| {
            Timestamp::from_micros(now.micros().saturating_sub(seconds.saturating_mul(1_000_000)))
        };
        let days = i64::try_from(self.config.days_max).unwrap_or(i64::MAX);
        let ages = DeadLetterSweepCutoffs {
            now,
            expired_before: ago(days.saturating_mul(24 * 60 * 60)),
            resolved_expired_before: ago(RESOLVED_SECS_MAX),
            abandoned_before: ago(RETRY_SECS_MAX),
        };
        let swept = self.store.sweep_dead_letters(ages).await?;
        counter!(DLQ_REMOVED, "by" => "resend").increment(swept.resolved);
        counter!(DLQ_REMOVED, "by" => "age").increment(swept.expired);
        update_gauges(self.store.as_ref()).await
    }
}

/// Converts the settings to the store's limits.
pub(crate) fn limits(config: &DeadLetterConfig) -> DeadLetterLimits {
    DeadLetterLimits {
        stream_max: config.stream_max,
        tenant_max: config.tenant_max,
        tenant_min: config.tenant_min,
        total_max: config.total_max,
        bytes_max: config.bytes_max,
        retries_max: config.retries_max,
    }
}

/// Updates the counters for dead letters that were passed to the store.
pub(crate) fn record_insert_metrics(letters: &[NewDeadLetter], counts: DeadLetterInsertCounts) {
    for letter in letters {
        counter!(DLQ_STORED, "reason" => letter.reason.as_str()).increment(1);
    }
    if counts.dropped > 0 {
        counter!(DLQ_DROPPED, "cause" => "no_room").increment(counts.dropped);
        tracing::warn!(
            component = "line",
            refused = counts.dropped,
            "Dead letter storage is full; retry or delete some dead letters"
        );
    }
}

/// Updates the gauges from the stored dead letters.
pub(crate) async fn update_gauges(store: &dyn EventLogStore) -> Result<(), StoreError> {
    let tally = store.dead_letter_counts_by_status().await?;
    let mut depth = 0;
    for status in LetterStatus::ALL {
        let count: u64 = tally.iter().filter(|(of, ..)| of == status).map(|(.., count)| count).sum();
        gauge!(DEAD_LETTERS, "status" => status.as_str()).set(count as f64);
        depth += if *status == LetterStatus::Resolved { 0 } else { count };
    }
    gauge!(DLQ_DEPTH).set(depth as f64);
    Ok(())
}
