//! `String` and `Vec` as JSON.
//!
//! A `Vec` is always a JSON array, including `Vec<u8>`.

use alloc::string::String;
use alloc::vec::Vec;

use super::{reader, FromJson, Json, ToJson};
use crate::Buffer;

impl FromJson for String {
    const EXPECTED: &'static str = "a string";

    fn from_json(value: Json) -> Option<Self> {
        <&str>::from_json(value).map(Self::from)
    }
}

impl ToJson for String {
    fn write_json(&self, out: &mut Buffer) {
        self.as_str().write_json(out);
    }
}

impl<T: FromJson> FromJson for Vec<T> {
    const EXPECTED: &'static str = "an array whose items have the declared type";

    fn from_json(value: Json) -> Option<Self> {
        match value {
            Json::List(list) => reader::items(list).map(|item| T::from_json(item.ok()?)).collect(),
            _ => None,
        }
    }
}

impl<T: ToJson> ToJson for Vec<T> {
    fn write_json(&self, out: &mut Buffer) {
        out.push(b"[");
        for (index, item) in self.iter().enumerate() {
            if index > 0 {
                out.push(b",");
            }
            item.write_json(out);
        }
        out.push(b"]");
    }
}
