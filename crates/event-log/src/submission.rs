//! Parses an event as a client submits it.
//!
//! An [`Envelope`] does not hold the ML-DSA half of a hybrid signature, so that half is collected separately for the intake.

use bowline_store::key_bundles::MlDsaSignatures;
use bowline_ves::{Envelope, Malformed, MlDsaSignature, event_signing_hash};

/// Parses an envelope, and adds its ML-DSA signature to `signatures` if it is hybrid.
///
/// # Errors
/// The envelope or its signature bundle is malformed.
pub fn parse_submitted(json: &str, signatures: &mut MlDsaSignatures) -> Result<Envelope, Malformed> {
    let envelope = Envelope::parse(json)?;
    let signature = MlDsaSignature::of_event(json, &envelope)
        .map_err(|rejection| Malformed { event_id: Some(envelope.event_id.to_string()), rejection })?;
    if let Some(signature) = signature {
        signatures.entry(event_signing_hash(&envelope)).or_insert(signature);
    }
    Ok(envelope)
}
