//! The in-memory form of a network's events for stream subscribers.
//!
//! Subscribers share each event and its encoded bytes, because an event may be tens of megabytes and a
//! thousand subscribers may be waiting for it.

use std::borrow::Cow;
use std::sync::OnceLock;

use axum::body::Bytes;
use bowline_event_log::StreamPageCache;
use bowline_store::StoredEvent;

use crate::legacy::LegacyEventStream;
use crate::network::{CasperEventReader, StoredNodeEvent, parse_stored_event};

/// An event that is shared between subscribers.
#[derive(Debug)]
pub(super) struct SharedNodeEvent {
    pub(super) number: u64,
    pub(super) event_type: String,
    pub(super) stored: StoredNodeEvent,
    /// Its cached frames for the current stream and for each pre-2.0 stream. A frame is `None` if that stream
    /// omits the event.
    frames: [OnceLock<Option<Bytes>>; 4],
}

impl SharedNodeEvent {
    pub(super) fn new(number: u64, event_type: String, stored: StoredNodeEvent) -> Self {
        Self { number, event_type, stored, frames: Default::default() }
    }

    fn from_stored(event: StoredEvent) -> Self {
        let stored = parse_stored_event(&event);
        Self::new(event.receipt.sequence_number, event.envelope.event_type, stored)
    }

    /// Returns the event's JSON for a stream, or `None` if that stream omits it.
    pub(super) fn text(&self, stream: Option<LegacyEventStream>) -> Option<Cow<'_, str>> {
        match stream {
            None => Some(Cow::Borrowed(&self.stored.raw)),
            Some(stream) => stream.translate(&self.stored.raw).map(Cow::Owned),
        }
    }

    /// Returns the event's SSE frame, whose bytes all subscribers share.
    pub(super) fn frame(&self, stream: Option<LegacyEventStream>) -> Option<Bytes> {
        let frame = || {
            let text = self.text(stream)?;
            let text = if text.contains('\n') { Cow::Owned(text.replace('\n', "\ndata:")) } else { text };
            // Build the frame in one allocation of the right size, because the text may be large.
            Some(["data:", &text, &format!("\nid:{}\n\n", self.number)].concat().into())
        };
        self.frames.get(stream.map_or(0, |stream| stream as usize + 1))?.get_or_init(frame).clone()
    }
}

/// The pages of a network's stream.
pub(super) type SharedNodeEventPages = StreamPageCache<SharedNodeEvent>;

pub(super) fn shared_pages(network: &CasperEventReader) -> SharedNodeEventPages {
    StreamPageCache::new(network.line.reader.clone(), network.stream, SharedNodeEvent::from_stored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn readers_share_the_bytes_of_a_frame() {
        let raw = "{\"Step\":\n1}".to_owned();
        let received =
            SharedNodeEvent::new(7, "Step".to_owned(), StoredNodeEvent { raw, ..StoredNodeEvent::default() });
        let [one, two] = [(); 2].map(|()| received.frame(None).unwrap());
        assert_eq!((&one[..], one.as_ptr()), (&b"data:{\"Step\":\ndata:1}\nid:7\n\n"[..], two.as_ptr()));
        assert_eq!(received.frame(Some(LegacyEventStream::Main)), None);
    }
}
