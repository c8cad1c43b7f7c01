//! Detects documents whose version markers are newer than this verifier supports.
//!
//! Such a document is neither valid nor evidence of tampering, so verifiers report it separately. Only the markers are
//! read, because a newer format may change everything else. Payloads are never searched.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::export::EXPORT_VERSION;

/// The deepest marker is `events[].event.receipt.attestation.version`, in an approval proof.
const DEPTH_MAX: usize = 4;

/// A version marker that is newer than this verifier supports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "{format} format version {found} is newer than the supported version {supported}; upgrade the verifier"
)]
pub struct NewerFormat {
    /// The name of the format, such as `attestation`.
    pub format: &'static str,
    /// The document's version.
    pub found: u64,
    /// The newest supported version.
    pub supported: u64,
}

impl NewerFormat {
    /// Compares one version marker with the newest supported version.
    pub fn of(format: &'static str, found: u64, supported: u64) -> Option<Self> {
        (found > supported).then_some(Self { format, found, supported })
    }

    /// Searches for a newer version marker in an event, receipt, commitment, export line, or proof that
    /// contains these.
    pub fn find(json: &str) -> Option<Self> {
        Self::find_in("", json, 0)
    }

    fn find_in(parent: &str, json: &str, depth: usize) -> Option<Self> {
        if depth > DEPTH_MAX {
            return None;
        }
        let members: BTreeMap<String, &RawValue> = serde_json::from_str(json).ok()?;
        members.iter().find_map(|(name, value)| {
            let marker = |format, supported| Self::of(format, value.get().parse().ok()?, supported);
            let nested = |value: &RawValue| Self::find_in(name, value.get(), depth + 1);
            match name.as_str() {
                "bowline_export" => marker("export", EXPORT_VERSION.into()),
                "ves_version" if parent.starts_with("commitment") || members.contains_key("merkle_root") => {
                    marker("VES", 1)
                }
                "ves_version" => marker("VES", 2),
                "enc_version" => marker("encrypted payload", 3),
                "version" if parent == "attestation" => marker("attestation", 3),
                "event" | "erasure" | "receipt" | "attestation" | "commitment" | "payload_encrypted" => {
                    nested(value)
                }
                "events" | "commitments" => {
                    serde_json::from_str::<Vec<&RawValue>>(value.get()).ok()?.into_iter().find_map(nested)
                }
                _ => None,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commitment::MEMBERS;
    use crate::envelope::{PAYLOAD_REMOVED, PROVEN_MEMBERS, UNPROVEN_MEMBERS};

    #[test]
    fn version_field_inside_a_payload_does_not_indicate_a_newer_format() {
        assert_eq!(NewerFormat::find(r#"{"event":{"ves_version":1,"payload":{"ves_version":3}}}"#), None);
        assert_eq!(NewerFormat::find(r#"{"event":{"ves_version":3}}"#).unwrap().found, 3);
    }

    /// Verifiers reject unknown members, including optional ones that no fixture contains.
    #[test]
    fn a_new_member_requires_a_new_export_version() {
        let event = [&PROVEN_MEMBERS[..], &UNPROVEN_MEMBERS[..], &[PAYLOAD_REMOVED]].concat();
        assert_eq!((EXPORT_VERSION, event.len(), MEMBERS.len()), (5, 22, 14), "{event:?} {MEMBERS:?}");
    }
}
