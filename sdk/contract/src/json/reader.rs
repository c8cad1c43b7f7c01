//! Reads JSON texts: one value after the other, in the order of the text.
//!
//! A list or an object is checked as a whole and stays a text until somebody reads its parts. This file refuses fractions and exponents
//! (unless `std` is enabled), halves of surrogate pairs, and values within more than sixteen others.

use super::{Json, JsonError};
use crate::memory::Buffer;

/// Lists and objects around a value.
const DEPTH_MAX: u32 = 16;

pub(super) struct Reader {
    /// UTF-8. It is cut beside ASCII bytes only, so its parts are texts, too.
    text: &'static [u8],
    position: usize,
}

/// Goes through the items of a list that has been checked.
pub(super) fn items(list: &'static str) -> impl Iterator<Item = Result<Json, JsonError>> {
    let mut reader = Reader { text: list.as_bytes(), position: 0 };
    let mut is_first = true;
    core::iter::from_fn(move || {
        let more = reader.more(b'[', b']', core::mem::take(&mut is_first));
        match more {
            Ok(true) => Some(reader.value(DEPTH_MAX)),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        }
    })
}

/// Puts the value of each field of an object at the place that its name has in `names`.
pub(crate) fn fields(
    object: &'static [u8],
    names: &[&str],
    values: &mut [Option<Json>],
) -> Result<(), JsonError> {
    let mut reader = Reader::new(object)?;
    let mut is_first = true;
    while reader.more(b'{', b'}', core::mem::take(&mut is_first))? {
        let name = reader.name()?;
        let place = names.iter().position(|known| *known == name).ok_or(JsonError::UnknownField(name))?;
        if values[place].replace(reader.value(DEPTH_MAX)?).is_some() {
            return Err(JsonError::RepeatedField(name));
        }
    }
    reader.end()
}

/// Whether a text is a whole number as JSON spells it.
pub(super) fn is_number(text: &str) -> bool {
    let digits = text.strip_prefix('-').unwrap_or(text).as_bytes();
    match digits {
        [] => false,
        [b'0'] => true,
        [b'0', ..] => false,
        digits => digits.iter().all(u8::is_ascii_digit),
    }
}

impl Reader {
    fn new(text: &'static [u8]) -> Result<Self, JsonError> {
        match core::str::from_utf8(text) {
            Ok(_) => Ok(Self { text, position: 0 }),
            Err(error) => Err(JsonError::Syntax("no UTF-8", error.valid_up_to())),
        }
    }

    /// The value that is the whole text.
    pub(super) fn whole(text: &'static [u8]) -> Result<Json, JsonError> {
        let mut reader = Self::new(text)?;
        let value = reader.value(DEPTH_MAX)?;
        reader.end()?;
        Ok(value)
    }

    /// Nothing but space may follow.
    fn end(&mut self) -> Result<(), JsonError> {
        self.skip_space();
        match self.peek() {
            None => Ok(()),
            Some(_) => Err(self.error("something behind the value")),
        }
    }

