//! `bowline bench`: runs the separate `bowline-bench` program with the same arguments.
//!
//! The program is looked up next to this binary first, and then on the `PATH`.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use bowline_terminal::exit::{CommandError, CommandResult};
use clap::Args;

const PROGRAM: &str = "bowline-bench";

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The arguments of bowline-bench; `bowline bench help` lists them
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Replaces this process, and returns only if that fails.
pub(crate) fn run(options: Options) -> CommandResult {
    // The common options before the generator's name have been parsed, and are passed on as they were typed.
    let mut common: Vec<OsString> = std::env::args_os().collect();
    common.truncate(common.len() - options.arguments.len());
    let is_command = |pair: &[OsString]| pair[1] == "bench" && pair[0] != "--data" && pair[0] != "--api-key";
    let common = common.windows(2).filter(|pair| !is_command(pair)).map(|pair| &pair[1]);
    let sibling = std::env::current_exe().ok().map(|path| path.with_file_name(PROGRAM));
    let program = sibling.filter(|path| path.is_file()).unwrap_or_else(|| PROGRAM.into());
    let error = Command::new(&program).args(common).args(options.arguments).exec();
    Err(CommandError::usage(format!("cannot run {}: {error}", program.display())).with_hint(
        "build it with `cargo build --release --package bowline-bench`, and put it next to bowline or on the PATH",
    ))
}
