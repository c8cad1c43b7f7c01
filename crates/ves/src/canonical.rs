//! RFC 8785 canonical JSON, the form in which payloads are hashed.
//!
//! The input is parsed once by serde_json, and the output is written during parsing. Only objects whose keys
//! are out of order are rearranged afterward, so a typical payload needs one buffer and no tree. Keys are
//! sorted by UTF-16 code units, and numbers are formatted the way ECMAScript formats doubles.
//!
//! Only I-JSON (RFC 7493) is accepted: duplicate keys and numbers with more precision than a double are
//! rejected. Otherwise two payloads with different values would have the same hash, and one signature would
//! be valid for both. Stored events may predate these rules; see `history.rs`.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::literal;

/// The reason a text cannot be canonicalized.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CanonicalError {
    /// The text is not JSON, is nested deeper than 128 levels, or contains a number outside the range of a
    /// double.
    #[error("not canonicalizable JSON: {problem}")]
    Syntax {
        /// The parser's message, with line and column.
        problem: String,
    },
    /// Canonicalizing a number would change its value.
    #[error("the number {literal} has more digits than a double can represent")]
    NumberNotExact {
        /// The literal as it was sent, shortened to 64 characters.
        literal: String,
    },
    /// An object has two members with the same name.
    #[error("an object has the member `{name}` twice")]
    DuplicateName {
        /// The name, shortened to 64 characters.
        name: String,
    },
}

/// Returns the RFC 8785 form of a JSON text.
///
/// `json` must be a complete JSON document, optionally surrounded by whitespace. Equal values produce equal
/// results, and canonicalization is idempotent.
pub fn canonicalize(json: &str) -> Result<Vec<u8>, CanonicalError> {
    canonicalize_with(json, CanonicalizationRules::Current)
}

/// The rules that determine which payloads can be canonicalized.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CanonicalizationRules {
    /// The rules for new events.
    Current,
    /// The rules of the first release: the last of two duplicate keys wins, and any fraction is rounded to a
    /// double.
    Legacy,
}

pub(crate) fn canonicalize_with(json: &str, rules: CanonicalizationRules) -> Result<Vec<u8>, CanonicalError> {
    let writer = CanonicalJsonWriter {
        rules,
        out: RefCell::new(Vec::with_capacity(json.len())),
        inexact: Cell::new(None),
        needs_precision_check: Cell::new(false),
        duplicate: RefCell::new(None),
    };
    let mut parser = serde_json::Deserializer::from_str(json);
    let read = CanonicalValueVisitor(&writer).deserialize(&mut parser).and_then(|()| parser.end());
    if let Err(problem) = read {
        if let Some(name) = writer.duplicate.take() {
            return Err(CanonicalError::DuplicateName { name: truncate(&name) });
        }
        return Err(match writer.inexact.take() {
            Some(integer) => CanonicalError::NumberNotExact { literal: integer.to_string() },
            None => CanonicalError::Syntax { problem: problem.to_string() },
        });
    }
    if writer.needs_precision_check.get()
        && let Some(text) = literal::first_inexact(json, rules)
    {
        return Err(CanonicalError::NumberNotExact { literal: truncate(text) });
    }
    Ok(writer.out.into_inner())
}

pub(crate) fn truncate(text: &str) -> String {
    format!("{text:.64}")
}

/// Integers up to this magnitude are exact as doubles and are printed unchanged.
pub(crate) const EXACT_INTEGER_MAX: u64 = 1 << 53;

/// The output buffer and state of one canonicalization pass. The fields are cells because all nested visitors
/// share the writer. A pass is single-threaded.
struct CanonicalJsonWriter {
    rules: CanonicalizationRules,
    out: RefCell<Vec<u8>>,
    /// The inexact integer that aborted the pass.
    inexact: Cell<Option<i128>>,
    /// Set if a number was parsed as a double, in which case its literal must be checked for lost precision.
    needs_precision_check: Cell<bool>,
    /// The duplicate key that aborted the pass.
    duplicate: RefCell<Option<String>>,
}

impl CanonicalJsonWriter {
    fn push(&self, bytes: &[u8]) {
        self.out.borrow_mut().extend_from_slice(bytes);
    }

