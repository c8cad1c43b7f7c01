//! `bowline agent create`: generates a starter agent project that builds without changes.
//!
//! The project includes the SDK, so it builds without this repository. The command refuses to write into a
//! non-empty folder.

pub(super) mod build;
mod scenario;
pub(super) mod test;

use std::path::{Path, PathBuf};

use bowline_agents::AgentName;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, ValueEnum};
use serde_json::json;

use super::templates::{
    ASSEMBLYSCRIPT_FILES, COMMON_FILES, PYTHON_FILES, RUST_FILES, TYPESCRIPT_FILES, TemplateFile,
};

/// The placeholder for the agent's name in templates.
const NAME_PLACEHOLDER: &str = "{{name}}";

#[derive(Debug, Args)]
pub(super) struct Options {
    /// The agent's name
    name: AgentName,
    /// The programming language
    #[arg(long, value_enum, default_value = "rust")]
    language: Language,
    /// The project folder [default: the agent's name]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

/// The languages that have an SDK.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Language {
    Rust,
    Python,
    #[value(name = "typescript")]
    TypeScript,
    #[value(name = "assemblyscript")]
    AssemblyScript,
}

pub(super) fn run(context: &CommandContext, options: &Options) -> CommandResult {
    context.reject_curl()?;
    let folder = options.folder.clone().unwrap_or_else(|| PathBuf::from(options.name.as_str()));
    let template = match options.language {
        Language::Rust => RUST_FILES,
        Language::Python => PYTHON_FILES,
        Language::TypeScript => TYPESCRIPT_FILES,
        Language::AssemblyScript => ASSEMBLYSCRIPT_FILES,
    };
    let template = &[COMMON_FILES, template].concat();
    write(&folder, template, &options.name)?;
    if context.is_json() {
        let files: Vec<&str> = template.iter().map(|(path, _)| *path).collect();
        output::line(&json!({ "folder": folder, "files": files }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let shown = folder.display();
    output::line(&format!("created {shown} with an agent that replies to requests"))?;
    output::print_message(&format!(
        "next: `bowline agent test {shown}` builds and tests it; its README.md explains how to deploy it"
    ));
    Ok(CommandExitCode::Done)
}

fn write(folder: &Path, template: &[TemplateFile], name: &AgentName) -> Result<(), CommandError> {
    let to_failure = |path: &Path, error: &std::io::Error| {
        CommandError::usage(format!("cannot write {}: {error}", path.display()))
            .with_hint("specify a writable folder with --folder")
    };
    if std::fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some()) {
        return Err(CommandError::usage(format!("the folder {} is not empty", folder.display()))
            .with_hint("specify another folder with --folder"));
    }
    for (path, text) in template {
        let path = folder.join(path);
        let parent = path.parent().unwrap_or(folder);
        std::fs::create_dir_all(parent).map_err(|error| to_failure(parent, &error))?;
        std::fs::write(&path, text.replace(NAME_PLACEHOLDER, name.as_str()))
            .map_err(|error| to_failure(&path, &error))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn template_substitutes_name_and_rejects_non_empty_folder() {
        let site = tempfile::tempdir().unwrap();
        let name: AgentName = "greeter".parse().unwrap();
        for (language, template) in [("rust", RUST_FILES), ("assemblyscript", ASSEMBLYSCRIPT_FILES)] {
            let template = &[COMMON_FILES, template].concat();
            let folder = site.path().join(language);
            write(&folder, template, &name).unwrap();
            let readme = std::fs::read_to_string(folder.join("README.md")).unwrap();
            assert!(readme.contains("greeter") && !readme.contains(NAME_PLACEHOLDER), "{readme}");
            assert!(write(&folder, template, &name).unwrap_err().cause.contains("not empty"));
        }
    }
}
