//! The JSON representation of an event, used by the gateway and by tools that read the database directly.

use bowline_store::{StoredEvent, StoredReceipt};
use serde_json::json;

/// The event on one line, with its receipt if `receipt` is set. The payload is as it was sent, except for line breaks
/// between tokens. A receipt that is not signed yet is marked as such.
pub fn event_json(event: &StoredEvent, receipt: bool) -> String {
    let mut text = event.envelope.sequenced_json(event.receipt.sequence_number, event.receipt.sequenced_at);
    if !receipt {
        return text;
    }
    // Serialize the receipt the same way as ingest does, so that it has identical bytes in every response.
    let receipt = match event.receipt.to_signed() {
        Some(receipt) => serde_json::to_string(&receipt).ok(),
        None => Some(unsigned_receipt_json(&event.receipt)),
    };
    if let Some(receipt) = receipt
        && text.pop() == Some('}')
    {
        text.push_str(&format!(",\"receipt\":{receipt}}}"));
    }
    text
}

/// Renders an unsigned receipt in the VES v1 format.
fn unsigned_receipt_json(receipt: &StoredReceipt) -> String {
    let wire = json!({
        "sequencerId": receipt.sequencer_id,
        "eventId": receipt.event_id,
        "sequenceNumber": receipt.sequence_number,
        "sequencedAt": receipt.sequenced_at,
        "receiptHash": receipt.receipt_hash.to_string(),
        "signatureAlg": "none",
        "sequencerSignature": "",
        "sequencerKeyVersion": receipt.key_version,
        "tenantId": receipt.stream.tenant_id,
        "storeId": receipt.stream.store_id,
    });
    wire.to_string()
}
