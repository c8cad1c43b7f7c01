//! `bowline calls`: inspects, awaits, cancels, retries and resolves the calls of named actions.
//!
//! A command that waits exits with 0 only if the call succeeded, even if its output cannot be written.

use std::time::Instant;

use bowline_actions::responses::{CallPage, CallState, NamedActionCall as ActionCall};
use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, to_plain_text};
use bowline_terminal::short_id::IdArg;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use uuid::Uuid;

use crate::triggers::{OrganizationArgs, call_with_organization, list_with_organization};

/// The longest wait per poll, which is below the node's time limit for one request.
const POLL_SECS_MAX: u64 = 20;
const REASON_CHARS_MAX: usize = 400;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

// Whether and how long a command waits for its call.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct WaitArgs {
    /// Wait until the call ends, and exit with 0 only if it succeeded
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this time, without cancelling the call [default: no limit]
    #[arg(long, value_name = "SECONDS", requires = "wait")]
    timeout: Option<u64>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// List calls, newest first
    List(ListOptions),
    /// Show a call with its arguments and result
    Show(CallIdArgs),
    /// Wait until a call ends, and exit with 0 only if it succeeded
    Wait {
        #[command(flatten)]
        target: CallIdArgs,
        /// Stop waiting after this time, without cancelling the call [default: no limit]
        #[arg(long, value_name = "SECONDS")]
        timeout: Option<u64>,
    },
    /// Prevent further attempts, and exit with 0 only if the call is now cancelled
    Cancel {
        #[command(flatten)]
        target: CallIdArgs,
        /// The reason to record
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Retry a failed call, or an unknown call of an idempotent action
    Retry {
        #[command(flatten)]
        target: CallIdArgs,
        #[command(flatten)]
        wait: WaitArgs,
    },
    /// Record the outcome of an unknown call (administrators only)
    Resolve {
        #[command(flatten)]
        target: CallIdArgs,
        /// The outcome according to the receiver
        #[arg(long = "as", value_parser = ["succeeded", "failed"])]
        outcome: String,
        /// The evidence for that outcome
        #[arg(long, value_name = "TEXT")]
        reason: String,
    },
}

#[derive(Debug, Args)]
struct CallIdArgs {
    /// The call's ID, or its first 8 characters
    id: IdArg,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
struct ListOptions {
    /// Only calls in this state
    #[arg(long, value_parser = [
        "awaiting_approval", "waiting", "running", "succeeded", "failed", "rejected", "cancelled", "unknown",
    ])]
    state: Option<String>,
    /// Only calls of this action
    #[arg(long, value_name = "NAME")]
    action: Option<String>,
    /// Only calls of this story
    #[arg(long, value_name = "ID")]
    story: Option<IdArg>,
    /// Maximum number of calls
    #[arg(long, value_name = "COUNT")]
    limit: Option<usize>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
    #[command(flatten)]
    organization: OrganizationArgs,
}

impl CallIdArgs {
    async fn id(&self, context: &CommandContext) -> Result<Uuid, CommandError> {
        let send = async |page| list_with_organization(context, self.organization, page).await;
        self.id.resolve(context, "call", Call::get(&["api", "v1", "calls"]), send).await
    }

    async fn post(
        &self,
        context: &CommandContext,
        operation: &str,
        body: &Value,
    ) -> Result<Call, CommandError> {
        let id = self.id(context).await?;
        Ok(Call::post(&["api", "v1", "calls", &id.to_string(), operation], body)?)
    }
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let (request, target, required) = match options.command {
        Command::List(options) => return list(context, options).await,
        Command::Wait { target, timeout } => {
            let request = get_call_request(target.id(context).await?);
            return send_wait_and_print(
                context,
                target.organization,
                request,
                WaitArgs { wait: true, timeout },
            )
            .await;
        }
        Command::Retry { target, wait } => {
            let request = target.post(context, "retry", &json!({})).await?;
            if context.reject_curl().is_ok() {
                Box::pin(print_backoff_hint(context, &target)).await?;
            }
            return send_wait_and_print(context, target.organization, request, wait).await;
        }
        Command::Show(target) => (get_call_request(target.id(context).await?), target, None),
        Command::Cancel { target, reason } => {
            let body = reason.map_or_else(|| json!({}), |reason| json!({ "reason": reason }));
            (target.post(context, "cancel", &body).await?, target, Some(CallState::Cancelled))
        }
        Command::Resolve { target, outcome, reason } => {
            let body = json!({ "as": outcome, "reason": reason });
            (target.post(context, "resolve", &body).await?, target, None)
        }
    };
    let Some(text) = call_with_organization(context, target.organization, request).await? else {
        return Ok(CommandExitCode::Done);
    };
    report(context, &text, required)
}

/// Explains how to end a call's backoff, because a retry does not change a call that is waiting between
/// two attempts.
async fn print_backoff_hint(context: &CommandContext, target: &CallIdArgs) -> Result<(), CommandError> {
    let request = get_call_request(target.id(context).await?);
    let text = call_with_organization(context, target.organization, request).await?.unwrap_or_default();
    let ActionCall { id, state, attempts, .. } = response::data(&text)?;
    if state == CallState::Waiting && attempts > 0 {
        output::print_message(&format!(
            "note: the call already waits for its next attempt; an administrator can start that with `bowline deliveries retry --now {id}`"
        ));
    }
    Ok(())
}

