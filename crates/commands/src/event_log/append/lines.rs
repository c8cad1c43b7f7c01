//! Interprets one input line, as either a complete event or a payload whose types come from the flags.
//!
//! The payload keeps its original text, because its hash covers the value as written. Ambiguous input is
//! rejected: an object that has all four event fields, one of them with the wrong type, is an error.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::str::FromStr;

use bowline_terminal::output;
use bowline_types::{CommandId, EventId};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

/// The event fields to use for payload-only lines.
#[derive(Debug, Clone)]
pub struct PayloadLineDefaults {
    pub event_type: String,
    pub entity_type: String,
    /// The payload's field with the entity id; `None` uses the line number.
    pub entity_id_field: Option<String>,
    /// Whether to treat a line as a payload even if it looks like an incomplete event.
    pub are_payloads: bool,
}

/// One line as an event that is not signed yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnsignedLineEvent {
    pub(crate) event_id: Option<EventId>,
    pub event_type: String,
    pub entity_type: String,
    pub entity_id: String,
    pub created_at: Option<String>,
    pub payload: Box<str>,
    pub(crate) command_id: Option<CommandId>,
    pub(crate) base_version: Option<u64>,
    /// The line's other fields, which an event cannot store.
    ignored: Vec<String>,
}

const EVENT_MEMBERS: [&str; 8] = [
    "event_type",
    "entity_type",
    "entity_id",
    "payload",
    "event_id",
    "created_at",
    "command_id",
    "base_version",
];
/// The maximum number of distinct field names to warn about.
const WARNINGS_MAX: usize = 100;

/// Warns once about each field that is not stored.
#[derive(Debug, Default)]
pub struct IgnoredFieldWarnings(HashSet<String>);

impl IgnoredFieldWarnings {
    pub fn warn(&mut self, line: u64, event: &UnsignedLineEvent) {
        for name in &event.ignored {
            let name = output::sanitize(name, 100);
            if self.0.len() < WARNINGS_MAX && self.0.insert(name.to_string()) {
                output::print_message(&format!(
                    "warning: line {line}: `{name}` is not stored, here or in later lines; move it into `payload` to keep it"
                ));
            }
        }
    }
}

#[derive(Deserialize)]
struct RawEventFields<'a> {
    #[serde(borrow)]
    event_type: Option<&'a RawValue>,
    entity_type: Option<&'a RawValue>,
    entity_id: Option<&'a RawValue>,
    // An explicit `null` counts as a payload.
    #[serde(default, borrow, deserialize_with = "deserialize_present")]
    payload: Option<&'a RawValue>,
    event_id: Option<&'a RawValue>,
    created_at: Option<&'a RawValue>,
    command_id: Option<&'a RawValue>,
    base_version: Option<&'a RawValue>,
}

fn deserialize_present<'de: 'a, 'a, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<&'a RawValue>, D::Error> {
    <&RawValue>::deserialize(deserializer).map(Some)
}

/// Parses one non-blank line. `number` is its 1-based line number.
pub fn parse_line(
    text: &str,
    number: u64,
    defaults: &PayloadLineDefaults,
) -> Result<UnsignedLineEvent, String> {
    let value: &RawValue = serde_json::from_str(text).map_err(describe_json_error)?;
    let text = value.get();
    // Check for an object first, because serde_json would also deserialize the struct from an array.
    if text.starts_with('{') {
        let shape: RawEventFields<'_> = serde_json::from_str(text).map_err(describe_json_error)?;
        if let Some(event) = shape.to_event()? {
            let members: BTreeMap<String, &RawValue> =
                serde_json::from_str(text).map_err(describe_json_error)?;
            let ignored =
                members.into_keys().filter(|name| !EVENT_MEMBERS.contains(&name.as_str())).collect();
            return Ok(UnsignedLineEvent { ignored, ..event });
        }
        if !defaults.are_payloads
            && let Some(missing) = shape.missing_field()
        {
            return Err(format!(
                "it has event_type and payload but no {missing}: add that, or pass --event-type to treat the whole line as a payload"
            ));
        }
    }
    let entity_id = match &defaults.entity_id_field {
        Some(field) => entity_id(text, field)?,
        None => number.to_string(),
    };
    Ok(UnsignedLineEvent {
        event_id: None,
        event_type: defaults.event_type.clone(),
        entity_type: defaults.entity_type.clone(),
        entity_id,
        created_at: None,
        payload: text.into(),
        ignored: Vec::new(),
        command_id: None,
        base_version: None,
    })
}

/// Formats a parse error without the parser's line number, which is always 1 and would be misleading.
fn describe_json_error(error: serde_json::Error) -> String {
    let text = error.to_string();
    let problem = text.split(" at line ").next().unwrap_or(&text);
    let hint = if error.is_eof() {
        "; use one object per line (`jq -c . FILE`, or `jq -c '.[]' FILE` for an array)"
    } else {
        ""
    };
    format!("invalid JSON: {problem}, at column {}{hint}", error.column())
}

impl RawEventFields<'_> {
    /// Returns the missing field of an object that looks like an event.
    fn missing_field(&self) -> Option<&'static str> {
        self.event_type.zip(self.payload)?;
        match (self.entity_type, self.entity_id) {
            (None, _) => Some("entity_type"),
            (_, None) => Some("entity_id"),
            (Some(_), Some(_)) => None,
        }
    }

    /// Returns the event if all four required fields are present.
    fn to_event(&self) -> Result<Option<UnsignedLineEvent>, String> {
        let (Some(event_type), Some(entity_type), Some(entity_id), Some(payload)) =
            (self.event_type, self.entity_type, self.entity_id, self.payload)
        else {
            return Ok(None);
        };
        Ok(Some(UnsignedLineEvent {
            event_id: parse_optional("event_id", self.event_id, parse_id)?,
            event_type: parse_string("event_type", event_type)?,
            entity_type: parse_string("entity_type", entity_type)?,
            entity_id: parse_string("entity_id", entity_id)?,
            created_at: parse_optional("created_at", self.created_at, parse_string)?,
            payload: payload.get().into(),
            ignored: Vec::new(),
            command_id: parse_optional("command_id", self.command_id, parse_id)?,
            base_version: parse_optional("base_version", self.base_version, |name, raw| {
                serde_json::from_str(raw.get()).map_err(|error| format!("{name}: {error}"))
            })?,
        }))
    }
}

