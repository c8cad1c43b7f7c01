//! `bowline approvals messages`: manages a user's address and topics for approval notifications.
//!
//! The node validates the address. An organization's notification sender can be set only through the API,
//! because it may contain secrets.

use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandResult;
use clap::Args;
use serde_json::{Value, json};

use super::{API_PREFIX, ApprovalsConnectionArgs, show};

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The email address for notifications
    #[arg(conflicts_with = "off")]
    email: Option<String>,
    /// The topics: waiting, asked, late, decided [default: all]
    #[arg(long, value_name = "TOPICS", value_delimiter = ',', requires = "email")]
    about: Vec<String>,
    /// Turn off notifications
    #[arg(long)]
    off: bool,
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: Options,
) -> CommandResult {
    let path = [API_PREFIX.as_slice(), &["messages", "me"]].concat();
    let call = match options {
        Options { email: Some(email), about, .. } => {
            Call::put(&path, &notification_settings_body(&email, &about))?
        }
        Options { off: true, .. } => Call::delete(&path),
        Options { .. } => Call::get(&path),
    };
    listener
        .call_and_print(context, &listener.add_organization_header(call), show::print_notification_settings)
        .await
}

fn notification_settings_body(email: &str, about: &[String]) -> Value {
    match about {
        [] => json!({ "email": email }),
        about => json!({ "email": email, "about": about }),
    }
}
