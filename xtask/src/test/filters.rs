//! Checks the filters in `.config/nextest.toml` against the tests that exist.
//!
//! nextest accepts a filter that matches nothing, so a renamed test would silently lose its settings or change its profile.
//! Only running a test shows whether it needs an external program, so the quick tests that have never run here are run once.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

pub(super) const CONFIG: &str = ".config/nextest.toml";

/// The record of the quick tests that have passed in this target folder without requesting an external program.
pub(super) struct CheckedQuickTests(PathBuf);

impl CheckedQuickTests {
    pub(super) fn in_folder(target: &Path) -> Self {
        Self(target.join("quick-tests-checked"))
    }

    /// Returns the tests that are not recorded, or `None` before the first full run.
    pub(super) fn missing<'t>(&self, quick: &'t BTreeSet<String>) -> Option<Vec<&'t String>> {
        let recorded = fs::read_to_string(&self.0).ok()?;
        let recorded: BTreeSet<&str> = recorded.lines().collect();
        Some(quick.iter().filter(|test| !recorded.contains(test.as_str())).collect())
    }

    pub(super) fn record(&self, quick: &BTreeSet<String>) -> Result<()> {
        let lines: String = quick.iter().map(|test| format!("{test}\n")).collect();
        fs::write(&self.0, lines).with_context(|| format!("cannot write {}", self.0.display()))
    }
}

/// Returns the words in the `test(…)` terms of a configuration that are part of no test's name.
pub(super) fn unmatched_words<'c>(config: &'c str, tests: &BTreeSet<String>) -> Vec<&'c str> {
    let lines = config.lines().filter(|line| !line.starts_with('#'));
    let terms = lines
        .flat_map(|line| line.match_indices("test(").map(|(at, start)| argument(&line[at + start.len()..])));
    let words = terms.flat_map(|term| term.split(|letter: char| !letter.is_alphanumeric() && letter != '_'));
    words.filter(|word| !tests.iter().any(|test| test.contains(word))).collect()
}

/// Returns the text before the parenthesis that closes a term.
fn argument(rest: &str) -> &str {
    let mut depth = 1;
    let end = rest.find(|letter| {
        depth += i32::from(letter == '(') - i32::from(letter == ')');
        depth == 0
    });
    &rest[..end.unwrap_or(rest.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_names_no_test_is_reported() {
        let tests = BTreeSet::from(["it sqlite::kept".to_owned(), "it postgres::other".to_owned()]);
        let config =
            "# test(comment)\nfilter = 'test(/^(sqlite|renamed)::kept/) - kind(bench) | test(=removed)'";
        assert_eq!(unmatched_words(config, &tests), ["renamed", "removed"]);
    }

    #[test]
    fn quick_tests_are_missing_until_they_are_recorded() {
        let target = tempfile::tempdir().unwrap();
        let checked = CheckedQuickTests::in_folder(target.path());
        let mut quick = BTreeSet::from(["it old".to_owned()]);
        assert_eq!(checked.missing(&quick), None);
        checked.record(&quick).unwrap();
        quick.insert("it new".to_owned());
        assert_eq!(checked.missing(&quick).unwrap(), ["it new"]);
    }
}
