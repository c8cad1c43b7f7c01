//! Reads an export line by line, and hashes what was read.
//!
//! A line that does not end, is too long, or is no UTF-8 is refused here; what it says is for the verifier.

use std::io::{self, BufRead};

use sha2::{Digest, Sha256};

use crate::export_error::ExportError;
use crate::format::NewerFormat;
use crate::verify_export::EXPORT_LINE_BYTES_MAX;

/// Reads whole lines and hashes them.
pub(crate) struct Lines<R> {
    reader: R,
    pub(crate) buffer: Vec<u8>,
    /// Whole lines read so far.
    pub(crate) number: u64,
    pub(crate) content: Sha256,
    /// The first commitment in a newer format, with its line. A commitment fails later, once no correction can follow.
    newer_commitment: Option<(u64, NewerFormat)>,
}

/// A whole line without its end, and its number.
#[derive(Clone, Copy)]
pub(crate) struct Line<'a> {
    pub(crate) text: &'a str,
    pub(crate) number: u64,
}

impl<R: BufRead> Lines<R> {
    pub(crate) fn new(reader: R) -> Self {
        Self { reader, buffer: Vec::new(), number: 0, content: Sha256::new(), newer_commitment: None }
    }

    /// Replaces the error if the line that caused it is in a newer format.
    pub(crate) fn classify(&self, error: ExportError) -> ExportError {
        let newer = match &error {
            ExportError::BadCommitment { line, .. } => {
                self.newer_commitment.filter(|(newer, _)| newer == line)
            }
            _ => std::str::from_utf8(&self.buffer)
                .ok()
                .and_then(NewerFormat::find)
                .map(|newer| (self.number, newer)),
        };
        newer.map_or(error, |(line, newer)| ExportError::NewerFormat { line, newer })
    }

    /// The next whole line; nothing at the end of the file or where it breaks off within a line.
    pub(crate) fn next(&mut self) -> Result<Option<Line<'_>>, ExportError> {
        let line = self.number + 1;
        self.buffer.clear();
        let limit = EXPORT_LINE_BYTES_MAX as u64 + 1;
        io::Read::take(&mut self.reader, limit)
            .read_until(b'\n', &mut self.buffer)
            .map_err(|source| ExportError::Io { line, source })?;
        self.content.update(&self.buffer);
        let Some(text) = self.buffer.strip_suffix(b"\n") else {
            if self.buffer.len() > EXPORT_LINE_BYTES_MAX {
                let problem = format!("the line has more than {EXPORT_LINE_BYTES_MAX} bytes");
                return Err(ExportError::BadLine { line, problem });
            }
            return Ok(None);
        };
        self.number = line;
        match std::str::from_utf8(text) {
            Ok(text) => {
                if self.newer_commitment.is_none() && text.starts_with("{\"commitment\"") {
                    self.newer_commitment = NewerFormat::find(text).map(|newer| (line, newer));
                }
                Ok(Some(Line { text, number: line }))
            }
            Err(e) => Err(ExportError::BadLine { line, problem: format!("not UTF-8: {e}") }),
        }
    }
}
