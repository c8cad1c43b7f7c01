//! The outcome of an attempt, and what it means for the next attempt and for the circuit breakers. An outcome
//! never contains a secret, because operators and users read its messages.

use std::time::Duration;

use bowline_causation::ActionError;

use crate::call::RESULT_BYTES_MAX;

/// The maximum number of bytes kept from a receiver's response.
pub(crate) const SNIPPET_BYTES_MAX: usize = 1_024;

/// The receiver's response.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReceiverResponse {
    pub http_status: Option<u16>,
    /// The start of the body: at most [`SNIPPET_BYTES_MAX`] bytes, or more for a call.
    pub response: Option<String>,
    /// Whether a call's `response` lacks the end of what the receiver sent.
    pub is_truncated: bool,
}

impl ReceiverResponse {
    /// A result that did not come over HTTP.
    pub fn from_text(text: &str) -> Self {
        Self { response: snippet(text.as_bytes()), ..Self::default() }
    }

    /// The result of a call. `is_whole` is false if the body was not read to its end.
    pub fn from_call_result(http_status: Option<u16>, body: &[u8], is_whole: bool) -> Self {
        // The replacement character for an invalid byte takes three bytes, so the text can exceed a limit
        // that the body meets.
        let mut text = String::from_utf8_lossy(body).replace('\0', "\u{fffd}");
        let is_truncated = !is_whole || text.len() > RESULT_BYTES_MAX;
        text.truncate(text.floor_char_boundary(RESULT_BYTES_MAX));
        Self { http_status, response: (!text.is_empty()).then_some(text), is_truncated }
    }
}

/// The side that caused a failure, which decides the job's next state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCause {
    /// A possibly transient failure of the receiver or the network. The job is retried, no earlier than the
    /// receiver requested.
    Transient { retry_after: Option<Duration> },
    /// The receiver understood and rejected the request, so the receiver works and the action is
    /// misconfigured.
    Refused,
    /// The action failed before anything was sent.
    Action,
    /// The event is at fault: the action cannot be sent with its data, or the receiver cannot accept that
    /// data. Other events may still be delivered, so no circuit breaker counts this failure.
    Event,
}

/// Why an attempt failed. This is the stable code at the start of an attempt's error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureCode {
    ActionInterrupted,
    ActionRejected,
    ActionUnavailable,
    ActionUnreadable,
    AddressBlocked,
    Connect,
    ConnectionLost,
    DestinationProtected,
    HttpStatus,
    Internal,
    Job,
    LoopDetected,
    McpError,
    McpProtocol,
    /// The server lacks the tool, or describes it differently than when it was pinned.
    McpToolChanged,
    McpToolError,
    Nats,
    /// No access token could be obtained. This does not count as an attempt.
    OAuthToken,
    Program,
    RateLimited,
    Redirects,
    Request,
    SecretsUnreadable,
    /// The process stopped before the receiver responded.
    Shutdown,
    Smtp,
    /// The email was delivered to some recipients, and the server deferred the others.
    SmtpPartial,
    SmtpServerMissing,
    SpendingLimit,
    Store,
    Telegram,
    TelegramTokenMissing,
    TemplateFailed,
    Timeout,
}

impl FailureCode {
    /// The code as it appears in attempts, in the log and on the wire.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::ActionInterrupted => "ACTION_INTERRUPTED",
            Self::ActionRejected => "ACTION_REJECTED",
            Self::ActionUnavailable => "ACTION_UNAVAILABLE",
            Self::ActionUnreadable => "ACTION_UNREADABLE",
            Self::AddressBlocked => "ADDRESS_BLOCKED",
            Self::Connect => "CONNECT",
            Self::ConnectionLost => "CONNECTION_LOST",
            Self::DestinationProtected => "DESTINATION_PROTECTED",
            Self::HttpStatus => "HTTP_STATUS",
            Self::Internal => "INTERNAL",
            Self::Job => "JOB",
            Self::LoopDetected => "LOOP_DETECTED",
            Self::McpError => "MCP_ERROR",
            Self::McpProtocol => "MCP_PROTOCOL",
            Self::McpToolChanged => "MCP_TOOL_CHANGED",
            Self::McpToolError => "MCP_TOOL_ERROR",
            Self::Nats => "NATS",
            Self::OAuthToken => "OAUTH_TOKEN",
            Self::Program => "PROGRAM",
            Self::RateLimited => "RATE_LIMITED",
            Self::Redirects => "REDIRECTS",
            Self::Request => "REQUEST",
            Self::SecretsUnreadable => "SECRETS_UNREADABLE",
            Self::Shutdown => "SHUTDOWN",
            Self::Smtp => "SMTP",
            Self::SmtpPartial => "SMTP_PARTIAL",
            Self::SmtpServerMissing => "SMTP_SERVER_MISSING",
            Self::SpendingLimit => "SPENDING_LIMIT",
            Self::Store => "STORE",
            Self::Telegram => "TELEGRAM",
            Self::TelegramTokenMissing => "TELEGRAM_TOKEN_MISSING",
            Self::TemplateFailed => "TEMPLATE_FAILED",
            Self::Timeout => "TIMEOUT",
        }
    }

    /// The prefix of the stored error of an attempt with this code.
    pub fn error_prefix(self) -> String {
        format!("{}: ", self.as_str())
    }
}

