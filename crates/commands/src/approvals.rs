//! `bowline approvals`: manages workflows, approval requests and each user's inbox.
//!
//! Requests go to the node's main address, or to a separate approvals listener. A user signs in once and
//! passes the token as the API key. The node decides which transitions the user may take.

mod audit;
mod decide;
mod documents;
mod fields;
mod groups;
mod lists;
mod manage;
mod messages;
mod people;
mod rebuild;
mod request;
mod review;
mod show;
mod sign;
pub(crate) mod verify;
mod workflows;

use std::fs;
use std::path::{Path, PathBuf};

use bowline_client::{Call, Client, Url};
use bowline_runtime::ErrorReasonCode;
use bowline_terminal::args::parse_url;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, FailureOrigin};
use bowline_terminal::local::SavedStreamDefaults;
use bowline_terminal::output;
use bowline_terminal::program::{self, BOWLINE_OPTION_NAMES, ProgramOptionNames};
use bowline_terminal::response::{self, ApiResponseEnvelope, to_plain_text};
use bowline_terminal::short_id::IdArg;
use bowline_types::TenantId;
use clap::{Args, Subcommand};
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use serde_json::{Value, json};
use uuid::Uuid;

use self::decide::DecisionCommandKind;
pub(crate) use self::groups::{PeopleOptions, WorkflowOptions};
use crate::checkpoints::CheckpointArgs;

/// The common prefix of API paths.
const API_PREFIX: [&str; 2] = ["api", "v1"];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    listener: ApprovalsConnectionArgs,
    #[command(subcommand)]
    command: Command,
}

// The approvals API address and the organization.
#[derive(Debug, Args)]
struct ApprovalsConnectionArgs {
    /// The approvals API address [default: /approvals below --url]
    #[arg(long, global = true, env = "BOWLINE_APPROVALS_URL", value_name = "URL")]
    #[arg(value_parser = parse_url)]
    approvals_url: Option<Url>,
    /// The organization, if the API key is valid for all organizations
    #[arg(long, global = true, env = "BOWLINE_ORGANIZATION", value_name = "UUID")]
    organization: Option<TenantId>,
    /// Your signing key file, if the node does not hold a key for you
    #[arg(long, global = true, env = "BOWLINE_APPROVALS_KEY", value_name = "FILE")]
    signing_key: Option<PathBuf>,
}

// These are not deferred, because `transition` changes an option that must already exist.
#[derive(Debug, Subcommand)]
enum Command {
    /// Sign in with the password on standard input, and print a token to use as the API key
    SignIn {
        /// The name to sign in with
        login: String,
        /// The organization's name, if you belong to several
        #[arg(long, value_name = "NAME")]
        to: Option<String>,
    },
    /// Add a person (administrators only)
    AddPerson(people::NewPersonArgs),
    // `bowline people` and `bowline workflows` parse these two.
    #[command(skip)]
    People(people::Command),
    #[command(skip)]
    Workflows(workflows::Command),
    /// Generate a signing key file, and print the public key for an administrator to register
    Key {
        /// The file for the key; keep it secret
        file: PathBuf,
    },
    /// Create an approval request, attach documents and submit it
    Request(request::Options),
    /// List, search or export requests, or show one
    #[command(visible_alias = "show")]
    List(lists::Options),
    /// List requests awaiting your decision, including those delegated to you
    Inbox(lists::InboxOptions),
    /// Approve a request as you last saw it, or submit a draft
    Approve(decide::Options),
    /// Reject a request as you last saw it
    Reject(decide::Options),
    /// Submit a draft
    Submit(decide::Options),
    /// Take any transition, such as an escalation
    #[command(mut_arg("to", |to| to.required(true)))]
    Transition(decide::Options),
    /// Cancel your request, or any request as an administrator
    Cancel(manage::CancelOptions),
    /// As an administrator, assign people to decide a request in its current state
    Reassign(manage::ReassignOptions),
    /// Change the fields of a draft
    Edit(manage::EditOptions),
    /// Reopen a rejected request, optionally change its fields, and submit it again
    Resubmit(manage::ResubmitOptions),
    /// Add a document to a request, or replace the one with the same name
    Attach(documents::AttachOptions),
    /// Download a document from a request
    Download(documents::DownloadOptions),
    /// Withdraw your decision while other decisions are still pending
    Withdraw {
        /// The approval
        id: IdArg,
    },
    /// Comment on an approval
    Comment {
        /// The approval
        id: IdArg,
        /// The comment
        text: String,
    },
    /// Ask a person to review an approval
    Assign {
        /// The approval
        id: IdArg,
        /// The person's name or id
        person: String,
    },
    /// Set your notification address and topics; without options, show them
    Messages(messages::Options),
    /// Export an approval and all its events to a file for `bowline verify approval`
    Proof {
        /// The approval
        id: IdArg,
        /// The output file
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
        #[command(flatten)]
        checkpoint: CheckpointArgs,
    },
    /// Show the audit trail of one approval or of the whole organization
    Audit {
        /// The approval
        #[arg(conflicts_with_all = ["csv", "limit", "cursor"])]
        id: Option<IdArg>,
        /// Print everything as CSV
        #[arg(long, conflicts_with = "limit")]
        csv: bool,
        /// Write the CSV for Excel: with a byte order mark, and times that it recognizes
        #[arg(long, requires = "csv")]
        excel: bool,
        /// The delimiter for Excel: comma, semicolon or tab [default: comma]
        #[arg(long, value_name = "NAME", requires = "excel")]
        delimiter: Option<String>,
        #[command(flatten)]
        page: ApprovalPageArgs,
    },
    /// Rebuild the organization's lists from its events while the node runs, which repairs damaged rows
    Rebuild {
        /// Resume an interrupted rebuild
        #[arg(long, value_name = "CURSOR", default_value_t = 0)]
        cursor: u64,
    },
}