fn parse_optional<'a, T>(
    name: &str,
    raw: Option<&'a RawValue>,
    read: impl FnOnce(&str, &'a RawValue) -> Result<T, String>,
) -> Result<Option<T>, String> {
    raw.map(|raw| read(name, raw)).transpose()
}

fn parse_string(name: &str, raw: &RawValue) -> Result<String, String> {
    serde_json::from_str(raw.get()).map_err(|_| format!("{name} must be a string"))
}

fn parse_id<T: FromStr<Err: std::fmt::Display>>(name: &str, raw: &RawValue) -> Result<T, String> {
    parse_string(name, raw)?.parse().map_err(|error| format!("{name}: {error}"))
}

/// Extracts an entity ID from a payload field: a string, or the text of a number or a boolean.
fn entity_id(payload: &str, field: &str) -> Result<String, String> {
    let fields: HashMap<Cow<'_, str>, &RawValue> = match payload.starts_with('{') {
        true => serde_json::from_str(payload).map_err(describe_json_error)?,
        false => {
            return Err(format!(
                "the payload is not an object, so it has no field `{field}` for the entity id"
            ));
        }
    };
    let raw =
        fields.get(field).ok_or_else(|| format!("the payload has no field `{field}` for the entity id"))?;
    match raw.get().as_bytes() {
        [b'"', ..] => parse_string(field, raw),
        [b'{' | b'[', ..] | b"null" => {
            Err(format!("`{field}` must be a string or a number to be the entity id"))
        }
        _ => Ok(raw.get().to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn defaults(field: Option<&str>) -> PayloadLineDefaults {
        PayloadLineDefaults {
            event_type: "line.appended".to_owned(),
            entity_type: "line".to_owned(),
            entity_id_field: field.map(str::to_owned),
            are_payloads: field.is_some(),
        }
    }

    fn read(text: &str) -> Result<UnsignedLineEvent, String> {
        parse_line(text, 7, &defaults(None))
    }

    #[test]
    fn complete_event_supplies_its_own_fields() {
        let event = read(
            r#"{"event_type":"order.created","entity_type":"order","entity_id":"o-1","payload":{"amount":1.50},
                "created_at":"2025-01-01T00:00:00Z","base_version":3,"event_id":"64527dd3-a654-4410-9327-e58a1492ce77",
                "sequence_number":9}"#,
        )
        .unwrap();
        assert_eq!((event.event_type.as_str(), event.entity_id.as_str()), ("order.created", "o-1"));
        assert_eq!(&*event.payload, r#"{"amount":1.50}"#);
        assert_eq!((event.base_version, event.command_id), (Some(3), None));
        assert_eq!(event.event_id.unwrap().to_string(), "64527dd3-a654-4410-9327-e58a1492ce77");
    }

    #[test]
    fn other_json_becomes_a_verbatim_payload() {
        for text in [r#"{"a": 1.0}"#, "[1,2]", "null", "\"x\"", "12", r#"{"event_type":"x","amount":1}"#] {
            let event = read(&format!("  {text}\r\n")).unwrap();
            assert_eq!((&*event.payload, event.entity_id.as_str()), (text, "7"));
            assert_eq!((event.event_type.as_str(), event.entity_type.as_str()), ("line.appended", "line"));
        }
        let null = r#"{"event_type":"t","entity_type":"e","entity_id":"i","payload":null}"#;
        assert_eq!((&*read(null).unwrap().payload, read(null).unwrap().entity_id.as_str()), ("null", "i"));
    }

    #[test]
    fn malformed_or_incomplete_events_are_rejected() {
        let broken =
            read(r#"{"event_type":1,"entity_type":"e","entity_id":"i","payload":null}"#).unwrap_err();
        assert_eq!(broken, "event_type must be a string");
        let bad_id = r#"{"event_type":"t","entity_type":"e","entity_id":"i","payload":1,"event_id":"17"}"#;
        assert!(read(bad_id).unwrap_err().contains("`17` is not a UUID"));
        let nearly = r#"{"event_type":"t","entity_type":"e","payload":1}"#;
        assert!(read(nearly).unwrap_err().contains("no entity_id"));
        let meant = PayloadLineDefaults { are_payloads: true, ..defaults(None) };
        assert_eq!(&*parse_line(nearly, 7, &meant).unwrap().payload, nearly);
        assert!(read(r#"{"a":1"#).is_err() && read("{} {}").is_err());
        assert_eq!(read("{oops").unwrap_err(), "invalid JSON: key must be a string, at column 2");
    }

    #[test]
    fn an_entity_id_can_come_from_the_payload() {
        let read = |text: &str| parse_line(text, 7, &defaults(Some("id"))).map(|event| event.entity_id);
        assert_eq!(read(r#"{"x":1,"id":"o-1"}"#).unwrap(), "o-1");
        assert_eq!(read(r#"{"id":12}"#).unwrap(), "12");
        for bad in ["{}", "5", r#"{"id":null}"#, r#"{"id":[1]}"#] {
            assert!(read(bad).unwrap_err().contains("id"), "{bad}");
        }
    }
}
