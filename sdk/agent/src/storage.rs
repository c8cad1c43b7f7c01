//! Values under keys that no other agent sees. They outlive the instance, the node and new versions of the agent.
//!
//! [`get`] and [`set`] keep JSON, [`load`] and [`store`] any bytes. What a call writes counts when it has succeeded,
//! and the call itself sees it at once.

use crate::buffer::{Buffer, Text};
use crate::failure::Outcome;
use crate::host;
use crate::json::{self, FromJson, Json, ToJson};

/// The value under a key, if there is one of this type.
pub fn get<T: FromJson>(key: &str) -> Option<T> {
    let value = load(key)?;
    Json::of(core::str::from_utf8(value.as_bytes()).ok()?).read()
}

/// Deserializes the value under a key. A value of another type is logged, and is an error.
#[cfg(feature = "std")]
pub fn parse<T: serde::de::DeserializeOwned>(key: &str) -> Result<Option<T>, crate::Error> {
    load(key).map(|value| serde_json::from_slice(value.as_bytes())).transpose().map_err(|error| {
        crate::log::error(format_args!("cannot read the key {key}: {error}"));
        crate::Error::Failed
    })
}

/// Puts a value in the place of the former one.
pub fn set(key: &str, value: &dyn ToJson) -> Outcome {
    store(key, json::write(value).as_bytes())
}

/// The value under a key, which is removed.
pub fn take<T: FromJson>(key: &str) -> Option<T> {
    let value = get(key)?;
    delete(key);
    Some(value)
}

/// Removes a key, if it is there.
pub fn delete(key: &str) {
    // The only thing that can go wrong is that there is no such key.
    let _ = host::delete(key.as_bytes());
}

/// The bytes under a key, if there are any.
pub fn load(key: &str) -> Option<Buffer> {
    host::load(key.as_bytes()).ok()
}

/// Puts bytes under a key.
pub fn store(key: &str, value: &[u8]) -> Outcome {
    host::store(key.as_bytes(), value)
}

/// All keys that begin with a prefix, as a list in JSON: `Json::of(&keys("job/")).items()` goes through them.
pub fn keys(prefix: &str) -> Text {
    let keys = host::list(prefix.as_bytes()).unwrap_or_default();
    core::str::from_utf8(keys.as_bytes()).map(Text::from).unwrap_or_default()
}
