//! The errors of creating commitments and proofs.
//!
//! Each has a stable code for clients. The message of a store error is only for the log.

use bowline_store::StoreError;
use bowline_types::{BatchId, Code};
use bowline_ves::CommitmentError;

use super::APPEND_ATTEMPTS_MAX;

/// Why a commitment could not be created.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CommitError {
    /// The range does not begin where the last commitment ended.
    #[error("non-contiguous sequence: the next commitment begins at {expected}, not at {given}")]
    NonContiguous {
        /// The sequence number at which the range must begin.
        expected: u64,
        /// The number that was given.
        given: u64,
    },
    /// A commitment with the same start but a different end already exists.
    #[error("a commitment of {start} to {end} already exists")]
    Exists {
        /// The first sequence number of the existing commitment.
        start: u64,
        /// The last sequence number of the existing commitment.
        end: u64,
    },
    /// The range has no events, or ends beyond the head.
    #[error("the range {start} to {end} is incomplete: the stream's head is {head}")]
    OutOfRange {
        /// First number of the requested range.
        start: u64,
        /// Last number of the requested range.
        end: u64,
        /// The stream's head.
        head: u64,
    },
    /// Nothing is left to commit.
    #[error("all {head} events of the stream are committed")]
    NothingToCommit {
        /// The stream's head.
        head: u64,
    },
    /// The range has more events than one commitment may cover.
    #[error("the range has {count} events; one commitment covers {max} at most")]
    TooWide {
        /// The number of events in the requested range.
        count: u64,
        /// The limit.
        max: u64,
    },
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

impl CommitError {
    /// Converts the error to the code and message for a client.
    ///
    /// # Errors
    /// Returns a store error unchanged, because its message is meant for the log.
    pub fn into_client_error(self) -> Result<(Code, String), StoreError> {
        match self {
            Self::Store(error) => Err(error),
            other => Ok((other.code(), other.to_string())),
        }
    }

    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::NonContiguous { .. } | Self::Exists { .. } | Self::OutOfRange { .. } => Code::SequenceGap,
            Self::NothingToCommit { .. } | Self::TooWide { .. } => Code::InvalidFieldValue,
            Self::Raced => Code::ServiceUnavailable,
            Self::Rules(_) => Code::InternalError,
            Self::Store(error) => error.code(),
        }
    }
}

/// Why an inclusion proof could not be produced.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProveError {
    /// The stream has no event with this sequence number.
    #[error("the stream has no event {0}")]
    NoEvent(u64),
    /// No commitment covers the event yet.
    #[error("no commitment covers event {0} yet")]
    NotCommitted(u64),
    /// There is no such commitment in the stream.
    #[error("the stream has no commitment {0}")]
    NoBatch(BatchId),
    /// The named commitment does not cover the event.
    #[error("commitment {batch_id} covers {start} to {end}, not {sequence_number}")]
    NotCovered {
        /// The commitment.
        batch_id: BatchId,
        /// The first sequence number that the commitment covers.
        start: u64,
        /// The last sequence number that the commitment covers.
        end: u64,
        /// The requested number.
        sequence_number: u64,
    },
    /// The stored tree levels and leaves do not hash to the stored root.
    #[error(
        "the stored tree of commitment {0} does not match its root: see `bowline commitments check`, and correct it"
    )]
    Corrupt(BatchId),
    /// The named commitment is wrong, and another one replaces it.
    #[error("commitment {batch_id} was corrected: {corrected_by} replaces it")]
    Corrected {
        /// The commitment.
        batch_id: BatchId,
        /// The commitment that replaces it.
        corrected_by: BatchId,
    },
    /// The store returned an error.
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl ProveError {
    /// The code that a client sees.
    pub const fn code(&self) -> Code {
        match self {
            Self::NoEvent(_) => Code::EventNotFound,
            Self::NotCommitted(_) => Code::NotCommitted,
            Self::NoBatch(_) => Code::BatchNotFound,
            Self::NotCovered { .. } => Code::InvalidFieldValue,
            Self::Corrupt(_) => Code::InternalError,
            Self::Corrected { .. } => Code::CommitmentCorrected,
            Self::Store(error) => error.code(),
        }
    }
}
