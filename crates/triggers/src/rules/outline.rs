//! The outline of a payload whose values would take too much memory: all that a condition can look at.
//!
//! Conditions read an event's own fields and the plain items of its lists, and nothing within an object. So they decide the same on
//! the outline as on the whole, and no writer hides an event from a trigger by padding it.

use std::collections::BTreeMap;

use bowline_types::{JSON_TREE_BYTES_MAX, json_value};
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// Bytes of a payload that has an outline; its values then take about 32 times as much at most.
const TEXT_BYTES_MAX: usize = JSON_TREE_BYTES_MAX / 32;

/// The members of a payload as they are written; none if it is no object.
pub(crate) fn members(payload: &str) -> Option<BTreeMap<String, &RawValue>> {
    serde_json::from_str(payload).ok()
}

/// The payload with empty objects for its fields' objects, and with only the plain items of their lists. Null if it is no object.
///
/// # Errors
/// It is too large even for that.
pub(super) fn outline(payload: &str) -> Result<Value, String> {
    if payload.len() > TEXT_BYTES_MAX {
        return Err(format!(
            "the values of its payload take more than {JSON_TREE_BYTES_MAX} bytes of memory"
        ));
    }
    let Some(members) = members(payload) else { return Ok(Value::Null) };
    Ok(members.into_iter().map(|(name, value)| (name, field(value))).collect())
}

fn field(value: &RawValue) -> Value {
    match serde_json::from_str::<Vec<&RawValue>>(value.get()) {
        Ok(items) => items.into_iter().filter_map(plain).collect(),
        Err(_) => plain(value).unwrap_or_else(|| Map::new().into()),
    }
}

fn plain(value: &RawValue) -> Option<Value> {
    Some(value.get()).filter(|text| !text.starts_with(['{', '['])).and_then(|text| json_value(text).ok())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn an_outline_has_the_fields_and_the_plain_items_of_lists() {
        let payload = r#"{"a": 5, "b": {"c": 1}, "d": ["x", {"e": 1}, [2], null], "f": "[", "g": null}"#;
        assert_eq!(outline(payload), Ok(json!({"a": 5, "b": {}, "d": ["x", null], "f": "[", "g": null})));
        assert_eq!(outline("[{}]"), Ok(Value::Null));
        assert!(outline(&" ".repeat(TEXT_BYTES_MAX + 1)).is_err());
    }
}
