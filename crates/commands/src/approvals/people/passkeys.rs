//! `bowline people passkeys`: lists, revokes and resets a person's passkeys.
//!
//! Only a browser can enrol a passkey or sign with one, so that happens in the console.

use bowline_approvals::responses::{EnrolledPasskey, PasskeyList};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use super::find;
use crate::approvals::{API_PREFIX, ApprovalsConnectionArgs};

#[derive(Debug, Args)]
pub(in crate::approvals) struct Options {
    /// The person's name, login or ID
    person: String,
    /// Revoke this passkey at once
    #[arg(long, value_name = "FINGERPRINT", group = "change")]
    revoke: Option<String>,
    /// Remove all passkeys in 24 hours, and notify the person (administrators only)
    #[arg(long, group = "change")]
    reset: bool,
    /// Cancel a reset that has not taken effect
    #[arg(long, group = "change")]
    cancel_reset: bool,
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: Options,
) -> CommandResult {
    context.reject_curl()?;
    let id = find(context, listener, &options.person).await?.id.to_string();
    let delete = |rest: &[&str]| {
        listener
            .add_organization_header(Call::delete(&[API_PREFIX.as_slice(), &["users", &id], rest].concat()))
    };
    let call = match &options.revoke {
        Some(fingerprint) => delete(&["passkeys", fingerprint]),
        None if options.reset => listener.post(&["users", &id, "passkey-reset"], &json!({}))?,
        None if options.cancel_reset => delete(&["passkey-reset"]),
        None => listener.get(&["users", &id, "passkeys"]),
    };
    listener.call_and_print(context, &call, show).await
}

fn show(list: PasskeyList) -> Result<(), CommandError> {
    if list.passkeys.is_empty() {
        output::print_message("no passkeys");
    }
    // Users copy fingerprints, so avoid a table, which could truncate them.
    for EnrolledPasskey { fingerprint, name, created_at, revoked_at, .. } in list.passkeys {
        let state = revoked_at.map_or_else(|| format!("enrolled {created_at}"), |at| format!("revoked {at}"));
        output::line(&format!("{fingerprint}  {}, {state}", output::sanitize(&name, usize::MAX)))?;
    }
    list.resets_at.map_or(Ok(()), |at| output::line(&format!("a reset removes them at {at}")))
}