/// How far the request of a failed attempt got, where its code and status do not show that.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestProgress {
    /// The failure happened before the request, as in the handshake of an MCP session.
    NotSent,
    /// The receiver had accepted the request, and a later step failed, such as following its redirect.
    Accepted,
}

/// An attempt that failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptFailure {
    pub code: FailureCode,
    /// A human-readable cause, without secrets.
    pub message: String,
    pub fault: FailureCause,
    pub response: ReceiverResponse,
    pub progress: Option<RequestProgress>,
}

impl AttemptFailure {
    pub fn new(code: FailureCode, message: impl Into<String>, fault: FailureCause) -> Self {
        Self { code, message: message.into(), fault, response: ReceiverResponse::default(), progress: None }
    }

    pub(crate) fn with_progress(self, progress: RequestProgress) -> Self {
        Self { progress: Some(progress), ..self }
    }

    pub fn transient(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(code, message, FailureCause::Transient { retry_after: None })
    }

    pub fn caused_by_action(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(code, message, FailureCause::Action)
    }

    pub fn caused_by_event(code: FailureCode, message: impl Into<String>) -> Self {
        Self::new(code, message, FailureCause::Event)
    }

    /// The error text that is stored in attempts and written to logs.
    pub fn text(&self) -> String {
        let mut text = self.code.error_prefix() + &self.message.replace('\0', "\u{fffd}");
        text.truncate(text.floor_char_boundary(2 * SNIPPET_BYTES_MAX));
        text
    }
}

/// How an attempt ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SendOutcome {
    /// The receiver accepted the delivery.
    Delivered(ReceiverResponse),
    /// The attempt failed.
    Failed(AttemptFailure),
    /// Nothing was sent, because the receiver's rate limit has no capacity until this much time has passed.
    /// This does not count as an attempt.
    RateLimited(Duration),
}

impl From<Result<ReceiverResponse, AttemptFailure>> for SendOutcome {
    fn from(result: Result<ReceiverResponse, AttemptFailure>) -> Self {
        match result {
            Ok(response) => Self::Delivered(response),
            Err(failure) => Self::Failed(failure),
        }
    }
}

impl From<ActionError> for SendOutcome {
    fn from(error: ActionError) -> Self {
        Self::Failed(match error {
            ActionError::Pending(wait) => return Self::RateLimited(wait),
            ActionError::Interrupted(problem) | ActionError::Unavailable(problem) => {
                AttemptFailure::transient(FailureCode::ActionInterrupted, problem)
            }
            ActionError::Rejected(problem) => {
                AttemptFailure::caused_by_event(FailureCode::ActionRejected, problem)
            }
            ActionError::Loop(problem) => AttemptFailure::caused_by_event(FailureCode::LoopDetected, problem),
            ActionError::SpendingLimit(problem) => {
                AttemptFailure::caused_by_event(FailureCode::SpendingLimit, problem)
            }
        })
    }
}

/// Returns the start of a response body, as text that every store accepts.
pub fn snippet(body: &[u8]) -> Option<String> {
    let start = &body[..body.len().min(SNIPPET_BYTES_MAX)];
    let mut text = String::from_utf8_lossy(start).replace('\0', "\u{fffd}");
    text.truncate(text.floor_char_boundary(SNIPPET_BYTES_MAX));
    (!text.is_empty()).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_snippet_is_truncated_and_has_no_nul_bytes() {
        let text = snippet(&[b'a', 0, 0xff]).unwrap();
        assert_eq!(text, "a\u{fffd}\u{fffd}");
        assert!(snippet("é".repeat(5_000).as_bytes()).unwrap().len() <= SNIPPET_BYTES_MAX);
        assert_eq!(snippet(b""), None);
    }
}
