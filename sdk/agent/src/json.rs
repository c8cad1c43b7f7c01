//! JSON, the form of messages, and of values under keys.
//!
//! The host has checked each message, so reading never fails: a value is a part of its text, which is looked for when
//! somebody asks for it. What is not there, or of another type, is none. A text that is no JSON gives wrong values
//! and does no other harm. There are no floats: a number with a fraction can be passed on, and not be read.

mod writer;

pub use writer::{List, Object};

use core::fmt::Write as _;
use core::str::from_utf8_unchecked;

use crate::buffer::{Buffer, Text};

/// What stands for a half of a surrogate pair, which is no character.
const REPLACEMENT: char = '\u{fffd}';

/// A value, as it stands in its text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Json<'a>(&'a str);

/// A type that can be read from JSON.
pub trait FromJson: Sized {
    /// The value, if it is of this type.
    fn from_json(value: Json<'_>) -> Option<Self>;
}

/// A type that can be written as JSON.
pub trait ToJson {
    /// Adds the value to a text.
    fn write_json(&self, out: &mut Buffer);
}

/// Writes a value as a text.
pub fn write(value: &dyn ToJson) -> Buffer {
    let mut out = Buffer::new();
    value.write_json(&mut out);
    out
}

impl<'a> Json<'a> {
    /// `null`
    pub const NULL: Json<'static> = Json("null");

    /// The value that is the whole text.
    pub fn of(text: &'a str) -> Self {
        Self(text.trim_matches(is_between))
    }

    /// The JSON text.
    pub fn as_str(self) -> &'a str {
        self.0
    }

    /// The value as a type.
    pub fn read<T: FromJson>(self) -> Option<T> {
        T::from_json(self)
    }

    /// The text, if the value is one without escapes, as names and ids are.
    pub fn as_name(self) -> Option<&'a str> {
        self.escaped().filter(|text| plain_bytes(text.as_bytes()) == text.len())
    }

    /// The items of a list; none if it is something else.
    pub fn items(self) -> impl Iterator<Item = Json<'a>> {
        Parts::of(self.0, '[')
    }

    /// The names and values of an object; none if it is something else.
    pub fn fields(self) -> impl Iterator<Item = (Json<'a>, Json<'a>)> {
        let mut parts = Parts::of(self.0, '{');
        core::iter::from_fn(move || Some((parts.next()?, parts.next()?)))
    }

    /// The names and values of an object, in turns.
    pub(crate) fn unread_fields(self) -> Parts<'a> {
        Parts::of(self.0, '{')
    }

    /// The value of an object's field, unless that is `null`. If the field is there twice, the last one counts.
    pub fn get(self, name: &str) -> Option<Json<'a>> {
        let found = self.fields().filter(|(found, _)| found.is_text(name)).last();
        found.map(|(_, value)| value).filter(|value| *value != Json::NULL)
    }

    /// The value of an object's field as a type.
    pub fn field<T: FromJson>(self, name: &str) -> Option<T> {
        self.get(name)?.read()
    }

    fn is_text(self, text: &str) -> bool {
        // Most texts differ in their first character, unless that is an escape.
        if let (Some(found), Some(wanted)) = (self.0.as_bytes().get(1), text.as_bytes().first()) {
            if found != wanted && *found != b'\\' {
                return false;
            }
        }
        match self.as_name() {
            Some(name) => name == text,
            None => self.read::<Text>().map_or(false, |found| &*found == text),
        }
    }

    /// What is between the quotes of a text.
    #[inline(always)]
    pub(crate) fn escaped(self) -> Option<&'a str> {
        match self.0.as_bytes() {
            // SAFETY: a text without an ASCII byte at each end is a text.
            [b'"', between @ .., b'"'] => Some(unsafe { from_utf8_unchecked(between) }),
            _ => None,
        }
    }
}

/// Goes through the items of a list, or the names and values of an object.
pub(crate) struct Parts<'a> {
    rest: &'a str,
}

impl<'a> Parts<'a> {
    fn of(whole: &'a str, open: char) -> Self {
        Self { rest: whole.strip_prefix(open).unwrap_or_default() }
    }

