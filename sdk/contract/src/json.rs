//! JSON, the form of everything that leaves or enters a contract: inputs, answers, events, and values in the storage.
//!
//! Numbers are integers unless `std` is enabled. A `u128` is written as a text, since many readers of JSON lose digits of large
//! numbers, and every number may be given as a text. Reading is strict: an unknown, missing or repeated field is an error, and so is a
//! value of another type.

#[cfg(feature = "std")]
mod finite;
#[cfg(feature = "alloc")]
mod owned;
mod reader;
#[cfg(feature = "std")]
mod serde_support;
mod writer;

use core::fmt::{self, Write as _};
use core::marker::PhantomData;

use crate::memory::Buffer;
use reader::Reader;

pub(crate) use reader::fields as read_fields;
#[cfg(feature = "std")]
pub use serde_support::Serde;
pub use writer::{List, Object};

/// A value. Texts are without their quotes and escapes; a list and an object are still JSON.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Json {
    /// `null`
    Null,
    /// `true` or `false`
    Bool(bool),
    /// The digits of a whole number, perhaps with a minus before them. With `std`, any JSON number.
    Number(&'static str),
    /// A text.
    Text(&'static str),
    /// `[…]`
    List(&'static str),
    /// `{…}`
    Object(&'static str),
}

/// Why a text is not the JSON that it should be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum JsonError {
    /// The text is no JSON, or JSON that is not allowed here; the number is the byte where that shows.
    Syntax(&'static str, usize),
    /// There is no such field.
    UnknownField(&'static str),
    /// The field is there twice.
    RepeatedField(&'static str),
    /// The field is not there.
    MissingField(&'static str),
    /// The field must be something else.
    Field(&'static str, &'static str),
    /// The value must be something else.
    Value(&'static str),
}

impl fmt::Display for JsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Syntax(problem, at) => write!(f, "{} at byte {}", problem, at),
            Self::UnknownField(name) => write!(f, "there is no field `{}`", name),
            Self::RepeatedField(name) => write!(f, "`{}` is there twice", name),
            Self::MissingField(name) => write!(f, "`{}` is missing", name),
            Self::Field(name, expected) => write!(f, "`{}` must be {}", name, expected),
            Self::Value(expected) => write!(f, "it must be {}", expected),
        }
    }
}

/// A type that can be read from JSON.
pub trait FromJson: Sized {
    /// What a value must be, for the message about one that is not.
    const EXPECTED: &'static str;

    /// The value, if it is of this type.
    fn from_json(value: Json) -> Option<Self>;

    /// What a field has that is not there; none if it must be there.
    fn absent() -> Option<Self> {
        None
    }
}

/// A type that can be written as JSON.
pub trait ToJson {
    /// Adds the value to a text.
    fn write_json(&self, out: &mut Buffer);
}

/// Reads one value from a text.
pub fn read<T: FromJson>(text: &'static [u8]) -> Result<T, JsonError> {
    T::from_json(Reader::whole(text)?).ok_or(JsonError::Value(T::EXPECTED))
}

/// Writes a value as a text.
pub fn write(value: &dyn ToJson) -> &'static [u8] {
    let mut out = Buffer::new();
    value.write_json(&mut out);
    out.into_bytes()
}

/// The values of an object's fields, in the order of `names`. It has no others.
pub fn fields<const N: usize>(
    object: &'static str,
    names: [&str; N],
) -> Result<[Option<Json>; N], JsonError> {
    let mut values = [None; N];
    read_fields(object.as_bytes(), &names, &mut values)?;
    Ok(values)
}

/// A field as its type.
pub fn field<T: FromJson>(name: &'static str, value: Option<Json>) -> Result<T, JsonError> {
    match value {
        Some(value) => T::from_json(value).ok_or(JsonError::Field(name, T::EXPECTED)),
        None => T::absent().ok_or(JsonError::MissingField(name)),
    }
}

/// Makes a struct that can be read from a JSON object with its fields and written as one.
#[macro_export]
macro_rules! record {
    ($(#[$attribute:meta])* $visibility:vis struct $name:ident {
        $($(#[$field_attribute:meta])* $field_visibility:vis $field:ident: $kind:ty,)+
    }) => {
        $(#[$attribute])*
        $visibility struct $name { $($(#[$field_attribute])* $field_visibility $field: $kind,)+ }

        impl $crate::json::FromJson for $name {
            const EXPECTED: &'static str = ::core::concat!("an object with", $(" `", ::core::stringify!($field), "`",)+);

            fn from_json(value: $crate::json::Json) -> Option<Self> {
                let object = match value {
                    $crate::json::Json::Object(object) => object,
                    _ => return None,
                };
                let [$($field),+] = $crate::json::fields(object, [$(::core::stringify!($field)),+]).ok()?;
                Some(Self { $($field: $crate::json::field(::core::stringify!($field), $field).ok()?,)+ })
            }
        }

        impl $crate::json::ToJson for $name {
            fn write_json(&self, out: &mut $crate::Buffer) {
                let Self { $($field),+ } = self;
                $crate::json::ToJson::write_json(&$crate::object! { $($field),+ }, out);
            }
        }
    };
}

macro_rules! numbers {
    ($($kind:ty, $expected:literal;)+) => {$(
        impl FromJson for $kind {
            const EXPECTED: &'static str = $expected;

            fn from_json(value: Json) -> Option<Self> {
                match value {
                    Json::Number(digits) => digits.parse().ok(),
                    Json::Text(digits) if reader::is_number(digits) => digits.parse().ok(),
                    _ => None,
                }
            }
        }
    )+};
}

numbers! {
    u8, "a whole number from 0 to 255";
    u32, "a whole number from 0 to 4294967295";
    u64, "a whole number from 0 to 18446744073709551615";
    u128, "a whole number from 0 to 340282366920938463463374607431768211455";
    i64, "a whole number from -9223372036854775808 to 9223372036854775807";
}

impl FromJson for bool {
    const EXPECTED: &'static str = "true or false";

    fn from_json(value: Json) -> Option<Self> {
        match value {
            Json::Bool(value) => Some(value),
            _ => None,
        }
    }
}

impl FromJson for &'static str {
    const EXPECTED: &'static str = "a text";

    fn from_json(value: Json) -> Option<Self> {
        match value {
            Json::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Bytes are written as hex digits in lower case.
impl<const N: usize> FromJson for [u8; N] {
    const EXPECTED: &'static str = "a text of hex digits in lower case, two for each byte";

    fn from_json(value: Json) -> Option<Self> {
        let digits = match value {
            Json::Text(digits) if digits.len() == N * 2 => digits.as_bytes(),
            _ => return None,
        };
        let mut bytes = [0; N];
        for (byte, pair) in bytes.iter_mut().zip(digits.chunks(2)) {
            *byte = digit(pair[0])? << 4 | digit(pair[1])?;
        }
        Some(bytes)
    }
}

fn digit(digit: u8) -> Option<u8> {
    match digit {
        b'0'..=b'9' => Some(digit - b'0'),
        b'a'..=b'f' => Some(digit - b'a' + 10),
        _ => None,
    }
}

/// `null` or an absent field is none.
impl<T: FromJson> FromJson for Option<T> {
    const EXPECTED: &'static str = T::EXPECTED;

    fn from_json(value: Json) -> Option<Self> {
        match value {
            Json::Null => Some(None),
            value => T::from_json(value).map(Some),
        }
    }

    fn absent() -> Option<Self> {
        Some(None)
    }
}

/// A list whose items have been checked. They are read again each time that it is gone through.
#[derive(Clone, Copy, Debug)]
pub struct Items<T> {
    list: &'static str,
    length: usize,
    kind: PhantomData<T>,
}

impl<T: FromJson> Items<T> {
    /// How many there are.
    pub fn len(&self) -> usize {
        self.length
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.length == 0
    }

    /// The items in their order.
    pub fn iter(&self) -> impl Iterator<Item = T> {
        reader::items(self.list).filter_map(|item| T::from_json(item.ok()?))
    }
}

impl<T: FromJson> FromJson for Items<T> {
    const EXPECTED: &'static str = "a list whose items have all the right type";

    fn from_json(value: Json) -> Option<Self> {
        let list = match value {
            Json::List(list) => list,
            _ => return None,
        };
        let mut length = 0;
        for item in reader::items(list) {
            T::from_json(item.ok()?)?;
            length += 1;
        }
        Some(Self { list, length, kind: PhantomData })
    }
}

impl<T: FromJson + ToJson> ToJson for Items<T> {
    fn write_json(&self, out: &mut Buffer) {
        let mut list = List::new();
        self.iter().for_each(|item| list.push(&item));
        list.write_json(out);
    }
}

/// A text, since many readers lose digits of large numbers.
impl ToJson for u128 {
    fn write_json(&self, out: &mut Buffer) {
        let _ = write!(out, "\"{}\"", self);
    }
}

impl ToJson for str {
    fn write_json(&self, out: &mut Buffer) {
        out.push(b"\"");
        let mut rest = self.as_bytes();
        while let Some(plain) = rest.iter().position(|byte| matches!(byte, b'"' | b'\\' | 0..=0x1f)) {
            out.push(&rest[..plain]);
            let _ = match rest[plain] {
                byte @ (b'"' | b'\\') => write!(out, "\\{}", char::from(byte)),
                byte => write!(out, "\\u{:04x}", byte),
            };
            rest = &rest[plain + 1..];
        }
        out.push(rest);
        out.push(b"\"");
    }
}

impl<const N: usize> ToJson for [u8; N] {
    fn write_json(&self, out: &mut Buffer) {
        out.push(b"\"");
        for byte in self {
            let _ = write!(out, "{:02x}", byte);
        }
        out.push(b"\"");
    }
}
