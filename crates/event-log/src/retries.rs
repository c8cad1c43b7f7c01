//! Retries dead letters by passing their events through the intake again.
//!
//! A dead letter is deleted if its event is accepted, or has been accepted in the meantime. If the event is
//! rejected again, the dead letter stays with the new reason, and is marked as failed after its last retry.
//! An event that a follower set aside is already in the event log, so its dead letter is handed to that
//! follower, which projects it in its next pass. The event log guarantees exactly-once appends: two retries
//! append only one event.

use std::sync::Arc;

use bowline_runtime::Clock;
use bowline_store::key_bundles::MlDsaSignatures;
use bowline_store::{
    AppendOutcome, DeadLetter, DeadLetterFilter, DeadLetterLimits, DeadLetterOrder, DeadLetterRetryOutcome,
    EventLogStore, LetterReason, NewDeadLetter, StoreError,
};
use bowline_types::LetterId;
use bowline_ves::Rejection;
use metrics::counter;

use crate::appender::AppendError;
use crate::dead_letters::{dead_letter_reason, update_gauges};
use crate::intake::EventIntake;
use crate::metrics::{DLQ_REMOVED, DLQ_RETRIES};
use crate::submission::parse_submitted;

/// The maximum number of dead letters that one call retries.
pub const RETRY_BATCH_MAX: usize = 100;

/// The result of retrying one dead letter.
#[derive(Debug, Clone)]
pub struct DeadLetterRetryResult {
    /// The dead letter as it was before the retry.
    pub dead_letter: DeadLetter,
    /// The outcome.
    pub outcome: RetryOutcome,
}

/// The outcome of a retry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RetryOutcome {
    /// The event has this sequence number, and the dead letter was deleted.
    Taken(u64),
    /// The event was rejected again.
    Refused(Rejection),
    /// The dead letter was handed to the follower that set it aside.
    Handed,
}

/// Operations on the event log's dead letters. Cheap to clone.
#[derive(Debug, Clone)]
pub struct DeadLetterService {
    limits: DeadLetterLimits,
    store: Arc<dyn EventLogStore>,
    clock: Arc<dyn Clock>,
    intake: EventIntake,
}

impl DeadLetterService {
    pub(crate) fn new(
        store: Arc<dyn EventLogStore>,
        clock: Arc<dyn Clock>,
        intake: EventIntake,
        limits: DeadLetterLimits,
    ) -> Self {
        Self { limits, store, clock, intake }
    }

    /// Stores a dead letter durably. Returns false if a quota is exhausted.
    ///
    /// # Errors
    /// The store failed.
    pub async fn insert(&self, letter: NewDeadLetter) -> Result<bool, StoreError> {
        let kept = self.store.insert_dead_letters(vec![letter], self.limits, self.clock.now()).await?;
        self.update_gauges().await;
        Ok(kept.dropped == 0)
    }

    /// Lists up to `limit` matching dead letters in the given order.
    ///
    /// # Errors
    /// The store failed.
    pub async fn list(
        &self,
        filter: DeadLetterFilter,
        order: DeadLetterOrder,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        self.store.list_dead_letters(filter, order, limit).await
    }

    /// Counts the matching dead letters.
    ///
    /// # Errors
    /// The store failed.
    pub async fn count(&self, filter: DeadLetterFilter) -> Result<u64, StoreError> {
        self.store.count_dead_letters(filter).await
    }

    /// Looks up a dead letter by its ID.
    ///
    /// # Errors
    /// The store failed.
    pub async fn get(&self, id: LetterId) -> Result<Option<DeadLetter>, StoreError> {
        self.store.dead_letter(id).await
    }

    /// Deletes dead letters and returns how many were deleted.
    ///
    /// # Errors
    /// The store failed.
    pub async fn delete(&self, ids: Vec<LetterId>) -> Result<u64, StoreError> {
        let deleted = self.store.delete_dead_letters(ids).await?;
        counter!(DLQ_REMOVED, "by" => "delete").increment(deleted);
        self.update_gauges().await;
        Ok(deleted)
    }