/// Sends a request that returns a call, optionally waits for that call to end, and prints it.
pub(crate) async fn send_wait_and_print(
    context: &CommandContext,
    organization: OrganizationArgs,
    mut request: Call,
    WaitArgs { wait, timeout }: WaitArgs,
) -> CommandResult {
    if wait {
        context.reject_curl()?;
    }
    let started = Instant::now();
    let mut previous = None;
    loop {
        let Some(text) = call_with_organization(context, organization, request).await? else {
            return Ok(CommandExitCode::Done);
        };
        let ActionCall { id, state, .. } = response::data(&text)?;
        let remaining = timeout.unwrap_or(u64::MAX).saturating_sub(started.elapsed().as_secs());
        if !wait || !state.is_open() || remaining == 0 {
            return report(context, &text, (wait || !state.is_open()).then_some(CallState::Succeeded));
        }
        if previous.replace(state) != Some(state) && !context.is_json() && !context.quiet() {
            output::print_message(&format!("call {id}: {}", state.as_str()));
        }
        request = get_call_request(id).query("wait", Some(remaining.min(POLL_SECS_MAX)));
    }
}

fn get_call_request(id: Uuid) -> Call {
    Call::get(&["api", "v1", "calls", &id.to_string()])
}

/// Prints a call, and fails unless it has the required state.
fn report(context: &CommandContext, text: &str, required: Option<CallState>) -> CommandResult {
    let call: ActionCall = response::data(text)?;
    let printed = if context.is_json() { output::line(text) } else { print(&call) };
    let Some(required) = required.filter(|required| *required != call.state) else {
        return printed.map(|()| CommandExitCode::Done);
    };
    let ActionCall { id, state, error, .. } = call;
    // Applying the file again replaces the action, and a call of the previous version cannot be retried.
    let is_outdated = error.as_ref().is_some_and(|error| error.code == "MCP_TOOL_CHANGED");
    let reason = error
        .map(|error| format!(": {}", output::sanitize(&error.message, REASON_CHARS_MAX)))
        .unwrap_or_default();
    let failure = CommandError::negative_result(format!(
        "the call's state is {}, not {}{reason}",
        state.as_str(),
        required.as_str()
    ));
    Err(match state {
        CallState::AwaitingApproval | CallState::Waiting | CallState::Running => {
            failure.with_hint(format!("it can still succeed; run `bowline calls wait {id}`"))
        }
        CallState::Failed if is_outdated => failure
            .with_hint("after an administrator has applied the server's file again, call with a new key"),
        CallState::Failed => {
            failure.with_hint(format!("remove the cause, then run `bowline calls retry {id}`"))
        }
        CallState::Unknown => failure.with_hint(format!(
            "it may have taken effect; check with the receiver, then use `bowline calls resolve {id}`"
        )),
        CallState::Succeeded | CallState::Rejected | CallState::Cancelled => failure,
    })
}

fn print(call: &ActionCall) -> Result<(), CommandError> {
    let fields = [
        ("id", call.id.to_string()),
        ("action", call.action.clone()),
        ("caller", call.caller.clone()),
        ("caller name", to_plain_text(&call.caller_name)),
        ("state", call.state.as_str().to_owned()),
        ("approval", to_plain_text(&call.approval_id)),
        ("story", call.story_id.to_string()),
        ("arguments", to_plain_text(&call.arguments)),
        ("attempts", call.attempts.to_string()),
        ("HTTP status", to_plain_text(&call.http_status)),
        (if call.result_truncated { "result (truncated)" } else { "result" }, to_plain_text(&call.result)),
        (
            "error",
            to_plain_text(&call.error.as_ref().map(|error| format!("{}: {}", error.code, error.message))),
        ),
        ("created", call.created_at.to_string()),
        ("replayed", if call.replayed { "yes".to_owned() } else { String::new() }),
    ];
    output::fields(fields.into_iter().filter(|(_, value)| !value.is_empty()))
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let story = match &options.story {
        Some(id) => Some(crate::step_ids::resolve_id(context, options.organization.organization, id).await?),
        None => None,
    };
    let request = Call::get(&["api", "v1", "calls"])
        .query("state", options.state)
        .query("action", options.action)
        .query("story_id", story)
        .query("limit", options.limit)
        .query("cursor", options.cursor);
    let Some(text) = list_with_organization(context, options.organization, request).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        return output::line(&text).map(|()| CommandExitCode::Done);
    }
    let page: CallPage = response::parse(&text)?;
    let rows = page.data.into_iter().map(|call| {
        [
            call.id.to_string(),
            call.action,
            match &call.error {
                Some(problem) if problem.code == "DAMAGED" => format!("{} (DAMAGED)", call.state.as_str()),
                Some(problem)
                    if problem.code == "OUTCOME_UNKNOWN" && call.state == CallState::AwaitingApproval =>
                {
                    format!("{} (OUTCOME_UNKNOWN)", call.state.as_str())
                }
                _ => call.state.as_str().to_owned(),
            },
            call.caller,
            call.created_at.to_string(),
        ]
    });
    output::table(["id", "action", "state", "caller", "created"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}