    fn error(&self, problem: &'static str) -> JsonError {
        JsonError::Syntax(problem, self.position)
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.position).copied()
    }

    /// The text from one position to another, both beside ASCII bytes.
    fn part(&self, start: usize, end: usize) -> &'static str {
        // SAFETY: the whole text is UTF-8, and no character of several bytes has an ASCII byte.
        unsafe { core::str::from_utf8_unchecked(&self.text[start..end]) }
    }

    fn skip_space(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.position += 1;
        }
    }

    /// Takes this byte, with the space before it, if it is next.
    fn take(&mut self, byte: u8) -> bool {
        self.skip_space();
        let is_next = self.peek() == Some(byte);
        self.position += usize::from(is_next);
        is_next
    }

    /// Goes to the next part of a list or an object; false at its end.
    fn more(&mut self, open: u8, close: u8, is_first: bool) -> Result<bool, JsonError> {
        if is_first {
            if !self.take(open) {
                return Err(self.error(if open == b'{' { "no object" } else { "no list" }));
            }
            return Ok(!self.take(close));
        }
        if self.take(b',') {
            return Ok(true);
        }
        if self.take(close) {
            return Ok(false);
        }
        Err(self.error("neither a comma nor the end of a list or an object"))
    }

    /// The name of a field, with the colon.
    fn name(&mut self) -> Result<&'static str, JsonError> {
        if !self.take(b'"') {
            return Err(self.error("no name of a field"));
        }
        let name = self.string()?;
        if !self.take(b':') {
            return Err(self.error("no colon behind a field's name"));
        }
        Ok(name)
    }

    fn value(&mut self, depth: u32) -> Result<Json, JsonError> {
        self.skip_space();
        let start = self.position;
        match self.peek() {
            Some(b'"') => {
                self.position += 1;
                self.string().map(Json::Text)
            }
            Some(b'{') => {
                self.skip_parts(b'{', b'}', depth)?;
                Ok(Json::Object(self.part(start, self.position)))
            }
            Some(b'[') => {
                self.skip_parts(b'[', b']', depth)?;
                Ok(Json::List(self.part(start, self.position)))
            }
            _ => self.word(),
        }
    }

    fn skip_parts(&mut self, open: u8, close: u8, depth: u32) -> Result<(), JsonError> {
        let depth =
            depth.checked_sub(1).ok_or_else(|| self.error("too many lists and objects in one another"))?;
        let mut is_first = true;
        while self.more(open, close, core::mem::take(&mut is_first))? {
            if open == b'{' {
                self.name()?;
            }
            self.value(depth)?;
        }
        Ok(())
    }

    /// A number, `true`, `false` or `null`.
    fn word(&mut self) -> Result<Json, JsonError> {
        let start = self.position;
        while let Some(b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'+' | b'.') = self.peek() {
            self.position += 1;
        }
        Ok(match self.part(start, self.position) {
            "null" => Json::Null,
            "true" => Json::Bool(true),
            "false" => Json::Bool(false),
            word if is_number(word) => Json::Number(word),
            #[cfg(feature = "std")]
            word if word.parse::<serde_json::Number>().is_ok() => Json::Number(word),
            _ => return Err(JsonError::Syntax("neither a value nor a whole number", start)),
        })
    }

    /// The rest of a text whose first quote has been taken.
    fn string(&mut self) -> Result<&'static str, JsonError> {
        let start = self.position;
        if self.skip_plain()? == b'"' {
            return Ok(self.part(start, self.position - 1));
        }
        let mut copy = Buffer::new();
        copy.push(&self.text[start..self.position - 1]);
        loop {
            copy.push(self.escape()?.encode_utf8(&mut [0; 4]).as_bytes());
            let start = self.position;
            let end = self.skip_plain()?;
            copy.push(&self.text[start..self.position - 1]);
            if end == b'"' {
                // SAFETY: the copy has parts of the text, cut beside ASCII bytes, and whole characters.
                return Ok(unsafe { core::str::from_utf8_unchecked(copy.into_bytes()) });
            }
        }
    }

    /// Goes behind the next quote or backslash, and says which it was.
    fn skip_plain(&mut self) -> Result<u8, JsonError> {
        let rest = &self.text[self.position..];
        let length = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..=0x1f));
        match length.map(|length| (length, rest[length])) {
            Some((length, end @ (b'"' | b'\\'))) => {
                self.position += length + 1;
                Ok(end)
            }
            _ => Err(self.error("a text without its end")),
        }
    }

    fn escape(&mut self) -> Result<char, JsonError> {
        let kind = self.peek();
        self.position += 1;
        Ok(match kind {
            Some(b'"') => '"',
            Some(b'\\') => '\\',
            Some(b'/') => '/',
            Some(b'b') => '\u{8}',
            Some(b'f') => '\u{c}',
            Some(b'n') => '\n',
            Some(b'r') => '\r',
            Some(b't') => '\t',
            Some(b'u') => return self.unicode(),
            _ => return Err(self.error("an unknown escape")),
        })
    }

    /// Four hex digits, or twice four with `\u` between them.
    fn unicode(&mut self) -> Result<char, JsonError> {
        let first = self.four_digits()?;
        let code = match first {
            0xd800..=0xdbff if self.text[self.position..].starts_with(b"\\u") => {
                self.position += 2;
                match self.four_digits()? {
                    second @ 0xdc00..=0xdfff => 0x1_0000 + ((first - 0xd800) << 10) + (second - 0xdc00),
                    _ => first,
                }
            }
            _ => first,
        };
        char::from_u32(code).ok_or_else(|| self.error("half of a surrogate pair"))
    }

    fn four_digits(&mut self) -> Result<u32, JsonError> {
        let mut code = 0;
        for _ in 0..4 {
            let digit = self.peek().and_then(|digit| char::from(digit).to_digit(16));
            code = code << 4 | digit.ok_or_else(|| self.error("no four hex digits"))?;
            self.position += 1;
        }
        Ok(code)
    }
}