    /// Retries dead letters in the given order, skipping those that have been deleted or are already being
    /// retried.
    ///
    /// # Errors
    /// The event log is overloaded or the store is unavailable. The dead letters are then unchanged.
    pub async fn retry(&self, ids: Vec<LetterId>) -> Result<Vec<DeadLetterRetryResult>, AppendError> {
        let started = self.store.begin_retries(ids, self.clock.now()).await?;
        let ids: Vec<LetterId> = started.iter().map(|letter| letter.id).collect();
        let (own, for_followers): (Vec<_>, Vec<_>) =
            started.into_iter().partition(|letter| letter.letter.follower.is_empty());
        match self.resubmit(own).await {
            Ok(mut retried) => {
                let ends =
                    retried.iter().map(|one| (one.dead_letter.id, to_store_outcome(&one.outcome))).collect();
                // The events are already in the event log, so another retry of these dead letters finds them
                // there.
                let ended = self.store.end_retries(ends).await;
                ended.map_err(|error| StoreError::OutcomeUnknown(error.to_string()))?;
                retried.extend(for_followers.into_iter().map(|letter| DeadLetterRetryResult {
                    dead_letter: letter,
                    outcome: RetryOutcome::Handed,
                }));
                record_retry_metrics(&retried);
                self.update_gauges().await;
                Ok(retried)
            }
            Err(error) => {
                let undone = ids.into_iter().map(|id| (id, DeadLetterRetryOutcome::Undone)).collect();
                // If this fails too, the periodic sweep releases the dead letters later.
                drop(self.store.end_retries(undone).await);
                Err(error)
            }
        }
    }

    /// Updates the gauges. A failure here does not affect the caller's result.
    async fn update_gauges(&self) {
        if let Err(error) = update_gauges(self.store.as_ref()).await {
            tracing::debug!(component = "line", %error, "Failed to count dead letters");
        }
    }

    async fn resubmit(&self, letters: Vec<DeadLetter>) -> Result<Vec<DeadLetterRetryResult>, AppendError> {
        let mut retried: Vec<Option<RetryOutcome>> = Vec::with_capacity(letters.len());
        let mut envelopes = Vec::new();
        let mut places = Vec::new();
        let mut signatures = MlDsaSignatures::new();
        for (index, letter) in letters.iter().enumerate() {
            match parse_submitted(&letter.letter.payload, &mut signatures) {
                Ok(envelope) => {
                    places.push(index);
                    envelopes.push(envelope);
                    retried.push(None);
                }
                Err(malformed) => retried.push(Some(RetryOutcome::Refused(malformed.rejection))),
            }
        }
        if !envelopes.is_empty() {
            let taken = self.intake.resubmit(envelopes, signatures).await?;
            for (place, outcome) in places.into_iter().zip(taken.outcomes) {
                if let Some(slot) = retried.get_mut(place) {
                    *slot = Some(match outcome {
                        AppendOutcome::Accepted(receipt) | AppendOutcome::Replayed(receipt) => {
                            RetryOutcome::Taken(receipt.sequence_number)
                        }
                        AppendOutcome::Rejected(rejection) => RetryOutcome::Refused(rejection),
                    });
                }
            }
        }
        let pairs = letters.into_iter().zip(retried);
        Ok(pairs
            .filter_map(|(letter, outcome)| {
                outcome.map(|outcome| DeadLetterRetryResult { dead_letter: letter, outcome })
            })
            .collect())
    }
}

fn to_store_outcome(outcome: &RetryOutcome) -> DeadLetterRetryOutcome {
    match outcome {
        RetryOutcome::Taken(_) => DeadLetterRetryOutcome::Taken,
        RetryOutcome::Refused(rejection) => {
            let reason = dead_letter_reason(rejection).unwrap_or(LetterReason::Unknown);
            DeadLetterRetryOutcome::Refused(reason, rejection.message().replace('\0', "\u{fffd}"))
        }
        RetryOutcome::Handed => DeadLetterRetryOutcome::Undone,
    }
}

fn record_retry_metrics(retried: &[DeadLetterRetryResult]) {
    for one in retried {
        let outcome = match one.outcome {
            RetryOutcome::Taken(_) => "taken",
            RetryOutcome::Refused(_) => "refused",
            RetryOutcome::Handed => "handed",
        };
        counter!(DLQ_RETRIES, "outcome" => outcome).increment(1);
        if matches!(one.outcome, RetryOutcome::Taken(_)) {
            counter!(DLQ_REMOVED, "by" => "retry").increment(1);
        }
    }
}
