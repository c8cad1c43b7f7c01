//! Selects the files to lint and determines their languages.
//!
//! The selection depends on the working tree and the exemption list, never on the commit history, so a shallow clone
//! gives the same result. A stale exemption is an error, because it would exempt a future file with the same name.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

pub(super) const EXEMPTIONS: &str = "xtask/lint/exempt.txt";
/// Linux reads no more of an interpreter line than this.
const SHEBANG_BYTES_MAX: u64 = 256;

/// The files to check.
pub(super) struct LintSelection {
    pub(super) sources: Vec<LintSourceFile>,
    /// One message per entry that must be removed from the list.
    pub(super) stale_exemptions: Vec<String>,
}

pub(super) struct LintSourceFile {
    /// Relative to the repository root.
    pub(super) path: PathBuf,
    pub(super) language: LintLanguage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LintLanguage {
    Shell,
    Python,
    /// Includes JavaScript.
    TypeScript,
    /// A `.ts` file below a folder named `assembly`, which is that language's convention.
    AssemblyScript,
    /// A GitHub Actions workflow.
    Workflow,
    /// Only below `sdk/`.
    Rust,
}

impl LintSelection {
    /// Every tracked or untracked file that is neither ignored nor exempt.
    pub(super) fn new_files(root: &Path) -> Result<LintSelection> {
        let mut git = Command::new("git");
        git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]);
        let output = git.current_dir(root).output().context("cannot run git")?;
        ensure!(output.status.success(), "git ls-files failed: {}", String::from_utf8_lossy(&output.stderr));
        let mut sources = BTreeMap::new();
        for path in output.stdout.split(|byte| *byte == 0).map(|path| Path::new(OsStr::from_bytes(path))) {
            sources.extend(LintSourceFile::from_path(root, path)?.map(|source| (path, source)));
        }
        let list =
            fs::read_to_string(root.join(EXEMPTIONS)).with_context(|| format!("cannot read {EXEMPTIONS}"))?;
        let mut stale_exemptions = Vec::new();
        for (line, entry) in (1..).zip(list.lines().map(str::trim)) {
            if !entry.is_empty() && !entry.starts_with('#') && sources.remove(Path::new(entry)).is_none() {
                stale_exemptions.push(format!(
                    "{EXEMPTIONS}:{line}: {entry} is missing, listed twice, or not subject to linting; remove the entry"
                ));
            }
        }
        Ok(LintSelection { sources: sources.into_values().collect(), stale_exemptions })
    }

    /// The given files, whose paths are relative to the current directory.
    pub(super) fn from_paths(root: &Path, paths: &[PathBuf]) -> Result<LintSelection> {
        let mut sources = Vec::new();
        for path in paths {
            let name = path.display();
            let absolute = path.canonicalize().with_context(|| format!("cannot find {name}"))?;
            let relative =
                absolute.strip_prefix(root).with_context(|| format!("{name} is outside the repository"))?;
            sources.push(LintSourceFile::from_path(root, relative)?.with_context(|| {
                format!("no check applies to {name}; name individual files (see docs/development/testing.md)")
            })?);
        }
        Ok(LintSelection { sources, stale_exemptions: Vec::new() })
    }
}

impl LintSourceFile {
    /// Returns `None` if no check applies, or if the path is not a regular file.
    fn from_path(root: &Path, path: &Path) -> Result<Option<LintSourceFile>> {
        let absolute = root.join(path);
        if !absolute.symlink_metadata().is_ok_and(|metadata| metadata.is_file()) {
            return Ok(None);
        }
        let language = match language_of_path(path) {
            Some(language) => Some(language),
            None => {
                let mut head = Vec::new();
                File::open(&absolute)
                    .and_then(|file| file.take(SHEBANG_BYTES_MAX).read_to_end(&mut head))
                    .with_context(|| format!("cannot read {}", path.display()))?;
                language_of_shebang(&String::from_utf8_lossy(&head))
            }
        };
        Ok(language.map(|language| LintSourceFile { path: path.to_owned(), language }))
    }

