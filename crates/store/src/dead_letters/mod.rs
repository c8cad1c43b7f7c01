//! Storage for dead letters: events that were rejected, or that a follower set aside.
//!
//! Dead letters are a work list for operators and not part of the event log. They can be deleted, and are
//! never needed to read or prove an event.

mod insertion;
pub(crate) mod records;
mod tables;

use std::fmt::Debug;

use bowline_runtime::async_trait;
use bowline_types::{LetterId, Timestamp};

use crate::StoreError;
use crate::dead_letters::records::{
    DeadLetter, DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits, DeadLetterOrder,
    DeadLetterRetryOutcome, DeadLetterSweepCounts, DeadLetterSweepCutoffs, LetterReason, LetterStatus,
    NewDeadLetter,
};

/// Storage for dead letters.
#[async_trait]
pub trait DeadLetterStore: Debug + Send + Sync + 'static {
    /// Stores dead letters in one transaction.
    ///
    /// - An existing dead letter with the same stream, event and follower is updated with the latest error,
    ///   the payload and the number of occurrences. It becomes pending again if it was resolved, and stays
    ///   failed if it had failed.
    /// - A new one is stored if its stream, its tenant and the store have capacity. The oldest resolved dead
    ///   letters are evicted to make space. If that is not enough, the new one is rejected, because
    ///   unresolved dead letters are never evicted. A tenant with few dead letters has capacity regardless of
    ///   how many the others have.
    async fn insert_dead_letters(
        &self,
        letters: Vec<NewDeadLetter>,
        limits: DeadLetterLimits,
        now: Timestamp,
    ) -> Result<DeadLetterInsertCounts, StoreError>;

    /// Lists up to `limit` matching dead letters in the given order.
    async fn list_dead_letters(
        &self,
        filter: DeadLetterFilter,
        order: DeadLetterOrder,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError>;

    /// Looks up a dead letter by its ID.
    async fn dead_letter(&self, id: LetterId) -> Result<Option<DeadLetter>, StoreError>;

    /// Counts the matching dead letters.
    async fn count_dead_letters(&self, filter: DeadLetterFilter) -> Result<u64, StoreError>;

    /// Counts the dead letters by status and reason.
    async fn dead_letter_counts_by_status(
        &self,
    ) -> Result<Vec<(LetterStatus, LetterReason, u64)>, StoreError>;

    /// Marks as retrying those of the dead letters that are not already being retried, and returns them.
    async fn begin_retries(&self, ids: Vec<LetterId>, now: Timestamp) -> Result<Vec<DeadLetter>, StoreError>;

    /// Records how retries ended, in one transaction.
    async fn end_retries(&self, ends: Vec<(LetterId, DeadLetterRetryOutcome)>) -> Result<(), StoreError>;

    /// Deletes dead letters and returns how many were deleted.
    async fn delete_dead_letters(&self, ids: Vec<LetterId>) -> Result<u64, StoreError>;

    /// Performs periodic maintenance. It resolves dead letters whose events are now in the event log (except
    /// those of followers, whose events always are), deletes those that are too old, and resets abandoned
    /// retries.
    async fn sweep_dead_letters(
        &self,
        ages: DeadLetterSweepCutoffs,
    ) -> Result<DeadLetterSweepCounts, StoreError>;
}
