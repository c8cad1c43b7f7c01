//! The reference of error codes has a row for each code, with its number, its status and its doc comment.

use std::fmt::Write as _;
use std::fs;

use bowline_types::Code;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/generated/errors.md");
const SOURCE: &str = include_str!("../../../types/src/code.rs");
const TABLE: &str = "| Code | Number | Status | Meaning |\n|---|---|---|---|\n";

fn meaning(code: Code) -> String {
    let (above, _) = SOURCE.split_once(&format!("    {code:?} = \"{code}\"")).unwrap();
    let mut lines: Vec<_> = above.lines().rev().map_while(|line| line.strip_prefix("    /// ")).collect();
    assert!(!lines.is_empty(), "{code} has no doc comment");
    lines.reverse();
    lines.join(" ")
}

#[test]
fn the_reference_of_error_codes_is_current() {
    let stored = fs::read_to_string(PAGE).unwrap();
    let mut page = format!("{}{TABLE}", stored.split_once(TABLE).unwrap().0);
    for &code in Code::ALL {
        writeln!(page, "| `{code}` | {} | {} | {} |", code.number(), code.http_status(), meaning(code))
            .unwrap();
    }
    if std::env::var_os("BOWLINE_WRITE_ERRORS").is_some() {
        return fs::write(PAGE, page).unwrap();
    }
    let difference = page.lines().zip(stored.lines()).find(|(new, old)| new != old);
    assert!(
        page == stored,
        "run this test with BOWLINE_WRITE_ERRORS=1; the first difference: {difference:#?}"
    );
}
