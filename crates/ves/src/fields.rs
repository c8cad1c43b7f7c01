//! Parses JSON fields one at a time, so that an error can name the field and the expected and actual values.
//!
//! The helpers are not tied to any object type: callers pass the field's name and raw text. Error messages
//! show at most a few dozen characters of a value, so a response never echoes a whole payload.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use serde::Deserializer as _;
use serde::de::{IgnoredAny, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::rejection::Rejection;

/// The maximum number of characters of an invalid value to show in a message.
const SHOWN_CHARS_MAX: usize = 48;

pub(crate) type RawJsonField<'a> = Option<&'a RawValue>;

pub(crate) fn malformed(field: &'static str, problem: impl Into<String>) -> Rejection {
    Rejection::MalformedEvent { field, problem: problem.into() }
}

/// Truncates a value's raw text for use in an error message.
pub(crate) fn truncate_for_message(text: &str) -> String {
    bowline_types::abbreviate(text, SHOWN_CHARS_MAX)
}

fn type_mismatch(field: &'static str, what: &str, raw: RawJsonField<'_>) -> Rejection {
    match raw {
        None => malformed(field, format!("expected {what}, but it is missing or null")),
        Some(raw) => malformed(field, format!("expected {what}, found {}", truncate_for_message(raw.get()))),
    }
}

/// Parses a string, borrowing it from the input unless it contains an escape.
pub(crate) fn text<'a>(
    field: &'static str,
    what: &str,
    raw: RawJsonField<'a>,
) -> Result<Cow<'a, str>, Rejection> {
    let value = raw.ok_or_else(|| type_mismatch(field, what, raw))?.get();
    let inner = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
    match inner {
        Some(inner) if !inner.contains('\\') => Ok(Cow::Borrowed(inner)),
        Some(_) => serde_json::from_str(value).map(Cow::Owned).map_err(|_| type_mismatch(field, what, raw)),
        None => Err(type_mismatch(field, what, raw)),
    }
}

/// Parses an integer of type `T`, rejecting values that are out of range.
pub(crate) fn integer<T: FromStr>(
    field: &'static str,
    what: &str,
    raw: RawJsonField<'_>,
) -> Result<T, Rejection> {
    let value = raw.ok_or_else(|| type_mismatch(field, what, raw))?;
    value.get().parse().map_err(|_| type_mismatch(field, what, raw))
}

/// Parses a string as a `T`, such as a UUID.
pub(crate) fn parsed<T: FromStr>(
    field: &'static str,
    what: &str,
    raw: RawJsonField<'_>,
) -> Result<T, Rejection> {
    text(field, what, raw)?.parse().map_err(|_| type_mismatch(field, what, raw))
}

/// Parses a hex value, with or without `0x`.
pub(crate) fn hex<T>(
    field: &'static str,
    what: &str,
    raw: RawJsonField<'_>,
    parse: impl Fn(&str) -> Result<T, crate::hash::HexError>,
) -> Result<T, Rejection> {
    parse(&text(field, what, raw)?).map_err(|problem| malformed(field, format!("expected {what}: {problem}")))
}

/// Returns the members of a JSON object that are not in `known`, in input order.
pub(crate) fn unknown_members(json: &str, known: &[&str]) -> Result<Vec<String>, serde_json::Error> {
    struct UnknownMemberVisitor<'a>(&'a [&'a str]);
    impl<'de> Visitor<'de> for UnknownMemberVisitor<'_> {
        type Value = Vec<String>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("an object")
        }

        fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Self::Value, A::Error> {
            let mut unknown = Vec::new();
            while let Some(name) = members.next_key::<Cow<'de, str>>()? {
                members.next_value::<IgnoredAny>()?;
                if !self.0.contains(&name.as_ref()) {
                    unknown.push(truncate_for_message(&name));
                }
            }
            Ok(unknown)
        }
    }
    serde_json::Deserializer::from_str(json).deserialize_map(UnknownMemberVisitor(known))
}

/// Validates a signed label. It must have 1 to `max` bytes and no NUL, which a database text column cannot
/// store.
pub(crate) fn check_label(field: &'static str, label: &str, max: usize) -> Result<(), Rejection> {
    if label.is_empty() || label.len() > max {
        return Err(malformed(field, format!("expected 1 to {max} bytes, found {}", label.len())));
    }
    check_no_nul(field, label)
}

pub(crate) fn check_no_nul(field: &'static str, label: &str) -> Result<(), Rejection> {
    if label.contains('\0') {
        return Err(malformed(field, "a NUL character is not allowed"));
    }
    Ok(())
}
