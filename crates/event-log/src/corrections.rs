//! Checks stored commitments, and corrects invalid ones with replacement commitments.
//!
//! A correction is appended to the end of the chain. It covers the range of the commitment that it corrects,
//! with the root of the stored leaves. Nothing is deleted: the invalid commitment stays and is marked as
//! corrected. A valid commitment is corrected only with `force`. One whose range does not fit between its
//! neighbours cannot be corrected, because its intended range is unknown.

use std::time::Instant;

use bowline_store::{
    CommitmentChainPosition, CommitmentChainQuery, CommitmentFilter, CommitmentInsertOutcome,
    CommitmentRecord, NewCorrection, StoreError,
};
use bowline_types::{BatchId, Code, StreamId};
use bowline_ves::{Commitment, CommitmentError, Hash};
use metrics::{counter, histogram};

use crate::commitments::{APPEND_ATTEMPTS_MAX, CommitmentService};
use crate::metrics::{COMMIT_SECONDS, CORRECTIONS};

/// The maximum length in characters of the reason stored with a correction.
pub const CORRECTION_REASON_CHARS_MAX: usize = 1_000;

/// The result of checking a commitment. `problems` is empty if it is valid.
#[derive(Debug, Clone)]
pub struct CommitmentCheck {
    /// The commitment.
    pub record: CommitmentRecord,
    /// The root of the stored leaves in the commitment's range, or `None` if events of the range are missing.
    pub computed_root: Option<Hash>,
    /// Human-readable descriptions of the problems found.
    pub problems: Vec<String>,
}

/// The commitment to correct, and the reason.
#[derive(Debug, Clone)]
pub struct CorrectionRequest {
    /// The commitment to correct.
    pub batch_id: BatchId,
    /// A human-readable reason.
    pub reason: String,
    /// Whether to correct the commitment even if it is valid.
    pub force: bool,
}

/// Why a commitment was not corrected.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CorrectionError {
    /// There is no such commitment.
    #[error("there is no commitment {0}")]
    NoBatch(BatchId),
    /// The commitment has already been corrected.
    #[error("commitment {batch_id} was already corrected: {corrected_by} replaces it")]
    Corrected {
        /// The commitment.
        batch_id: BatchId,
        /// The commitment that replaces it.
        corrected_by: BatchId,
    },
    /// The commitment is valid.
    #[error(
        "commitment {0} is valid: its root matches the stored events and its state root is consistent; nothing to correct"
    )]
    Intact(BatchId),
    /// Its range does not fit between its neighbours.
    #[error("commitment {batch_id} can't be corrected: {problem}; restore it from a backup")]
    Range {
        /// The commitment.
        batch_id: BatchId,
        /// The mismatch.
        problem: String,
    },
    /// The reason is empty or too long.
    #[error("the reason has {0} characters; expected 1 to {CORRECTION_REASON_CHARS_MAX}")]
    Reason(usize),
    /// Every attempt lost the race against another commitment of the same stream.
    #[error("conflicted with concurrent commitments of the stream {APPEND_ATTEMPTS_MAX} times; try again")]
    Raced,
    /// The computed commitment is inconsistent, which indicates a bug.
    #[error(transparent)]
    Rules(#[from] CommitmentError),
    /// The store returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl CorrectionError {
    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::NoBatch(_) => Code::BatchNotFound,
            Self::Corrected { .. } => Code::CommitmentCorrected,
            Self::Intact(_) => Code::CommitmentIntact,
            Self::Range { .. } => Code::SequenceGap,
            Self::Reason(_) => Code::InvalidFieldValue,
            Self::Raced => Code::ServiceUnavailable,
            Self::Rules(_) => Code::InternalError,
            Self::Store(error) => error.code(),
        }
    }
}

