//! Client-facing errors: a closed set of codes, one standard body format, and the two legacy formats that
//! sequencer API clients already parse.

use axum::http::{HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bowline_store::StoreError;
use bowline_types::Code;
use serde_json::{Value, json};

/// The error body format that an endpoint's clients expect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ErrorBodyFormat {
    /// `{"error":{"code",…}}`.
    Standard,
    /// `{"error":"text","code":"snake"}`: authentication.
    Auth(&'static str),
    /// `{"success":false,"error","code"}`: the agents' endpoints.
    Agents,
}

/// Why a request failed.
#[derive(Debug, Clone)]
pub struct ApiError {
    code: Code,
    message: String,
    details: Option<Box<Value>>,
    retry_after_secs: Option<u64>,
    format: ErrorBodyFormat,
}

impl ApiError {
    /// Creates an error in the standard format. If its status is 503, it asks the client to retry after a
    /// second.
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        let retry_after_secs = (code.http_status() == 503).then_some(1);
        Self {
            code,
            message: message.into(),
            details: None,
            retry_after_secs,
            format: ErrorBodyFormat::Standard,
        }
    }

    /// Creates an authentication error. Its legacy format uses the given lowercase string as the code.
    pub fn auth(code: Code, legacy_code: &'static str, message: impl Into<String>) -> Self {
        Self { format: ErrorBodyFormat::Auth(legacy_code), ..Self::new(code, message) }
    }

    /// `INVALID_FIELD_VALUE`, with the field's name in the message and in `details`.
    pub fn field(field: &str, problem: impl std::fmt::Display) -> Self {
        Self::new(Code::InvalidFieldValue, format!("{field}: {problem}"))
            .with_details(json!({ "field": field }))
    }

    /// The error code, which determines the HTTP status.
    pub fn code(&self) -> Code {
        self.code
    }

    /// The human-readable message.
    pub fn message(&self) -> &str {
        &self.message
    }

    /// Adds machine-readable details.
    pub fn with_details(mut self, details: Value) -> Self {
        self.details = Some(Box::new(details));
        self
    }

    /// Sets the number of seconds after which a retry may succeed.
    pub fn with_retry_after(mut self, seconds: u64) -> Self {
        self.retry_after_secs = Some(seconds);
        self
    }

    /// Omits `Retry-After`, for errors that persist until an operator intervenes.
    pub fn without_retry_after(mut self) -> Self {
        self.retry_after_secs = None;
        self
    }

    /// Converts a subsystem's own code and message, or a store error, into an API error.
    pub fn from_subsystem_error(result: Result<(Code, String), StoreError>) -> Self {
        result.map_or_else(Self::from, |(code, message)| Self::new(code, message))
    }

    /// Switches from the standard format to the legacy format of the agent endpoints. Other formats are left
    /// unchanged.
    pub fn in_agents_format(mut self) -> Self {
        if self.format == ErrorBodyFormat::Standard {
            self.format = ErrorBodyFormat::Agents;
        }
        self
    }

    /// The body, with the request's id in it.
    pub fn body(&self, request_id: &str) -> Value {
        match self.format {
            ErrorBodyFormat::Standard => {
                let mut error = json!({
                    "code": self.code.as_str(),
                    "numeric_code": self.code.number(),
                    "message": self.message,
                    "request_id": request_id,
                });
                if let Some(details) = &self.details {
                    error["details"] = Value::clone(details);
                }
                if let Some(seconds) = self.retry_after_secs {
                    error["retry_after"] = json!(seconds);
                }
                json!({ "error": error })
            }
            ErrorBodyFormat::Auth(legacy_code) => {
                json!({ "error": self.message, "code": legacy_code, "request_id": request_id })
            }
            ErrorBodyFormat::Agents => json!({
                "success": false,
                "error": self.message,
                "code": self.code.as_str(),
                "request_id": request_id,
            }),
        }
    }
}

impl IntoResponse for ApiError {
    /// Builds a response without a body. The middleware writes the body, because it knows the request ID.
    fn into_response(self) -> Response {
        let status =
            StatusCode::from_u16(self.code.http_status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let mut response = status.into_response();
        let headers = response.headers_mut();
        headers.insert(HeaderName::from_static("x-error-code"), HeaderValue::from_static(self.code.as_str()));
        if let Some(seconds) = self.retry_after_secs {
            headers.insert(header::RETRY_AFTER, HeaderValue::from(seconds));
        }
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("ApiKey, Bearer"));
        }
        response.extensions_mut().insert(self);
        response
    }
}

impl From<StoreError> for ApiError {
    fn from(error: StoreError) -> Self {
        let code = error.code();
        // The database's own message goes to the log, not to a client.
        let message = match &error {
            StoreError::Unavailable(_) | StoreError::BreakerOpen => {
                "the database is unavailable; nothing was done, try again"
            }
            StoreError::ArchiveUnavailable(_) => {
                "this request needs archived events, and the archive is unreachable, damaged or ahead of a restored database; repeat it later"
            }
            StoreError::Rewound => {
                let message =
                    "the database has lost acknowledged data, so the node has halted; nothing was done";
                let details = json!({ "reason": "rewind", "fix": "ask the node's administrator to run `bowline rewind status`" });
                return Self::new(code, message).with_details(details);
            }
            StoreError::SchemaChanged => {
                "this node cannot use the database's schema; nothing was done, try another node"
            }
            StoreError::ReadOnly(_) => "the database is not accepting writes; nothing was done, try again",
            StoreError::OutcomeUnknown(_) => {
                "the database failed during the commit; send the same events again to learn the outcome"
            }
            StoreError::KeysChanged { .. } => {
                "agent keys kept changing while the events were in flight; nothing was done, try again"
            }
            StoreError::Full(_) => {
                "the database is full and rejects events until space is freed; nothing was done, reads still work"
            }
            StoreError::LeaseLost(_) | StoreError::SourceMoved(_) | StoreError::CursorMoved { .. } => {
                "another process took this work over; nothing was done, try again"
            }
            StoreError::Unfit(_)
            | StoreError::NewerSchema { .. }
            | StoreError::NeedsMigration { .. }
            | StoreError::Internal(_) => "the database failed; see the server's log",
        };
        if error.is_known_outage() {
            tracing::debug!(component = "api", %error, code = code.as_str(), "Request rejected because the store is unavailable");
        } else if !matches!(error, StoreError::KeysChanged { .. }) {
            tracing::warn!(component = "api", %error, code = code.as_str(), "Request failed in the store");
        }
        Self::new(code, message)
    }
}
