//! `bowline endpoints messages`, `attempts` and `replay`: list an endpoint's messages, and replay a time
//! range.
//!
//! A replayed message keeps its ID, so that the receiver can deduplicate it.

use bowline_client::{Call, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, or_dash};
use bowline_triggers::responses::{AttemptPage, DeliveryPage, EndpointAttempt, ReplayedMessages};
use clap::Args;
use serde::de::DeserializeOwned;
use serde_json::json;

use super::EndpointArg;

/// The maximum number of characters of an error in a table. `bowline deliveries show` prints it in full.
const PROBLEM_CHARS_MAX: usize = 60;

// `bowline endpoints messages` and `attempts`.
#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    one: EndpointArg,
    /// Only in this state: waiting, running, succeeded, dead, cancelled or parked
    #[arg(long, value_name = "WORD")]
    state: Option<String>,
    /// Only messages created at or after this time, such as 2025-01-30T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Maximum number of messages, 1 to 100
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ReplayOptions {
    #[command(flatten)]
    one: EndpointArg,
    /// Replay messages created at or after this time, such as 2025-01-30T12:00:00Z
    #[arg(long, value_name = "TIME")]
    since: String,
    /// Only messages created before this time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Include delivered messages as well as dead ones
    #[arg(long)]
    delivered: bool,
}

pub(super) async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let Some(page) = options.fetch_page::<DeliveryPage>(context, "messages").await? else {
        return Ok(CommandExitCode::Done);
    };
    if page.data.is_empty() {
        output::print_message("no matching messages");
        return Ok(CommandExitCode::Done);
    }
    let rows = page.data.iter().map(|message| {
        [
            or_dash(&message.id),
            or_dash(&message.state),
            or_dash(&message.attempts),
            or_dash(&message.created_at),
            output::sanitize(message.last_error.as_deref().unwrap_or_default(), PROBLEM_CHARS_MAX),
        ]
    });
    output::table(["id", "state", "tries", "made at", "error"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

pub(super) async fn attempts(context: &CommandContext, options: ListOptions) -> CommandResult {
    let Some(page) = options.fetch_page::<AttemptPage>(context, "attempts").await? else {
        return Ok(CommandExitCode::Done);
    };
    if page.data.is_empty() {
        output::print_message("no matching delivery attempts");
    } else {
        let rows = page.data.iter().map(|EndpointAttempt { delivery_id, attempt }| {
            let detail = attempt.error_message.as_deref().or(attempt.response_data.as_deref());
            [
                or_dash(delivery_id),
                or_dash(&attempt.attempt),
                or_dash(&attempt.executed_at),
                or_dash(&attempt.status),
                or_dash(&attempt.http_status),
                format!("{} ms", or_dash(&attempt.duration_ms)),
                output::sanitize(detail.unwrap_or_default(), PROBLEM_CHARS_MAX),
            ]
        });
        output::table(["message", "try", "at", "", "http", "took", "result"], rows)?;
    }
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

pub(super) async fn replay(context: &CommandContext, options: ReplayOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let id = options.one.find(context).await?;
    let mut replayed = Vec::new();
    let state = if options.delivered { "both" } else { "dead" };
    let mut cursor: Option<String> = None;
    loop {
        let range = json!({
            "since": options.since, "until": options.until, "state": state, "cursor": cursor,
        });
        let call = Call::post(&EndpointArg::path(&id, &["replay"]), &range)?;
        let batch: ReplayedMessages =
            response::data(&client.text(&options.one.organization.add_header_to(call)).await?)?;
        replayed.extend(batch.replayed);
        cursor = batch.next;
        if cursor.is_none() {
            break;
        }
    }
    let count = replayed.len();
    if context.is_json() {
        output::line(&json!({ "replayed": replayed, "count": count }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    output::line(&output::pluralize(count as u64, "message will be resent", "messages will be resent"))?;
    if count > 0 {
        output::print_message("next: `bowline queue drain` waits until they have finished");
    }
    Ok(CommandExitCode::Done)
}

impl ListOptions {
    /// Fetches one page. Returns `None` if the output has already been printed, as with `--curl` or JSON
    /// output.
    async fn fetch_page<T: DeserializeOwned + 'static>(
        &self,
        context: &CommandContext,
        what: &str,
    ) -> Result<Option<T>, CommandError> {
        let id = self.one.find(context).await?;
        let call = Call::get(&EndpointArg::path(&id, &[what]))
            .query("state", self.state.as_ref())
            .query("since", self.since.as_ref())
            .query("limit", self.limit)
            .query("cursor", self.cursor.as_ref());
        let Some(text) = context.call(&self.one.organization.add_header_to(call)).await? else {
            return Ok(None);
        };
        if context.is_json() {
            output::line(&text)?;
            return Ok(None);
        }
        Ok(Some(answers::parse(&text)?))
    }
}
