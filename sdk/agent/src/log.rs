//! Lines in the agent's log, which `bowline agent logs` shows. The manifest limits how many there are in a second.

use core::fmt;

use crate::buffer::Text;
use crate::host;

/// A line that matters while an agent is being written: `log::debug(format_args!("{} of {}", part, whole))`.
pub fn debug(text: fmt::Arguments<'_>) {
    host::log(0, &Text::from(text));
}

/// A line about something usual.
pub fn info(text: fmt::Arguments<'_>) {
    host::log(1, &Text::from(text));
}

/// A line about something unusual.
pub fn warn(text: fmt::Arguments<'_>) {
    host::log(2, &Text::from(text));
}

/// A line about something that must not happen.
pub fn error(text: fmt::Arguments<'_>) {
    host::log(3, &Text::from(text));
}
