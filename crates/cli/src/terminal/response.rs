//! Reads the node's responses into the types that the server crates serialize.
//!
//! Each server crate exports those types from its `responses` module, so a changed member fails to compile here.
//! JSON output is never rebuilt from them: it is the response text or a [`Verbatim`], which keeps unknown members.
//!
//! Some responses embed request types that reject unknown members. Those members are ignored here, so that a later node
//! can add them. Verifiers must therefore parse proofs directly, never through this module.
#![cfg_attr(not(feature = "demo"), allow(dead_code, reason = "each feature uses a part of it"))]

use std::borrow::Cow;
use std::ops::Deref;

use bowline_client::{ApiError, answers};
use bowline_types::LiteralValue;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::{Value, json};
use serde_path_to_error::Segment;

/// The start of serde's message for a member that `deny_unknown_fields` rejects.
const UNKNOWN_MEMBER: &str = "unknown field `";

/// The members that the envelopes of all listeners share. `C` is the type of a list's cursor.
#[derive(Debug, Deserialize)]
pub(crate) struct Envelope<T, C = u64> {
    pub(crate) data: T,
    pub(crate) next: Option<C>,
}

/// Dereferences to a `T`, and serializes as the document that it was read from.
#[derive(Debug, Clone)]
pub(crate) struct Verbatim<T> {
    typed: T,
    pub(crate) document: Value,
}

impl<T> Deref for Verbatim<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Verbatim<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let LiteralValue(document) = LiteralValue::deserialize(deserializer)?;
        let typed = tolerant(&document).map_err(D::Error::custom)?;
        Ok(Self { typed, document })
    }
}

impl<T> Serialize for Verbatim<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.document.serialize(serializer)
    }
}

/// Parses a whole response.
pub(crate) fn parse<T: DeserializeOwned + 'static>(text: &str) -> Result<T, ApiError> {
    match answers::parse(text) {
        Err(ApiError::Unexpected { problem }) if problem.starts_with(UNKNOWN_MEMBER) => {
            read(&answers::parse::<Value>(text)?)
        }
        parsed => parsed,
    }
}

/// Parses the `data` member of a response.
pub(crate) fn data<T: DeserializeOwned + 'static>(text: &str) -> Result<T, ApiError> {
    parse::<Envelope<T, LiteralValue>>(text).map(|envelope| envelope.data)
}

/// Reads a response that is already parsed.
pub(crate) fn read<T: DeserializeOwned>(document: &Value) -> Result<T, ApiError> {
    tolerant(document).map_err(|error| ApiError::Unexpected { problem: error.to_string() })
}

/// Deserializes a document without the members that `T` rejects as unknown.
fn tolerant<T: DeserializeOwned>(document: &Value) -> serde_json::Result<T> {
    let mut document = Cow::Borrowed(document);
    loop {
        let error = match serde_path_to_error::deserialize(&*document) {
            Ok(typed) => return Ok(typed),
            Err(error) => error,
        };
        let error_of =
            |probe: &Value| Some(serde_path_to_error::deserialize::<_, T>(probe).err()?.into_inner());
        if remove_unknown(document.to_mut(), &error, error_of).is_none() {
            return Err(error.into_inner());
        }
    }
}

/// Removes the member that `error` rejects; `None` if it is another kind of error.
///
/// The error's path ends at a flattened struct, below which the same name may also be valid. Each candidate is therefore
/// renamed in turn: it is the rejected member if the same error then reports the new name.
fn remove_unknown(
    document: &mut Value,
    error: &serde_path_to_error::Error<serde_json::Error>,
    error_of: fn(&Value) -> Option<serde_json::Error>,
) -> Option<()> {
    let message = error.inner().to_string();
    let (name, expected) = message.strip_prefix(UNKNOWN_MEMBER)?.split_once('`')?;
    let marker = format!("{name}\0");
    let marked_message = format!("{UNKNOWN_MEMBER}{marker}`{expected}");
    let step = |key: &str| format!("/{}", key.replace('~', "~0").replace('/', "~1"));
    let scope = error.path().iter().map_while(|segment| match segment {
        Segment::Seq { index } => Some(format!("/{index}")),
        Segment::Map { key } if key != name => Some(step(key)),
        _ => None,
    });
    let mut pointers = vec![scope.collect::<String>()];
    while let Some(pointer) = pointers.pop() {
        match document.pointer_mut(&pointer)? {
            Value::Array(items) => {
                pointers.extend((0..items.len()).rev().map(|index| format!("{pointer}/{index}")))
            }
            Value::Object(members) => {
                pointers.extend(members.keys().rev().map(|key| format!("{pointer}{}", step(key))));
                if !members.contains_key(name) {
                    continue;
                }
                rename(members, name, &marker);
                let is_rejected = error_of(document).is_some_and(|error| error.to_string() == marked_message);
                let members = document.pointer_mut(&pointer)?.as_object_mut()?;
                if is_rejected {
                    return members.remove(&marker).map(drop);
                }
                rename(members, &marker, name);
            }
            _ => {}
        }
    }
    None
}

/// Keeps the member's position, because only the first unknown member is reported.
fn rename(members: &mut serde_json::Map<String, Value>, from: &str, to: &str) {
    let renamed = |(key, value): (String, Value)| (if key == from { to.to_owned() } else { key }, value);
    *members = std::mem::take(members).into_iter().map(renamed).collect();
}

/// A value as the API spells it, with strings unquoted and null empty.
pub(crate) fn plain(value: &impl Serialize) -> String {
    spelled(json!(value), "")
}

/// Like [`plain`], with a dash for null.
pub(crate) fn or_dash(value: &impl Serialize) -> String {
    spelled(json!(value), "-")
}

fn spelled(value: Value, null: &str) -> String {
    match value {
        Value::Null => null.to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_members_are_kept_and_missing_ones_are_an_error() {
        let page: Verbatim<Envelope<u8>> = data(r#"{"data":{"added":true,"data":7},"next":"a"}"#).unwrap();
        assert_eq!((page.data, page.next), (7, None));
        assert_eq!(json!(page), json!({ "added": true, "data": 7 }));
        assert!(data::<Verbatim<Envelope<u8>>>(r#"{"data":{"added":true}}"#).is_err());
    }

    #[test]
    fn strict_types_lose_only_their_unknown_members() {
        #[derive(Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Action {
            name: Option<String>,
            config: Value,
        }
        #[derive(Serialize, Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Condition {
            id: u8,
        }
        #[derive(Serialize, Deserialize)]
        struct View {
            action: Action,
            conditions: Vec<Condition>,
        }
        #[derive(Serialize, Deserialize)]
        struct Flattened {
            #[serde(flatten)]
            view: View,
        }
        let action = json!({ "name": "kept", "config": { "name": "kept" } });
        let known = json!({ "action": action, "conditions": [{ "id": 1 }, { "id": 2 }] });
        let mut sent = known.clone();
        sent["conditions"] = json!([{ "id": 1, "name": "new", "a/b": {} }, { "id": 2, "name": "new" }]);
        assert!(View::deserialize(&sent).is_err());
        assert_eq!(json!(read::<View>(&sent).unwrap()), known);
        let page: Vec<Flattened> = data(&json!({ "data": [sent, sent] }).to_string()).unwrap();
        assert_eq!(json!(page), json!([known, known]));
        assert_eq!(json!(read::<Verbatim<Flattened>>(&sent).unwrap()), sent);
        sent["conditions"][1]["id"] = json!("two");
        assert!(read::<Flattened>(&sent).is_err());
    }
}
