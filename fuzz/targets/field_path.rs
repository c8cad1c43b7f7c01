//! Field paths: a path on the first line, and a JSON document after it.
//!
//! A path selects the same value as the equivalent JSON pointer does in `serde_json`.
#![no_main]

#[allow(dead_code, reason = "the target needs only parsing and resolution")]
#[path = "../../crates/types/src/field_path.rs"]
mod field_path;

use field_path::FieldPath;
use serde_json::Value;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let Some((path, document)) = text.split_once('\n') else { return };
    let Ok(document) = serde_json::from_str::<Value>(document) else { return };
    let pointer = if path.starts_with('/') {
        path.to_owned()
    } else {
        format!("/{}", path.replace('~', "~0").replace('/', "~1").replace('.', "/"))
    };
    assert_eq!(FieldPath::new(path).resolve(&document), document.pointer(&pointer));
});
