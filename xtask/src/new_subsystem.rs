//! `cargo xtask new-subsystem NAME` creates a working subsystem by copying the smallest existing one.
//!
//! It copies `crates/census` and its commands under the new name, and registers the copy everywhere `census`
//! is registered. Because the sample is part of the product, the compiler and tests keep it correct, and
//! there is no template to go stale. Nothing is written unless every registration site is found.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use clap::Args;

use crate::test::{self, TestRunOutcome};
use crate::tidy::migrations::LEVEL_SCHEMA;
use crate::workspace::Workspace;

#[derive(Args)]
pub(crate) struct Options {
    /// The name of the crate, its settings, tables, routes and commands: one word of 3 to 20 lower-case letters
    #[arg(value_parser = parse_name)]
    name: String,
}

/// The name of the subsystem that is copied.
const SAMPLE_SUBSYSTEM: &str = "census";

/// The file with the sample's CLI commands.
const COMMANDS: &str = "crates/commands/src/census.rs";

/// The sample's registration sites, as a file and the exact text after which a renamed copy is inserted.
const REGISTRATIONS: &[(&str, &str)] = &[
    ("Cargo.toml", "bowline-census = { path = \"crates/census\" }\n"),
    ("crates/node/Cargo.toml", "bowline-census.workspace = true\n"),
    (
        "crates/node/src/config/mod.rs",
        "    /// The counts of event types.\n    pub census: bowline_census::Config,\n",
    ),
    ("crates/node/src/config/mod.rs", "            census: bowline_census::Config::default(),\n"),
    (
        "crates/node/src/subsystem_list.rs",
        "        boxed(bowline_census::CensusSubsystem::new(config.census.clone())),\n",
    ),
    ("crates/commands/src/lib.rs", "mod census;\n"),
    (
        "crates/commands/src/lib.rs",
        "    /// Count the events of each type\n    #[command(subcommand)]\n    Census(census::Command),\n",
    ),
    ("crates/cli/src/groups.rs", " \"census\","),
    (
        "crates/commands/src/lib.rs",
        "        Command::Census(what) => block_on(census::run(context, what)),\n",
    ),
    ("xtask/src/tidy/edges/layers.rs", "const CENSUS: &str = \"bowline-census\";\n"),
    (
        "xtask/src/tidy/edges/layers.rs",
        "    CrateLayerRule {\n        name: CENSUS,\n        layer: 3,\n        may_use: &[TYPES, RUNTIME, STORE, PROJECTION, HTTP, EVENT_LOG, SUBSYSTEM, ROUTE_MACROS],\n    },\n",
    ),
    ("xtask/src/tidy/edges/layers.rs", "            CENSUS,\n"),
    (
        "docs/reference/rights.md",
        "| `GET /api/v1/census` | 401 | 403 | 501 | 501 | 403 | 403 | 501 | 403 | 501 |\n\
         | `POST /api/v1/census/rebuild` | 401 | 403 | 403 | 403 | 403 | 403 | 403 | 403 | 501 |\n",
    ),
];

/// The name of the subsystem that [`generate_and_test`] creates.
const TRIAL_SUBSYSTEM: &str = "sample";

/// Creates a subsystem in a copy of the repository, then runs its tests and those of the CLI.
pub(crate) fn generate_and_test(workspace: &Workspace) -> Result<TestRunOutcome> {
    let folder = tempfile::tempdir().context("cannot make a folder for a copy of the repository")?;
    let copy = workspace.copy_into(folder.path())?;
    if !run(&copy, &Options { name: TRIAL_SUBSYSTEM.to_owned() })? {
        bail!("the new subsystem can't be formatted; the errors of `cargo fmt` are above");
    }
    let tests_of = |arguments: &[&str]| {
        let cargo_args = arguments.iter().map(|argument| (*argument).to_owned()).collect();
        test::run(&copy, &test::Options { cargo_args, ..test::Options::default() })
    };
    let own = tests_of(&["-p", &format!("bowline-{TRIAL_SUBSYSTEM}")])?;
    if !own.is_success() {
        return Ok(own);
    }
    // The CLI depends on the whole node, so this compiles every registration.
    let registered = tests_of(&["-p", "bowline-cli", "--bins"])?;
    Ok(if registered.is_success() { own } else { registered })
}

/// Writes the subsystem and formats the workspace.
pub(crate) fn run(workspace: &Workspace, options: &Options) -> Result<bool> {
    let files = generate(workspace.root(), &options.name)?;
    for (path, text) in &files {
        let path = workspace.root().join(path);
        fs::create_dir_all(path.parent().context("a file has a folder")?)?;
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    // Add the new package to the lock file, then rewrap long lines.
    workspace.metadata()?;
    let formatted = workspace.cargo().args(["fmt", "--all"]).status().context("cannot run cargo fmt")?;
    for path in files.keys() {
        println!("{}", path.display());
    }
    let name = &options.name;
    eprintln!("next: `cargo xtask test -- -p bowline-{name}`, and docs/development/adding-a-subsystem.md");
    Ok(formatted.success())
}

fn parse_name(text: &str) -> Result<String, String> {
    match (3..=20).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_lowercase()) {
        true => Ok(text.to_owned()),
        false => Err("take one word of 3 to 20 lower-case letters".to_owned()),
    }
}

