//! What an agent can know beside its messages: the time, chance, and the variables of its manifest.

use crate::buffer::Text;
use crate::host;

/// Microseconds since 1970.
pub fn now_us() -> i64 {
    host::now()
}

/// Random bytes, good enough for keys.
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    if let Err(error) = host::random(&mut bytes) {
        panic!("no random bytes: {}", error);
    }
    bytes
}

/// A variable from `environment` in the manifest, or `CAXTON_AGENT_ID`, `CAXTON_AGENT_NAME`, `CAXTON_TENANT_ID`.
pub fn environment(name: &str) -> Option<Text> {
    let value = host::environment(name.as_bytes()).ok()?;
    core::str::from_utf8(value.as_bytes()).ok().map(Text::from)
}
