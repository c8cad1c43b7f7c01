//! Growable byte buffers for strings and JSON.
//!
//! Their contents stay valid until the call ends.

use core::fmt;

use crate::heap::{extend, keep};

/// The first room of a buffer that is written to.
const BUFFER_BYTES_MIN: usize = 64;

/// Bytes that grow: texts and JSON are written to it.
#[derive(Default)]
pub struct Buffer {
    piece: &'static mut [u8],
    length: usize,
}

impl Buffer {
    /// An empty buffer. It takes memory with the first byte.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds bytes at the end.
    pub fn push(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        if end > self.piece.len() {
            let size = end.max(self.piece.len() * 2).max(BUFFER_BYTES_MIN);
            self.piece = extend(core::mem::take(&mut self.piece), size);
        }
        self.piece[self.length..end].copy_from_slice(bytes);
        self.length = end;
    }

    /// What was written so far.
    pub fn as_bytes(&self) -> &[u8] {
        &self.piece[..self.length]
    }

    /// What was written, for the rest of the call.
    pub fn into_bytes(self) -> &'static [u8] {
        keep(self.piece, self.length)
    }
}

impl fmt::Write for Buffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

/// A value's text.
pub(crate) fn text_of(value: impl fmt::Display) -> &'static str {
    let mut buffer = Buffer::new();
    // A buffer takes every text; a faulty `Display` only shortens it.
    let _ = fmt::Write::write_fmt(&mut buffer, format_args!("{}", value));
    // SAFETY: the buffer got nothing but whole texts.
    unsafe { core::str::from_utf8_unchecked(buffer.into_bytes()) }
}