    /// All that is left of an object, as one value.
    pub(crate) fn last_value(&self) -> Option<Json<'a>> {
        self.rest.strip_suffix('}').map(Json::of)
    }
}

impl<'a> Iterator for Parts<'a> {
    type Item = Json<'a>;

    fn next(&mut self) -> Option<Json<'a>> {
        let mut rest = self.rest.as_bytes();
        let length = loop {
            match rest {
                [b'"', ..] => break end_of_text(rest, 1),
                [b',' | b':' | b' ' | b'\t' | b'\n' | b'\r', further @ ..] => rest = further,
                _ => break length_of(rest),
            }
        };
        let (part, rest) = rest.split_at(length);
        // SAFETY: the text was cut beside ASCII bytes, so between characters.
        let (part, rest) = unsafe { (from_utf8_unchecked(part), from_utf8_unchecked(rest)) };
        self.rest = rest;
        (!part.is_empty()).then_some(Json(part))
    }
}

fn is_between(character: char) -> bool {
    matches!(character, ' ' | '\t' | '\n' | '\r' | ',' | ':')
}

/// The length of the value that a text begins with; 0 at the end of a list or an object. It ends beside an ASCII
/// byte, so between characters.
fn length_of(text: &[u8]) -> usize {
    let mut depth = 0_u32;
    let mut at = 0;
    while let Some(byte) = text.get(at) {
        let may_end = match byte {
            b' ' | b'\t' | b'\n' | b'\r' | b',' | b':' | b']' | b'}' if depth == 0 => return at,
            b'"' => {
                at = end_of_text(text, at + 1);
                true
            }
            b'[' | b'{' => {
                depth += 1;
                at += 1;
                false
            }
            b']' | b'}' => {
                depth -= 1;
                at += 1;
                true
            }
            _ => {
                at += 1;
                false
            }
        };
        if may_end && depth == 0 {
            return at;
        }
    }
    at
}

/// The place behind the quote that ends a text.
#[inline(always)]
fn end_of_text(text: &[u8], mut at: usize) -> usize {
    loop {
        // Eight bytes at a time: each branch costs gas, and most of a message is texts.
        while let Some(word) = word_at(text, at) {
            let found = bytes_below(word ^ each(b'"'), 1) | bytes_below(word ^ each(b'\\'), 1);
            at = at.wrapping_add((found.trailing_zeros() / 8) as usize);
            if found != 0 {
                break;
            }
        }
        match text.get(at) {
            Some(b'"') => return at.wrapping_add(1),
            Some(b'\\') => at = at.wrapping_add(2),
            Some(_) => at = at.wrapping_add(1),
            None => return text.len(),
        }
    }
}

/// The eight bytes from that place on, the first one lowest.
#[inline(always)]
fn word_at(text: &[u8], at: usize) -> Option<u64> {
    text.get(at..at.wrapping_add(8))?.try_into().ok().map(u64::from_le_bytes)
}

/// A word of eight such bytes.
const fn each(byte: u8) -> u64 {
    u64::from_le_bytes([byte; 8])
}

/// Zero if no byte of the word is below `limit`; else the lowest set bit is in the first such byte.
#[inline(always)]
fn bytes_below(word: u64, limit: u8) -> u64 {
    word.wrapping_sub(each(limit)) & !word & each(0x80)
}

/// The number of bytes before the first one that a JSON text must escape: a quote, a backslash or a control character.
#[inline(always)]
fn plain_bytes(text: &[u8]) -> usize {
    let mut at = 0_usize;
    while let Some(word) = word_at(text, at) {
        let found =
            bytes_below(word ^ each(b'"'), 1) | bytes_below(word ^ each(b'\\'), 1) | bytes_below(word, 0x20);
        if found != 0 {
            return at.wrapping_add((found.trailing_zeros() / 8) as usize);
        }
        at = at.wrapping_add(8);
    }
    while matches!(text.get(at), Some(byte) if !matches!(byte, b'"' | b'\\' | 0..=0x1f)) {
        at = at.wrapping_add(1);
    }
    at
}

