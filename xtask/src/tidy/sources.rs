//! Rules for Rust sources: header comments, file lengths, no disabled tests or placeholders, and restricted
//! access to the environment.
//!
//! They check lines of text rather than a syntax tree, so a forbidden pattern in a comment is also reported.
//! That is intended, since commented-out code is not allowed either. The patterns are concatenated at run
//! time, so that this file does not match itself.

use super::tree::{SourceFile, WorkingTree};
use super::{TidyFinding, TidyInput};

const LINES_MAX: usize = 500;
const TEST_LINES_MAX: usize = 800;
/// A file with more lines than this needs a header comment of more than one line.
const SHORT_HEADER_FILE_LINES_MAX: usize = 100;

/// Files that may be longer than the limit, each with its reason.
const LONG_FILE_EXCEPTIONS: &[(&str, &str)] = &[];

/// The files that may read the process environment, besides tests.
const ENVIRONMENT_READERS: [&str; 12] = [
    // The `PG*` variables are part of a connection URL, and the driver reads them itself.
    "crates/store/src/postgres/libpq.rs",
    "crates/runtime/src/planted_defect.rs",
    "crates/node/src/config/",
    "crates/node/src/config.rs",
    "crates/cli/",
    "crates/commands/",
    "crates/demo/",
    "crates/originals/",
    "crates/terminal/",
    "xtask/",
    "crates/test-servers/",
    "crates/conformance/",
];

/// The files that may build an HTTP client, besides tests.
const HTTP_CLIENT_BUILDERS: [&str; 2] = ["crates/wire/src/http_client.rs", "crates/test-servers/"];

/// Checks that every Rust file starts with `//!`, and that longer files have a multi-line header.
pub(super) fn header_findings(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").filter_map(check_header).collect()
}

/// Checks that no Rust file is longer than the limit.
pub(super) fn length_findings(repo: &TidyInput) -> Vec<TidyFinding> {
    check_lengths(&repo.tree, LONG_FILE_EXCEPTIONS)
}

/// Checks that no test is ignored, and that no code is a placeholder or a debugging print.
pub(super) fn unfinished_code_findings(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").flat_map(check_unfinished).collect()
}

/// Checks that only the configuration, the command line and tests read the environment.
pub(super) fn environment_findings(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").flat_map(check_environment).collect()
}

/// Checks that every HTTP client is created from the shared builder in `wire`.
pub(super) fn http_client_findings(repo: &TidyInput) -> Vec<TidyFinding> {
    repo.tree.ending_with(".rs").flat_map(check_http_clients).collect()
}

fn check_header(file: &SourceFile) -> Option<TidyFinding> {
    let head_lines = file.text.lines().take_while(|line| line.starts_with("//!")).count();
    let lines = file.text.lines().count();
    let fix = "say what the file is for and what it refuses to do";
    if head_lines == 0 {
        return Some(TidyFinding::new(&file.path, 1, "the file does not open with `//!`", fix));
    }
    if head_lines < 2 && lines > SHORT_HEADER_FILE_LINES_MAX {
        let what = format!("a head of one line for a file of {lines} lines");
        return Some(TidyFinding::new(&file.path, 1, what, fix));
    }
    None
}

fn check_lengths(tree: &WorkingTree, long: &[(&str, &str)]) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    for file in tree.ending_with(".rs") {
        let lines = file.text.lines().count();
        let lines_max = if is_test_file(&file.path) { TEST_LINES_MAX } else { LINES_MAX };
        let listed = long.iter().any(|(path, _)| *path == file.path);
        if lines > lines_max && !listed {
            let what = format!("{lines} lines, the limit is {lines_max}");
            findings.push(TidyFinding::new(&file.path, lines_max + 1, what, "split the file by noun"));
        }
        if lines <= lines_max && listed {
            let fix = "take it out of LONG in xtask/src/tidy/sources.rs";
            findings.push(TidyFinding::new(&file.path, 1, "the file is no longer too long", fix));
        }
    }
    findings
}

