//! Answers with contents of messages in them.
//!
//! A content is any JSON text, as its sender wrote it: also one that no [`Value`] can hold, such as `1e999`, half of a surrogate pair,
//! or hundreds of levels. One such message MUST NOT keep an operator from seeing the others.

use std::collections::BTreeMap;

use bowline_client::answers;
use bowline_types::json_value;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::terminal::exit::Failure;
use crate::terminal::response;

/// Levels of an answer in which contents are.
const LEVELS_MAX: u32 = 6;

/// Parses an answer. A content that no value can hold is its JSON text, as a string.
pub(super) fn parse(answer: &str) -> Result<Value, Failure> {
    Ok(value(&answers::parse::<Box<RawValue>>(answer)?, LEVELS_MAX))
}

/// Like [`parse`], into a response type.
pub(super) fn read<T: DeserializeOwned>(answer: &str) -> Result<T, Failure> {
    Ok(response::read(&parse(answer)?)?)
}

fn value(raw: &RawValue, levels: u32) -> Value {
    let text = raw.get();
    if let Ok(whole) = json_value(text) {
        return whole;
    }
    let Some(below) = levels.checked_sub(1) else { return text.into() };
    if let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) {
        let member = |(name, raw): (String, &RawValue)| {
            let parsed = value(raw, if name == "content" { 0 } else { below });
            (name, parsed)
        };
        return members.into_iter().map(member).collect();
    }
    let items = serde_json::from_str::<Vec<&RawValue>>(text);
    items.map_or_else(|_| text.into(), |items| items.into_iter().map(|item| value(item, below)).collect())
}

/// The content of a message on one line, with its numbers and strings as they were written.
pub(super) fn of(message: &str) -> Result<String, Failure> {
    let members: BTreeMap<String, Box<RawValue>> = answers::parse(message)?;
    let (mut is_in_string, mut is_escaped) = (false, false);
    let stays = |character: &char| {
        is_in_string ^= *character == '"' && !is_escaped;
        is_escaped = *character == '\\' && !is_escaped;
        is_in_string || !character.is_ascii_whitespace()
    };
    Ok(members.get("content").map_or("null", |content| content.get()).chars().filter(stays).collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_odd_content_is_a_text_and_the_others_are_values() {
        let deep = format!("{}{}", "[".repeat(200), "]".repeat(200));
        for odd in [r#""\ud800""#, r#"{"a":1e999}"#, &deep] {
            let answer = format!(r#"{{"data":[{{"sender":"a","content":{odd}}},{{"content":[1]}}]}}"#);
            let expected = json!({ "data": [{ "sender": "a", "content": odd }, { "content": [1] }] });
            assert_eq!(parse(&answer).unwrap(), expected);
        }
        assert!(parse("<html>").is_err());
    }

    #[test]
    fn a_content_is_shown_as_it_was_written() {
        let message =
            "{\"content\": {\"a b\\\\\": 1.10,\n \"c\\\" \": [123456789012345678901234567890, 1e999]}}";
        assert_eq!(of(message).unwrap(), r#"{"a b\\":1.10,"c\" ":[123456789012345678901234567890,1e999]}"#);
    }
}
