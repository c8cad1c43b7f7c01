//! Connects serde and the standard library's types to the SDK's JSON traits.
//!
//! `serde_json::Value`, `String` and `f64` work directly. Wrap any other type in [`Serde`].

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::json::{FromJson, Json, ToJson};
use crate::{log, Buffer, Error};

/// Sends or stores any serde type: `message.answer(&Serde(&invoice))`. Panics if the value has no JSON form, as an infinite float has none.
pub struct Serde<T>(pub T);

impl<'a> Json<'a> {
    /// Deserializes the value. A mismatch is logged and returns [`Error::Invalid`], so `?` replies `not-understood`.
    pub fn parse<T: Deserialize<'a>>(self) -> Result<T, Error> {
        serde_json::from_str(self.as_str()).map_err(|error| {
            log::warn(format_args!("invalid content: {error}"));
            Error::Invalid
        })
    }
}

impl<T: Serialize> ToJson for Serde<T> {
    fn write_json(&self, out: &mut Buffer) {
        out.push(&crate::finite::to_vec(&self.0).expect("the value has no JSON form"));
    }
}

impl<T: DeserializeOwned> FromJson for Serde<T> {
    fn from_json(value: Json<'_>) -> Option<Self> {
        serde_json::from_str(value.as_str()).ok().map(Self)
    }
}

macro_rules! through_serde {
    ($($kind:ty),+) => {$(
        impl ToJson for $kind {
            fn write_json(&self, out: &mut Buffer) {
                Serde(self).write_json(out);
            }
        }

        impl FromJson for $kind {
            fn from_json(value: Json<'_>) -> Option<Self> {
                Serde::from_json(value).map(|Serde(value)| value)
            }
        }
    )+};
}

through_serde!(serde_json::Value, String, f64);