    fn len(&self) -> usize {
        self.out.borrow().len()
    }

    fn integer<E: serde::de::Error>(&self, negative: bool, magnitude: u64) -> Result<(), E> {
        let mut digits = [0_u8; 20];
        let digits = decimal(magnitude, &mut digits);
        if magnitude > EXACT_INTEGER_MAX {
            // Between 2^53 and 2^64 a double is printed without an exponent, so its digits must match
            // exactly.
            let mut buffer = ryu_js::Buffer::new();
            if buffer.format_finite(magnitude as f64).as_bytes() != digits {
                let signed = i128::from(magnitude) * if negative { -1 } else { 1 };
                self.inexact.set(Some(signed));
                return Err(E::custom("inexact integer"));
            }
        }
        let mut out = self.out.borrow_mut();
        if negative {
            out.push(b'-');
        }
        out.extend_from_slice(digits);
        Ok(())
    }
}

/// Writes the decimal digits of `number` to the end of `buffer` and returns them.
pub(crate) fn decimal(mut number: u64, buffer: &mut [u8; 20]) -> &[u8] {
    let mut start = buffer.len();
    loop {
        start -= 1;
        buffer[start] = b'0' + (number % 10) as u8;
        number /= 10;
        if number == 0 {
            return &buffer[start..];
        }
    }
}

/// Writes `text` as a JSON string with the escapes that RFC 8785 prescribes and no others.
pub(crate) fn push_string(out: &mut Vec<u8>, text: &str) {
    let bytes = text.as_bytes();
    let is_plain = |byte: u8| (byte >= 0x20) & (byte != b'"') & (byte != b'\\');
    // This check is branch-free so that it can be vectorized.
    if bytes.iter().fold(true, |are_plain, byte| are_plain & is_plain(*byte)) {
        return push_plain(out, text);
    }
    out.push(b'"');
    let mut clean_from = 0;
    for (at, &byte) in bytes.iter().enumerate() {
        if is_plain(byte) {
            continue;
        }
        out.extend_from_slice(&bytes[clean_from..at]);
        clean_from = at + 1;
        let short = match byte {
            b'"' | b'\\' => byte,
            0x08 => b'b',
            b'\t' => b't',
            b'\n' => b'n',
            0x0c => b'f',
            b'\r' => b'r',
            _ => {
                out.extend_from_slice(b"\\u00");
                crate::hash::push_hex(out, &[byte]);
                continue;
            }
        };
        out.extend_from_slice(&[b'\\', short]);
    }
    out.extend_from_slice(&bytes[clean_from..]);
    out.push(b'"');
}

/// Writes a string that needs no escaping. This includes any string borrowed from the parser, which had no
/// escapes in the input.
fn push_plain(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// One member of an object: its key and the position of its canonical `"key":value` in the output.
struct CanonicalMemberSpan<'de> {
    key: Cow<'de, str>,
    start: usize,
    end: usize,
}

/// Compares keys by UTF-16 code units, as RFC 8785 §3.2.3 requires.
///
/// UTF-8 byte order is the same, except when a character outside the Basic Multilingual Plane (first byte
/// 0xF0 or higher, a surrogate from 0xD800 in UTF-16) is compared with one in U+E000..U+FFFF (first byte 0xEE
/// or 0xEF).
pub(crate) fn utf16_order(left: &str, right: &str) -> Ordering {
    let left = left.as_bytes();
    let right = right.as_bytes();
    match left.iter().zip(right).find(|(a, b)| a != b) {
        None => left.len().cmp(&right.len()),
        Some((&a, &b)) => match (a >= 0xF0, b >= 0xF0) {
            (true, false) if b >= 0xEE => Ordering::Less,
            (false, true) if a >= 0xEE => Ordering::Greater,
            _ => a.cmp(&b),
        },
    }
}

/// Sorts the members written at offset `from` and later into canonical order.
///
/// # Errors
/// Returns the duplicate name if two members have the same one.
fn sort_members<'a, 'de>(
    out: &mut Vec<u8>,
    from: usize,
    members: &'a mut [CanonicalMemberSpan<'de>],
) -> Result<(), &'a str> {
    members.sort_unstable_by(|a, b| utf16_order(&a.key, &b.key));
    if let Some(twice) = members.windows(2).find(|pair| pair[0].key == pair[1].key) {
        return Err(&twice[0].key);
    }
    let written = out.split_off(from);
    for (index, member) in members.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.extend_from_slice(&written[member.start - from..member.end - from]);
    }
    Ok(())
}

