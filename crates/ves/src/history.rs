//! Validates a stored event by the rules under which it was accepted.
//!
//! The first release accepted duplicate keys, fractions with more digits than a double has, and unknown members in an
//! encrypted payload. Such an event stays valid, with a warning, because its hash does not bind all of its text. That
//! release never issued an attestation with a path, so an event that has one must satisfy the current rules.

use crate::attestation::Attestation;
use crate::canonical::Rules;
use crate::check::{check_hashes, check_hashes_by};
use crate::envelope::Envelope;
use crate::rejection::Rejection;

/// [`check_hashes`] for a stored event, with the attestation of its receipt if that is available.
///
/// Returns a warning, the reason why ingest would reject it today, if the payload is valid only under the legacy rules.
pub fn check_stored_hashes(
    envelope: &Envelope,
    attestation: Option<&Attestation>,
) -> Result<Option<Rejection>, Rejection> {
    let Err(rejection) = check_hashes(envelope) else { return Ok(None) };
    if attestation.is_some_and(|attestation| !attestation.path.is_empty()) {
        return Err(rejection);
    }
    check_hashes_by(envelope, Rules::Legacy).map(|()| Some(rejection))
}
