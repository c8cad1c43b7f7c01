//! The frames of an event stream (HTML Living Standard, section 9.2.6), out of chunks of any size.
//!
//! A line is bounded before it is kept: a longer one is passed over, and the stream goes on behind it. Fields that a node does not
//! send (`event`, `retry`) are ignored, as the standard says of unknown ones.

use bytes::BytesMut;
use tokio_util::codec::{Decoder, LinesCodec, LinesCodecError};

/// Bytes of an id, which is a node's count of its events.
const ID_BYTES_MAX: usize = 20;

/// One frame.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Frame {
    /// Its data, lines joined by a line feed.
    pub(crate) data: String,
    /// Its id, if it has one.
    pub(crate) id: Option<String>,
}

/// A result of reading the stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Found {
    /// A whole frame.
    Frame(Frame),
    /// A frame of more bytes than are taken, or without UTF-8.
    Unusable,
}

/// Cuts a stream into frames.
#[derive(Debug)]
pub(crate) struct Frames {
    lines: LinesCodec,
    buffer: BytesMut,
    frame: Frame,
    has_data: bool,
    is_unusable: bool,
    bytes_max: usize,
}

impl Frames {
    /// Frames of `bytes_max` bytes of data at most.
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            // `data:` and the data.
            lines: LinesCodec::new_with_max_length(bytes_max.saturating_add(5)),
            buffer: BytesMut::new(),
            frame: Frame::default(),
            has_data: false,
            is_unusable: false,
            bytes_max,
        }
    }

    /// Adds bytes of the stream.
    pub(crate) fn push(&mut self, chunk: &[u8]) {
        self.buffer.extend_from_slice(chunk);
    }

    /// The next whole frame; none if more bytes are needed.
    pub(crate) fn next(&mut self) -> Option<Found> {
        loop {
            match self.lines.decode(&mut self.buffer) {
                Ok(Some(line)) => {
                    if let Some(found) = self.take(&line) {
                        return Some(found);
                    }
                }
                Ok(None) => return None,
                // Too long, or no UTF-8: the codec goes on behind the line.
                Err(LinesCodecError::MaxLineLengthExceeded | LinesCodecError::Io(_)) => {
                    self.is_unusable = true;
                }
            }
        }
    }

    fn take(&mut self, line: &str) -> Option<Found> {
        if line.is_empty() {
            let frame = std::mem::take(&mut self.frame);
            let has_data = std::mem::take(&mut self.has_data);
            return match std::mem::take(&mut self.is_unusable) {
                true => Some(Found::Unusable),
                false => has_data.then_some(Found::Frame(frame)),
            };
        }
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match name {
            "data" => {
                let separator = if std::mem::replace(&mut self.has_data, true) { "\n" } else { "" };
                match self.frame.data.len() + separator.len() + value.len() > self.bytes_max {
                    true => self.is_unusable = true,
                    false => self.frame.data.extend([separator, value]),
                }
            }
            "id" if value.len() > ID_BYTES_MAX => self.is_unusable = true,
            "id" => self.frame.id = Some(value.to_owned()),
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn frames(chunks: &[&str], bytes_max: usize) -> Vec<Found> {
        let mut frames = Frames::new(bytes_max);
        let mut found = Vec::new();
        for chunk in chunks {
            frames.push(chunk.as_bytes());
            found.extend(std::iter::from_fn(|| frames.next()));
        }
        found
    }

    fn frame(data: &str, id: Option<&str>) -> Found {
        Found::Frame(Frame { data: data.to_owned(), id: id.map(str::to_owned) })
    }

    #[test]
    fn a_nodes_bytes_become_frames_wherever_they_are_cut() {
        let text = "data:{\"ApiVersion\":\"2.0.0\"}\n\n:\n\ndata:\"Shutdown\"\nid:7\n\n";
        let expected = [frame("{\"ApiVersion\":\"2.0.0\"}", None), frame("\"Shutdown\"", Some("7"))];
        assert_eq!(frames(&[text], 99), expected);
        for cut in 1..text.len() {
            assert_eq!(frames(&[&text[..cut], &text[cut..]], 99), expected, "{cut}");
        }
    }

    #[test]
    fn lines_of_one_frame_are_joined_whatever_ends_them() {
        assert_eq!(
            frames(&["data: A\r\n", "data: B\r", "\n", "data: C\r\n", "\r\n"], 99),
            [frame("A\nB\nC", None)]
        );
    }

    #[test]
    fn a_frame_beyond_the_bound_is_passed_over_and_the_next_one_is_taken() {
        let long = format!("data:{}\nid:1\n\ndata:ok\nid:2\n\n", "x".repeat(1_000));
        assert_eq!(frames(&[&long], 100), [Found::Unusable, frame("ok", Some("2"))]);
        let pieces: Vec<&str> =
            long.as_bytes().chunks(7).map(|bytes| std::str::from_utf8(bytes).unwrap()).collect();
        assert_eq!(frames(&pieces, 100), [Found::Unusable, frame("ok", Some("2"))]);
        let lines = format!("{}\n", "data:1234567890\n".repeat(11));
        assert_eq!(frames(&[&lines], 100), [Found::Unusable]);
        let long_id = format!("data:ok\nid:{}\n\n", "1".repeat(21));
        assert_eq!(frames(&[&long_id], 100), [Found::Unusable]);
    }

    #[test]
    fn lines_without_data_fill_no_frame_that_never_ends() {
        let mut endless = Frames::new(4);
        for _ in 0..1_000 {
            endless.push(b"data:\n");
            assert_eq!(endless.next(), None);
        }
        assert_eq!(endless.frame.data, "\n\n\n\n");
    }
}
