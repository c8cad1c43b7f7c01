//! The verifier as a WebAssembly module that imports nothing.
//!
//! Arguments and the result pass through one buffer. To pass bytes, the host calls `bowline_buffer(length)` and writes them at the
//! returned address. It calls `bowline_start` once, then `bowline_open` and any number of `bowline_push` for each file, and
//! `bowline_finish`. No pointer is dereferenced here.
#![expect(unsafe_code, reason = "`no_mangle` exports a function; there is no unsafe block")]

use std::cell::RefCell;

use bowline_verify::Verifier;

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
    static VERIFIER: RefCell<Option<Verifier>> = const { RefCell::new(None) };
}

/// Resizes the buffer, keeping its content, and returns its address.
#[unsafe(no_mangle)]
pub extern "C" fn bowline_buffer(length: usize) -> *mut u8 {
    BUFFER.with_borrow_mut(|buffer| {
        buffer.resize(length, 0);
        buffer.as_mut_ptr()
    })
}

/// Starts a verification. The buffer has the policy in JSON.
#[unsafe(no_mangle)]
pub extern "C" fn bowline_start() {
    VERIFIER.set(Some(BUFFER.with_borrow(|policy| Verifier::from_json(policy))));
}

/// Starts a file. The buffer has its name.
#[unsafe(no_mangle)]
pub extern "C" fn bowline_open() {
    with_verifier(|verifier, name| verifier.open(&String::from_utf8_lossy(name)));
}

/// Adds the buffer to the file. Returns 0 once further input is pointless.
#[unsafe(no_mangle)]
pub extern "C" fn bowline_push() -> u32 {
    with_verifier(Verifier::push).map_or(0, u32::from)
}

/// Puts the report's JSON into the buffer and returns its length, or 0 if no verification was started.
#[unsafe(no_mangle)]
pub extern "C" fn bowline_finish() -> usize {
    let report = VERIFIER.take().and_then(|verifier| serde_json::to_vec(&verifier.finish()).ok());
    BUFFER.set(report.unwrap_or_default());
    BUFFER.with_borrow(Vec::len)
}

fn with_verifier<T>(call: impl FnOnce(&mut Verifier, &[u8]) -> T) -> Option<T> {
    BUFFER.with_borrow(|buffer| VERIFIER.with_borrow_mut(|verifier| Some(call(verifier.as_mut()?, buffer))))
}
