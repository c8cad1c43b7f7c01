//! `bowline actions`: lists, calls and deletes named actions. `bowline apply` defines them.
//!
//! The idempotency key is never generated here, because running the command again must not repeat the effect.

use std::path::PathBuf;

use bowline_actions::responses::NamedAction;
use bowline_client::{ApiError, Call};
use bowline_files::StructuredDocument;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, to_plain_text};
use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::value::RawValue;
use serde_json::{Map, Value, json};
use uuid::Uuid;

use crate::apply::ApprovalRule;
use crate::calls::{self, WaitArgs};
use crate::triggers::{OrganizationArgs, call_with_organization, list_with_organization};

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// List named actions
    List(OrganizationArgs),
    /// Show an action's definition, with its secrets masked
    Show(ActionNameArgs),
    /// Call an action; without --wait, exit code 0 means only that the call was accepted
    Call(CallOptions),
    /// Delete an action, and cancel its unsent calls
    Delete {
        #[command(flatten)]
        target: ActionNameArgs,
        #[command(flatten)]
        sure: YesArgs,
    },
}

#[derive(Debug, Args)]
struct ActionNameArgs {
    /// The action's name
    name: String,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
struct CallOptions {
    #[command(flatten)]
    target: ActionNameArgs,
    /// The arguments as a JSON object
    #[arg(default_value = "{}", conflicts_with = "file")]
    arguments: String,
    /// Read the arguments from a JSON or YAML file, or - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Identifies the call: the same key returns the same call
    #[arg(long = "key", value_name = "KEY")]
    idempotency_key: String,
    /// The event or call whose story this call joins
    #[arg(long, value_name = "ID")]
    caused_by: Option<Uuid>,
    #[command(flatten)]
    wait: WaitArgs,
}

#[derive(Serialize)]
struct ActionCallRequestBody {
    /// Sent as written, so that no number is rounded before the node validates it.
    arguments: Box<RawValue>,
    idempotency_key: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    caused_by: Option<Uuid>,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    match options.command {
        Command::Call(options) => return call(context, options).await,
        Command::List(organization) => {
            match list_with_organization(context, organization, Call::get(&["api", "v1", "actions"])).await? {
                None => {}
                Some(text) if context.is_json() => output::line(&text)?,
                Some(text) => output::table(
                    ["name", "type", "approval", "callers"],
                    response::data::<Vec<NamedAction>>(&text)?.into_iter().map(action_row).collect::<Result<
                        Vec<_>,
                        _,
                    >>(
                    )?,
                )?,
            }
        }
        Command::Show(ActionNameArgs { name, organization }) => {
            match call_with_organization(context, organization, Call::get(&["api", "v1", "actions", &name]))
                .await?
            {
                None => {}
                Some(text) if context.is_json() => output::line(&text)?,
                Some(text) => {
                    let members: Map<String, Value> = response::data(&text)?;
                    output::fields(
                        members.iter().map(|(name, value)| (name.as_str(), to_plain_text(value))),
                    )?;
                }
            }
        }
        Command::Delete { target: ActionNameArgs { name, organization }, sure } => {
            sure.confirm(context, &format!("the action {name} and cancel its unsent calls")).await?;
            match call_with_organization(
                context,
                organization,
                Call::delete(&["api", "v1", "actions", &name]),
            )
            .await?
            {
                None => {}
                Some(_) if context.is_json() => output::line(&json!({ "deleted": name }).to_string())?,
                Some(_) => output::line(&format!("deleted action {name}"))?,
            }
        }
    }
    Ok(CommandExitCode::Done)
}

async fn call(context: &CommandContext, options: CallOptions) -> CommandResult {
    let CallOptions { target, arguments, file, idempotency_key, caused_by, wait } = options;
    let arguments = file.map_or(Ok(arguments), |file| StructuredDocument::read(&file)?.json())?;
    let arguments = RawValue::from_string(arguments)
        .map_err(|error| CommandError::usage(format!("the arguments are not valid JSON: {error}")))?;
    let body = ActionCallRequestBody { arguments, idempotency_key, caused_by };
    let request = Call::post(&["api", "v1", "actions", &target.name, "calls"], &body)?;
    calls::send_wait_and_print(context, target.organization, request, wait).await.map_err(|failure| {
        match failure.exit {
            CommandExitCode::Unreachable => failure.with_hint("repeat the command with the same --key"),
            _ => failure,
        }
    })
}

fn action_row(action: NamedAction) -> Result<[String; 4], ApiError> {
    let rule = action.approval.as_ref().map(response::read::<ApprovalRule>).transpose()?;
    let approval = rule.and_then(|rule| rule.workflow.or(rule.role.map(|role| format!("role {role}"))));
    let named = |caller: &String| {
        let client = action.clients.iter().find(|(_, id)| caller.strip_prefix("client:") == Some(id));
        client.map_or_else(|| caller.clone(), |(name, _)| format!("client:{name}"))
    };
    let callers: Vec<_> = action.callers.iter().map(named).collect();
    Ok([action.name, action.action_type, approval.unwrap_or_default(), callers.join(", ")])
}
