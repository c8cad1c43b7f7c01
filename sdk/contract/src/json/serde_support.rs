//! Connects serde types to the SDK's JSON traits.
//!
//! List your own types in [`serde_types!`](crate::serde_types!), and wrap other crates' types in [`Serde`].
//! When a value does not deserialize, serde's error goes to the log, which a simulation shows.

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;

use super::{FromJson, Json, ToJson};
use crate::{abort, log, Buffer, Party};

/// Makes any serde type an argument, a result, an event or a stored value.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Serde<T>(pub T);

impl<T: Serialize> ToJson for Serde<T> {
    fn write_json(&self, out: &mut Buffer) {
        match super::finite::to_vec(&self.0) {
            Ok(json) => out.push(&json),
            Err(error) => abort!("cannot serialize a value: {}", error),
        }
    }
}

impl<T: DeserializeOwned> FromJson for Serde<T> {
    const EXPECTED: &'static str = "a value of the declared type";

    fn from_json(value: Json) -> Option<Self> {
        let json = match value {
            Json::Null => &b"null"[..],
            Json::Bool(value) => super::write(&value),
            Json::Text(text) => super::write(&text),
            Json::Number(json) | Json::List(json) | Json::Object(json) => json.as_bytes(),
        };
        serde_json::from_slice(json).map(Self).map_err(|error| log::warn(format_args!("{}", error))).ok()
    }
}

/// Lets types that implement `Serialize` and `Deserialize` be used without the [`Serde`] wrapper.
#[macro_export]
macro_rules! serde_types {
    ($($kind:ty),+ $(,)?) => {$(
        impl $crate::json::ToJson for $kind {
            fn write_json(&self, out: &mut $crate::Buffer) {
                $crate::json::ToJson::write_json(&$crate::Serde(self), out);
            }
        }

        impl $crate::json::FromJson for $kind {
            const EXPECTED: &'static str = ::core::concat!("a valid `", ::core::stringify!($kind), "`");

            fn from_json(value: $crate::json::Json) -> Option<Self> {
                <$crate::Serde<Self> as $crate::json::FromJson>::from_json(value).map(|wrapped| wrapped.0)
            }
        }
    )+};
}

serde_types!(Value, f32, f64, i8, i16, i32, u16, usize);

impl Serialize for Party {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Party {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = crate::memory::text_of(String::deserialize(deserializer)?);
        Self::parse(name).ok_or_else(|| D::Error::custom(format_args!("expected {}", Self::EXPECTED)))
    }
}
