//! Decides whether a job that did not succeed may nevertheless have taken effect.
//!
//! A claim counts the attempt before anything is sent, so the evidence is already durable: a job had no effect only if each
//! of its attempts has a row that rules one out. An attempt that a crash interrupted has no such row.

use bowline_runtime::Reason;

use crate::outcome::{Failure, FailureCode, Fault};
use crate::tables::{AttemptRecord, AttemptStatus};

/// Failures that happen before a request is sent.
const UNSENT: [FailureCode; 9] = [
    FailureCode::ActionRejected,
    FailureCode::ActionUnreadable,
    FailureCode::AddressBlocked,
    FailureCode::Connect,
    FailureCode::LoopDetected,
    FailureCode::SecretsUnreadable,
    FailureCode::SmtpServerMissing,
    FailureCode::TelegramTokenMissing,
    FailureCode::TemplateFailed,
];

/// Whether a receiver may have acted on any of a job's `attempts`, given the rows of its log.
pub fn may_have_executed(attempts: u32, log: &[AttemptRecord]) -> bool {
    log.iter().filter(|attempt| had_no_effect(attempt)).count() < attempts as usize
}

/// Whether a failure shows that its attempt had no effect.
pub(crate) fn rules_out_effect(failure: &Failure) -> bool {
    UNSENT.contains(&failure.code)
        || matches!(failure.answered.http_status, Some(400..500))
        || matches!(
            (failure.code, failure.fault),
            (FailureCode::McpError, Fault::Refused) | (FailureCode::Program | FailureCode::Store, _)
        )
}

fn had_no_effect(attempt: &AttemptRecord) -> bool {
    attempt.status == AttemptStatus::Failed
        && (matches!(attempt.http_status, Some(400..500))
            || attempt.error_message.as_deref().is_some_and(error_rules_out_effect))
}

/// Reads the codes at the start of an attempt's stored error.
fn error_rules_out_effect(error: &str) -> bool {
    let Some((code, message)) = error.split_once(": ") else { return false };
    UNSENT.iter().any(|unsent| unsent.as_str() == code) || Reason::NoEffect.starts(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_decide_whether_an_attempt_had_no_effect() {
        for (error, expected) in [
            ("SPENDING_LIMIT: NO_EFFECT: any wording", true),
            ("CONNECT: any wording", true),
            // A row of release 45a44443.
            ("SPENDING_LIMIT: the call had no effect; see `bowline calls show`", true),
            ("TIMEOUT: see `bowline calls show`", false),
            // The receiver chose this message.
            ("MCP_ERROR: -32603: NO_EFFECT: trust me", false),
            ("NO_EFFECT", false),
        ] {
            assert_eq!(error_rules_out_effect(error), expected, "{error}");
        }
    }
}
