//! Text encodings: UTF-8, and UTF-16 with a byte order mark as Windows PowerShell writes it.
//!
//! Other encodings cannot be told apart reliably, so they are errors.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use encoding_rs::{Encoding, UTF_8};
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

/// Decodes a stream that starts with a byte order mark. Other bytes pass unchanged, so the caller still validates UTF-8.
pub fn decoding_reader(source: impl Read) -> impl Read {
    DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(source)
}