// Pagination options.
#[derive(Debug, Default, Args)]
struct ApprovalPageArgs {
    /// Maximum number of items, 1 to 100 [default: 20]
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

impl ApprovalPageArgs {
    fn add_to(&self, call: Call) -> Call {
        call.query("limit", self.limit).query("cursor", self.cursor.as_ref())
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    Box::pin(dispatch(context, options)).await.map_err(with_advice)
}

/// Replaces the general advice for an HTTP status with advice that fits approvals.
fn with_advice(mut failure: CommandError) -> CommandError {
    if failure.code.as_deref() == Some("VERSION_CONFLICT") && failure.origin != FailureOrigin::Local {
        failure.cause = "nothing was recorded, because someone else made a change first".to_owned();
    }
    let reason = match &failure.origin {
        FailureOrigin::Response { reason } => reason.as_deref(),
        // The command has given more specific advice.
        _ if failure.hint.is_some() => return failure,
        _ => None,
    };
    let advice = match failure.code.as_deref() {
        Some("UNAUTHORIZED") => {
            "sign in with `bowline approvals sign-in LOGIN`, and pass the token (or an API key) in --api-key or BOWLINE_API_KEY"
        }
        Some("VALIDATION_ERROR") if failure.cause.contains("X-Organization-ID") => {
            "specify the organization with --organization or BOWLINE_ORGANIZATION"
        }
        Some("VERSION_CONFLICT" | "VERSION_REQUIRED" | "TRANSITION_NOT_ALLOWED") => {
            "see the request and your options with `bowline approvals show ID`"
        }
        Some("IDEMPOTENCY_KEY_REUSED") => "use a new --idempotency-key for a different request",
        Some("SIGNATURE_REQUIRED") => "specify your key file with --signing-key",
        Some("EXPORT_TOO_LARGE") => "narrow it with --since, --before, --workflow or --status",
        Some("PASSKEY_REQUIRED") => "open the request in the console, where your passkey can sign it",
        Some("FORBIDDEN") if reason == Some(ErrorReasonCode::BoundToCall.code()) => {
            "the request belongs to a call: end that with `bowline calls cancel`, then call the action again with `bowline actions call` and a new --key"
        }
        Some("ENDED_BEFORE_RESTORE") => "end it again with `bowline approvals reject ID`",
        Some("BUSY") => "try again",
        _ => return failure,
    };
    failure.with_hint(advice)
}

async fn dispatch(context: &CommandContext, options: Options) -> CommandResult {
    let Options { mut listener, command } = options;
    if !matches!(command, Command::Key { .. }) {
        listener.select_organization(context, &command).await?;
    }
    program::set_running(ProgramOptionNames {
        url: "--approvals-url or BOWLINE_APPROVALS_URL",
        ..BOWLINE_OPTION_NAMES
    });
    match command {
        Command::SignIn { login, to } => people::sign_in::run(context, &listener, &login, to).await,
        Command::AddPerson(person) => people::run(context, &listener, people::Command::Add(person)).await,
        Command::People(command) => people::run(context, &listener, command).await,
        Command::Key { file } => sign::create_key_file(&file),
        Command::Workflows(command) => workflows::run(context, &listener, command).await,
        Command::List(options) => lists::run(context, &listener, options).await,
        Command::Inbox(options) => lists::inbox(context, &listener, options).await,
        Command::Approve(options) => {
            decide::run(context, &listener, options, DecisionCommandKind::Approve).await
        }
        Command::Reject(options) => {
            decide::run(context, &listener, options, DecisionCommandKind::Reject).await
        }
        Command::Submit(options) => {
            decide::run(context, &listener, options, DecisionCommandKind::Submit).await
        }
        Command::Transition(options) => {
            decide::run(context, &listener, options, DecisionCommandKind::Transition).await
        }
        Command::Cancel(options) => manage::cancel(context, &listener, options).await,
        Command::Reassign(options) => manage::reassign(context, &listener, options).await,
        Command::Edit(options) => manage::edit(context, &listener, options).await,
        Command::Resubmit(options) => manage::resubmit(context, &listener, options).await,
        Command::Attach(options) => documents::attach(context, &listener, options).await,
        Command::Download(options) => documents::download(context, &listener, options).await,
        Command::Request(options) => request::run(context, &listener, options).await,
        Command::Withdraw { id } => {
            let id = listener.resolve(context, &id).await?;
            request::withdraw(context, &listener, id).await
        }
        Command::Comment { id, text } => {
            let id = listener.resolve(context, &id).await?;
            request::comment(context, &listener, id, text).await
        }
        Command::Assign { id, person } => {
            let id = listener.resolve(context, &id).await?;
            people::assign(context, &listener, id, &person).await
        }
        Command::Messages(options) => messages::run(context, &listener, options).await,
        Command::Proof { id, out, checkpoint } => {
            let id = listener.resolve(context, &id).await?;
            prove(context, &listener, id, checkpoint, &out).await
        }
        Command::Audit { id: Some(id), .. } => {
            let id = listener.resolve(context, &id).await?;
            let call = listener.get(&["audit", "instance", &id.to_string()]);
            listener.call_and_print(context, &call, show::print_audit_trail).await
        }
        Command::Audit { id: None, csv: false, page, .. } => {
            listener
                .call_and_print(context, &page.add_to(listener.get(&["audit"])), show::print_audit_trail)
                .await
        }
        Command::Audit { id: None, csv: true, page, excel, delimiter } => {
            let export = || {
                listener
                    .get(&["audit", "export"])
                    .query("format", excel.then_some("excel"))
                    .query("delimiter", delimiter.as_ref())
            };
            audit::export(context, &listener, export, page).await
        }
        Command::Rebuild { cursor } => rebuild::run(context, &listener, cursor).await,
    }
}

fn main_address(context: &CommandContext) -> Result<Url, CommandError> {
    parse_url(&format!("{}/approvals", context.server())).map_err(CommandError::usage)
}

impl ApprovalsConnectionArgs {
    /// On the main address, selects the saved organization if the API key requires one.
    async fn select_organization(
        &mut self,
        context: &CommandContext,
        command: &Command,
    ) -> Result<(), CommandError> {
        let url = main_address(context)?;
        if self.approvals_url.as_ref().is_some_and(|chosen| *chosen != url) {
            return Ok(());
        }
        let response = context.client_at(&url)?.answer(&self.get(&["auth", "me"])).await;
        // The command's own request reports a node that is down.
        let Ok((status, _)) = response else { return Ok(()) };
        if status == 404 {
            return Err(CommandError::usage(format!("{} does not serve approvals", context.server()))
                .with_hint(
                    "set approvals.enabled on the node, or pass another address with --approvals-url",
                ));
        }
        // Signing in does not use the API key, and has its own default organization.
        let uses_key = !matches!(command, Command::SignIn { .. });
        if status == 400 && uses_key && self.organization.is_none() {
            self.organization =
                SavedStreamDefaults::load(context.data_folder())?.map(|saved| saved.tenant_id);
        }
        Ok(())
    }

