//! `bowline chain new`: creates a Rust project with a contract, a test and a copy of the SDK.
//!
//! The SDK is embedded in the binary, so the project builds without this repository. The command contacts
//! no node and never writes into a folder that has files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

const NAME_BYTES_MAX: usize = 64;

macro_rules! sdk {
    ($path:literal) => {
        (concat!("accumen-contract/", $path), include_str!(concat!("../../../../sdk/contract/", $path)))
    };
}

/// Each file's path in the project and its text, in which `{{name}}` stands for the contract's name.
const FILES: &[(&str, &str)] = &[
    (".cargo/config.toml", include_str!("template/config.toml")),
    (".gitignore", "/target\n"),
    ("Cargo.toml", include_str!("template/package.toml")),
    ("README.md", include_str!("template/README.md")),
    ("src/lib.rs", include_str!("template/lib.rs")),
    sdk!("Cargo.toml"),
    sdk!("src/bridge.rs"),
    sdk!("src/call.rs"),
    sdk!("src/context.rs"),
    sdk!("src/crypto.rs"),
    sdk!("src/exports.rs"),
    sdk!("src/failure.rs"),
    sdk!("src/gas.rs"),
    sdk!("src/heap.rs"),
    sdk!("src/host.rs"),
    sdk!("src/json.rs"),
    sdk!("src/json/finite.rs"),
    sdk!("src/json/owned.rs"),
    sdk!("src/json/reader.rs"),
    sdk!("src/json/serde_support.rs"),
    sdk!("src/json/writer.rs"),
    sdk!("src/lib.rs"),
    sdk!("src/log.rs"),
    sdk!("src/memory.rs"),
    sdk!("src/party.rs"),
    sdk!("src/report.rs"),
    sdk!("src/storage.rs"),
    sdk!("src/testing.rs"),
    sdk!("src/testing/host.rs"),
    sdk!("src/tokens.rs"),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The contract's name, such as `catalog` for acc://catalog.acme
    #[arg(value_parser = parse_name)]
    name: String,
    /// The folder to create [default: NAME]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
}

pub(super) fn run(context: &CommandContext, Options { name, folder }: Options) -> CommandResult {
    context.reject_curl()?;
    let folder = folder.unwrap_or_else(|| PathBuf::from(&name));
    write(&folder, &name).map_err(|error| {
        CommandError::usage(format!("cannot create a project in {}: {error}", folder.display()))
            .with_hint("choose another folder with --folder")
    })?;
    if context.is_json() {
        let files: Vec<&str> = FILES.iter().map(|(path, _)| *path).collect();
        output::line(&json!({ "folder": folder.to_string_lossy(), "files": files }).to_string())?;
    } else {
        output::line(&format!("Created a contract in {}", folder.display()))?;
        output::print_message("next: run `cargo test` there; README.md explains how to build and deploy it");
    }
    Ok(CommandExitCode::Done)
}

fn write(folder: &Path, name: &str) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    if fs::read_dir(folder)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    for (path, text) in FILES {
        let path = folder.join(path);
        fs::create_dir_all(path.parent().unwrap_or(folder))?;
        fs::write(path, text.replace("{{name}}", name))?;
    }
    Ok(())
}

fn parse_name(name: &str) -> Result<String, String> {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    if (1..=NAME_BYTES_MAX).contains(&name.len()) && name.bytes().all(is_allowed) {
        return Ok(name.to_owned());
    }
    Err(format!(
        "expected 1 to {NAME_BYTES_MAX} lowercase letters, digits, `-` or `_`; use --folder for a path"
    ))
}
