//! Dead-letters events that a projection can never process, so that the projection can continue.
//!
//! Skipping an event breaks ordering, so it happens only if the subsystem opts in, and only after the
//! projection has rejected the same event several times in a row. It is never silent: the dead letter names
//! the follower and the event, and is durable before the cursor moves. If dead letter storage is full, the
//! projection waits.

use std::collections::HashMap;

use bowline_store::{
    DeadLetter, DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits, DeadLetterOrder, EventLogStore,
    LetterReason, LetterStatus, NewDeadLetter, StoreError, StoredEvent,
};
use bowline_types::{StreamId, Timestamp};

use crate::contract::ProjectionError;

/// The maximum number of dead letters retried in one pass.
const RETRIES_PER_PASS_MAX: usize = 100;

/// The policy that decides when a projection's failing event is dead-lettered.
#[derive(Debug)]
pub struct PoisonEventPolicy {
    attempts_max: u32,
    limits: DeadLetterLimits,
    record_metrics: fn(&[NewDeadLetter], DeadLetterInsertCounts),
    /// For each stream, the sequence number of the failing event and its count of consecutive failures.
    failing: HashMap<StreamId, (u64, u32)>,
}

impl PoisonEventPolicy {
    /// Dead-letters an event after the given number of consecutive failures, subject to the global dead
    /// letter `limits`. The given function is called with the stored dead letters to update the metrics.
    pub fn after_attempts(
        attempts_max: u32,
        limits: DeadLetterLimits,
        record_metrics: fn(&[NewDeadLetter], DeadLetterInsertCounts),
    ) -> Self {
        Self { attempts_max: attempts_max.max(1), limits, record_metrics, failing: HashMap::new() }
    }

    /// Records a failure and returns whether the event has used up its attempts.
    pub(crate) fn record_failure(&mut self, stream: StreamId, sequence_number: u64) -> bool {
        let (number, tries) = self.failing.entry(stream).or_insert((sequence_number, 0));
        if *number != sequence_number {
            *number = sequence_number;
            *tries = 0;
        }
        *tries = tries.saturating_add(1);
        *tries >= self.attempts_max
    }

    /// Stores a dead letter for the event.
    pub(crate) async fn store_dead_letter(
        &mut self,
        follower: &'static str,
        event: &StoredEvent,
        problem: &str,
        store: &dyn EventLogStore,
        now: Timestamp,
    ) -> Result<(), ProjectionError> {
        let number = event.receipt.sequence_number;
        let stream = event.envelope.stream;
        let letter = NewDeadLetter {
            follower: follower.to_owned(),
            sequence_number: Some(number),
            ..NewDeadLetter::new(&event.envelope, LetterReason::HandlerError, problem)
        };
        let letters = vec![letter];
        let kept = store.insert_dead_letters(letters.clone(), self.limits, now).await?;
        (self.record_metrics)(&letters, kept);
        if kept.dropped > 0 {
            let problem =
                format!("event {number} cannot be set aside because dead letter storage is full: {problem}");
            return Err(ProjectionError::Retry(problem));
        }
        self.failing.remove(&stream);
        tracing::error!(component = "projection", follower, %stream, number, problem, "Event stored as a dead letter");
        Ok(())
    }
}

/// Returns the follower's dead letters for which an operator or client has requested a retry, oldest first.
pub(crate) async fn pending_retries(
    follower: &str,
    store: &dyn EventLogStore,
) -> Result<Vec<DeadLetter>, StoreError> {
    let filter = DeadLetterFilter {
        follower: Some(follower.to_owned()),
        status: Some(LetterStatus::Retrying),
        ..DeadLetterFilter::default()
    };
    store.list_dead_letters(filter, DeadLetterOrder::Oldest(None), RETRIES_PER_PASS_MAX).await
}