impl CommitmentService {
    /// Recomputes a commitment from the stored leaves and from its predecessor in the chain.
    ///
    /// # Errors
    /// The store failed.
    pub async fn check(&self, batch_id: BatchId) -> Result<Option<CommitmentCheck>, StoreError> {
        let Some(record) = self.store.commitment(batch_id).await? else { return Ok(None) };
        let (computed_root, mut problems) = self.check_contents(&record).await?;
        problems.extend(self.link_problem(&record).await?);
        Ok(Some(CommitmentCheck { record, computed_root, problems }))
    }

    /// Corrects a wrong commitment.
    ///
    /// # Errors
    /// See [`CorrectionError`].
    pub async fn correct(&self, correction: CorrectionRequest) -> Result<CommitmentRecord, CorrectionError> {
        let CorrectionRequest { batch_id, reason, force } = correction;
        let reason = reason.trim().to_owned();
        let chars = reason.chars().count();
        if chars == 0 || chars > CORRECTION_REASON_CHARS_MAX || reason.contains('\0') {
            return Err(CorrectionError::Reason(chars));
        }
        let began = Instant::now();
        for _ in 0..APPEND_ATTEMPTS_MAX {
            let check = self.check(batch_id).await?.ok_or(CorrectionError::NoBatch(batch_id))?;
            if let Some(corrected_by) = check.record.chain.corrected_by {
                return Err(CorrectionError::Corrected { batch_id, corrected_by });
            }
            if check.problems.is_empty() && !force {
                return Err(CorrectionError::Intact(batch_id));
            }
            let wrong = check.record;
            self.check_range_fits(&wrong.commitment).await?;
            if let Some(record) = self.insert_correction(&wrong, &reason).await? {
                counter!(CORRECTIONS).increment(1);
                histogram!(COMMIT_SECONDS).record(began.elapsed());
                let stream = wrong.commitment.stream;
                let by = record.commitment.batch_id;
                tracing::warn!(component = "line", %stream, %batch_id, corrected_by = %by, reason, "Commitment corrected");
                return Ok(record);
            }
        }
        Err(CorrectionError::Raced)
    }

    /// Appends the correction to the chain. Returns `None` if another commitment was appended first.
    async fn insert_correction(
        &self,
        wrong: &CommitmentRecord,
        reason: &str,
    ) -> Result<Option<CommitmentRecord>, CorrectionError> {
        let Commitment { batch_id, stream, sequence_start: start, sequence_end: end, .. } = wrong.commitment;
        let last = self.store.last_commitment(stream).await?.ok_or(CorrectionError::NoBatch(batch_id))?;
        let prev = last.commitment.new_state_root;
        let (commitment, upper_levels) = self.build_from_leaves(stream, start, end, prev).await??;
        let commitment = commitment.correcting(batch_id);
        let new = NewCorrection {
            commitment: commitment.clone(),
            upper_levels,
            origin: wrong.origin,
            reason: reason.to_owned(),
        };
        if self.store.insert_correction(new).await? == CommitmentInsertOutcome::Superseded {
            return Ok(None);
        }
        let chain = CommitmentChainPosition {
            position: last.chain.position + 1,
            corrected_by: None,
            reason: Some(reason.to_owned()),
        };
        Ok(Some(CommitmentRecord { commitment, origin: wrong.origin, chain, anchor: None }))
    }

    /// Returns the root of the stored leaves and the commitment's problems, ignoring its link to its
    /// predecessor.
    async fn check_contents(
        &self,
        record: &CommitmentRecord,
    ) -> Result<(Option<Hash>, Vec<String>), StoreError> {
        let commitment = &record.commitment;
        let stream = commitment.stream;
        let start = commitment.sequence_start;
        let end = commitment.sequence_end;
        let mut problems = Vec::new();
        problems.extend(commitment.check().err().map(|error| error.to_string()));
        let head = self.store.head(stream).await?.map_or(0, |head| head.head);
        let width_max = u64::from(u32::MAX >> 1) + 1;
        if start == 0 || end < start || end > head || end - start >= width_max {
            problems.push(format!("the range {start} to {end} is incomplete: the stream's head is {head}"));
            return Ok((None, problems));
        }
        let sealed = self.build_from_leaves(stream, start, end, commitment.prev_state_root).await?;
        let (right, levels) = match sealed {
            Ok(sealed) => sealed,
            Err(error) => {
                problems.push(error.to_string());
                return Ok((None, problems));
            }
        };
        if right.merkle_root != commitment.merkle_root {
            let computed = right.merkle_root;
            let found = commitment.merkle_root;
            problems.push(format!(
                "the stored events have Merkle root {computed}, but the commitment has {found}"
            ));
        }
        let stored = self.store.commitment_upper_levels(commitment.batch_id).await?;
        if stored.is_none_or(|stored| stored != levels) {
            problems.push("its stored tree does not match the stored events".to_owned());
        }
        Ok((Some(right.merkle_root), problems))
    }