macro_rules! numbers {
    ($($kind:ty),+) => {$(
        /// A whole number. It may be given as a text, since many writers of JSON lose digits of large numbers.
        impl FromJson for $kind {
            fn from_json(value: Json<'_>) -> Option<Self> {
                value.as_name().unwrap_or_else(|| value.as_str()).parse().ok()
            }
        }
    )+};
}

numbers!(u8, u32, u64, i32, i64);

impl FromJson for bool {
    fn from_json(value: Json<'_>) -> Option<Self> {
        match value.as_str() {
            "true" => Some(true),
            "false" => Some(false),
            _ => None,
        }
    }
}

impl FromJson for Text {
    fn from_json(value: Json<'_>) -> Option<Self> {
        let mut rest = value.escaped()?;
        if let Some(plain) = value.as_name() {
            return Some(plain.into());
        }
        let mut text = Self::new();
        while let Some((plain, escape)) = rest.split_once('\\') {
            text.push(plain);
            let (character, length) = unescape(escape);
            text.push(character.encode_utf8(&mut [0; 4]));
            rest = escape.get(length..).unwrap_or_default();
        }
        text.push(rest);
        Some(text)
    }
}

/// The character that an escape stands for, and the length of the escape without its backslash.
fn unescape(escape: &str) -> (char, usize) {
    match escape.as_bytes().first() {
        Some(b'u') => unescape_unit(escape),
        Some(b'b') => ('\u{8}', 1),
        Some(b'f') => ('\u{c}', 1),
        Some(b'n') => ('\n', 1),
        Some(b'r') => ('\r', 1),
        Some(b't') => ('\t', 1),
        Some(byte) if byte.is_ascii() => (char::from(*byte), 1),
        _ => (REPLACEMENT, 0),
    }
}

/// `uXXXX`, or `uXXXX\uXXXX` for a surrogate pair.
fn unescape_unit(escape: &str) -> (char, usize) {
    let unit = |at: usize| escape.get(at..at + 4).and_then(|digits| u32::from_str_radix(digits, 16).ok());
    let first = unit(1).unwrap_or(u32::from(REPLACEMENT));
    let second = if escape.get(5..7) == Some("\\u") { unit(7) } else { None };
    match (first, second) {
        (0xd800..=0xdbff, Some(second @ 0xdc00..=0xdfff)) => {
            let code = 0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00);
            (char::from_u32(code).unwrap_or(REPLACEMENT), 11)
        }
        _ => (char::from_u32(first).unwrap_or(REPLACEMENT), 5),
    }
}

impl Object {
    /// An object that takes so many bytes without growing.
    pub(crate) fn with_room(room: usize) -> Self {
        Self(Buffer::with_room(room))
    }

    /// Adds a field whose name needs no escape; it stands in quotes and before its colon.
    #[inline(always)]
    pub(crate) fn known_field(&mut self, name: &[u8], value: &dyn ToJson) {
        writer::begin(&mut self.0, b"{");
        self.0.push(name);
        value.write_json(&mut self.0);
    }

    /// The whole text.
    pub(crate) fn close(mut self) -> Buffer {
        if self.0.as_bytes().is_empty() {
            self.0.push(b"{");
        }
        self.0.push(b"}");
        self.0
    }
}

/// As it came.
impl ToJson for Json<'_> {
    fn write_json(&self, out: &mut Buffer) {
        out.push(self.as_str().as_bytes());
    }
}

impl ToJson for i32 {
    fn write_json(&self, out: &mut Buffer) {
        let _ = write!(out, "{}", self);
    }
}

impl ToJson for str {
    fn write_json(&self, out: &mut Buffer) {
        out.push(b"\"");
        let mut rest = self.as_bytes();
        while let (plain, [byte, further @ ..]) = rest.split_at(plain_bytes(rest)) {
            out.push(plain);
            let _ = match byte {
                b'"' | b'\\' => write!(out, "\\{}", char::from(*byte)),
                _ => write!(out, "\\u{:04x}", byte),
            };
            rest = further;
        }
        out.push(rest);
        out.push(b"\"");
    }
}

impl ToJson for Text {
    fn write_json(&self, out: &mut Buffer) {
        (**self).write_json(out);
    }
}
