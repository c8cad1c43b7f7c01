//! Who takes part in a contract: an account, or another contract.
//!
//! A party has one spelling, the one that the chain itself gives as caller, so that equal parties are equal keys of the storage.
//! Other spellings are refused.

use core::fmt;

use crate::json::{FromJson, Json, ToJson};
use crate::memory::Buffer;

const SCHEME: &str = "acc://";
const ADDRESS_BYTES_MAX: usize = 256;
const ACCOUNT_DIGITS: usize = 64;

/// An account (64 hex digits) or a contract (`acc://…`).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Party(&'static str);

impl Party {
    /// The party with this name, if it is one and spelled as the chain spells it.
    pub fn parse(name: &'static str) -> Option<Self> {
        let is_party = match name.strip_prefix(SCHEME) {
            Some(rest) => name.len() <= ADDRESS_BYTES_MAX && is_address(rest),
            None => {
                name.len() == ACCOUNT_DIGITS && name.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
            }
        };
        if is_party {
            Some(Self(name))
        } else {
            None
        }
    }

    /// A name that the chain itself gave.
    pub(crate) fn trusted(name: &'static str) -> Self {
        Self(name)
    }

    /// Whether it is a contract.
    pub fn is_contract(&self) -> bool {
        self.0.starts_with(SCHEME)
    }

    /// The name.
    pub fn as_str(&self) -> &'static str {
        self.0
    }
}

/// An authority in lower case, and a path without empty names.
fn is_address(rest: &str) -> bool {
    let mut names = rest.split('/');
    let authority = names.next().unwrap_or_default();
    !authority.bytes().any(|b| b.is_ascii_uppercase())
        && is_name(authority)
        && names.all(|name| is_name(name) && name != "." && name != "..")
}

fn is_name(name: &str) -> bool {
    let fits = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_' | b'~' | b'@' | b'+');
    !name.is_empty() && name.bytes().all(fits)
}

impl fmt::Display for Party {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0)
    }
}

impl FromJson for Party {
    const EXPECTED: &'static str = "an account (64 hex digits in lower case) or a contract (acc://…)";

    fn from_json(value: Json) -> Option<Self> {
        match value {
            Json::Text(name) => Self::parse(name),
            _ => None,
        }
    }
}

impl ToJson for Party {
    fn write_json(&self, out: &mut Buffer) {
        // No name has a character that needs an escape.
        out.push(b"\"");
        out.push(self.0.as_bytes());
        out.push(b"\"");
    }
}

/// Two parts of a storage key, with a space between them. The first one must have none of its own: a [`Party`] or a number.
#[derive(Clone, Copy, Debug)]
pub struct Pair<A, B>(pub A, pub B);

impl<A: fmt::Display, B: fmt::Display> fmt::Display for Pair<A, B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.0, self.1)
    }
}