    pub(super) fn is_test(&self) -> bool {
        let stem = self.path.file_stem().unwrap_or_default().to_string_lossy();
        self.path.iter().any(|part| part == "tests" || part == "e2e")
            || stem.starts_with("test_")
            || stem.ends_with(".test")
    }

    /// The closest enclosing folder that contains a file with this name, relative to `root`.
    pub(super) fn folder_with(&self, root: &Path, name: &str) -> Option<&Path> {
        self.path.ancestors().skip(1).find(|folder| root.join(folder).join(name).is_file())
    }
}

impl AsRef<OsStr> for LintSourceFile {
    fn as_ref(&self) -> &OsStr {
        self.path.as_os_str()
    }
}

/// Groups files that one invocation of a tool can check together.
pub(super) fn group_by<'a, K: Ord>(
    files: &[&'a LintSourceFile],
    key: impl Fn(&'a LintSourceFile) -> K,
) -> BTreeMap<K, Vec<&'a LintSourceFile>> {
    let mut groups = BTreeMap::<K, Vec<_>>::new();
    for file in files {
        groups.entry(key(file)).or_default().push(*file);
    }
    groups
}

fn language_of_path(path: &Path) -> Option<LintLanguage> {
    match path.extension()?.to_str()? {
        "sh" | "bash" => Some(LintLanguage::Shell),
        "py" | "pyi" => Some(LintLanguage::Python),
        "yml" if path.starts_with(".github/workflows") => Some(LintLanguage::Workflow),
        "rs" if path.starts_with("sdk") => Some(LintLanguage::Rust),
        // `cargo xtask console --check` covers the console's TypeScript, its tests and its generated bundle.
        "ts" | "tsx" if path.starts_with("console/src") => None,
        _ if path.starts_with("console/e2e") || path.starts_with("crates/gateway/console") => None,
        "ts" if path.iter().any(|part| part == "assembly") => Some(LintLanguage::AssemblyScript),
        "ts" | "tsx" | "mts" | "cts" | "js" | "jsx" | "mjs" | "cjs" => Some(LintLanguage::TypeScript),
        _ => None,
    }
}

fn language_of_shebang(head: &str) -> Option<LintLanguage> {
    let words = head.lines().next()?.strip_prefix("#!")?.split_whitespace();
    words.filter_map(|word| word.rsplit('/').next()).find_map(|program| match program {
        "sh" | "bash" | "dash" | "ksh" => Some(LintLanguage::Shell),
        _ => program.starts_with("python").then_some(LintLanguage::Python),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_determine_the_language() {
        for (path, expected) in [
            ("sdk/agent/src/new.rs", Some(LintLanguage::Rust)),
            ("crates/event-log/src/new.rs", None),
            ("sdk/assemblyscript/assembly/new.ts", Some(LintLanguage::AssemblyScript)),
            ("console/src/new.tsx", None),
            ("console/src/new.js", Some(LintLanguage::TypeScript)),
            ("console/scripts/new.ts", Some(LintLanguage::TypeScript)),
            ("console/e2e/new.sh", Some(LintLanguage::Shell)),
            ("crates/gateway/console/chunk.js", None),
        ] {
            assert_eq!(language_of_path(Path::new(path)), expected, "{path}");
        }
    }

    #[test]
    fn shebangs_determine_the_language() {
        for (head, expected) in [
            ("#!/bin/sh -e\n", Some(LintLanguage::Shell)),
            ("#!/usr/bin/env -S bash -eu\n", Some(LintLanguage::Shell)),
            ("#!/usr/bin/env python3\n", Some(LintLanguage::Python)),
            ("#![no_std]\n", None),
            ("text\n#!/bin/sh\n", None),
            ("", None),
        ] {
            assert_eq!(language_of_shebang(head), expected, "{head}");
        }
    }
}
