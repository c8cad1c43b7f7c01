//! Native replacements for the modules `host` and `heap`.
//!
//! The state is per thread, so tests can run in parallel. Buffers are never freed.

use std::cell::RefCell;
use std::collections::hash_map::RandomState;
use std::hash::{BuildHasher, Hasher};

use serde_json::Value;

use super::{Effects, World};
use crate::{json, Buffer, Error, Outcome, Serde};

thread_local! {
    static CALL: RefCell<(World, Effects)> = RefCell::default();
}

pub(super) fn with<T>(access: impl FnOnce(&mut World, &mut Effects) -> T) -> T {
    CALL.with(|call| {
        let (world, effects) = &mut *call.borrow_mut();
        access(world, effects)
    })
}

pub(crate) fn take(size: usize) -> *mut u8 {
    vec![0; size].leak().as_mut_ptr()
}

pub(crate) fn give(_place: *mut u8, _size: usize) {}

pub(crate) fn send(draft: &[u8]) -> Outcome {
    let draft = serde_json::from_slice(draft).map_err(|_| Error::Invalid)?;
    with(|_, effects| effects.sent.push(draft));
    Ok(())
}

pub(crate) use send as reply;

pub(crate) fn set_timer(delay_ms: i64) -> Result<i64, Error> {
    let id = with(|world, _| world.next_id());
    with(|_, effects| effects.timers.push((id, delay_ms)));
    Ok(id)
}

pub(crate) fn cancel_timer(id: i64) -> Outcome {
    with(|_, effects| effects.cancelled_timers.push(id));
    Ok(())
}

pub(crate) fn store(key: &[u8], value: &[u8]) -> Outcome {
    with(|world, _| world.keys.insert(text(key), value.to_vec()));
    Ok(())
}

pub(crate) fn load(key: &[u8]) -> Result<Buffer, Error> {
    with(|world, _| world.keys.get(&text(key)).map(buffer).ok_or(Error::NotFound))
}

pub(crate) fn delete(key: &[u8]) -> Outcome {
    with(|world, _| world.keys.remove(&text(key)).map(drop).ok_or(Error::NotFound))
}

pub(crate) fn list(prefix: &[u8]) -> Result<Buffer, Error> {
    let has_prefix = |key: &&String| key.as_bytes().starts_with(prefix);
    with(|world, _| Ok(json::write(&Serde(Vec::from_iter(world.keys.keys().filter(has_prefix))))))
}

pub(crate) fn now() -> i64 {
    with(|world, _| world.now_us)
}

pub(crate) fn random(out: &mut [u8]) -> Outcome {
    out.fill_with(|| RandomState::new().build_hasher().finish() as u8);
    Ok(())
}

pub(crate) fn log(_level: i32, line: &str) {
    eprintln!("{line}");
    with(|_, effects| effects.log.push(line.to_owned()));
}

pub(crate) fn call_tool(call: &[u8]) -> Result<Buffer, Error> {
    let mut call: Value = serde_json::from_slice(call).map_err(|_| Error::Invalid)?;
    let id = with(|world, _| format!("call-{}", world.next_id()));
    call["id"] = id.as_str().into();
    with(|_, effects| effects.tool_calls.push(call));
    Ok(buffer(id))
}

pub(crate) fn environment(name: &[u8]) -> Result<Buffer, Error> {
    with(|world, _| world.environment.get(&text(name)).map(buffer).ok_or(Error::NotFound))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn buffer(bytes: impl AsRef<[u8]>) -> Buffer {
    let mut buffer = Buffer::new();
    buffer.push(bytes.as_ref());
    buffer
}
