//! Forwards the fault-injecting store's dead letter and correction calls to SQLite. A test can make storing
//! dead letters fail.

use std::sync::atomic::Ordering;

use bowline_runtime::async_trait;
use bowline_store::{
    CommitmentChainQuery, CommitmentInsertOutcome, CommitmentRecord, CorrectionStore, DeadLetter,
    DeadLetterFilter, DeadLetterInsertCounts, DeadLetterLimits, DeadLetterOrder, DeadLetterRetryOutcome,
    DeadLetterStore, DeadLetterSweepCounts, DeadLetterSweepCutoffs, LetterReason, LetterStatus,
    NewCorrection, NewDeadLetter, StoreError,
};
use bowline_types::{LetterId, Timestamp};

use super::FaultInjectingStore;

#[async_trait]
impl CorrectionStore for FaultInjectingStore {
    async fn insert_correction(&self, new: NewCorrection) -> Result<CommitmentInsertOutcome, StoreError> {
        self.store.insert_correction(new).await
    }

    async fn chain(&self, query: CommitmentChainQuery) -> Result<Vec<CommitmentRecord>, StoreError> {
        self.store.chain(query).await
    }
}

#[async_trait]
impl DeadLetterStore for FaultInjectingStore {
    async fn insert_dead_letters(
        &self,
        letters: Vec<NewDeadLetter>,
        limits: DeadLetterLimits,
        now: Timestamp,
    ) -> Result<DeadLetterInsertCounts, StoreError> {
        if self.dead_letters_unavailable.load(Ordering::SeqCst) {
            return Err(StoreError::Unavailable("for the test".to_owned()));
        }
        self.store.insert_dead_letters(letters, limits, now).await
    }

    async fn list_dead_letters(
        &self,
        filter: DeadLetterFilter,
        order: DeadLetterOrder,
        limit: usize,
    ) -> Result<Vec<DeadLetter>, StoreError> {
        self.store.list_dead_letters(filter, order, limit).await
    }

    async fn dead_letter(&self, id: LetterId) -> Result<Option<DeadLetter>, StoreError> {
        self.store.dead_letter(id).await
    }

    async fn count_dead_letters(&self, filter: DeadLetterFilter) -> Result<u64, StoreError> {
        self.store.count_dead_letters(filter).await
    }

    async fn dead_letter_counts_by_status(
        &self,
    ) -> Result<Vec<(LetterStatus, LetterReason, u64)>, StoreError> {
        self.store.dead_letter_counts_by_status().await
    }

    async fn begin_retries(&self, ids: Vec<LetterId>, now: Timestamp) -> Result<Vec<DeadLetter>, StoreError> {
        self.store.begin_retries(ids, now).await
    }

    async fn end_retries(&self, ends: Vec<(LetterId, DeadLetterRetryOutcome)>) -> Result<(), StoreError> {
        self.store.end_retries(ends).await
    }

    async fn delete_dead_letters(&self, ids: Vec<LetterId>) -> Result<u64, StoreError> {
        self.store.delete_dead_letters(ids).await
    }

    async fn sweep_dead_letters(
        &self,
        ages: DeadLetterSweepCutoffs,
    ) -> Result<DeadLetterSweepCounts, StoreError> {
        self.store.sweep_dead_letters(ages).await
    }
}
