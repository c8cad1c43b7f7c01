//! The functions that the host offers to agents, behind safe ones.
//!
//! This is the only file that calls the host. It knows how places, lengths and negative answers cross the border, and
//! refuses to know what the bytes mean. The host checks every place against the agent's memory.

use crate::buffer::Buffer;
use crate::failure::{Error, Outcome};

/// Bytes for the id of a tool's call.
const ID_BYTES_MAX: usize = 128;

mod raw {
    #[link(wasm_import_module = "caxton")]
    extern "C" {
        pub(super) fn send(draft: *const u8, length: usize) -> i32;
        pub(super) fn reply(draft: *const u8, length: usize) -> i32;
        pub(super) fn timer_set(delay_ms: i64) -> i64;
        pub(super) fn timer_cancel(id: i64) -> i32;
        pub(super) fn store(key: *const u8, length: usize, value: *const u8, value_length: usize) -> i32;
        pub(super) fn load(key: *const u8, length: usize, out: *mut u8, room: usize) -> i32;
        pub(super) fn delete(key: *const u8, length: usize) -> i32;
        pub(super) fn list(prefix: *const u8, length: usize, out: *mut u8, room: usize) -> i32;
        pub(super) fn now() -> i64;
        pub(super) fn random(out: *mut u8, room: usize) -> i32;
        pub(super) fn log(level: i32, text: *const u8, length: usize) -> i32;
        pub(super) fn tool_call(call: *const u8, length: usize, out: *mut u8, room: usize) -> i32;
        pub(super) fn environment(key: *const u8, length: usize, out: *mut u8, room: usize) -> i32;
        pub(super) fn abort(text: *const u8, length: usize) -> !;
    }
}

fn outcome(answer: i32) -> Outcome {
    if answer < 0 {
        return Err(Error::of(answer));
    }
    Ok(())
}

// SAFETY of all calls below: the host reads exactly the bytes of the slices that it is given and writes only within
// the room that it is given, and all that before it returns.

pub(crate) fn send(draft: &[u8]) -> Outcome {
    outcome(unsafe { raw::send(draft.as_ptr(), draft.len()) })
}

pub(crate) fn reply(draft: &[u8]) -> Outcome {
    outcome(unsafe { raw::reply(draft.as_ptr(), draft.len()) })
}

pub(crate) fn set_timer(delay_ms: i64) -> Result<i64, Error> {
    let id = unsafe { raw::timer_set(delay_ms) };
    match i32::try_from(id) {
        Ok(code) if code < 0 => Err(Error::of(code)),
        _ => Ok(id),
    }
}

pub(crate) fn cancel_timer(id: i64) -> Outcome {
    outcome(unsafe { raw::timer_cancel(id) })
}

pub(crate) fn store(key: &[u8], value: &[u8]) -> Outcome {
    outcome(unsafe { raw::store(key.as_ptr(), key.len(), value.as_ptr(), value.len()) })
}

pub(crate) fn load(key: &[u8]) -> Result<Buffer, Error> {
    Buffer::filled(&|out, room| unsafe { raw::load(key.as_ptr(), key.len(), out, room) })
}

pub(crate) fn delete(key: &[u8]) -> Outcome {
    outcome(unsafe { raw::delete(key.as_ptr(), key.len()) })
}

pub(crate) fn list(prefix: &[u8]) -> Result<Buffer, Error> {
    Buffer::filled(&|out, room| unsafe { raw::list(prefix.as_ptr(), prefix.len(), out, room) })
}

pub(crate) fn now() -> i64 {
    unsafe { raw::now() }
}

pub(crate) fn random(out: &mut [u8]) -> Outcome {
    outcome(unsafe { raw::random(out.as_mut_ptr(), out.len()) })
}

/// A line beyond the manifest's limit is counted by the host and dropped, which is no failure of the agent.
pub(crate) fn log(level: i32, text: &str) {
    unsafe { raw::log(level, text.as_ptr(), text.len()) };
}

/// The call's id. A second call would be another one, so there is room enough at once.
pub(crate) fn call_tool(call: &[u8]) -> Result<Buffer, Error> {
    let mut id = Buffer::with_room(ID_BYTES_MAX);
    id.fill(&|out, room| unsafe { raw::tool_call(call.as_ptr(), call.len(), out, room) })?;
    Ok(id)
}

pub(crate) fn environment(key: &[u8]) -> Result<Buffer, Error> {
    Buffer::filled(&|out, room| unsafe { raw::environment(key.as_ptr(), key.len(), out, room) })
}

pub(crate) fn abort(message: &str) -> ! {
    unsafe { raw::abort(message.as_ptr(), message.len()) }
}
