//! `bowline endpoints messages`, `attempts` and `replay`: an endpoint's messages, and the replay of a time range.
//!
//! A message keeps its id when it is repeated, so that the receiver recognizes it.

use bowline_client::{Call, answers};
use clap::Args;
use serde_json::{Value, json};

use super::{One, text_of};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;

/// Characters of an error in a table; `bowline deliveries show` has all of it.
const PROBLEM_CHARS_MAX: usize = 60;

/// `bowline endpoints messages` and `attempts`.
#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    one: One,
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

/// `bowline endpoints replay`.
#[derive(Debug, Args)]
pub(crate) struct ReplayOptions {
    #[command(flatten)]
    one: One,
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

pub(super) async fn list(context: &Context, options: ListOptions) -> Outcome {
    let Some(page) = options.page(context, "messages").await? else { return Ok(Exit::Done) };
    let found: Vec<&Value> = page["data"].as_array().into_iter().flatten().collect();
    if found.is_empty() {
        output::talk("no matching messages");
        return Ok(Exit::Done);
    }
    let rows = found.iter().map(|message| {
        [
            text_of(&message["id"]),
            text_of(&message["state"]),
            text_of(&message["attempts"]),
            text_of(&message["created_at"]),
            output::shown(message["last_error"].as_str().unwrap_or_default(), PROBLEM_CHARS_MAX),
        ]
    });
    output::table(["id", "state", "tries", "made at", "error"], rows)?;
    output::next_page(page["next"].as_str());
    Ok(Exit::Done)
}

pub(super) async fn attempts(context: &Context, options: ListOptions) -> Outcome {
    let Some(page) = options.page(context, "attempts").await? else { return Ok(Exit::Done) };
    let found: Vec<&Value> = page["data"].as_array().into_iter().flatten().collect();
    if found.is_empty() {
        output::talk("no matching delivery attempts");
    } else {
        let rows = found.iter().map(|attempt| {
            let said = ["error_message", "response_data"].iter().find_map(|name| attempt[*name].as_str());
            [
                text_of(&attempt["delivery_id"]),
                text_of(&attempt["attempt"]),
                text_of(&attempt["executed_at"]),
                text_of(&attempt["status"]),
                text_of(&attempt["http_status"]),
                format!("{} ms", text_of(&attempt["duration_ms"])),
                output::shown(said.unwrap_or_default(), PROBLEM_CHARS_MAX),
            ]
        });
        output::table(["message", "try", "at", "", "http", "took", "said"], rows)?;
    }
    output::next_page(page["next"].as_str());
    Ok(Exit::Done)
}

pub(super) async fn replay(context: &Context, options: ReplayOptions) -> Outcome {
    context.refuse_curl()?;
    let client = context.client()?;
    let id = options.one.find(context).await?;
    let mut replayed: Vec<Value> = Vec::new();
    // Dead ones last: the other way round one that succeeds at once would be sent twice.
    let states: &[&str] = if options.delivered { &["succeeded", "dead"] } else { &["dead"] };
    for state in states {
        let mut cursor = Value::Null;
        loop {
            let range = json!({
                "since": options.since, "until": options.until, "state": state, "cursor": cursor,
            });
            let call = Call::post(&One::path(&id, &["replay"]), &range)?;
            let answer: Value = client.json(&options.one.organization.on(call)).await?;
            replayed.extend(answer["data"]["replayed"].as_array().cloned().unwrap_or_default());
            cursor = answer["data"]["next"].clone();
            if cursor.is_null() {
                break;
            }
        }
    }
    let count = replayed.len();
    if context.is_json() {
        output::line(&json!({ "replayed": replayed, "count": count }).to_string())?;
        return Ok(Exit::Done);
    }
    output::line(&output::counted(count as u64, "message will be resent", "messages will be resent"))?;
    if count > 0 {
        output::talk("next: `bowline queue drain` waits until they have finished");
    }
    Ok(Exit::Done)
}

impl ListOptions {
    /// The page that the server answers; none if it is printed as it came.
    async fn page(&self, context: &Context, what: &str) -> Result<Option<Value>, Failure> {
        let id = self.one.find(context).await?;
        let call = Call::get(&One::path(&id, &[what]))
            .query("state", self.state.as_ref())
            .query("since", self.since.as_ref())
            .query("limit", self.limit)
            .query("cursor", self.cursor.as_ref());
        let Some(text) = context.call(&self.one.organization.on(call)).await? else { return Ok(None) };
        if context.is_json() {
            output::line(&text)?;
            return Ok(None);
        }
        Ok(Some(answers::parse(&text)?))
    }
}
