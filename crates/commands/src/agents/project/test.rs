//! `bowline agent test`: runs the scenarios in `tests/*.json` against the built module, without a node.
//!
//! The module runs in the node's sandbox under its manifest. Each scenario starts with a new agent, and no tool is
//! really called.

use std::fs;
use std::path::{Path, PathBuf};

use bowline_agents::{AgentName, Workbench};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use super::build::{build, file_error};
use super::scenario::AgentScenario;
use crate::agents::deploy::manifest::read_manifest;

#[derive(Debug, Args)]
pub(in crate::agents) struct Options {
    /// The project's folder, with scenarios in tests/*.json
    #[arg(value_name = "DIR", default_value = ".")]
    folder: PathBuf,
    /// Test this module instead of building the project
    #[arg(long, value_name = "FILE")]
    module: Option<PathBuf>,
    /// The manifest [default: manifest.json, .toml, .yaml or .yml in the folder]
    #[arg(long, value_name = "FILE")]
    manifest: Option<PathBuf>,
    /// The name that the agent sees as its own
    #[arg(long, default_value = "agent")]
    name: AgentName,
}

pub(in crate::agents) fn run(context: &CommandContext, options: &Options) -> CommandResult {
    context.reject_curl()?;
    let Options { folder, module, manifest, name } = options;
    let scenarios = read_scenarios(&folder.join("tests"))?;
    let defaults =
        ["manifest.json", "manifest.toml", "manifest.yaml", "manifest.yml"].map(|file| folder.join(file));
    let manifest = manifest.as_ref().or(defaults.iter().find(|file| file.exists()));
    let manifest = manifest.map(|file| read_manifest(file)).transpose()?.unwrap_or_default();
    let module = module.clone().map_or_else(|| build(folder), Ok)?;
    let code = fs::read(&module).map_err(file_error(&module))?;
    if !context.quiet() {
        output::print_message(&format!("compiling {} ({} KiB)", module.display(), code.len() >> 10));
    }
    let mut agent = Workbench::new(name.clone(), &code, manifest)
        .map_err(|error| CommandError::negative_result(error.to_string()))?;
    let mut exit = CommandExitCode::Done;
    for (file, scenario) in scenarios {
        agent.reset();
        let problem = scenario.run(&mut agent).err();
        if problem.is_some() {
            exit = CommandExitCode::No;
        }
        output::line(&match problem {
            _ if context.is_json() => {
                json!({ "scenario": file, "passed": problem.is_none(), "problem": problem }).to_string()
            }
            Some(problem) => format!("FAILED {file}: {problem}"),
            None => format!("ok {file}"),
        })?;
    }
    Ok(exit)
}

fn read_scenarios(folder: &Path) -> Result<Vec<(String, AgentScenario)>, CommandError> {
    let mut scenarios = Vec::new();
    for entry in fs::read_dir(folder).map_err(file_error(folder))? {
        let path = entry.map_err(file_error(folder))?.path();
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        if matches!(extension.to_str(), Some("toml" | "jsonl" | "jsonc" | "json5")) {
            return Err(CommandError::usage(format!(
                "{}: scenarios must be JSON or YAML files",
                path.display()
            ))
            .with_hint("convert it, or move it to a subfolder if it is not a scenario"));
        }
        if bowline_files::DocumentFormat::of_extension(&path).is_some() {
            let file = path.display().to_string();
            let scenario = AgentScenario::parse(&bowline_files::StructuredDocument::read(&path)?.json()?)
                .map_err(|error| CommandError::usage(format!("{file}: {error}")))?;
            scenarios.push((file, scenario));
        }
    }
    if scenarios.is_empty() {
        return Err(CommandError::usage(format!("{} has no scenarios (*.json or *.yaml)", folder.display())));
    }
    scenarios.sort_by(|(left, _), (right, _)| left.cmp(right));
    Ok(scenarios)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_scenario_is_skipped_because_of_its_extension() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.JSON"), r#"[{"restart":true}]"#).unwrap();
        assert_eq!(read_scenarios(folder.path()).unwrap().len(), 1);
        fs::write(folder.path().join("b.yaml"), "- restart: true").unwrap();
        assert_eq!(read_scenarios(folder.path()).unwrap().len(), 2);
        fs::write(folder.path().join("c.json5"), "[]").unwrap();
        assert!(read_scenarios(folder.path()).err().unwrap().cause.contains("must be JSON"));
    }
}
