//! Reads the node's responses into the types that the server crates serialize.
//!
//! Each server crate exports those types from its `responses` module, so a changed member fails to compile here.
//! JSON output is never rebuilt from them: it is the response text or a [`VerbatimJson`], which keeps unknown members.
//!
//! Some responses embed request types that reject unknown members. Those members are ignored here, so that a later node
//! can add them. Verifiers must therefore parse proofs directly, never through this module.
//!
//! Every type is read from text, even if its document is already parsed, so that one deserializer is compiled for it.

mod unknown_members;

use std::ops::Deref;

use bowline_client::{ApiError, answers};
use bowline_types::LiteralValue;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::value::RawValue;
use serde_json::{Value, json};

/// The members that the envelopes of all listeners share. `C` is the type of a list's cursor.
#[derive(Debug, Deserialize)]
pub struct ApiResponseEnvelope<T, C = u64> {
    pub data: T,
    pub next: Option<C>,
}

/// Dereferences to a `T`, and serializes as the document that it was read from.
#[derive(Debug, Clone)]
pub struct VerbatimJson<T> {
    typed: T,
    pub document: Value,
}

impl<T> Deref for VerbatimJson<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.typed
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for VerbatimJson<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let LiteralValue(document) = LiteralValue::deserialize(deserializer)?;
        let typed = deserialize_document(&document).map_err(D::Error::custom)?;
        Ok(Self { typed, document })
    }
}

impl<T> Serialize for VerbatimJson<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.document.serialize(serializer)
    }
}

/// Parses a whole response.
pub fn parse<T: DeserializeOwned + 'static>(text: &str) -> Result<T, ApiError> {
    answers::parse(text)
        .or_else(|error| answers::parse(&unknown_members::remove(text, check::<T>).ok_or(error)?))
}

/// Parses the `data` member of a response.
pub fn data<T: DeserializeOwned + 'static>(text: &str) -> Result<T, ApiError> {
    parse(data_member(text)?.get())
}

/// Reads a response that is already parsed.
pub fn read<T: DeserializeOwned>(document: &Value) -> Result<T, ApiError> {
    deserialize_document(document).map_err(|problem| ApiError::Unexpected { problem })
}

fn data_member(text: &str) -> Result<Box<RawValue>, ApiError> {
    answers::parse::<ApiResponseEnvelope<Box<RawValue>, LiteralValue>>(text).map(|envelope| envelope.data)
}

/// Deserializes a document without the members that `T` rejects as unknown.
fn deserialize_document<T: DeserializeOwned>(document: &Value) -> Result<T, String> {
    let text = document.to_string();
    serde_json::from_str(&text)
        .or_else(|error| serde_json::from_str(&unknown_members::remove(&text, check::<T>).ok_or(error)?))
        .map_err(|error| without_position(&error))
}

fn check<T: DeserializeOwned>(text: &str) -> Option<serde_json::Error> {
    serde_json::from_str::<T>(text).err()
}

/// Returns the error's message without its position, which refers to a text that the node did not send.
fn without_position(error: &serde_json::Error) -> String {
    let position = format!(" at line {} column {}", error.line(), error.column());
    error.to_string().trim_end_matches(&position).to_owned()
}

/// Formats a value as the API serializes it, but with strings unquoted and null as an empty string.
pub fn to_plain_text(value: &impl Serialize) -> String {
    format_value(json!(value), "")
}

/// Like [`to_plain_text`], with a dash for null.
pub fn or_dash(value: &impl Serialize) -> String {
    format_value(json!(value), "-")
}

fn format_value(value: Value, null: &str) -> String {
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
        let page: VerbatimJson<ApiResponseEnvelope<u8>> =
            data(r#"{"data":{"added":true,"data":7},"next":"a"}"#).unwrap();
        assert_eq!((page.data, page.next), (7, None));
        assert_eq!(json!(page), json!({ "added": true, "data": 7 }));
        assert!(data::<VerbatimJson<ApiResponseEnvelope<u8>>>(r#"{"data":{"added":true}}"#).is_err());
    }

    #[test]
    fn unknown_response_fields_are_ignored_despite_deny_unknown_fields() {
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
        assert_eq!(json!(read::<VerbatimJson<Flattened>>(&sent).unwrap()), sent);
        sent["conditions"][1]["id"] = json!("two");
        assert!(read::<Flattened>(&sent).is_err());
    }
}
