//! Checks that claims in the documentation are backed by existing tests.
//!
//! In the `CLAIM_FILES` files, every table row must name at least one test in its last cell, as
//! `crate/module::function` in backticks, unless its status is `documentation` or `not there yet`. A module
//! refers to `crates/CRATE/tests/it/MODULE.rs`, and `crate/src/path::function` names a unit test. Whether the
//! test really proves the claim is left to the reviewer.

use super::tree::{SourceFile, WorkingTree};
use super::{TidyFinding, TidyInput};

const CLAIM_FILES: [&str; 2] = ["docs/reference/promises.md", "docs/runbooks/coverage.md"];
/// Cell values that exempt a row from naming a test.
const EXEMPT_STATUSES: [&str; 2] = ["documentation", "not there yet"];

/// Checks that every row names a test and that every named test exists.
pub(super) fn check_claims(repo: &TidyInput) -> Vec<TidyFinding> {
    check(&repo.tree)
}

fn check(tree: &WorkingTree) -> Vec<TidyFinding> {
    let missing = CLAIM_FILES.iter().filter(|path| tree.file(path).is_none());
    let missing = missing.map(|path| TidyFinding::new(path, 1, "the file is missing", "write it"));
    missing
        .chain(CLAIM_FILES.iter().filter_map(|path| tree.file(path)).flat_map(|file| check_rows(file, tree)))
        .collect()
}

fn check_rows(file: &SourceFile, tree: &WorkingTree) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    let mut is_body = false;
    let mut body_rows = 0;
    for (index, line) in file.text.lines().enumerate() {
        let Some(row) = line.strip_prefix('|') else {
            is_body = false;
            continue;
        };
        if row.chars().all(|c| "|-: ".contains(c)) {
            is_body = true;
        } else if is_body {
            body_rows += 1;
            let what = row_problems(row, tree);
            findings.extend(what.into_iter().map(|what| {
                TidyFinding::new(
                    &file.path,
                    index + 1,
                    what,
                    "name the test that shows it, as `crate/module::function`",
                )
            }));
        }
    }
    if body_rows == 0 {
        findings.push(TidyFinding::new(&file.path, 1, "it has no table of claims", "write the rows"));
    }
    findings
}

fn row_problems(row: &str, tree: &WorkingTree) -> Vec<String> {
    let cells: Vec<&str> = row.trim_end().trim_end_matches('|').split('|').map(str::trim).collect();
    let tests: Vec<&str> = test_names(cells.last().unwrap_or(&"")).collect();
    if tests.is_empty() && !cells.iter().any(|cell| EXEMPT_STATUSES.contains(cell)) {
        return vec!["the row names no test".to_owned()];
    }
    tests
        .into_iter()
        .filter(|name| !test_exists(name, tree))
        .map(|name| format!("there is no test `{name}`"))
        .collect()
}

/// Returns the backticked spans that look like test names.
fn test_names(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2).filter(|word| word.contains("::") && word.contains('/'))
}

fn test_exists(name: &str, tree: &WorkingTree) -> bool {
    let Some((place, function)) = name.rsplit_once("::") else { return false };
    let Some((owner, module)) = place.split_once('/') else { return false };
    let path = match module.strip_prefix("src/") {
        Some(inner) => format!("crates/{owner}/src/{inner}.rs"),
        None => format!("crates/{owner}/tests/it/{module}.rs"),
    };
    tree.file(&path).is_some_and(|file| file.text.contains(&format!("fn {function}(")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEST: (&str, &str) = ("crates/event-log/tests/it/tail.rs", "async fn it_wakes(site: Site) {}\n");
    const UNIT: (&str, &str) = ("crates/event-log/src/keys.rs", "fn places_are_given_back() {}\n");

    fn found(table: &str) -> Vec<String> {
        let text = format!("# Head\n\n| what | status | test |\n|---|---|---|\n{table}\n");
        let whole = "| a | b |\n|---|---|\n| x | `event-log/tail::it_wakes` |\n";
        let tree = WorkingTree::from_files(&[(CLAIM_FILES[0], whole), (CLAIM_FILES[1], &text), TEST, UNIT]);
        check(&tree).into_iter().map(|finding| format!("{}: {}", finding.line, finding.problem)).collect()
    }

    #[test]
    fn claims_citing_existing_tests_are_accepted() {
        let table = "| a | works | `event-log/tail::it_wakes`, `event-log/src/keys::places_are_given_back` |\n\
                     | b | documentation | |\n| c | not there yet | later |";
        assert_eq!(found(table), Vec::<String>::new());
    }

    #[test]
    fn row_without_an_existing_test_is_reported() {
        let table = "| a | works | `event-log/tail::it_woke` |\n| b | works | by hand |\n| c | works | `event-log/gone::it_wakes` |";
        assert_eq!(
            found(table),
            [
                "5: there is no test `event-log/tail::it_woke`",
                "6: the row names no test",
                "7: there is no test `event-log/gone::it_wakes`"
            ]
        );
    }

    #[test]
    fn missing_or_empty_claims_file_is_reported() {
        let tree = WorkingTree::from_files(&[(CLAIM_FILES[0], "# Nothing\n")]);
        let paths: Vec<_> = check(&tree).into_iter().map(|finding| (finding.path, finding.problem)).collect();
        assert_eq!(paths.len(), 2, "{paths:?}");
    }
}
