//! The JSON shapes of one event in a response.
//!
//! Shapes are composed as text, so a payload is never parsed or rewritten.

use bowline_event_log::ErasureRecords;
use bowline_store::StoredEvent;
use bowline_store::key_bundles::MlDsaSignatures;

use super::dialect::ApiDialect;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum EventShape {
    Flat,
    WithReceipt,
    /// Flat, and repeated in `envelope` for StateSet's SDKs.
    WithEnvelope,
    /// Flat, with the `source_agent` and `receipt_hash` that StateSet's CLI reads.
    SyncFlat,
    /// Like `SyncFlat`, but wrapped in `envelope`.
    SyncWrapped,
}

impl EventShape {
    pub(super) fn for_dialect(dialect: ApiDialect) -> Self {
        match dialect {
            ApiDialect::Bowline => Self::Flat,
            ApiDialect::StateSet => Self::WithEnvelope,
        }
    }

    pub(super) fn json(
        self,
        event: &StoredEvent,
        signatures: &MlDsaSignatures,
        erasures: &ErasureRecords,
    ) -> String {
        let mut json = erasures.event_json(event, self == Self::WithReceipt);
        if let Some(signature) = signatures.get(&event.signing_hash) {
            signature.attach(&mut json, &event.envelope);
        }
        let members = json.strip_suffix('}').unwrap_or(&json);
        let agent = event.envelope.source_agent_id;
        let time = event.receipt.sequenced_at;
        let hash = event.receipt.receipt_hash;
        match self {
            Self::Flat | Self::WithReceipt => json,
            Self::WithEnvelope => format!(r#"{members},"envelope":{json}}}"#),
            Self::SyncFlat => format!(r#"{members},"source_agent":"{agent}","receipt_hash":"{hash}"}}"#),
            Self::SyncWrapped => format!(
                r#"{{"envelope":{members},"source_agent":"{agent}"}},"sequenced_at":"{time}","receipt_hash":"{hash}"}}"#
            ),
        }
    }
}
