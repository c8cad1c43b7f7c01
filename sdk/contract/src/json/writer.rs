//! Writes JSON texts without spaces: values, objects field by field, lists item by item.
//!
//! It refuses nothing, since every value of these types has a text. The contract and agent SDKs share this file through a symbolic
//! link; types that only one of them has, or that they write differently, are in each SDK's `json.rs`.

use core::fmt::Write as _;

use super::ToJson;
use crate::Buffer;

/// An object. [`object!`](crate::object!) is the shorter way.
#[derive(Default)]
pub struct Object(pub(super) Buffer);

impl Object {
    /// An object without fields.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a field.
    pub fn field(&mut self, name: &str, value: &dyn ToJson) {
        begin(&mut self.0, b"{");
        name.write_json(&mut self.0);
        self.0.push(b":");
        value.write_json(&mut self.0);
    }
}

impl ToJson for Object {
    fn write_json(&self, out: &mut Buffer) {
        end(&self.0, out, b"{", b"}");
    }
}

/// A list.
#[derive(Default)]
pub struct List(Buffer);

impl List {
    /// A list without items.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an item.
    pub fn push(&mut self, item: &dyn ToJson) {
        begin(&mut self.0, b"[");
        item.write_json(&mut self.0);
    }
}

impl ToJson for List {
    fn write_json(&self, out: &mut Buffer) {
        end(&self.0, out, b"[", b"]");
    }
}

/// Before the first part comes the bracket, before every other one a comma.
pub(super) fn begin(parts: &mut Buffer, open: &[u8]) {
    parts.push(if parts.as_bytes().is_empty() { open } else { b"," });
}

fn end(parts: &Buffer, out: &mut Buffer, open: &[u8], close: &[u8]) {
    out.push(if parts.as_bytes().is_empty() { open } else { parts.as_bytes() });
    out.push(close);
}

/// Makes an object: `object! { from, to: receiver, amount: 5_u64 }`. A field without a value has that of the variable with its name.
#[macro_export]
macro_rules! object {
    (@value $name:ident) => { $name };
    (@value $name:ident $value:expr) => { $value };
    ($($name:ident $(: $value:expr)?),* $(,)?) => {{
        #[allow(unused_mut)]
        let mut object = $crate::json::Object::new();
        $(object.field(::core::stringify!($name), &$crate::object!(@value $name $($value)?));)*
        object
    }};
}

impl<T: ToJson + ?Sized> ToJson for &T {
    fn write_json(&self, out: &mut Buffer) {
        (**self).write_json(out);
    }
}

/// Nothing is `null`.
impl ToJson for () {
    fn write_json(&self, out: &mut Buffer) {
        out.push(b"null");
    }
}

impl<T: ToJson> ToJson for Option<T> {
    fn write_json(&self, out: &mut Buffer) {
        match self {
            Some(value) => value.write_json(out),
            None => ().write_json(out),
        }
    }
}

impl ToJson for bool {
    fn write_json(&self, out: &mut Buffer) {
        out.push(if *self { b"true" } else { b"false" });
    }
}

macro_rules! numbers {
    ($($kind:ty),+) => {$(
        impl ToJson for $kind {
            fn write_json(&self, out: &mut Buffer) {
                // A buffer takes every text.
                let _ = write!(out, "{}", self);
            }
        }
    )+};
}

numbers!(u8, u32, u64, i64);
