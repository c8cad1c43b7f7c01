//! Memory for an answer that is made whole: its route reserves it before it reads what the answer has.
//!
//! Answers of any length are made piece by piece instead ([`crate::AnswerSource`]). What an answer does not need is given back when
//! it is there; one that needs more passes if its tenant has room, and otherwise a read is refused.

use axum::extract::FromRequestParts;
use axum::http::request::Parts;

use crate::access::Access;
use crate::error::ApiError;
use crate::meter::Meter;

/// An answer is there twice while it is made: as values and as text.
const COPIES: u64 = 2;

/// The memory for the answer to one request.
#[derive(Debug)]
pub struct AnswerRoom {
    access: Access,
    meter: Meter,
}

impl AnswerRoom {
    /// Reserves memory for an answer of so many bytes at most, once the tenant may have it. What was reserved before is given
    /// back first.
    ///
    /// # Errors
    /// `SERVICE_UNAVAILABLE`: for two seconds there was none, since the tenant's unread answers and other requests hold its share.
    pub async fn reserve(&self, bytes: usize) -> Result<(), ApiError> {
        self.meter.reserve(&self.access, (bytes as u64).saturating_mul(COPIES)).await
    }

    /// Gives the memory back, before the request waits for something that it will answer.
    pub fn release(&self) {
        self.meter.release_room();
    }
}

impl<S: Send + Sync> FromRequestParts<S> for AnswerRoom {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, ApiError> {
        Ok(Self { access: Access::of(&parts.extensions)?.clone(), meter: Meter::of(&parts.extensions) })
    }
}
