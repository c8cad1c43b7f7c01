//! `bowline workflows`: lists, checks and publishes workflows.
//!
//! A template is sent as it was written, so the node sees which outcomes are missing. Inferred outcomes and warnings go
//! to standard error.

use std::path::{Path, PathBuf};

use bowline_approvals::responses::{WorkflowResponse, WorkflowValidationResponse};
use bowline_approvals::{EXAMPLE, normalized};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope};
use bowline_types::json_value;
use clap::Subcommand;
use serde_json::Value;
use uuid::Uuid;

use super::{API_PREFIX, ApprovalPageArgs, ApprovalsConnectionArgs, parse_data, print_response, show};
use crate::verify::read_document;

/// The page size for listing workflows.
const PAGE_SIZE: usize = 100;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(super) enum Command {
    /// List the published workflows; the default
    List(ApprovalPageArgs),
    /// Publish a new workflow
    Publish {
        /// The workflow, as YAML or JSON
        file: PathBuf,
    },
    /// Publish the next version of a workflow
    Update {
        /// The new version, as YAML or JSON
        file: PathBuf,
        /// The workflow's name or ID [default: the name in the file]
        #[arg(long, value_name = "WORKFLOW")]
        workflow: Option<String>,
        /// Update the workflow only if this version is still the published one
        #[arg(long, value_name = "N")]
        if_version: Option<u64>,
    },
    /// Validate a workflow without publishing it
    Check {
        /// The workflow, as YAML or JSON
        file: PathBuf,
    },
    /// Print an example workflow: a purchase with an approver, an escalation and cancellation
    Example,
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    command: Command,
) -> CommandResult {
    let file = match &command {
        Command::Example => {
            output::raw(EXAMPLE.as_bytes())?;
            return Ok(CommandExitCode::Done);
        }
        Command::List(page) => {
            let call = page.add_to(listener.get(&["workflows"]));
            return listener.call_and_print(context, &call, show::print_workflows).await;
        }
        Command::Publish { file } | Command::Update { file, .. } | Command::Check { file } => file,
    };
    let is_check = matches!(command, Command::Check { .. });
    let template = read_document(file)?;
    let (content_type, name) = identify(file, &template)?;
    let call = if let Command::Update { workflow, if_version, .. } = &command {
        let id = find(context, listener, workflow.as_ref().unwrap_or(&name)).await?.to_string();
        let call = Call::put(&[API_PREFIX.as_slice(), &["workflows", &id]].concat(), &Value::Null)?;
        let call = listener.add_organization_header(call);
        match if_version {
            Some(version) => call.header("if-match", format!("\"{version}\"")),
            None => call,
        }
    } else if is_check {
        listener.post(&["workflows", "check"], &Value::Null)?
    } else {
        listener.post(&["workflows"], &Value::Null)?
    };
    let call = call.with_body(content_type, template.into()).shown_as_file(file);
    let Some(response) = listener.call(context, &call).await? else { return Ok(CommandExitCode::Done) };
    if !is_check {
        let workflow: WorkflowResponse = parse_data(&response)?;
        show::print_template_notes(&workflow.inferred_outcomes, &workflow.warnings);
        return print_response(context, &response, |workflow| show::print_workflows(vec![workflow]));
    }
    let WorkflowValidationResponse { problems, inferred_outcomes, warnings, .. } = parse_data(&response)?;
    show::print_template_notes(&inferred_outcomes, &warnings);
    match context.is_json() {
        true => output::line(&response)?,
        false if problems.is_empty() && !warnings.is_empty() => {
            output::line("it can be published, with warnings")?
        }
        false => show::print_problems(&problems)?,
    }
    Ok(if problems.is_empty() { CommandExitCode::Done } else { CommandExitCode::No })
}

/// A template's media type and its workflow's name.
fn identify(file: &Path, template: &str) -> Result<(&'static str, String), CommandError> {
    let invalid = |problem: String| {
        CommandError::usage(format!("{} is not a valid template: {problem}", file.display()))
    };
    match json_value(template) {
        Ok(json) => Ok(("application/json", json["name"].as_str().unwrap_or_default().to_owned())),
        Err(error) if file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("json")) => {
            Err(invalid(error.to_string()))
        }
        Err(_) => Ok(("application/yaml", bowline_approvals::parse_yaml(template).map_err(invalid)?.name)),
    }
}

/// Finds the only workflow with this ID or name, ignoring case.
pub(super) async fn find(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    workflow: &str,
) -> Result<Uuid, CommandError> {
    if let Ok(id) = workflow.parse() {
        return Ok(id);
    }
    let mut found = Vec::new();
    let mut cursor = None;
    loop {
        let call = listener.get(&["workflows"]).query("status", Some("PUBLISHED"));
        let call = call.query("limit", Some(PAGE_SIZE)).query("cursor", cursor);
        let text = listener.client(context)?.text(&call).await?;
        let ApiResponseEnvelope::<Vec<WorkflowResponse>> { data, next } = response::parse(&text)?;
        let named = data.into_iter().filter(|known| normalized(&known.name) == normalized(workflow));
        found.extend(named.map(|known| known.id));
        cursor = next;
        if cursor.is_none() {
            break;
        }
    }
    match found.as_slice() {
        [only] => Ok(*only),
        [] => Err(CommandError::negative_result(format!("no workflow has the name {workflow}"))
            .with_hint("`bowline workflows list` shows all workflows")),
        several => {
            let ids = several.iter().map(Uuid::to_string).collect::<Vec<_>>().join(", ");
            Err(CommandError::usage(format!("several workflows have the name {workflow}: {ids}"))
                .with_hint("specify the workflow by id"))
        }
    }
}
