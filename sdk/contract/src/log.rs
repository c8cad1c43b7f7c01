//! Lines in the log of each node that executes the call. They help its operator and are no part of the chain: what others should know
//! is an [`event`](crate::event).

use core::fmt;

use crate::host;
use crate::memory::text_of;

/// A line that matters while a contract is being written.
pub fn debug(text: fmt::Arguments<'_>) {
    host::log(1, text_of(text));
}

/// A line about something usual.
pub fn info(text: fmt::Arguments<'_>) {
    host::log(2, text_of(text));
}

/// A line about something unusual.
pub fn warn(text: fmt::Arguments<'_>) {
    host::log(3, text_of(text));
}

/// A line about something that must not happen.
pub fn error(text: fmt::Arguments<'_>) {
    host::log(4, text_of(text));
}
