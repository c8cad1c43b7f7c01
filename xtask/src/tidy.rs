//! `cargo xtask tidy` checks the repository rules that can be verified automatically in seconds.
//!
//! Each rule is one row of `RULES` and is implemented in the module for its topic. A rule returns findings
//! and never prints. A finding has a location, a problem and a fix. Nothing here compiles the workspace or
//! modifies a file. Git is used only for commit messages, and if they are unavailable, that rule is skipped
//! with an explanation.

mod claims;
mod commits;
mod docs;
mod doubled;
mod edges;
mod glossary;
mod json;
mod licences;
mod links;
pub(crate) mod migrations;
mod modules;
mod sources;
mod spdx;
mod style;
mod tree;
mod wording;
mod words;

use std::fmt;

use anyhow::Result;
use cargo_metadata::Metadata;

use crate::workspace::Workspace;
use commits::CommitHistory;
use tree::WorkingTree;

/// The input of every rule.
struct TidyInput {
    tree: WorkingTree,
    metadata: Metadata,
    /// The output of `Workspace::dependency_tree`.
    dependency_tree: String,
    history: CommitHistory,
}

type TidyRule = fn(&TidyInput) -> Vec<TidyFinding>;

/// Every rule, in the order in which findings are printed.
const RULES: &[(&str, TidyRule)] = &[
    ("dependencies between crates point down", edges::check_crate_layers),
    ("imports within `agents` point down", modules::check_module_order),
    ("pure crates know no server and no database", edges::check_pure_crates),
    ("files open with a head", sources::header_findings),
    ("files stay short", sources::length_findings),
    ("no test is switched off and no code is missing", sources::unfinished_code_findings),
    ("one module reads the environment", sources::environment_findings),
    ("texts become values through `types::json`", json::check_json_parsing),
    ("logic does not depend on wording", wording::check_message_comparisons),
    ("HTTP clients have one builder", sources::http_client_findings),
    ("each statement binds one value", style::packed_bindings),
    ("parameters and conditions are not packed", style::packed_forms),
    ("comments use the usual terms", style::terms),
    ("functions are named in the usual terms", style::function_names),
    ("no machine's paths", words::machine_paths),
    ("no notes to self", words::leftover_notes),
    ("the root's files exist", docs::root_files),
    ("relative links lead somewhere", links::check_relative_links),
    ("claims are backed by tests", claims::check_claims),
    ("the glossary names code that exists", glossary::check_glossary_names),
    ("licences are allowed", licences::check_licences),
    ("dependencies come from crates.io", licences::check_package_sources),
    ("one version of each dependency", doubled::check_duplicate_versions),
    ("both stores have the same migrations", migrations::check_migrations),
    ("commits have a body", commits::check_commit_bodies),
];

/// A violation of a rule.
#[derive(Debug, Clone, PartialEq, Eq)]
struct TidyFinding {
    /// Relative to the repository root.
    path: String,
    /// The 1-based line number, or 0 if the finding is about a commit.
    line: usize,
    problem: String,
    fix: String,
}

impl TidyFinding {
    fn new(path: &str, line: usize, what: impl Into<String>, fix: impl Into<String>) -> TidyFinding {
        TidyFinding { path: path.to_owned(), line, problem: what.into(), fix: fix.into() }
    }
}

impl fmt::Display for TidyFinding {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TidyFinding { path, line, problem: what, fix } = self;
        match line {
            0 => write!(out, "{path} {what}; {fix}"),
            line => write!(out, "{path}:{line}: {what}; {fix}"),
        }
    }
}

/// Runs every rule and prints the findings. Returns `true` if there are none.
pub(crate) fn run(workspace: &Workspace) -> Result<bool> {
    let repo = TidyInput {
        tree: WorkingTree::read(workspace.root())?,
        metadata: workspace.metadata()?,
        dependency_tree: workspace.dependency_tree()?,
        history: CommitHistory::read(workspace.root()),
    };
    let skipped = repo.history.unknown_reason();
    if let Some(reason) = skipped {
        println!("skipped: commits have a body: {reason}");
    }
    let mut findings_count = 0;
    for (name, rule) in RULES {
        let findings = rule(&repo);
        if !findings.is_empty() {
            println!("{name}:");
        }
        for finding in &findings {
            println!("{finding}");
        }
        findings_count += findings.len();
    }
    println!("{}", summary_line(findings_count, usize::from(skipped.is_some())));
    Ok(findings_count == 0)
}

fn summary_line(findings_count: usize, skipped_count: usize) -> String {
    let skipped = match skipped_count {
        0 => String::new(),
        count => format!(", {count} skipped"),
    };
    match findings_count {
        0 => format!("tidy: {} checks{skipped}, no findings", RULES.len() - skipped_count),
        count => format!("tidy: {count} findings{skipped}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finding_shows_location_problem_and_fix() {
        let finding = TidyFinding::new("crates/event-log/src/tail.rs", 7, "it is too long", "split it");
        assert_eq!(finding.to_string(), "crates/event-log/src/tail.rs:7: it is too long; split it");
        let finding = TidyFinding::new("commit 1f3d2c1", 0, "`[line] faster` has no body", "write one");
        assert_eq!(finding.to_string(), "commit 1f3d2c1 `[line] faster` has no body; write one");
    }

    #[test]
    fn summary_line_counts_checks_findings_and_skipped_checks() {
        assert_eq!(summary_line(0, 0), format!("tidy: {} checks, no findings", RULES.len()));
        assert_eq!(summary_line(3, 0), "tidy: 3 findings");
        assert_eq!(summary_line(0, 1), format!("tidy: {} checks, 1 skipped, no findings", RULES.len() - 1));
        assert_eq!(summary_line(3, 1), "tidy: 3 findings, 1 skipped");
    }
}
