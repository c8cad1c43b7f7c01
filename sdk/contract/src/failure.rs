//! How a call ends without a result: by a message, or by a panic.
//!
//! Either way the chain takes back what the call did, and the message is in its receipt.

use core::fmt;
#[cfg(all(target_arch = "wasm32", not(feature = "std")))]
use core::panic::PanicInfo;

use crate::host;
use crate::memory::text_of;

/// Ends the call as a failure with this message. [`abort!`](crate::abort!) is the shorter way.
#[cold]
pub fn abort(message: fmt::Arguments<'_>) -> ! {
    host::abort(text_of(message))
}

/// Ends the call as a failure. The arguments are those of `format!`.
#[macro_export]
macro_rules! abort {
    ($($message:tt)+) => { $crate::abort(::core::format_args!($($message)+)) };
}

/// Ends the call as a failure unless a condition holds. The arguments behind it are those of `format!`.
#[macro_export]
macro_rules! ensure {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            $crate::abort!($($message)+)
        }
    };
}

/// A bug of the contract, such as a number that exceeds its type: the message names the line.
#[cfg(all(target_arch = "wasm32", not(feature = "std")))]
#[panic_handler]
fn panic(info: &PanicInfo<'_>) -> ! {
    abort(format_args!("{}", info))
}
