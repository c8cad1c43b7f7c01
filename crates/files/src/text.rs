//! Text encodings: UTF-8, and UTF-16 with a byte order mark as Windows PowerShell writes it.
//!
//! Other encodings cannot be told apart reliably, so they are errors.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};
use encoding_rs_io::DecodeReaderBytesBuilder;

/// The maximum size of a file that is read into memory.
pub const TEXT_BYTES_MAX: u64 = 64 << 20;

/// Reads a whole text file; `-` is standard input.
///
/// # Errors
/// The file is unreadable, larger than [`TEXT_BYTES_MAX`] or in another encoding.
pub fn read_text(path: &Path) -> io::Result<String> {
    let source: Box<dyn Read> =
        if path == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(path)?) };
    let mut bytes = Vec::new();
    source.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(io::Error::new(
            ErrorKind::FileTooLarge,
            format!("it is larger than {TEXT_BYTES_MAX} bytes"),
        ));
    }
    decode(&bytes)
}

/// Decodes a whole text and removes its byte order mark.
///
/// # Errors
/// The bytes are in another encoding.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let (encoding, mark_bytes) = Encoding::for_bom(bytes).unwrap_or((UTF_8, 0));
    let bytes = &bytes[mark_bytes..];
    let problem = match encoding.decode_without_bom_handling_and_without_replacement(bytes) {
        // Such a file is valid UTF-8, but no text begins with a NUL.
        Some(text) if text.bytes().take(2).any(|byte| byte == 0) => {
            "it is binary, or UTF-16 without a byte order mark".to_owned()
        }
        Some(text) => return Ok(text.into_owned()),
        None if encoding == UTF_8 => {
            let line = bytes[..Encoding::utf8_valid_up_to(bytes)].split(|byte| *byte == b'\n').count();
            format!("line {line} is not UTF-8 text")
        }
        None => "it is not valid UTF-16".to_owned(),
    };
    Err(io::Error::new(ErrorKind::InvalidData, format!("{problem}; save the file as UTF-8")))
}

/// Decodes a stream that starts with a byte order mark. Invalid UTF-16 is a read error. Other bytes pass unchanged,
/// so the caller still validates UTF-8.
pub fn decoding_reader(source: impl Read) -> impl Read {
    let source = Utf16Validator { source, decoder: Some(UTF_8.new_decoder()), bytes_read: 0 };
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}

/// Passes bytes on unchanged, and fails at invalid UTF-16, which `encoding_rs_io` would silently replace.
struct Utf16Validator<R> {
    source: R,
    /// `None` once the stream has ended or is known not to be UTF-16.
    decoder: Option<Decoder>,
    bytes_read: usize,
}

impl<R: Read> Read for Utf16Validator<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        const MARK_BYTES: usize = 2;

        let count = self.source.read(buffer)?;
        let Some(mut decoder) = self.decoder.take() else { return Ok(count) };
        let is_last = count == 0 && !buffer.is_empty();
        let capacity = decoder.max_utf8_buffer_length_without_replacement(count);
        let mut text = vec![0; capacity.ok_or(ErrorKind::OutOfMemory)?];
        let (result, ..) = decoder.decode_to_utf8_without_replacement(&buffer[..count], &mut text, is_last);
        let is_utf16 = decoder.encoding() != UTF_8;
        if is_utf16 && result != DecoderResult::InputEmpty {
            return Err(io::Error::new(
                ErrorKind::InvalidData,
                "it is not valid UTF-16; save the file as UTF-8",
            ));
        }
        self.bytes_read = self.bytes_read.saturating_add(count);
        if !is_last && (is_utf16 || self.bytes_read < MARK_BYTES) {
            self.decoder = Some(decoder);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_of_invalid_utf16_is_rejected_wherever_it_is_split() {
        let read =
            |bytes: &[u8], at: usize| io::read_to_string(decoding_reader(bytes[..at].chain(&bytes[at..])));
        for encode in [u16::to_le_bytes, u16::to_be_bytes] {
            let bytes = |units: &[u16]| units.iter().copied().flat_map(encode).collect::<Vec<_>>();
            let valid = bytes(&[0xfeff, 0x78, 0xd83d, 0xde00, 0xfffd]);
            for at in 0..valid.len() {
                assert_eq!(read(&valid, at).unwrap(), "x\u{1f600}\u{fffd}");
            }
            for invalid in [bytes(&[0xfeff, 0x78, 0xd800, 0x79]), valid[..6].to_vec(), valid[..9].to_vec()] {
                for at in 0..invalid.len() {
                    assert!(read(&invalid, at).unwrap_err().to_string().contains("not valid UTF-16"));
                }
            }
        }
    }
}