fn check_unfinished(file: &SourceFile) -> Vec<TidyFinding> {
    let switched_off = "make the test pass, or delete it";
    let patterns = [
        (["#[", "ignore"].concat(), switched_off),
        ([", ignore", ")]"].concat(), switched_off),
        (["```", "ignore"].concat(), "make the example compile, or mark it `text`"),
        (["todo", "!("].concat(), "write the code, or remove the entry point"),
        (["unimpl", "emented!("].concat(), "write the code, or remove the entry point"),
        (["dbg", "!("].concat(), "remove it, or log what it shows"),
    ];
    let mut findings = Vec::new();
    for (index, line) in file.text.lines().enumerate() {
        for (pattern, fix) in patterns.iter().filter(|(pattern, _)| line.contains(pattern.as_str())) {
            findings.push(TidyFinding::new(
                &file.path,
                index + 1,
                format!("`{pattern}` is not allowed"),
                *fix,
            ));
        }
    }
    findings
}

fn check_environment(file: &SourceFile) -> Vec<TidyFinding> {
    let allowed =
        is_test_file(&file.path) || ENVIRONMENT_READERS.iter().any(|reader| file.path.starts_with(reader));
    if allowed {
        return Vec::new();
    }
    let pattern = ["env::", "var"].concat();
    let in_tests = test_module_lines(&file.text);
    file.text
        .lines()
        .zip(in_tests)
        .enumerate()
        .filter(|(_, (line, in_tests))| line.contains(&pattern) && !in_tests)
        .map(|(index, _)| {
            let fix = "read it in crates/node/src/config and pass the value in";
            TidyFinding::new(
                &file.path,
                index + 1,
                "the environment is read outside of the configuration",
                fix,
            )
        })
        .collect()
}

fn check_http_clients(file: &SourceFile) -> Vec<TidyFinding> {
    let is_exempt = HTTP_CLIENT_BUILDERS.iter().any(|builder| file.path.starts_with(builder));
    if is_exempt || is_test_file(&file.path) || !file.path.starts_with("crates/") {
        return Vec::new();
    }
    let builds_client = |line: &str| line.contains("Client::builder()") || line.contains("Client::new()");
    let mut findings = Vec::new();
    for (index, (line, in_tests)) in file.text.lines().zip(test_module_lines(&file.text)).enumerate() {
        // A longer name, such as `WitnessClient::new()`, is one of our own types.
        let is_reqwest = line.contains("reqwest::Client::") || line.contains(" Client::");
        if is_reqwest && builds_client(line) && !in_tests {
            let fix = "start from `bowline_wire::http_client::builder`";
            findings.push(TidyFinding::new(&file.path, index + 1, "an HTTP client is built here", fix));
        }
    }
    findings
}

pub(super) fn is_test_file(path: &str) -> bool {
    path.contains("/tests/") || path.ends_with("/tests.rs")
}

