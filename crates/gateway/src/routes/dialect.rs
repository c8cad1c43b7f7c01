//! Selects the meaning of requests that Bowline's and StateSet's clients both send but interpret differently.
//!
//! StateSet's clients do not identify themselves, so `api.stateset_responses` decides, and Bowline's clients are exempt from it.

use std::convert::Infallible;

use axum::extract::FromRequestParts;
use axum::http::header;
use axum::http::request::Parts;

use crate::state::Api;

/// The API that a caller expects; see docs/reference/stateset.md.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    Bowline,
    StateSet,
}

impl FromRequestParts<Api> for Dialect {
    type Rejection = Infallible;

    async fn from_request_parts(parts: &mut Parts, api: &Api) -> Result<Self, Infallible> {
        let is_exempt =
            parts.headers.get(header::USER_AGENT).is_some_and(|name| name.as_bytes().starts_with(b"bowline"));
        Ok(if api.config.stateset_responses && !is_exempt { Self::StateSet } else { Self::Bowline })
    }
}
