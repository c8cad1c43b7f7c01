//! What a test puts into an event so that holding it against a rule goes wrong: there is no other way to bring a panic
//! about, or an event that takes long.

use std::time::Duration;

use super::field_name::FieldName;
use super::given::Given;
use super::view::EventView;

/// Panics on an event with `"trap": "panic"`; takes its time on one with `"trap": MILLISECONDS`.
pub(super) fn spring(event: &EventView<'_>) {
    match event.fields.get(&FieldName::of("trap")).map(|trap| &trap.given) {
        Some(Given::Text(word)) if word == "panic" => panic!("by design"),
        Some(Given::Number(millis)) => {
            std::thread::sleep(Duration::from_millis(millis.as_u64().unwrap_or_default()));
        }
        _ => {}
    }
}