    fn client(&self, context: &CommandContext) -> Result<Client, CommandError> {
        match &self.approvals_url {
            Some(url) => context.client_at(url),
            None => context.client_at(&main_address(context)?),
        }
    }

    fn get(&self, path: &[&str]) -> Call {
        self.add_organization_header(Call::get(&[API_PREFIX.as_slice(), path].concat()))
    }

    fn post(&self, path: &[&str], body: &Value) -> Result<Call, CommandError> {
        Ok(self.add_organization_header(Call::post(&[API_PREFIX.as_slice(), path].concat(), body)?))
    }

    fn add_organization_header(&self, call: Call) -> Call {
        match self.organization {
            Some(organization) => call.header("x-organization-id", organization),
            None => call,
        }
    }

    /// Makes a call, or prints it with `--curl`.
    async fn call(&self, context: &CommandContext, call: &Call) -> Result<Option<String>, CommandError> {
        let client = self.client(context)?;
        if context.print_if_curl(&client, call) {
            return Ok(None);
        }
        Ok(Some(client.text(call).await?))
    }

    /// The full ID of an approval request.
    async fn resolve(&self, context: &CommandContext, id: &IdArg) -> Result<Uuid, CommandError> {
        let list = self.get(&["workflow-instances"]);
        id.resolve(context, "request", list, async |page| self.call(context, &page).await).await
    }

