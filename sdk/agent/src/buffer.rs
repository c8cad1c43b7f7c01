//! Bytes and texts that grow. Their memory is free again when they are dropped.
//!
//! A call that needs more memory than the agent may have ends here, as a failure of which the host knows the reason.

#[cfg(target_arch = "wasm32")]
use core::arch::wasm32::unreachable;
use core::fmt;
use core::ops::Deref;
use core::ptr::NonNull;
#[cfg(not(target_arch = "wasm32"))]
use std::process::abort as unreachable;

use crate::failure::Error;
use crate::heap;

/// The first room of a buffer that is written to.
const ROOM_MIN: usize = 64;
/// The first room for an answer of unknown length.
const ANSWER_ROOM: usize = 512;

/// Bytes that grow: JSON and an agent's state are written to it.
pub struct Buffer {
    place: NonNull<u8>,
    room: usize,
    length: usize,
}

impl Buffer {
    /// An empty buffer. It takes memory with the first byte.
    pub const fn new() -> Self {
        Self { place: NonNull::dangling(), room: 0, length: 0 }
    }

    /// An empty buffer that takes this many bytes without growing.
    pub(crate) fn with_room(room: usize) -> Self {
        match NonNull::new(heap::take(room)) {
            Some(place) => Self { place, room, length: 0 },
            None => give_up(),
        }
    }

    /// What the host writes, however long it is.
    pub(crate) fn filled(fill: &dyn Fn(*mut u8, usize) -> i32) -> Result<Self, Error> {
        let mut buffer = Self::with_room(ANSWER_ROOM);
        let length = buffer.fill(fill)?;
        if length > ANSWER_ROOM {
            buffer = Self::with_room(length);
            buffer.fill(fill)?;
        }
        Ok(buffer)
    }

    /// Lets the host write, and returns the length of what it has to say. The buffer is empty if that has no room.
    pub(crate) fn fill(&mut self, fill: &dyn Fn(*mut u8, usize) -> i32) -> Result<usize, Error> {
        let answer = fill(self.place.as_ptr(), self.room);
        let length = usize::try_from(answer).map_err(|_| Error::of(answer))?;
        self.length = if length <= self.room { length } else { 0 };
        Ok(length)
    }

    /// Adds bytes at the end.
    #[inline(always)]
    pub fn push(&mut self, bytes: &[u8]) {
        let end = self.length + bytes.len();
        if end > self.room {
            self.grow(end);
        }
        // SAFETY: there is room for the bytes, and they are elsewhere, since this buffer is borrowed alone.
        unsafe { self.place.as_ptr().add(self.length).copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
        self.length = end;
    }

    #[inline(never)]
    fn grow(&mut self, room: usize) {
        let mut larger = Self::with_room(room.max(self.room * 2).max(ROOM_MIN));
        if self.length > 0 {
            larger.push(self.as_bytes());
        }
        *self = larger;
    }

    /// What was written so far.
    pub fn as_bytes(&self) -> &[u8] {
        // SAFETY: the first `length` bytes have been written.
        unsafe { core::slice::from_raw_parts(self.place.as_ptr(), self.length) }
    }

    /// Room for this many bytes that the host writes, and what was there is gone.
    pub(crate) fn provide(&mut self, room: usize) -> *mut u8 {
        self.length = 0;
        if room > self.room {
            // The old room is free before there is a new one.
            *self = Self::new();
            *self = Self::with_room(room);
        }
        self.place.as_ptr()
    }

    /// How many bytes it takes without growing.
    pub(crate) fn room(&self) -> usize {
        self.room
    }
}

impl Default for Buffer {
    fn default() -> Self {
        Self::new()
    }
}

impl Drop for Buffer {
    fn drop(&mut self) {
        if self.room > 0 {
            // SAFETY: the room came from the heap with this size, and nothing else refers to it.
            unsafe { heap::give(self.place.as_ptr(), self.room) };
        }
    }
}

impl fmt::Write for Buffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text.as_bytes());
        Ok(())
    }
}

/// Ends the call. From the growth that it refused before, the host knows that memory is the reason.
#[cold]
#[allow(unused_unsafe)]
fn give_up() -> ! {
    // SAFETY: nothing follows. Newer compilers know that.
    unsafe { unreachable() }
}

/// A text of its own.
#[derive(Default)]
pub struct Text(Buffer);

impl Text {
    /// An empty text.
    pub const fn new() -> Self {
        Self(Buffer::new())
    }

    /// Adds a text at the end.
    pub fn push(&mut self, text: &str) {
        self.0.push(text.as_bytes());
    }
}

impl Deref for Text {
    type Target = str;

    fn deref(&self) -> &str {
        // SAFETY: the buffer got nothing but whole texts.
        unsafe { core::str::from_utf8_unchecked(self.0.as_bytes()) }
    }
}

impl From<&str> for Text {
    fn from(text: &str) -> Self {
        let mut copy = Self::new();
        copy.push(text);
        copy
    }
}

/// What `format_args!` makes: `Text::from(format_args!("{} of {}", part, whole))`.
impl From<fmt::Arguments<'_>> for Text {
    fn from(arguments: fmt::Arguments<'_>) -> Self {
        let mut text = Self::new();
        // A text takes every other one; a faulty `Display` only shortens it.
        let _ = fmt::Write::write_fmt(&mut text, arguments);
        text
    }
}

impl Clone for Text {
    fn clone(&self) -> Self {
        Self::from(&**self)
    }
}

impl fmt::Write for Text {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.push(text);
        Ok(())
    }
}

impl fmt::Display for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self)
    }
}
