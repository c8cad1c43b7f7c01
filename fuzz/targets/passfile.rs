//! A line of a PostgreSQL password file.
//!
//! Escaped fields are read back unchanged.
#![no_main]

#[path = "../../crates/store/src/postgres/passfile/line.rs"]
mod line;

libfuzzer_sys::fuzz_target!(|text: &str| {
    let fields = line::fields(text);
    let escaped: Vec<_> = fields.iter().map(|field| field.replace('\\', r"\\").replace(':', r"\:")).collect();
    assert_eq!(line::fields(&escaped.join(":")), fields);
});
