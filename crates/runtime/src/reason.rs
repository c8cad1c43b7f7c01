//! Codes for the reasons that logic must recognize in a stored or transmitted error, so that its wording is
//! free to change.
//!
//! Some stored errors have a sentence in place of the code. This module is the only place that knows those
//! sentences.

/// The separator between the codes and the message of a stored error, as in `ACTION_REJECTED: STORY_CANCELLED: …`.
const SEPARATOR: &str = ": ";

/// The sentences that stand for a code in stored data. Never edit or remove a row.
const STORED_WORDING: [(ErrorReasonCode, &str); 2] = [
    (ErrorReasonCode::StoryCancelled, "its story was cancelled"),
    (ErrorReasonCode::LostWrites, "the majority has lost acknowledged writes"),
];

/// The `last_error` of a job that a reorg has cancelled, and that becomes pending again if its log reappears.
/// Statements compare the whole stored value, so this text serves as its own code.
pub const RETRACTED_JOB_MARKER: &str = "the chain took its event back";

/// The stored error message of the attempt that leaves a call in the failed state. It is replaced on reading if
/// the call may have had an effect after all.
pub const FAILED_CALL_MARKER: &str = "the call had no effect; see `bowline calls show`";

/// A reason that changes what its reader does or advises.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorReasonCode {
    /// An action was rejected because an operator cancelled its causal chain (its story).
    StoryCancelled,
    /// The chain has no faucet.
    NoFaucet,
    /// The node follows the chain, and accepts no transactions.
    Follower,
    /// An approval request belongs to a call, so it cannot be edited or resubmitted.
    BoundToCall,
    /// A cluster member may have the only copy of acknowledged writes.
    LostWrites,
}

impl ErrorReasonCode {
    /// The stable code. It is upper case in stored errors, and lower case as the `reason` of a response.
    pub const fn code(self) -> &'static str {
        match self {
            Self::StoryCancelled => "STORY_CANCELLED",
            Self::LostWrites => "LOST_WRITES",
            Self::NoFaucet => "no_faucet",
            Self::Follower => "follower",
            Self::BoundToCall => "bound_to_call",
        }
    }

    /// `CODE: message`, for an error that is stored or transmitted as text.
    pub fn with_message(self, message: &str) -> String {
        format!("{}{SEPARATOR}{message}", self.code())
    }

    /// Whether the text starts with this reason.
    pub fn is_prefix_of(self, text: &str) -> bool {
        let has_code = text.strip_prefix(self.code()).is_some_and(|rest| rest.starts_with(SEPARATOR));
        has_code
            || STORED_WORDING.iter().any(|(reason, wording)| *reason == self && text.starts_with(wording))
    }

    /// Whether the text contains this reason, possibly after prefixes that its writers added.
    pub fn occurs_in(self, text: &str) -> bool {
        let mut after_prefixes = text.match_indices(SEPARATOR).map(|(at, _)| &text[at + SEPARATOR.len()..]);
        self.is_prefix_of(text) || after_prefixes.any(|rest| self.is_prefix_of(rest))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Complete texts as they are stored.
    const STORED_TEXTS: [(ErrorReasonCode, &str); 3] = [
        (ErrorReasonCode::StoryCancelled, "its story was cancelled"),
        (ErrorReasonCode::StoryCancelled, "send_to_agent: ACTION_REJECTED: its story was cancelled"),
        (ErrorReasonCode::LostWrites, "the majority has lost acknowledged writes up to log index 7, because"),
    ];

    #[test]
    fn stored_wording_matches_only_its_own_reason() {
        for (expected, text) in STORED_TEXTS {
            for (reason, _) in STORED_WORDING {
                assert_eq!(reason.occurs_in(text), reason == expected, "{reason:?} in {text}");
            }
        }
        assert_eq!(RETRACTED_JOB_MARKER, "the chain took its event back");
        assert_eq!(FAILED_CALL_MARKER, "the call had no effect; see `bowline calls show`");
    }

    #[test]
    fn a_code_is_recognized_with_any_message() {
        for (written, _) in STORED_WORDING {
            let text = written.with_message("größere Änderung");
            for (reason, _) in STORED_WORDING {
                assert_eq!(reason.is_prefix_of(&text), reason == written);
                assert_eq!(reason.occurs_in(&format!("JOB: {text}")), reason == written);
                assert!(!reason.is_prefix_of(&format!("JOB: {text}")));
            }
        }
        assert!(!ErrorReasonCode::LostWrites.is_prefix_of("LOST_WRITES_2: another code"));
    }
}
