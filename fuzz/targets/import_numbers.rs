//! The scanner that rounds large integers in StateSet's payloads.
//!
//! A reader that parses numbers as doubles, as the signer did, sees the same document afterwards.
#![no_main]

#[path = "../../crates/importer/src/stateset/large_numbers.rs"]
mod large_numbers;

use serde_json::Value;

fn with_doubles(value: Value) -> Value {
    match value {
        Value::Number(number) => Value::from(number.as_f64()),
        Value::Array(items) => items.into_iter().map(with_doubles).collect(),
        Value::Object(members) => {
            members.into_iter().map(|(name, member)| (name, with_doubles(member))).collect()
        }
        other => other,
    }
}

libfuzzer_sys::fuzz_target!(|json: &str| {
    let (rounded, numbers) = large_numbers::round(json);
    if numbers.is_empty() {
        assert_eq!(rounded, json);
    }
    let Ok(original) = serde_json::from_str(json) else { return };
    assert_eq!(with_doubles(serde_json::from_str(&rounded).unwrap()), with_doubles(original));
});
