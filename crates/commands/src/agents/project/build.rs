//! `bowline agent build`: compiles a project to `build/agent.wasm` with its language's own toolchain.
//!
//! The project's files determine the language. Dependencies are installed inside the project, and the tools' output
//! goes to standard error.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::{fs, io};

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::{Value, json};

const MODULE: &str = "build/agent.wasm";
const RUST_HINT: &str = "Rust agents need cargo and `rustup target add wasm32-unknown-unknown`";
const PYTHON_HINT: &str = "Python agents need Python 3.10 or newer with venv and pip";
const NODE_HINT: &str = "TypeScript and AssemblyScript agents need Node.js 20 or newer with npm";

#[derive(Debug, Args)]
pub(in crate::agents) struct Options {
    /// The project's folder
    #[arg(value_name = "DIR", default_value = ".")]
    folder: PathBuf,
}

pub(in crate::agents) fn run(context: &CommandContext, options: &Options) -> CommandResult {
    context.reject_curl()?;
    let module = build(&options.folder)?.display().to_string();
    output::line(&if context.is_json() { json!({ "module": module }).to_string() } else { module })?;
    Ok(CommandExitCode::Done)
}

/// Builds the project and returns the module's path.
pub(super) fn build(folder: &Path) -> Result<PathBuf, CommandError> {
    let compile = match ["Cargo.toml", "app.py", "package.json"].map(|file| folder.join(file).is_file()) {
        [true, _, _] => build_rust,
        [_, true, _] => build_python,
        [_, _, true] => build_npm,
        _ => {
            let cause = format!("{} has no Cargo.toml, app.py or package.json", folder.display());
            return Err(CommandError::usage(cause).with_hint("`bowline agent create NAME` creates a project"));
        }
    };
    let module = folder.join(MODULE);
    fs::create_dir_all(folder.join("build")).map_err(file_error(folder))?;
    // A failed build must not leave an older module to be deployed.
    if module.exists() {
        fs::remove_file(&module).map_err(file_error(&module))?;
    }
    compile(&folder.canonicalize().map_err(file_error(folder))?)?;
    fs::metadata(&module).map_err(file_error(&module))?;
    Ok(module)
}

fn build_rust(folder: &Path) -> Result<(), CommandError> {
    let mut cargo = command(folder, "cargo", "build --release --message-format json-render-diagnostics");
    let config = folder.join(".cargo/config.toml");
    let tables = config.is_file().then(|| bowline_node::read_tables(&config)).transpose();
    let tables: Option<Value> = tables.map_err(|error| CommandError::usage(error.to_string()))?;
    if tables.is_none_or(|tables| tables["build"]["target"].is_null()) {
        cargo.args(["--target", "wasm32-unknown-unknown"]);
    }
    let messages = execute(cargo.stdout(Stdio::piped()), RUST_HINT)?;
    let module = messages.lines().rev().find_map(|line| {
        let message = bowline_types::json_value(line).ok()?;
        let mut files = message["filenames"].as_array()?.iter().filter_map(Value::as_str);
        files.find(|file| file.ends_with(".wasm")).map(PathBuf::from)
    });
    let module = module.ok_or_else(|| {
        CommandError::negative_result("cargo built no module").with_hint("set `crate-type = [\"cdylib\"]`")
    })?;
    fs::copy(&module, folder.join(MODULE)).map(drop).map_err(file_error(&module))
}

fn build_python(folder: &Path) -> Result<(), CommandError> {
    let venv = folder.join(".venv");
    install_if_changed(&folder.join("requirements.txt"), &venv, || {
        execute(&mut command(folder, "python3", "-m venv .venv"), PYTHON_HINT)?;
        let install = "-m pip install --quiet --disable-pip-version-check --requirement requirements.txt";
        execute(&mut command(folder, venv.join("bin/python"), install), PYTHON_HINT)
    })?;
    // Run the script through the interpreter, because its shebang contains the path that the folder had at
    // installation.
    let arguments = ".venv/bin/componentize-py --wit-path caxton-agent/agent.wit --world agent componentize caxton_component \
        --python-path . --python-path caxton-agent --output";
    let mut componentize = command(folder, venv.join("bin/python"), arguments);
    execute(
        componentize.arg(MODULE).env("VIRTUAL_ENV", &venv),
        "dependencies must be pure Python, and listed in requirements.txt",
    )
    .map(drop)
}

fn build_npm(folder: &Path) -> Result<(), CommandError> {
    install_if_changed(&folder.join("package.json"), &folder.join("node_modules"), || {
        execute(&mut command(folder, "npm", "install --include=dev --no-audit --no-fund"), NODE_HINT)
    })?;
    execute(&mut command(folder, "npm", "run --silent build"), NODE_HINT).map(drop)
}

/// Runs `install` unless it has already succeeded for the current list of dependencies.
fn install_if_changed(
    list: &Path,
    packages: &Path,
    install: impl FnOnce() -> Result<String, CommandError>,
) -> Result<(), CommandError> {
    let wanted = fs::read(list).map_err(file_error(list))?;
    let stamp = packages.join(".bowline-installed");
    if fs::read(&stamp).is_ok_and(|installed| installed == wanted) {
        return Ok(());
    }
    output::print_message(&format!("installing the dependencies in {}", list.display()));
    install()?;
    fs::create_dir_all(packages).and_then(|()| fs::write(&stamp, wanted)).map_err(file_error(&stamp))
}

fn command(folder: &Path, program: impl AsRef<Path>, arguments: &str) -> Command {
    let mut command = Command::new(program.as_ref());
    command
        .args(arguments.split_whitespace())
        .current_dir(folder)
        .stdout(io::stderr())
        .stderr(Stdio::inherit());
    command
}

/// Runs a tool, and returns its standard output if that is piped.
fn execute(command: &mut Command, hint: &str) -> Result<String, CommandError> {
    let program = command.get_program().display().to_string();
    let output = command
        .output()
        .map_err(|error| CommandError::usage(format!("cannot run {program}: {error}")).with_hint(hint))?;
    if !output.status.success() {
        return Err(CommandError::negative_result(format!("{program} failed ({})", output.status))
            .with_hint(format!("see its output above; {hint}")));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

pub(super) fn file_error(path: &Path) -> impl Fn(io::Error) -> CommandError {
    move |error| CommandError::usage(format!("{}: {error}", path.display()))
}