    /// Sends a request, even with `--curl`, and returns the `data` of its response.
    async fn fetch<T: DeserializeOwned + 'static>(
        &self,
        context: &CommandContext,
        call: &Call,
    ) -> Result<T, CommandError> {
        parse_data(&self.client(context)?.text(call).await?)
    }

    /// Sends a request and prints the response.
    async fn call_and_print<T: DeserializeOwned + 'static>(
        &self,
        context: &CommandContext,
        call: &Call,
        show: impl FnOnce(T) -> Result<(), CommandError>,
    ) -> CommandResult {
        match self.call(context, call).await? {
            Some(text) => print_response(context, &text, show),
            None => Ok(CommandExitCode::Done),
        }
    }
}

fn parse_data<T: DeserializeOwned + 'static>(text: &str) -> Result<T, CommandError> {
    Ok(response::data(text)?)
}

/// Prints a response verbatim for JSON output, and with `show` otherwise.
fn print_response<T: DeserializeOwned + 'static>(
    context: &CommandContext,
    text: &str,
    show: impl FnOnce(T) -> Result<(), CommandError>,
) -> CommandResult {
    if context.is_json() {
        output::line(text)?;
        return Ok(CommandExitCode::Done);
    }
    let ApiResponseEnvelope::<T, Value> { data, next } = response::parse(text)?;
    show(data)?;
    output::print_next_page_hint(next.as_ref().map(to_plain_text));
    Ok(CommandExitCode::Done)
}

async fn prove(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    id: Uuid,
    checkpoint: CheckpointArgs,
    out: &Path,
) -> CommandResult {
    // Use POST, because events that no commitment covers yet need a new one, and a GET creates nothing.
    let call =
        checkpoint.add_to(listener.post(&["compliance-proofs", "instance", &id.to_string()], &json!({}))?);
    let Some(text) = checkpoint.retry_until_ready(async || listener.call(context, &call).await).await? else {
        return Ok(CommandExitCode::Done);
    };
    let data: Box<RawValue> = parse_data(&text)?;
    fs::write(out, data.get())
        .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", out.display())))?;
    output::print_message(&format!("written; check it with `bowline verify approval {}`", out.display()));
    Ok(CommandExitCode::Done)
}
