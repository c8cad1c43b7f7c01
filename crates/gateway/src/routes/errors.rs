//! Converts the event log's errors into API errors.
//!
//! This module chooses each error's code and details. The database's own messages appear only in the log.

use bowline_event_log::{AppendError, CorrectionError, ProveError};
use bowline_http::ApiError;
use serde_json::json;

/// Converts an append error.
pub(super) fn from_append_error(error: AppendError) -> ApiError {
    match error {
        AppendError::Store(error) => error.into(),
        AppendError::Overloaded { retry_after_secs, .. } => {
            ApiError::new(error.code(), error.to_string()).with_retry_after(retry_after_secs)
        }
        AppendError::Draining => ApiError::new(error.code(), error.to_string()),
    }
}

/// Converts an error from building an inclusion proof.
pub(super) fn from_prove_error(error: ProveError) -> ApiError {
    match error {
        ProveError::Store(error) => error.into(),
        ProveError::Corrected { corrected_by, .. } => ApiError::new(error.code(), error.to_string())
            .with_details(json!({ "corrected_by": corrected_by })),
        _ => ApiError::new(error.code(), error.to_string()),
    }
}

/// Converts an error from correcting a commitment.
pub(super) fn from_correction_error(error: CorrectionError) -> ApiError {
    match error {
        CorrectionError::Store(error) => error.into(),
        CorrectionError::Corrected { corrected_by, .. } => ApiError::new(error.code(), error.to_string())
            .with_details(json!({ "corrected_by": corrected_by })),
        _ => ApiError::new(error.code(), error.to_string()),
    }
}
