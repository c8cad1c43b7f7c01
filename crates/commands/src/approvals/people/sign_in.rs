//! `bowline approvals sign-in`: exchanges a login and password for a session token.
//!
//! The password is read from standard input, so it appears in neither the process list nor the shell history.

use std::io::{self, BufRead as _};

use bowline_approvals::responses::SignInSessionResponse;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use serde_json::json;

use crate::approvals::{ApprovalsConnectionArgs, parse_data};

pub(in crate::approvals) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    login: &str,
    organization: Option<String>,
) -> CommandResult {
    let mut body = json!({ "organizationId": listener.organization, "login": login, "password": "********" });
    if let Some(name) = organization {
        body["organization"] = json!(name);
    }
    let masked = body.clone();
    body["password"] = json!(read_password()?);
    let call = listener.post(&["auth", "login"], &body)?.shown_as(&masked)?;
    let response = listener.call(context, &call).await.map_err(|failure| match failure.code.as_deref() {
        Some("ORGANIZATION_REQUIRED") => failure.with_hint("repeat the command with `--to NAME`"),
        _ => failure,
    });
    let Some(text) = response? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    output::line(&parse_data::<SignInSessionResponse>(&text)?.token)?;
    output::print_message("use it as the API key: `export BOWLINE_API_KEY=TOKEN`");
    Ok(CommandExitCode::Done)
}

/// The first line of standard input, without a byte order mark or line ending.
pub(super) fn read_password() -> Result<String, CommandError> {
    let mut line = Vec::new();
    let read = io::stdin().lock().read_until(b'\n', &mut line).and_then(|_| bowline_files::decode(&line));
    let line = read.map_err(|error| CommandError::usage(format!("cannot read the password: {error}")))?;
    Ok(line.trim_end_matches(['\r', '\n']).to_owned())
}
