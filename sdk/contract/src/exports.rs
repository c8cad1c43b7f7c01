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
        $(#[$attribute])*
        #[no_mangle]
        pub extern "C" fn $name() {
            fn answer($($argument: $kind),*) $(-> $answer)? $body
            let [$($argument),*] = $crate::arguments([$(::core::stringify!($argument)),*]);
            $crate::answer(&answer($($crate::argument(::core::stringify!($argument), $argument)),*));
        }
    )+};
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
