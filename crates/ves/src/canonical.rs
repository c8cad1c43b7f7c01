//! RFC 8785 canonical JSON: the one spelling of a payload that is hashed.
//!
//! The text is read once by serde_json and written while it is read; only an object whose keys arrive out of
//! order is rearranged afterwards, so the common payload costs one buffer and no tree. Keys are ordered by
//! UTF-16 code units, numbers are written as ECMAScript writes doubles.
//!
//! It takes I-JSON (RFC 7493) alone: an object with two equal keys, and a number with digits that its double does not
//! have, are refused. Otherwise two payloads with different values would have the same hash, and a signature would
//! hold for both. Stored events may predate these rules; see `history.rs`.

use std::borrow::Cow;
use std::cell::{Cell, RefCell};
use std::cmp::Ordering;
use std::fmt;

use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use crate::literal;

/// Why a text has no canonical form.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CanonicalError {
    /// It is not JSON, nests deeper than 128 levels, or holds a number beyond the range of a double.
    #[error("not canonicalizable JSON: {problem}")]
    Syntax {
        /// The parser's message, with line and column.
        problem: String,
    },
    /// A number whose canonical form would denote another number.
    #[error("the number {literal} has more digits than a double can represent")]
    NumberNotExact {
        /// The literal as it was sent, shortened to 64 characters.
        literal: String,
    },
    /// An object has two members of one name.
    #[error("an object has the member `{name}` twice")]
    DuplicateName {
        /// The name, shortened to 64 characters.
        name: String,
    },
}

/// The RFC 8785 form of one JSON text.
///
/// `json` is a whole JSON document; blanks around it are allowed. Equal values have equal results, and the
/// result is its own canonical form.
pub fn canonicalize(json: &str) -> Result<Vec<u8>, CanonicalError> {
    canonicalize_by(json, Rules::Current)
}

/// Which payloads have a canonical form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rules {
    /// The rules for new events.
    Current,
    /// The rules of the first release: the last of two equal keys counts, and any fraction is rounded to a double.
    Legacy,
}

pub(crate) fn canonicalize_by(json: &str, rules: Rules) -> Result<Vec<u8>, CanonicalError> {
    let writer = Writer {
        rules,
        out: RefCell::new(Vec::with_capacity(json.len())),
        inexact: Cell::new(None),
        literals_in_doubt: Cell::new(false),
        duplicate: RefCell::new(None),
    };
    let mut parser = serde_json::Deserializer::from_str(json);
    let read = Value(&writer).deserialize(&mut parser).and_then(|()| parser.end());
    if let Err(problem) = read {
        if let Some(name) = writer.duplicate.take() {
            return Err(CanonicalError::DuplicateName { name: shortened(&name) });
        }
        return Err(match writer.inexact.take() {
            Some(integer) => CanonicalError::NumberNotExact { literal: integer.to_string() },
            None => CanonicalError::Syntax { problem: problem.to_string() },
        });
    }
    if writer.literals_in_doubt.get()
        && let Some(text) = literal::first_inexact(json, rules)
    {
        return Err(CanonicalError::NumberNotExact { literal: shortened(text) });
    }
    Ok(writer.out.into_inner())
}

pub(crate) fn shortened(text: &str) -> String {
    text.chars().take(64).collect()
}

/// Integers up to this magnitude are exact in a double and print as they are.
pub(crate) const EXACT_MAX: u64 = 1 << 53;

/// The output and notes of one run over a text. The cells are there because every nested visitor
/// shares it; a run is single-threaded.
struct Writer {
    rules: Rules,
    out: RefCell<Vec<u8>>,
    /// The integer that stopped the pass.
    inexact: Cell<Option<i128>>,
    /// A number was read as a double, so its literal must be looked at.
    literals_in_doubt: Cell<bool>,
    /// The name that made the run stop.
    duplicate: RefCell<Option<String>>,
}

impl Writer {
    fn push(&self, bytes: &[u8]) {
        self.out.borrow_mut().extend_from_slice(bytes);
    }

    fn len(&self) -> usize {
        self.out.borrow().len()
    }

    fn integer<E: serde::de::Error>(&self, negative: bool, magnitude: u64) -> Result<(), E> {
        let mut digits = [0_u8; 20];
        let digits = decimal(magnitude, &mut digits);
        if magnitude > EXACT_MAX {
            // Between 2^53 and 2^64 no exponent is printed, so the digits must be the same.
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

/// The decimal digits of `number`, written to the end of `buffer`.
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
    // Without a branch, many bytes are tested at a time.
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

/// The same of a text that needs no escape, such as one that the parser lends: it stood between two quotes without one.
fn push_plain(out: &mut Vec<u8>, text: &str) {
    out.push(b'"');
    out.extend_from_slice(text.as_bytes());
    out.push(b'"');
}

/// One member of an object: its key and the position of its canonical `"key":value` in the output.
struct Member<'de> {
    key: Cow<'de, str>,
    start: usize,
    end: usize,
}

/// The order of RFC 8785 §3.2.3: by UTF-16 code units.
///
/// UTF-8 bytes have the same order except where a character beyond the basic plane (first byte from 0xF0,
/// in UTF-16 a surrogate 0xD800..) meets one of U+E000..U+FFFF (first byte 0xEE or 0xEF).
pub(crate) fn utf16_order(left: &str, right: &str) -> Ordering {
    let (left, right) = (left.as_bytes(), right.as_bytes());
    match left.iter().zip(right).find(|(a, b)| a != b) {
        None => left.len().cmp(&right.len()),
        Some((&a, &b)) => match (a >= 0xF0, b >= 0xF0) {
            (true, false) if b >= 0xEE => Ordering::Less,
            (false, true) if a >= 0xEE => Ordering::Greater,
            _ => a.cmp(&b),
        },
    }
}

/// Puts the members that stand from `from` on into canonical order.
///
/// # Errors
/// The name that two of them have.
fn rearrange<'a, 'de>(out: &mut Vec<u8>, from: usize, members: &'a mut [Member<'de>]) -> Result<(), &'a str> {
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
struct Value<'w>(&'w Writer);

impl<'de> DeserializeSeed<'de> for Value<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for Value<'_> {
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
        self.0.literals_in_doubt.set(true);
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
        let mut members: Vec<Member<'de>> = Vec::with_capacity(8);
        let mut ordered = true;
        while let Some(key) = entries.next_key_seed(Key)? {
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
            members.push(Member { key, start, end: self.0.len() });
        }
        if self.0.rules == Rules::Legacy {
            members.sort_by(|a, b| utf16_order(&a.key, &b.key).then(b.start.cmp(&a.start)));
            members.dedup_by(|other, last| other.key == last.key);
        }
        let mut out = self.0.out.borrow_mut();
        if !ordered && let Err(name) = rearrange(&mut out, from, &mut members) {
            self.0.duplicate.replace(Some(name.to_owned()));
            return Err(serde::de::Error::custom("a name twice"));
        }
        out.push(b'}');
        Ok(())
    }
}

/// Reads an object key, borrowed from the text unless it holds an escape.
struct Key;

impl<'de> DeserializeSeed<'de> for Key {
    type Value = Cow<'de, str>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl<'de> Visitor<'de> for Key {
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
