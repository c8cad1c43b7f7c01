//! A fault that the audit of a part's own tables found.
//!
//! The node adds its faults to those of the line, whose words it shares: what should be there, and what is.

use bowline_types::StreamId;

/// One fault in a part's tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// The stable word of its kind, such as `anchor`.
    pub kind: &'static str,
    /// The stream, where there is one.
    pub stream: Option<StreamId>,
    /// The number in the stream, where there is one.
    pub sequence_number: Option<u64>,
    /// What it is of, beyond stream and number; may be empty.
    pub subject: String,
    /// The expected state.
    pub expected: String,
    /// The state that was found.
    pub found: String,
}
