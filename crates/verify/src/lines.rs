//! Splits a chunked file into lines, undoing the changes that editors, Git and PowerShell make between JSON
//! values.
//!
//! The splitter strips a byte order mark, trailing whitespace and blank lines, and converts UTF-16 to UTF-8.
//! The result does not depend on chunk boundaries. An incomplete last line is left unterminated so that
//! truncation can still be detected.

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use serde::de::IgnoredAny;

use crate::{DOCUMENT_BYTES_MAX, Error, ErrorCode};

type LineCallback<'a> = &'a mut dyn FnMut(&[u8]) -> Result<(), Error>;

#[derive(Default)]
pub(crate) struct LineSplitter {
    encoding: Option<FileTextEncoding>,
    undecoded: Vec<u8>,
    line: Vec<u8>,
}

enum FileTextEncoding {
    /// The bytes pass unchanged, so that the reader of a damaged line can name it.
    Utf8,
    Utf16(Decoder),
}

impl LineSplitter {
    pub(crate) fn push(&mut self, chunk: &[u8], sink: LineCallback<'_>) -> Result<(), Error> {
        for piece in chunk.chunks(1 << 16) {
            for part in self.decode(piece, false)?.split_inclusive(|byte| *byte == b'\n') {
                self.line.extend_from_slice(part);
                if self.line.len() > DOCUMENT_BYTES_MAX {
                    let message = format!("a line has more than {DOCUMENT_BYTES_MAX} bytes");
                    return Err(Error::new(ErrorCode::TooLarge, message));
                }
                if part.ends_with(b"\n") {
                    self.emit(true, sink)?;
                }
            }
        }
        Ok(())
    }

    pub(crate) fn finish(mut self, sink: LineCallback<'_>) -> Result<(), Error> {
        // This fails if the file ends within a character of UTF-16.
        self.decode(&[], true)?;
        self.line.append(&mut self.undecoded);
        self.emit(serde_json::from_slice::<IgnoredAny>(&self.line).is_ok(), sink)
    }

    fn emit(&mut self, is_terminated: bool, sink: LineCallback<'_>) -> Result<(), Error> {
        self.line.truncate(self.line.trim_ascii_end().len());
        if !self.line.is_empty() {
            self.line.extend(is_terminated.then_some(b'\n'));
            sink(&self.line)?;
            self.line.clear();
        }
        Ok(())
    }

    fn decode(&mut self, piece: &[u8], is_last: bool) -> Result<Vec<u8>, Error> {
        let unreadable = |problem: &str| Error::unreadable(format!("{problem}; save the file as UTF-8"));
        self.undecoded.extend_from_slice(piece);
        if self.encoding.is_none() {
            match self.undecoded[..] {
                [] | [_] | [_, _] => return Ok(Vec::new()),
                [0, ..] | [_, 0, ..] => {
                    return Err(unreadable("it is binary, or UTF-16 without a byte order mark"));
                }
                _ => {}
            }
            let (encoding, mark_bytes) = Encoding::for_bom(&self.undecoded).unwrap_or((UTF_8, 0));
            self.undecoded.drain(..mark_bytes);
            self.encoding = Some(match encoding == UTF_8 {
                true => FileTextEncoding::Utf8,
                false => FileTextEncoding::Utf16(encoding.new_decoder_without_bom_handling()),
            });
        }
        let bytes = std::mem::take(&mut self.undecoded);
        let Some(FileTextEncoding::Utf16(decoder)) = &mut self.encoding else { return Ok(bytes) };
        let capacity = decoder.max_utf8_buffer_length_without_replacement(bytes.len());
        let mut text = String::with_capacity(capacity.unwrap_or_default());
        match decoder.decode_to_string_without_replacement(&bytes, &mut text, is_last).0 {
            DecoderResult::InputEmpty => Ok(text.into_bytes()),
            DecoderResult::Malformed(..) | DecoderResult::OutputFull => {
                Err(unreadable("it is not valid UTF-16"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_is_independent_of_encoding_and_chunk_size() {
        let text = "\u{feff}\r\n{\"a\":\"é😀\"} \r\n\n[1]";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
        for file in [text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            for size in 1..=file.len() {
                let mut lines = LineSplitter::default();
                let mut found = Vec::new();
                let mut sink = |line: &[u8]| {
                    found.push(String::from_utf8(line.to_vec()).unwrap());
                    Ok(())
                };
                file.chunks(size).for_each(|chunk| lines.push(chunk, &mut sink).unwrap());
                lines.finish(&mut sink).unwrap();
                assert_eq!(found, ["{\"a\":\"é😀\"}\n", "[1]\n"]);
            }
        }
    }
}
