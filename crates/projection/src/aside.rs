//! Dead letters for events that a projection can never take: the event is set aside, and the projection goes on.
//!
//! This breaks the order at one event, so it happens only where the subsystem asks for it, and only after the
//! projection has refused the same event several times in a row. It is never silent: the letter names the follower
//! and the event, and is durable before the cursor moves. If there is no room for the letter, the projection waits.

use std::collections::HashMap;

use bowline_store::{
    DeadLetter, LetterFilter, LetterLimits, LetterOrder, LetterReason, LetterStatus, LettersKept, LineStore,
    NewDeadLetter, StoreError, StoredEvent,
};
use bowline_types::{StreamId, Timestamp};

use crate::contract::ProjectError;

/// Letters that are projected again in one pass.
const RETRIED_MAX: usize = 100;

/// When a projection's failing event becomes a dead letter.
#[derive(Debug)]
pub struct Aside {
    tries_max: u32,
    limits: LetterLimits,
    count: fn(&[NewDeadLetter], LettersKept),
    /// The event that each stream fails on, and how often it did in a row.
    failing: HashMap<StreamId, (u64, u32)>,
}

impl Aside {
    /// After `tries_max` failures of the same event in a row, within the limits of all dead letters. `count` receives
    /// the letters that were kept, for the letters' own metrics.
    pub fn after(tries_max: u32, limits: LetterLimits, count: fn(&[NewDeadLetter], LettersKept)) -> Self {
        Self { tries_max: tries_max.max(1), limits, count, failing: HashMap::new() }
    }

    /// Counts a failure; returns whether it was the last one allowed.
    pub(crate) fn is_due(&mut self, stream: StreamId, sequence_number: u64) -> bool {
        let (number, tries) = self.failing.entry(stream).or_insert((sequence_number, 0));
        if *number != sequence_number {
            (*number, *tries) = (sequence_number, 0);
        }
        *tries = tries.saturating_add(1);
        *tries >= self.tries_max
    }

    /// Keeps the letter of an event.
    pub(crate) async fn keep(
        &mut self,
        follower: &'static str,
        event: &StoredEvent,
        problem: &str,
        store: &dyn LineStore,
        now: Timestamp,
    ) -> Result<(), ProjectError> {
        let (number, stream) = (event.receipt.sequence_number, event.envelope.stream);
        let letter = NewDeadLetter {
            follower: follower.to_owned(),
            sequence_number: Some(number),
            ..NewDeadLetter::of(&event.envelope, LetterReason::HandlerError, problem)
        };
        let letters = vec![letter];
        let kept = store.keep_letters(letters.clone(), self.limits, now).await?;
        (self.count)(&letters, kept);
        if kept.refused > 0 {
            let problem =
                format!("event {number} cannot be set aside because dead letter storage is full: {problem}");
            return Err(ProjectError::Retry(problem));
        }
        self.failing.remove(&stream);
        tracing::error!(component = "projection", follower, %stream, number, problem, "Event put aside");
        Ok(())
    }
}

/// The follower's letters whose retry an operator or a client has asked for, the oldest first.
pub(crate) async fn retried(follower: &str, store: &dyn LineStore) -> Result<Vec<DeadLetter>, StoreError> {
    let filter = LetterFilter {
        follower: Some(follower.to_owned()),
        status: Some(LetterStatus::Retrying),
        ..LetterFilter::default()
    };
    store.letters(filter, LetterOrder::Oldest(None), RETRIED_MAX).await
}
