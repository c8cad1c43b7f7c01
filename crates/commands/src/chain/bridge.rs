//! `bowline chain dead-letters` and `bowline chain retry`: list and resend contract writes that Accumulate
//! rejected permanently.
//!
//! The node retries transient failures itself. These commands handle only the dead letters, which need an
//! operator.

use bowline_chain::responses::{BridgeDeadLetterPage, BridgeDeadLetterResponse, BridgeRetryResponse};
use bowline_client::{Call, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

use crate::dead_letters::DeadLetterPageRequest;

const DEFAULT_LIMIT: u64 = 20;

#[derive(Debug, Args)]
pub(crate) struct BridgeDeadLetterOptions {
    /// Maximum number of writes, 1 to 100
    #[arg(long, value_name = "COUNT", default_value_t = DEFAULT_LIMIT)]
    limit: u64,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RetryOptions {
    /// The rejected write, as listed by `bowline chain dead-letters`
    id: String,
}

pub(crate) async fn list_dead_letters(
    context: &CommandContext,
    page: DeadLetterPageRequest,
) -> CommandResult {
    if page.organization.is_some() {
        return Err(CommandError::usage(
            "the bridge's dead letters belong to the node, not to an organization",
        )
        .with_hint("omit --organization and --tenant"));
    }
    list_rejected_writes(
        context,
        BridgeDeadLetterOptions { limit: page.limit.unwrap_or(DEFAULT_LIMIT), cursor: page.cursor },
    )
    .await
}

pub(super) async fn list_rejected_writes(
    context: &CommandContext,
    options: BridgeDeadLetterOptions,
) -> CommandResult {
    let call = Call::get(&["api", "v1", "chain", "bridge", "dead-letters"]);
    let call = call.query("limit", Some(options.limit)).query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let BridgeDeadLetterPage { data, next } = answers::parse(&text)?;
    let row = |letter: BridgeDeadLetterResponse| [letter.id, letter.account, letter.problem];
    output::table(["id", "account", "problem"], data.into_iter().map(row))?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

pub(super) async fn retry(context: &CommandContext, options: RetryOptions) -> CommandResult {
    let call = Call::post(&["api", "v1", "chain", "bridge", "retry"], &json!({ "id": options.id }))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let BridgeRetryResponse { is_sent_again } = answers::parse(&text)?;
    if !is_sent_again {
        return Err(CommandError::negative_result(format!("there is no rejected write {}", options.id))
            .with_hint("`bowline chain dead-letters` lists them"));
    }
    match context.is_json() {
        true => output::line(&text)?,
        false => output::print_message("the write will be resent"),
    }
    Ok(CommandExitCode::Done)
}
