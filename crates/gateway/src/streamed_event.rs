//! An event shared by all event stream subscribers, so that it is stored and serialized only once.

use std::sync::OnceLock;

use axum::body::Bytes;
use bowline_event_log::event_json;
use bowline_http::event_frame;
use bowline_store::{StoredEvent, sign_receipts};
use bowline_ves::SequencerSigner;

/// A stored event with its lazily encoded frames.
#[derive(Debug)]
pub(crate) struct SharedStreamEvent {
    event: StoredEvent,
    plain: OnceLock<Bytes>,
    with_receipt: OnceLock<Bytes>,
}

impl SharedStreamEvent {
    pub(crate) fn new(event: StoredEvent) -> Self {
        Self { event, plain: OnceLock::new(), with_receipt: OnceLock::new() }
    }

    /// Returns the event's stream frame, which includes a signed receipt if `signer` is given.
    pub(crate) fn frame(&self, signer: Option<&SequencerSigner>) -> Bytes {
        let Some(signer) = signer else {
            return self.plain.get_or_init(|| encode_frame(&self.event, false)).clone();
        };
        let signed = || {
            let mut event = self.event.clone();
            sign_receipts(std::slice::from_mut(&mut event), signer);
            encode_frame(&event, true)
        };
        self.with_receipt.get_or_init(signed).clone()
    }
}

fn encode_frame(event: &StoredEvent, receipt: bool) -> Bytes {
    event_frame(Some(event.receipt.sequence_number), "event", &event_json(event, receipt))
}