/// Reads one value and writes its canonical form.
#[derive(Clone, Copy)]
struct CanonicalValueVisitor<'w>(&'w CanonicalJsonWriter);

impl<'de> DeserializeSeed<'de> for CanonicalValueVisitor<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for CanonicalValueVisitor<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<(), E> {
        self.0.push(b"null");
        Ok(())
    }

    fn visit_bool<E>(self, value: bool) -> Result<(), E> {
        self.0.push(if value { b"true" } else { b"false" });
        Ok(())
    }

    fn visit_u64<E: serde::de::Error>(self, value: u64) -> Result<(), E> {
        self.0.integer(false, value)
    }

    fn visit_i64<E: serde::de::Error>(self, value: i64) -> Result<(), E> {
        self.0.integer(value < 0, value.unsigned_abs())
    }

    fn visit_f64<E: serde::de::Error>(self, value: f64) -> Result<(), E> {
        if !value.is_finite() {
            return Err(E::custom("number out of range"));
        }
        self.0.needs_precision_check.set(true);
        self.0.push(ryu_js::Buffer::new().format_finite(value).as_bytes());
        Ok(())
    }

    fn visit_borrowed_str<E>(self, value: &'de str) -> Result<(), E> {
        push_plain(&mut self.0.out.borrow_mut(), value);
        Ok(())
    }

    fn visit_str<E>(self, value: &str) -> Result<(), E> {
        push_string(&mut self.0.out.borrow_mut(), value);
        Ok(())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<(), A::Error> {
        self.0.push(b"[");
        let start = self.0.len();
        loop {
            let before = self.0.len();
            if before > start {
                self.0.push(b",");
            }
            if items.next_element_seed(self)?.is_none() {
                self.0.out.borrow_mut().truncate(before);
                self.0.push(b"]");
                return Ok(());
            }
        }
    }

    fn visit_map<A: MapAccess<'de>>(self, mut entries: A) -> Result<(), A::Error> {
        self.0.push(b"{");
        let from = self.0.len();
        let mut members: Vec<CanonicalMemberSpan<'de>> = Vec::with_capacity(8);
        let mut ordered = true;
        while let Some(key) = entries.next_key_seed(ObjectKeyVisitor)? {
            if let Some(previous) = members.last() {
                ordered &= utf16_order(&previous.key, &key) == Ordering::Less;
                self.0.push(b",");
            }
            let start = self.0.len();
            match &key {
                Cow::Borrowed(key) => push_plain(&mut self.0.out.borrow_mut(), key),
                Cow::Owned(key) => push_string(&mut self.0.out.borrow_mut(), key),
            }
            self.0.push(b":");
            entries.next_value_seed(self)?;
            members.push(CanonicalMemberSpan { key, start, end: self.0.len() });
        }
        if self.0.rules == CanonicalizationRules::Legacy {
            members.sort_by(|a, b| utf16_order(&a.key, &b.key).then(b.start.cmp(&a.start)));
            members.dedup_by(|other, last| other.key == last.key);
        }
        let mut out = self.0.out.borrow_mut();
        if !ordered && let Err(name) = sort_members(&mut out, from, &mut members) {
            self.0.duplicate.replace(Some(name.to_owned()));
            return Err(serde::de::Error::custom("a name twice"));
        }
        out.push(b'}');
        Ok(())
    }
}

/// Reads an object key, borrowing it from the input unless it contains an escape.
struct ObjectKeyVisitor;

impl<'de> DeserializeSeed<'de> for ObjectKeyVisitor {
    type Value = Cow<'de, str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for ObjectKeyVisitor {
    type Value = Cow<'de, str>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object key")
    }

    fn visit_borrowed_str<E>(self, key: &'de str) -> Result<Self::Value, E> {
        Ok(Cow::Borrowed(key))
    }

    fn visit_str<E>(self, key: &str) -> Result<Self::Value, E> {
        Ok(Cow::Owned(key.to_owned()))
    }
}