/// Returns the contents of every new or changed file, keyed by path relative to the root.
fn generate(root: &Path, name: &str) -> Result<BTreeMap<PathBuf, String>> {
    let number = next_migration(root)?;
    let renamed = |text: &str| rename(text, name, number);
    let mut files = BTreeMap::new();
    let crate_folder = Path::new("crates").join(SAMPLE_SUBSYSTEM);
    for path in files_below(&root.join(&crate_folder))?.into_iter().chain([root.join(COMMANDS)]) {
        let own = path.strip_prefix(root)?.to_str().context("the sample's paths are UTF-8")?.to_owned();
        let new = PathBuf::from(renamed(&own));
        if root.join(&new).exists() {
            bail!("{} exists; take another name", new.display());
        }
        files.insert(new, renamed(&fs::read_to_string(&path)?));
    }
    for (file, sample) in REGISTRATIONS {
        let path = PathBuf::from(file);
        let text = match files.remove(&path) {
            Some(text) => text,
            None => fs::read_to_string(root.join(&path)).with_context(|| format!("cannot read {file}"))?,
        };
        let Some(end) = text.find(sample).map(|start| start + sample.len()) else {
            bail!(
                "{file} no longer has {sample:?}; register the sample there as REGISTRATIONS says, or correct that"
            );
        };
        let copy = renamed(sample);
        let (before, after) = text.split_at(end);
        files.insert(path, format!("{before}{copy}{after}"));
    }
    Ok(files)
}

/// Renames the sample in `text` and gives it the migration number `number`.
fn rename(text: &str, name: &str, number: u32) -> String {
    let (first, rest) = name.split_at(1);
    let capitalized = format!("{}{rest}", first.to_uppercase());
    text.replace("migrations![28 ", &format!("migrations![{number} "))
        .replace("0028_census", &format!("{number:04}_census_min_{LEVEL_SCHEMA}"))
        .replace("CENSUS", &name.to_uppercase())
        .replace("Census", &capitalized)
        .replace(SAMPLE_SUBSYSTEM, name)
}

/// Returns the number after the highest migration number in the workspace.
fn next_migration(root: &Path) -> Result<u32> {
    let mut last = 0;
    for file in files_below(&root.join("crates"))? {
        if file.extension().is_none_or(|ending| ending != "sql") {
            continue;
        }
        let name = file.file_name().and_then(|name| name.to_str()).unwrap_or_default();
        let number = name.split('_').next().and_then(|number| number.parse().ok());
        last = last.max(number.with_context(|| format!("{} has no number", file.display()))?);
    }
    Ok(last + 1)
}

pub(crate) fn files_below(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let path = entry?.path();
        match path.is_dir() {
            true => files.extend(files_below(&path)?),
            false => files.push(path),
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the claim in docs/development/adding-a-subsystem.md that a subsystem touches only its crate,
    /// the node's list and settings, the commands, the two lists and its routes' permissions.
    #[test]
    fn new_subsystem_touches_only_the_documented_files() {
        let workspace = Workspace::find().unwrap();
        let files = generate(workspace.root(), "sample").unwrap();
        let shared: Vec<&str> = files
            .keys()
            .map(|path| path.to_str().unwrap())
            .filter(|path| !path.starts_with("crates/sample/") && *path != "crates/commands/src/sample.rs")
            .collect();
        let measure = [
            "Cargo.toml",
            "crates/cli/src/groups.rs",
            "crates/commands/src/lib.rs",
            "crates/node/Cargo.toml",
            "crates/node/src/config/mod.rs",
            "crates/node/src/subsystem_list.rs",
            "docs/reference/rights.md",
            "xtask/src/tidy/edges/layers.rs",
        ];
        assert_eq!(shared, measure);
        for (path, text) in &files {
            let sample_is_left = text.to_lowercase().contains(SAMPLE_SUBSYSTEM);
            assert_eq!(sample_is_left, shared.contains(&path.to_str().unwrap()), "{}", path.display());
        }
        let number = next_migration(workspace.root()).unwrap();
        assert!(files.contains_key(Path::new(&format!(
            "crates/sample/src/tables/migrations/postgres/{number:04}_sample_min_{LEVEL_SCHEMA}.sql"
        ))));
        assert!(
            files[Path::new("crates/sample/src/tables/mod.rs")].contains(&format!("migrations![{number} "))
        );
    }

    #[test]
    fn invalid_or_taken_names_are_rejected() {
        for name in ["ab", "two-words", "Upper", "a2c", ""] {
            assert!(parse_name(name).is_err(), "{name}");
        }
        let refused = generate(Workspace::find().unwrap().root(), "anchor").unwrap_err().to_string();
        assert!(refused.contains("exists"), "{refused}");
    }
}
