//! `bowline people import`: sends a CSV file to the node repeatedly, until all of it has been
//! applied.
//!
//! The node parses and validates the file. The first response lists all changes; later responses list only
//! the remaining ones.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use bowline_approvals::Problem;
use bowline_approvals::responses::PeopleImportReport;
use bowline_client::{ApiError, Call};
use bowline_files::TEXT_BYTES_MAX;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::Args;
use serde::de::IgnoredAny;
use serde_json::json;

use crate::approvals::{API_PREFIX, ApprovalsConnectionArgs, parse_data};

#[derive(Debug, Args)]
#[command(
    after_help = "The headings are login, name, email, roles, department, manager and active. Only login or \
                        email is required. A missing column changes nothing, and an empty cell clears the value."
)]
pub(in crate::approvals) struct Options {
    /// The CSV file
    file: PathBuf,
    /// Validate the file and show what would change
    #[arg(long)]
    dry_run: bool,
    /// Mail an invitation to each listed person who has an address and cannot sign in yet
    #[arg(long)]
    invite: bool,
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    Options { file, dry_run, invite }: Options,
) -> CommandResult {
    context.reject_curl()?;
    let call = Call::post_bytes(&[API_PREFIX.as_slice(), &["users", "import"]].concat(), read(&file)?.into());
    let call = listener.add_organization_header(
        call.query("dryRun", dry_run.then_some(true)).query("invite", invite.then_some(true)),
    );
    let mut report: PeopleImportReport =
        parse_data(&listener.client(context)?.text(&call).await.inspect_err(list_problems)?)?;
    while report.remaining > 0 {
        output::print_message(&format!("{} writes remain", report.remaining));
        let next = listener.fetch::<PeopleImportReport>(context, &call).await;
        report.remaining = next
            .map_err(|failure| failure.with_hint("run the command again to continue the import"))?
            .remaining;
    }
    if !dry_run {
        warn_without_sender(context, listener).await;
    }
    if context.is_json() {
        output::line(&json!({ "success": true, "data": report }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let would = if dry_run { "would be " } else { "" };
    for (change, logins) in [
        ("created", &report.created),
        ("updated", &report.updated),
        ("made an administrator", &report.promoted),
        ("deactivated", &report.deactivated),
        ("reactivated", &report.reactivated),
        ("invited", &report.invited),
    ] {
        logins.iter().try_for_each(|login| {
            output::line(&format!("{}: {would}{change}", output::sanitize(login, usize::MAX)))
        })?;
    }
    for (change, people) in [("added", &report.added_roles), ("removed", &report.removed_roles)] {
        for (login, roles) in people {
            let login = output::sanitize(login, usize::MAX);
            output::line(&format!("{login}: roles {would}{change}: {}", roles.join(", ")))?;
        }
    }
    output::line(&format!(
        "{} {would}created, {} {would}updated, {} unchanged",
        report.created.len(),
        report.updated.len(),
        report.unchanged
    ))?;
    if !invite && !report.created.is_empty() {
        output::print_message(
            "note: new people cannot sign in yet; import the file with --invite to mail their invitations",
        );
    }
    if !report.ignored_columns.is_empty() {
        output::print_message(&format!(
            "ignored columns: {}",
            output::sanitize(&report.ignored_columns.join(", "), usize::MAX)
        ));
    }
    Ok(CommandExitCode::Done)
}

/// Warns if the organization has no notification sender, without which addresses have no effect. The change
/// has already been made, so a failed check does not fail the command.
pub(super) async fn warn_without_sender(context: &CommandContext, listener: &ApprovalsConnectionArgs) {
    if let Ok(None) =
        listener.fetch::<Option<IgnoredAny>>(context, &listener.get(&["messages", "sender"])).await
    {
        output::print_message(
            "note: nobody is notified until the organization has a sender; see Notifications in docs/guides/people.md",
        );
    }
}

/// Prints the remaining problems, because the error message names only the first invalid cell.
fn list_problems(error: &ApiError) {
    let ApiError::Refused { details: Some(details), .. } = error else { return };
    for Problem { path, message } in response::read::<Vec<Problem>>(details).into_iter().flatten().skip(1) {
        output::print_message(&output::sanitize(&format!("{path}: {message}"), usize::MAX));
    }
}

/// Reads the raw bytes, because the node detects their encoding. `-` means standard input.
fn read(file: &Path) -> Result<Vec<u8>, CommandError> {
    let unreadable =
        |problem: String| CommandError::usage(format!("cannot read {}: {problem}", file.display()));
    let source: Box<dyn Read> = if file == Path::new("-") {
        Box::new(io::stdin())
    } else {
        Box::new(File::open(file).map_err(|error| unreadable(error.to_string()))?)
    };
    let mut bytes = Vec::new();
    source.take(TEXT_BYTES_MAX + 1).read_to_end(&mut bytes).map_err(|error| unreadable(error.to_string()))?;
    if bytes.len() as u64 > TEXT_BYTES_MAX {
        return Err(unreadable(format!("it is larger than {TEXT_BYTES_MAX} bytes")));
    }
    Ok(bytes)
}
