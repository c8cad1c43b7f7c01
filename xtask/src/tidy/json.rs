//! Checks that shipped code does not parse text into a `Value` with `serde_json`'s own functions.
//!
//! Those functions treat one special object key as an instruction, and `types::json` does not. The check is
//! textual, so it finds only a `Value` that is named in the call or its `let`. Inferred types and struct
//! fields are left to code review.

use super::sources::{is_test_file, test_module_lines};
use super::tree::SourceFile;
use super::{TidyFinding, TidyInput};

/// The parsing functions of `serde_json`.
const PARSERS: [&str; 3] = ["serde_json::from_str", "serde_json::from_slice", "serde_json::from_reader"];

/// The crates that do not ship.
pub(super) const UNSHIPPED_CRATES: [&str; 4] =
    ["crates/bench/", "crates/conformance/", "crates/test-servers/", "crates/simulation/"];

/// Checks that JSON values are parsed through `types::json`.
pub(super) fn check_json_parsing(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").flat_map(check_values).collect()
}

fn check_values(file: &SourceFile) -> Vec<TidyFinding> {
    let path = file.path.as_str();
    if !path.starts_with("crates/")
        || is_test_file(path)
        || UNSHIPPED_CRATES.iter().any(|name| path.starts_with(name))
    {
        return Vec::new();
    }
    let mut findings = Vec::new();
    let mut before = "";
    for (index, (line, in_tests)) in file.text.lines().zip(test_module_lines(&file.text)).enumerate() {
        // A long `let` is wrapped after the `=`, so join the two lines.
        let statement = if before.ends_with('=') { format!("{before}{line}") } else { line.to_owned() };
        before = line;
        if !in_tests && PARSERS.iter().any(|parser| parses_into_value(&statement, parser)) {
            let fix = "use `json_value` or `parse_foreign` of `bowline_types`";
            findings.push(TidyFinding::new(path, index + 1, "`serde_json` makes a `Value` of a text", fix));
        }
    }
    findings
}

/// Returns whether the type `Value` appears before the arguments of a call to `parser`.
fn parses_into_value(statement: &str, parser: &str) -> bool {
    let Some((binding, call)) = statement.split_once(parser) else { return false };
    let types = format!("{binding} {}", call.split('(').next().unwrap_or_default()).replace("Value::", "");
    types.split(|letter: char| !letter.is_alphanumeric()).any(|word| word == "Value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn serde_json_value_parsing_is_reported_in_shipped_code() {
        let text = "let a: Value = serde_json::from_str(t)?;
let b: Map<String, Value> =
    serde_json::from_slice(t)?;
serde_json::from_str::<Vec<Value>>(t)?;
let c: Box<RawValue> = serde_json::from_str(t)?;
let [LiteralValue(Value::Object(d))] = serde_json::from_str(t)?;
let e: Value = json_value(t)?;
";
        let lines = |path: &str| -> Vec<usize> {
            let file = SourceFile { path: path.to_owned(), text: text.to_owned() };
            check_values(&file).into_iter().map(|finding| finding.line).collect()
        };
        assert_eq!(lines("crates/event-log/src/tail.rs"), [1, 3, 4]);
        for path in ["crates/event-log/tests/it/tail.rs", "crates/bench/src/chain.rs", "xtask/src/bench.rs"] {
            assert!(lines(path).is_empty(), "{path}");
        }
    }
}
