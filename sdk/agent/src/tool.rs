//! Tools: services outside, which the manifest names. The answer comes as a message.

use crate::buffer::Text;
use crate::failure::Error;
use crate::host;
use crate::json::ToJson;
use crate::object;

/// Calls a tool once this call has succeeded, and returns the call's id. A message from `tool:NAME` follows, `inform`
/// or `failure`, whose `in_reply_to` is the id.
pub fn call(tool: &str, arguments: &dyn ToJson) -> Result<Text, Error> {
    let mut call = object! { tool };
    call.field("arguments", arguments);
    let id = host::call_tool(call.close().as_bytes())?;
    core::str::from_utf8(id.as_bytes()).map(Text::from).map_err(|_| Error::Failed)
}
