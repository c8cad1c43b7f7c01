//! Checks that the glossary names only existing code, so that it is updated when code is renamed or moved.
//!
//! In the tables of `docs/introduction/glossary.md`, every backticked span is an identifier. `crate::Name`
//! must occur in that crate, and an unqualified name in any crate, as a whole word on a non-comment line.
//! Whether the definition is correct is left to the reviewer.

use super::tree::{SourceFile, WorkingTree};
use super::{TidyFinding, TidyInput};

const GLOSSARY: &str = "docs/introduction/glossary.md";

/// Checks that every name in the glossary's tables occurs in the code.
pub(super) fn check_glossary_names(repo: &TidyInput) -> Vec<TidyFinding> {
    check(&repo.tree)
}

fn check(tree: &WorkingTree) -> Vec<TidyFinding> {
    let Some(glossary) = tree.file(GLOSSARY) else {
        return vec![TidyFinding::new(GLOSSARY, 1, "the file is missing", "write it")];
    };
    let mut findings = Vec::new();
    let mut names_count = 0;
    for (index, line) in glossary.text.lines().enumerate().filter(|(_, line)| line.starts_with('|')) {
        for name in line.split('`').skip(1).step_by(2) {
            names_count += 1;
            if !occurs(name, tree) {
                let fix = "write the name that the code has now, or remove the row";
                findings.push(TidyFinding::new(
                    GLOSSARY,
                    index + 1,
                    format!("the code has no `{name}`"),
                    fix,
                ));
            }
        }
    }
    if names_count == 0 {
        findings.push(TidyFinding::new(GLOSSARY, 1, "it names no code", "name the code of each word"));
    }
    findings
}

fn occurs(name: &str, tree: &WorkingTree) -> bool {
    let (folder, word) = match name.split_once("::") {
        Some((owner, word)) => (format!("crates/{owner}/"), word),
        None => ("crates/".to_owned(), name),
    };
    tree.files().filter(|file| file.path.starts_with(&folder)).any(|file| has_word(file, word))
}

/// Returns whether a source file contains `word` outside comment lines.
fn has_word(file: &SourceFile, word: &str) -> bool {
    let comment = match file.path.rsplit_once('.') {
        Some((_, "rs")) => "//",
        Some((_, "sql")) => "--",
        _ => return false,
    };
    let lines = file.text.lines().filter(|line| !line.trim_start().starts_with(comment));
    lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_')).any(|found| found == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn faults(rows: &str) -> Vec<String> {
        let text = format!("`free` text\n\n| word | code |\n|---|---|\n{rows}");
        let tree = WorkingTree::from_files(&[
            (GLOSSARY, &text),
            ("crates/store/src/lib.rs", "/// A `Pledge`.\npub struct Lease {\n    epoch: u64,\n}\n"),
            ("crates/store/src/migrations/a.sql", "-- no pledges\nCREATE TABLE leases (name TEXT);\n"),
            ("crates/event-log/src/lib.rs", "pub struct LineReader;\n"),
        ]);
        check(&tree).into_iter().map(|finding| format!("{}: {}", finding.line, finding.problem)).collect()
    }

    #[test]
    fn qualified_and_unqualified_glossary_identifiers_are_resolved() {
        let rows = "| lease | `store::Lease`, `leases` |\n| epoch | `epoch` |\n| reader | `event-log::LineReader` |\n";
        assert_eq!(faults(rows), Vec::<String>::new());
    }

    #[test]
    fn missing_moved_or_comment_only_names_are_reported() {
        let rows = "| lease | `event-log::Lease` |\n| pledge | `Pledge` |\n| table | `pledges` |\n| part | `Leas` |\n";
        let expected = [
            "5: the code has no `event-log::Lease`",
            "6: the code has no `Pledge`",
            "7: the code has no `pledges`",
            "8: the code has no `Leas`",
        ];
        assert_eq!(faults(rows), expected);
    }

    #[test]
    fn a_glossary_without_names_is_a_finding() {
        assert_eq!(faults("| lease | none |\n"), ["1: it names no code"]);
        assert_eq!(check(&WorkingTree::from_files(&[])).len(), 1);
    }
}
