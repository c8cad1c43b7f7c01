//! `bowline triggers`: creates, changes, tests and shows triggers, which are rules over the event log.
//!
//! All validation happens on the server, which names the invalid field.

mod breaker;
mod list;
mod show;
mod trials;
mod write;

use std::path::{Path, PathBuf};

use bowline_client::{ApiError, Call};
use bowline_files::StructuredDocument;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_terminal::organization::{default_organization, require_known_organization};
use bowline_terminal::short_id::IdArg;
use bowline_types::Code;
use clap::{Args, Subcommand};
use serde_json::Value;

use super::{ORGANIZATION_HEADER, OrganizationArgs};

pub(crate) const PATH: [&str; 3] = ["api", "v1", "triggers"];

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List triggers, oldest first
    List(list::Options),
    /// Show one trigger with its conditions and actions
    Show(TriggerArg),
    /// Make a trigger from a JSON or YAML file
    Create(write::CreateOptions),
    /// Change the fields of a trigger that a JSON or YAML file names
    Update(write::UpdateOptions),
    /// Delete a trigger, its state, and its jobs that were never attempted
    Delete(write::DeleteOptions),
    /// Enable a trigger
    Enable(TriggerArg),
    /// Disable a trigger
    Disable(TriggerArg),
    /// Let a trigger or an endpoint, as it is now, reach protected destinations; needs the admin permission
    Adopt(TriggerArg),
    /// Show whether a trigger would fire on an event, and why; exit 1 if it would not
    DryRun(trials::DryRunOptions),
    /// Show the past events on which a trigger would have fired
    Backtest(trials::BacktestOptions),
    /// Run a trigger's actions once, now; exit 1 if one fails
    Test(trials::TestOptions),
    /// Show a trigger's state, by condition and agent
    State(TriggerArg),
    /// Show a trigger's circuit breaker, change it, or close it
    Breaker(breaker::Options),
}

// One trigger.
#[derive(Debug, Args)]
pub(crate) struct TriggerArg {
    /// The trigger's ID, or its first 8 characters
    id: IdArg,
    #[command(flatten)]
    organization: OrganizationArgs,
}

impl TriggerArg {
    async fn id(&self, context: &CommandContext) -> Result<String, CommandError> {
        resolve(context, self.organization, &self.id).await
    }

    fn path<'a>(id: &'a str, rest: &[&'a str]) -> Vec<&'a str> {
        [&PATH[..], &[id], rest].concat()
    }
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list::run(context, options).await,
        Command::Show(one) => show::run(context, one).await,
        Command::Create(options) => write::create(context, options).await,
        Command::Update(options) => write::update(context, options).await,
        Command::Delete(options) => write::delete(context, options).await,
        Command::Enable(one) => write::set_enabled(context, one, true).await,
        Command::Disable(one) => write::set_enabled(context, one, false).await,
        Command::Adopt(one) => write::adopt(context, one).await,
        Command::DryRun(options) => trials::dry_run(context, options).await,
        Command::Backtest(options) => trials::backtest(context, options).await,
        Command::Test(options) => trials::test(context, options).await,
        Command::State(one) => trials::state(context, one).await,
        Command::Breaker(options) => breaker::run(context, options).await,
    }
}

/// A trigger's full ID.
pub(super) async fn resolve(
    context: &CommandContext,
    organization: OrganizationArgs,
    id: &IdArg,
) -> Result<String, CommandError> {
    let send = async |page| list_with_organization(context, organization, page).await;
    Ok(id.resolve(context, "trigger", Call::get(&PATH), send).await?.to_string())
}

/// Prints a response's warnings to standard error.
fn print_warnings(warnings: &[String]) {
    for warning in warnings {
        bowline_terminal::output::print_message(&format!("warning: {warning}"));
    }
}

/// Reads a JSON or YAML file. `-` means standard input.
pub(super) fn read_json(path: &Path) -> Result<Value, CommandError> {
    Ok(StructuredDocument::read(path)?.value()?)
}

/// A request whose body is a file. `--curl` names the file only if curl can send it unchanged.
pub(super) fn request_with_file_body(
    path: &Path,
    request: impl FnOnce(&Value) -> Result<Call, ApiError>,
) -> Result<Call, CommandError> {
    let document = StructuredDocument::read(path)?;
    let call = request(&document.value()?)?;
    Ok(if document.is_plain_json() { call.shown_as_file(path) } else { call })
}

/// Sends a request that needs an organization. An administrator's key has none, so the saved one is used, and
/// is created on first use.
pub(crate) async fn call_with_organization(
    context: &CommandContext,
    organization: OrganizationArgs,
    call: Call,
) -> Result<Option<String>, CommandError> {
    Box::pin(send(context, organization, call, false)).await
}

/// Like `call_with_organization`, but for a list. Fails instead of creating a new organization if the server already
/// has some.
pub(crate) async fn list_with_organization(
    context: &CommandContext,
    organization: OrganizationArgs,
    call: Call,
) -> Result<Option<String>, CommandError> {
    Box::pin(send(context, organization, call, true)).await
}

async fn send(
    context: &CommandContext,
    organization: OrganizationArgs,
    call: Call,
    is_list: bool,
) -> Result<Option<String>, CommandError> {
    let client = context.client()?;
    let call = organization.add_header_to(call);
    if context.print_if_curl(&client, &call) {
        return Ok(None);
    }
    match client.text(&call).await {
        Err(error) if lacks_organization(&error) => {
            if is_list {
                require_known_organization(context).await?;
            }
            let organization = OrganizationArgs { organization: Some(default_organization(context).await?) };
            Ok(Some(client.text(&organization.add_header_to(call)).await?))
        }
        result => Ok(Some(result?)),
    }
}

/// Whether the server rejected a request because the credential covers all organizations and the request
/// specifies none.
fn lacks_organization(error: &ApiError) -> bool {
    let ApiError::Refused { code, .. } = error else { return false };
    code == Code::MissingRequiredField.as_str() && error.names_field(ORGANIZATION_HEADER)
}

// The path of a JSON or YAML file.
#[derive(Debug, Args)]
struct FileArgs {
    /// A JSON or YAML file; - for standard input
    #[arg(long, short, value_name = "FILE")]
    file: PathBuf,
}