    /// Checks a commitment's link to its predecessor. A broken link is attributed to the predecessor, and not
    /// reported here, if the predecessor is itself invalid or does not continue its own predecessor.
    async fn link_problem(&self, record: &CommitmentRecord) -> Result<Option<String>, StoreError> {
        let commitment = &record.commitment;
        let Some(before) = self.predecessor(record).await? else {
            let found = commitment.prev_state_root;
            let problem = || format!("the first commitment has the previous state root {found}, not zero");
            return Ok((found != Hash::ZERO).then(problem));
        };
        let found = commitment.prev_state_root;
        let due = before.commitment.new_state_root;
        if found == due {
            return Ok(None);
        }
        let earlier =
            self.predecessor(&before).await?.map_or(Hash::ZERO, |earlier| earlier.commitment.new_state_root);
        let at_fault =
            before.commitment.prev_state_root != earlier || !self.check_contents(&before).await?.1.is_empty();
        let problem =
            || format!("its previous state root is {found}, but the preceding commitment has {due}");
        Ok((!at_fault).then(problem))
    }

    /// The predecessor of a commitment in its chain.
    async fn predecessor(&self, record: &CommitmentRecord) -> Result<Option<CommitmentRecord>, StoreError> {
        let Some(after) = record.chain.position.checked_sub(2) else { return Ok(None) };
        let query = CommitmentChainQuery {
            stream: record.commitment.stream,
            after,
            corrections_only: false,
            limit: 1,
        };
        Ok(self.store.chain(query).await?.pop())
    }

    /// Checks that the range fits between its neighbours. If disk damage changed the range's bounds, the
    /// range cannot be recomputed.
    async fn check_range_fits(&self, wrong: &Commitment) -> Result<(), CorrectionError> {
        let batch_id = wrong.batch_id;
        let stream = wrong.stream;
        let reject = |problem: String| Err(CorrectionError::Range { batch_id, problem });
        let head = self.store.head(stream).await?.map_or(0, |head| head.head);
        let start = wrong.sequence_start;
        let end = wrong.sequence_end;
        if start == 0 || end < start || end > head {
            return reject(format!("its range {start} to {end} is incomplete: the stream's head is {head}"));
        }
        if start > 1 {
            let before = self.store.commitment_covering(stream, start - 1).await?;
            if before.is_none_or(|before| before.commitment.sequence_end + 1 != start)
                && !self.is_first(stream, start).await?
            {
                return reject(format!("its range begins at {start} and no commitment ends before that"));
            }
        }
        let after = self.store.commitment_covering(stream, end + 1).await?;
        if after.is_some_and(|after| after.commitment.sequence_start != end + 1) {
            return reject(format!("its range ends at {end}, within that of another commitment"));
        }
        Ok(())
    }

    /// Whether no commitment of the stream begins before sequence number `start`.
    async fn is_first(&self, stream: StreamId, start: u64) -> Result<bool, StoreError> {
        let first = self
            .store
            .commitments(CommitmentFilter { stream, from: 0, after: 0, unanchored_only: false, limit: 1 })
            .await?;
        Ok(first.first().is_none_or(|first| first.commitment.sequence_start >= start))
    }
}
