//! `bowline init`: writes the approved-refund example as a new project.
//!
//! It never overwrites a file, and each project gets its own secrets.

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::SavedStreamDefaults;
use bowline_terminal::output;
use clap::Args;
use serde_json::json;
use uuid::Uuid;

const FILES: [(&str, &str); 5] = [
    ("README.md", include_str!("../../../examples/refund/README.md")),
    ("bowline.yaml", include_str!("../../../examples/refund/bowline.yaml")),
    ("node.yaml", include_str!("../../../examples/refund/node.yaml")),
    ("payments.py", include_str!("../../../examples/refund/payments.py")),
    (".gitignore", "/.env\n/bowline.log\n/data\n"),
];

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The project's folder, which is created if necessary
    #[arg(value_name = "DIR")]
    folder: PathBuf,
}

#[allow(clippy::unused_async, reason = "all commands have this signature")]
pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let Options { folder } = options;
    let [key, password] = [Uuid::new_v4(), Uuid::new_v4()].map(Uuid::simple);
    let secrets = format!(
        "export PAY_URL=\"http://127.0.0.1:${{PAY_PORT:-9000}}\"\nexport PAY_KEY={key}\nPASSWORD={password}\n"
    );
    let files = [FILES.as_slice(), &[(".env", &secrets)]].concat();
    if let Some(path) =
        files.iter().map(|(name, _)| folder.join(name)).find(|path| path.symlink_metadata().is_ok())
    {
        return Err(CommandError::usage(format!("{} already exists; nothing was written", path.display()))
            .with_hint("choose another folder"));
    }
    let shown = folder.display().to_string();
    write(&folder, &files)
        .map_err(|error| CommandError::usage(format!("cannot write to {shown}: {error}")))?;
    // Save default stream IDs, so that commands run in the project need no `--organization`.
    SavedStreamDefaults::load_or_create(&folder.join("data"), StreamArgs::default())?;
    if context.is_json() {
        let names: Vec<_> = files.iter().map(|(name, _)| name).collect();
        output::line(&json!({ "folder": shown, "files": names }).to_string())?;
    } else {
        output::line(&format!("created an approved-refund project in {shown}"))?;
        output::flush()?;
        output::print_message("next: run the commands in its README.md");
    }
    Ok(CommandExitCode::Done)
}

fn write(folder: &Path, files: &[(&str, &str)]) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    files.iter().try_for_each(|(name, text)| {
        let mode = if *name == ".env" { 0o600 } else { 0o666 };
        OpenOptions::new()
            .write(true)
            .create_new(true)
            .mode(mode)
            .open(folder.join(name))?
            .write_all(text.as_bytes())
    })
}
