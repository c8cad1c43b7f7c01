//! How much memory a JSON text takes as a tree of values.
//!
//! Text is small and a tree is not: an object of one member, eight bytes of text, takes about 700 bytes of memory. A limit on
//! the bytes of a text is therefore no limit on memory, so code that parses a foreign text checks this first.

/// Bytes of memory that the tree of one text may take.
pub const JSON_TREE_BYTES_MAX: usize = 32 << 20;

/// Texts up to this size are not read: they are counted with [`BYTES_OF_A_BYTE`].
const SMALL_BYTES: usize = 1 << 10;

/// Bytes of memory for a byte of an ordinary text.
const BYTES_OF_A_BYTE: usize = 8;

/// An object with its first node: a `BTreeMap` of `serde_json` has room for eleven members in it.
const OBJECT_BYTES: usize = 700;

/// A member's name, and its share of further nodes.
const MEMBER_BYTES: usize = 100;

/// A value in a list that doubles when it is full.
const VALUE_BYTES: usize = 64;

/// Bytes of memory that the tree of a JSON text takes at most, about. Any text has an answer, JSON or not.
pub fn json_tree_bytes(text: &[u8]) -> usize {
    if text.len() <= SMALL_BYTES {
        return text.len() * BYTES_OF_A_BYTE;
    }
    let mut bytes = text.len();
    let mut rest = text.iter();
    while let Some(byte) = rest.next() {
        bytes += match byte {
            b'"' => {
                skip_string(&mut rest);
                0
            }
            b'{' => OBJECT_BYTES,
            b':' => MEMBER_BYTES,
            b',' | b'[' => VALUE_BYTES,
            _ => 0,
        };
    }
    bytes
}

/// Goes on behind the quote that ends a text.
fn skip_string(rest: &mut std::slice::Iter<'_, u8>) {
    while let Some(byte) = rest.next() {
        match byte {
            b'"' => return,
            b'\\' => drop(rest.next()),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn objects_are_counted_and_texts_are_not() {
        let objects = format!("[{}]", vec!["{\"a\":1}"; 10_000].join(","));
        assert!(json_tree_bytes(objects.as_bytes()) > 8_000_000);
        let text = format!("\"{}\"", "{,:[\\\"".repeat(10_000));
        assert_eq!(json_tree_bytes(text.as_bytes()), text.len());
        assert_eq!(json_tree_bytes(b"{\"a\":1}"), 56);
        assert_eq!(json_tree_bytes(b"\"unended\\"), 72);
    }
}
