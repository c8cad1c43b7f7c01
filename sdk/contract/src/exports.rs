//! Makes the functions that can be called from outside.
//!
//! The chain calls a function without arguments. What [`export!`](crate::export!) makes reads the input, calls what the contract's
//! author wrote, and returns the result as JSON.

use crate::json::{self, Json, JsonError, ToJson};
use crate::{abort, host};

/// The arguments of this call, in the order of `names`. An input that has others ends the call.
pub fn arguments<const N: usize>(names: [&str; N]) -> [Option<Json>; N] {
    let mut values = [None; N];
    read_arguments(&names, &mut values);
    values
}

fn read_arguments(names: &[&str], values: &mut [Option<Json>]) {
    // The standard library has its own panic handler, which would drop the message.
    #[cfg(all(feature = "std", target_arch = "wasm32"))]
    std::panic::set_hook(Box::new(|info| abort!("{}", info)));
    let input = host::input();
    // What a call without arguments may be sent as.
    if matches!(input, b"" | b"null") {
        return;
    }
    json::read_fields(input, names, values).unwrap_or_else(|error| refuse(error));
}

/// An argument as its type.
pub fn argument<T: json::FromJson>(name: &'static str, value: Option<Json>) -> T {
    json::field(name, value).unwrap_or_else(|error| refuse(error))
}

/// Returns a value from this call.
pub fn answer<T: ToJson>(value: &T) {
    host::return_data(json::write(value));
}

#[cold]
fn refuse(error: JsonError) -> ! {
    abort!("the input: {}", error)
}

/// Makes functions that transactions and other contracts can call. Their arguments are the fields of the input; an `Option` may be absent.
/// What they return is the call's answer as JSON.
#[macro_export]
macro_rules! export {
    ($($(#[$attribute:meta])* fn $name:ident($($argument:ident: $kind:ty),* $(,)?) $(-> $answer:ty)? $body:block)+) => {$(
        $crate::entry_point! { $(#[$attribute])* fn $name() {
            fn answer($($argument: $kind),*) $(-> $answer)? $body
            let [$($argument),*] = $crate::arguments([$(::core::stringify!($argument)),*]);
            $crate::answer(&answer($($crate::argument(::core::stringify!($argument), $argument)),*));
        } }
    )+};
}

/// Declares an export. In native tests it is a plain function, so that it can unwind, and so that a name such as
/// `open` does not replace the C library's symbol.
#[doc(hidden)]
#[macro_export]
macro_rules! entry_point {
    ($(#[$attribute:meta])* fn $name:ident() $body:block) => {
        $(#[$attribute])*
        #[cfg(target_arch = "wasm32")]
        #[no_mangle]
        pub extern "C" fn $name() $body

        $(#[$attribute])*
        #[cfg(not(target_arch = "wasm32"))]
        #[allow(non_snake_case)]
        pub fn $name() $body
    };
}

/// Lets calls bring tokens along. A contract without it refuses them.
#[macro_export]
macro_rules! payable {
    () => {
        /// Tells the chain that calls may bring tokens along.
        #[no_mangle]
        pub extern "C" fn accumen_payable() {}
    };
}

/// Lets other contracts call this one while it waits for their answer. Write all values to the storage before such a call.
#[macro_export]
macro_rules! reentrant {
    () => {
        /// Tells the chain that a call may begin before another one has ended.
        #[no_mangle]
        pub extern "C" fn accumen_reentrant() {}
    };
}
