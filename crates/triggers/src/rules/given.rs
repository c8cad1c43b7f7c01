//! The value of an event's field, borrowed from where it stands: the text of a payload, or a tree of values.
//!
//! A payload is read without a copy of its texts, unless they have escapes. What `serde_json` refuses as a tree of values is
//! refused here too.

use std::borrow::Cow;
use std::cell::OnceCell;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use serde_json::{Number, Value};

use super::decimal::Decimal;

/// A value.
#[derive(Debug)]
pub(super) enum Given<'e> {
    Nothing,
    Flag(bool),
    Number(Number),
    Text(Cow<'e, str>),
    List(Cow<'e, [Value]>),
    /// No condition looks into one.
    Object,
}

/// The value of a field, whose number is read once.
#[derive(Debug)]
pub(super) struct Field<'e> {
    pub(super) given: Given<'e>,
    number: OnceCell<Option<Decimal>>,
}

impl<'e> Field<'e> {
    pub(super) fn new(given: Given<'e>) -> Self {
        Self { given, number: OnceCell::new() }
    }

    pub(super) fn of_text(text: &'e str) -> Self {
        Self::new(Given::Text(Cow::Borrowed(text)))
    }

    pub(super) fn is_nothing(&self) -> bool {
        matches!(self.given, Given::Nothing)
    }

    /// The number that the value is, exactly.
    pub(super) fn number(&self) -> Option<&Decimal> {
        let read = || match &self.given {
            Given::Number(number) => Decimal::of(number),
            Given::Text(text) => Decimal::parse(text),
            Given::Nothing | Given::Flag(_) | Given::List(_) | Given::Object => None,
        };
        self.number.get_or_init(read).as_ref()
    }

    pub(super) fn text(&self) -> Option<&str> {
        let Given::Text(text) = &self.given else { return None };
        Some(text)
    }

    pub(super) fn flag(&self) -> Option<bool> {
        let Given::Flag(flag) = self.given else { return None };
        Some(flag)
    }

    /// The whole number that the value is as JSON has them, not as a text.
    pub(super) fn unsigned(&self) -> Option<u64> {
        let Given::Number(number) = &self.given else { return None };
        number.as_u64()
    }

    /// Whether it is a time as indexers write it.
    pub(super) fn is_time(&self) -> bool {
        match &self.given {
            Given::Number(number) => number.is_u64() || number.is_i64(),
            Given::Text(digits) => digits.parse::<u64>().is_ok(),
            Given::Nothing | Given::Flag(_) | Given::List(_) | Given::Object => false,
        }
    }
}

impl<'e> From<&'e Value> for Field<'e> {
    fn from(value: &'e Value) -> Self {
        Self::new(match value {
            Value::Null => Given::Nothing,
            Value::Bool(flag) => Given::Flag(*flag),
            Value::Number(number) => Given::Number(number.clone()),
            Value::String(text) => Given::Text(Cow::Borrowed(text)),
            Value::Array(list) => Given::List(Cow::Borrowed(list)),
            Value::Object(_) => Given::Object,
        })
    }
}

impl From<Value> for Given<'_> {
    fn from(value: Value) -> Self {
        match value {
            Value::Null => Self::Nothing,
            Value::Bool(flag) => Self::Flag(flag),
            Value::Number(number) => Self::Number(number),
            Value::String(text) => Self::Text(Cow::Owned(text)),
            Value::Array(list) => Self::List(Cow::Owned(list)),
            Value::Object(_) => Self::Object,
        }
    }
}

impl<'e> Deserialize<'e> for Given<'e> {
    fn deserialize<D: Deserializer<'e>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(GivenVisitor)
    }
}

struct GivenVisitor;

impl<'e> Visitor<'e> for GivenVisitor {
    type Value = Given<'e>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E: Error>(self) -> Result<Given<'e>, E> {
        Ok(Given::Nothing)
    }

    fn visit_bool<E: Error>(self, flag: bool) -> Result<Given<'e>, E> {
        Ok(Given::Flag(flag))
    }

    fn visit_u64<E: Error>(self, number: u64) -> Result<Given<'e>, E> {
        Ok(Given::Number(number.into()))
    }

    fn visit_i64<E: Error>(self, number: i64) -> Result<Given<'e>, E> {
        Ok(Given::Number(number.into()))
    }

    fn visit_f64<E: Error>(self, number: f64) -> Result<Given<'e>, E> {
        Ok(Number::from_f64(number).map_or(Given::Nothing, Given::Number))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'e str) -> Result<Given<'e>, E> {
        Ok(Given::Text(Cow::Borrowed(text)))
    }

    fn visit_str<E: Error>(self, text: &str) -> Result<Given<'e>, E> {
        Ok(Given::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'e>>(self, mut values: A) -> Result<Given<'e>, A::Error> {
        let mut list = Vec::new();
        while let Some(value) = values.next_element()? {
            list.push(value);
        }
        Ok(Given::List(Cow::Owned(list)))
    }

    fn visit_map<A: MapAccess<'e>>(self, members: A) -> Result<Given<'e>, A::Error> {
        Value::deserialize(MapAccessDeserializer::new(members)).map(Given::from)
    }
}

/// The name of an object's member.
pub(super) struct MemberName<'e>(pub(super) Cow<'e, str>);

impl<'e> Deserialize<'e> for MemberName<'e> {
    fn deserialize<D: Deserializer<'e>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(NameVisitor)
    }
}

struct NameVisitor;

impl<'e> Visitor<'e> for NameVisitor {
    type Value = MemberName<'e>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a name")
    }

    fn visit_borrowed_str<E: Error>(self, name: &'e str) -> Result<MemberName<'e>, E> {
        Ok(MemberName(Cow::Borrowed(name)))
    }

    fn visit_str<E: Error>(self, name: &str) -> Result<MemberName<'e>, E> {
        Ok(MemberName(Cow::Owned(name.to_owned())))
    }
}
