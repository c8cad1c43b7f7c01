//! Decides whether a job that did not succeed may nevertheless have taken effect.
//!
//! A claim counts the attempt before anything is sent, so the evidence is already durable: a job had no effect only if each
//! of its attempts has a row that rules one out. An attempt that a crash interrupted has no such row. For the job of a
//! named action's call, the call's state takes precedence.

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
    let error = attempt.error_message.as_deref().unwrap_or_default();
    attempt.status == AttemptStatus::Failed
        && (matches!(attempt.http_status, Some(400..500))
            || UNSENT.iter().any(|code| error.starts_with(&code.beginning())))
}
