//! The ways in which an export can fail verification.
//!
//! Each error names the line, and the sequence number where there is one.

use std::io;

use bowline_types::BatchId;

use crate::hash::Hash;

/// The fault of an export. Lines count from 1.
#[derive(Debug, thiserror::Error)]
pub enum ExportError {
    /// The reader failed.
    #[error("reading the export failed at line {line}")]
    Io {
        /// The line that was being read.
        line: u64,
        /// The reader's error.
        #[source]
        source: io::Error,
    },
    /// The first line is not the header of a version that this verifier knows.
    #[error("line 1 is not an export header: {problem}")]
    BadHeader {
        /// The expected and the found value.
        problem: String,
    },
    /// The file requires a newer verifier.
    #[error("line {line}: {newer}")]
    NewerFormat {
        /// The line.
        line: u64,
        /// The format and its version.
        newer: crate::NewerFormat,
    },
    /// A line is of no kind that is allowed there.
    #[error("line {line}: {problem}")]
    BadLine {
        /// The line.
        line: u64,
        /// The expected and the found value.
        problem: String,
    },
    /// A key of the file is unusable or contradicts a pinned one.
    #[error("line {line}: {problem}")]
    BadKey {
        /// The line.
        line: u64,
        /// The key and the fault.
        problem: String,
    },
    /// An event is missing, repeated, or differs from the signed one.
    #[error("event {sequence_number} (line {line}): {problem}")]
    BadEvent {
        /// The event's number, or the missing number.
        sequence_number: u64,
        /// The line.
        line: u64,
        /// The fault.
        problem: String,
    },
    /// A commitment is inconsistent, out of place, or not over the events of the file, and no later one of the
    /// file corrects it.
    #[error("commitment over {sequence_start} to {sequence_end} (line {line}): {problem}")]
    BadCommitment {
        /// The commitment's id.
        batch_id: BatchId,
        /// First number that it claims to cover.
        sequence_start: u64,
        /// Last number that it claims to cover.
        sequence_end: u64,
        /// The line.
        line: u64,
        /// The fault.
        problem: String,
    },
    /// The file ends before its end line; everything up to the last event was right.
    #[error(
        "the file is truncated after line {line}: {}",
        due(*last_sequence, *sequence_end)
    )]
    Truncated {
        /// The last whole line.
        line: u64,
        /// The last event that was read; `sequence_start - 1` if there was none.
        last_sequence: u64,
        /// The last event that the header announces.
        sequence_end: u64,
    },
    /// Every part is right, but the bytes are not the written ones.
    #[error("the content hash is {computed}, but the end line has {expected}")]
    ContentHash {
        /// The hash over the bytes that were read.
        computed: Hash,
        /// The hash in the end line.
        expected: Hash,
    },
}

/// The missing part of a file that breaks off.
fn due(last_sequence: u64, sequence_end: u64) -> String {
    match last_sequence == sequence_end {
        true => "all events are present, but the end line is missing".to_owned(),
        false => format!("{last_sequence} was the last event, expected {sequence_end}"),
    }
}
