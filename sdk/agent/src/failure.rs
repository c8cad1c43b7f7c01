//! How a call ends without success: by an error, or by a panic.
//!
//! Either way the host drops what the call did, and a sender that waits for an answer gets a `failure`.

use core::fmt;
#[cfg(all(target_arch = "wasm32", not(feature = "std")))]
use core::panic::PanicInfo;

/// Whether a call has succeeded.
pub type Outcome = Result<(), Error>;

/// Why the host refuses something, or why a call has failed. The instance lives on, with what the call has changed in
/// its memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Error {
    /// The agent could not do it. Its log says why.
    Failed = 1,
    /// There is no such thing.
    NotFound = -1,
    /// It breaks a rule of its format.
    Invalid = -2,
    /// It is larger than the limit.
    TooLarge = -3,
    /// There are too many already.
    LimitReached = -4,
    /// The manifest does not allow it.
    NotAllowed = -5,
}

impl Error {
    /// What a negative answer of the host means.
    pub(crate) fn of(code: i32) -> Self {
        match code {
            -1 => Self::NotFound,
            -2 => Self::Invalid,
            -3 => Self::TooLarge,
            -4 => Self::LimitReached,
            -5 => Self::NotAllowed,
            _ => Self::Failed,
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Failed => "it has failed",
            Self::NotFound => "there is no such thing",
            Self::Invalid => "it breaks a rule of its format",
            Self::TooLarge => "it is too large",
            Self::LimitReached => "there are too many",
            Self::NotAllowed => "the manifest does not allow it",
        })
    }
}

#[cfg(feature = "std")]
impl std::error::Error for Error {}

/// The agent's log has the message and the line.
#[cfg(all(target_arch = "wasm32", not(feature = "std")))]
#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    crate::host::abort(&crate::buffer::Text::from(format_args!("{}", info)))
}
