//! Checks that both database engines have the same migrations. Each migration, in any crate, needs a file of
//! the same name for the other engine. Numbers must be unique, because a database has a single migration
//! history.
//!
//! The contents differ, since each engine has its own SQL dialect. A later migration either raises the storage
//! level, or leaves the database usable by every build of that level.

use std::collections::BTreeMap;

use super::tree::WorkingTree;
use super::{TidyFinding, TidyInput};

const FOLDERS: [&str; 2] = ["/migrations/sqlite/", "/migrations/postgres/"];

/// The schema version at which the current storage level begins.
pub(crate) const LEVEL_SCHEMA: u32 = 96;

/// Statements that can break a running node, as sequences of keywords.
const BREAKING_STATEMENTS: [&str; 9] = [
    "DROP TABLE",
    "DROP COLUMN",
    "DROP VIEW",
    "DROP INDEX",
    "DROP DEFAULT",
    "RENAME",
    "SET NOT NULL",
    "ADD CONSTRAINT",
    "TYPE",
];

/// Checks that each migration exists for both engines and has a unique number.
pub(super) fn check_migrations(repo: &TidyInput) -> Vec<TidyFinding> {
    check(&repo.tree)
}

fn check(tree: &WorkingTree) -> Vec<TidyFinding> {
    let mut findings = Vec::new();
    let mut numbers: BTreeMap<&str, &str> = BTreeMap::new();
    for file in tree.ending_with(".sql") {
        let path = file.path.as_str();
        for (own, other) in [(FOLDERS[0], FOLDERS[1]), (FOLDERS[1], FOLDERS[0])] {
            let Some((_, name)) = path.split_once(own) else { continue };
            let twin = path.replace(own, other);
            if tree.file(&twin).is_none() {
                let fix = "add the same change in this engine's own SQL, even if it is only a comment";
                findings.push(TidyFinding::new(
                    &twin,
                    1,
                    "this migration exists for the other engine only",
                    fix,
                ));
            }
            let number = name.split('_').next().unwrap_or(name);
            if number.parse().is_ok_and(|version: u32| version > LEVEL_SCHEMA) {
                findings.extend(check_compatibility(path, &file.text));
            }
            let first = numbers.entry(number).or_insert(name);
            if *first != name {
                let fault = format!("{first} has the same number");
                findings.push(TidyFinding::new(path, 1, fault, "take the next free number of the workspace"));
            }
        }
    }
    findings
}

fn check_compatibility(path: &str, sql: &str) -> Option<TidyFinding> {
    let raise = "or raise the storage level; see docs/development/releasing.md";
    if !path.ends_with(&format!("_min_{LEVEL_SCHEMA}.sql")) {
        let fault = format!(
            "the name does not end in `_min_{LEVEL_SCHEMA}`, so other builds of this level would stop"
        );
        return Some(TidyFinding::new(path, 1, fault, format!("make it compatible and rename it, {raise}")));
    }
    let code = sql.lines().filter_map(|line| line.split("--").next());
    let words = format!(" {} ", code.flat_map(str::split_whitespace).collect::<Vec<_>>().join(" "))
        .replace([';', ','], " ");
    let statement = BREAKING_STATEMENTS
        .iter()
        .find(|statement| words.to_uppercase().contains(&format!(" {statement} ")))?;
    let fault = format!("`{statement}` can break other builds of this level");
    Some(TidyFinding::new(path, 1, fault, format!("only add to the schema, {raise}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SQLITE: &str = "crates/a/src/tables/migrations/sqlite/0001_line.sql";
    const POSTGRES: &str = "crates/a/src/tables/migrations/postgres/0001_line.sql";

    #[test]
    fn migration_for_only_one_engine_is_reported() {
        assert_eq!(check(&WorkingTree::from_files(&[(SQLITE, ""), (POSTGRES, "")])), []);
        for (path, missing) in [(SQLITE, POSTGRES), (POSTGRES, SQLITE)] {
            let findings = check(&WorkingTree::from_files(&[(path, "")]));
            assert_eq!(findings.iter().map(|finding| finding.path.as_str()).collect::<Vec<_>>(), [missing]);
        }
    }

    #[test]
    fn a_later_migration_must_be_compatible_with_the_current_level() {
        for (name, sql, is_accepted) in [
            ("9000_notes", "CREATE TABLE notes (id uuid);", false),
            ("9000_notes_min_9000", "CREATE TABLE notes (id uuid);", false),
            ("9000_notes_min_N", "-- Do not rename it.\nCREATE TABLE notes (id uuid);", true),
            ("9000_notes_min_N", "alter table notes drop\n  column text;", false),
        ] {
            let name = name.replace('N', &LEVEL_SCHEMA.to_string());
            let paths = [SQLITE, POSTGRES].map(|path| path.replace("0001_line", &name));
            assert_eq!(
                check(&WorkingTree::from_files(&[(&paths[0], sql), (&paths[1], sql)])).is_empty(),
                is_accepted,
                "{name}: {sql}"
            );
        }
    }

    #[test]
    fn duplicate_migration_number_is_reported() {
        let others = [SQLITE, POSTGRES].map(|path| path.replace("/a/", "/b/").replace("line", "jobs"));
        let findings = check(&WorkingTree::from_files(&[
            (SQLITE, ""),
            (POSTGRES, ""),
            (&others[0], ""),
            (&others[1], ""),
        ]));
        assert_eq!(findings.len(), 2, "{findings:?}");
    }
}