/// Returns, for each line, whether it is inside a `#[cfg(test)] mod … { … }`. This relies on rustfmt's
/// indentation.
pub(super) fn test_module_lines(text: &str) -> Vec<bool> {
    let mut inside: Option<String> = None;
    let mut after_attribute = false;
    let mut marks = Vec::new();
    for line in text.lines() {
        let code = line.trim_start();
        if let Some(end) = &inside {
            marks.push(true);
            if line == end {
                inside = None;
            }
            continue;
        }
        marks.push(false);
        if after_attribute && code.starts_with("mod ") && code.ends_with('{') {
            inside = Some(format!("{}}}", &line[..line.len() - code.len()]));
        }
        after_attribute = code == "#[cfg(test)]" || (after_attribute && code.starts_with("#["));
    }
    marks
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(path: &str, text: &str) -> SourceFile {
        SourceFile { path: path.to_owned(), text: text.to_owned() }
    }

    #[test]
    fn file_without_a_header_is_reported() {
        let found = check_header(&file("crates/event-log/src/tail.rs", "use std::fmt;\n//! late\n")).unwrap();
        assert_eq!(
            found.to_string().split(';').next(),
            Some("crates/event-log/src/tail.rs:1: the file does not open with `//!`")
        );
        assert!(check_header(&file("a.rs", "")).is_some());
        assert!(check_header(&file("a.rs", "//! What it is for.\n")).is_none());
    }

    #[test]
    fn long_file_needs_a_multiline_header() {
        let body = "\nfn f() {}".repeat(100);
        assert!(check_header(&file("a.rs", &format!("//! One line.{body}"))).is_some());
        assert!(check_header(&file("a.rs", &format!("//! One line.\n//! Another.{body}"))).is_none());
    }

    #[test]
    fn length_limits_distinguish_sources_tests_and_exceptions() {
        let lines = |count: usize| "x\n".repeat(count);
        let short = lines(500);
        let long = lines(501);
        let longer = lines(801);
        let tree = WorkingTree::from_files(&[
            ("crates/a/src/short.rs", &short),
            ("crates/a/src/long.rs", &long),
            ("crates/a/tests/it/long.rs", &long),
            ("crates/a/tests/it/longer.rs", &longer),
        ]);
        let paths = |long: &[(&str, &str)]| -> Vec<String> {
            check_lengths(&tree, long).into_iter().map(|finding| finding.path).collect()
        };
        assert_eq!(paths(&[]), ["crates/a/src/long.rs", "crates/a/tests/it/longer.rs"]);
        assert_eq!(paths(&[("crates/a/src/long.rs", "a table")]), ["crates/a/tests/it/longer.rs"]);
        let stale = [("crates/a/src/short.rs", "once long"), ("crates/a/src/long.rs", "a table")];
        assert_eq!(paths(&stale), ["crates/a/src/short.rs", "crates/a/tests/it/longer.rs"]);
    }

    #[test]
    fn ignored_tests_and_placeholders_are_reported_with_lines() {
        let text = [
            "//! Head.\n",
            "#[",
            "ignore = \"slow\"]\n",
            "fn f() { todo",
            "!() }\n",
            "let x = dbg",
            "!(1);\n",
            "// ignored_events is fine\n",
        ]
        .concat();
        let lines: Vec<usize> =
            check_unfinished(&file("a.rs", &text)).into_iter().map(|finding| finding.line).collect();
        assert_eq!(lines, [2, 3, 4]);
    }

    #[test]
    fn environment_reads_outside_allowed_files_are_reported() {
        let read = ["//! Head.\nlet url = std::env::", "var(\"DATABASE_URL\");\n"].concat();
        let count = |path: &str, text: &str| check_environment(&file(path, text)).len();
        assert_eq!(count("crates/store/src/lib.rs", &read), 1);
        assert_eq!(count("crates/node/src/build.rs", &read), 1);
        for path in
            ["crates/node/src/config/env.rs", "crates/cli/src/main.rs", "crates/store/tests/it/main.rs"]
        {
            assert_eq!(count(path, &read), 0, "{path}");
        }
        let in_module = format!("//! Head.\n#[cfg(test)]\nmod tests {{\n{read}}}\n");
        assert_eq!(count("crates/store/src/lib.rs", &in_module), 0);
        assert_eq!(count("crates/store/src/lib.rs", &format!("{in_module}{read}")), 1);
    }

    #[test]
    fn only_wire_and_tests_build_http_clients() {
        let text =
            "let a = reqwest::Client::new();\nlet b = Client::builder();\nlet c = WitnessClient::new();\n";
        let lines = |path: &str| -> Vec<usize> {
            let file = SourceFile { path: path.to_owned(), text: text.to_owned() };
            check_http_clients(&file).into_iter().map(|finding| finding.line).collect()
        };
        assert_eq!(lines("crates/evm/src/rpc.rs"), [1, 2]);
        assert!(lines("crates/wire/src/http_client.rs").is_empty());
        assert!(lines("crates/evm/tests/it/rpc.rs").is_empty());
    }
}
