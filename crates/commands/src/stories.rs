//! `bowline stories`: lists, shows, awaits, cancels and retries stories.
//!
//! Every problem is printed with the command that fixes it.

use std::time::{Duration, Instant};

use bowline_causation::names::ACTION_REQUESTED;
use bowline_client::{Call, answers};
use bowline_stories::{
    CancelledStory, RetriedStory, StoryList, StoryProblem, StoryStatus, StorySummary, StoryView,
};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::short_id::IdArg;
use bowline_types::TenantId;
use clap::{Args, Subcommand};
use serde_json::json;

use crate::event_log::story::{self, add_organization_header};
use crate::step_ids;

/// The longest wait of a single long-poll request, in seconds.
const POLL_SECS: u64 = 10;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
    /// The organization [default: the API key's, or all with an administrator's key]
    #[arg(long, global = true, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    organization: Option<TenantId>,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
enum Command {
    /// List stories, newest first; `--status needs_attention` finds failed work
    List(ListOptions),
    /// Show a story's status, steps and problems
    Show {
        /// The ID of any step or call, or its first 8 characters
        id: String,
    },
    /// Wait until a story is neither running nor awaiting approval; exits with 1 unless it is idle
    Wait {
        /// The ID of any step or call, or its first 8 characters
        id: String,
        /// Stop waiting after this time; the story continues
        #[arg(long, value_name = "SECONDS", default_value_t = 60)]
        timeout: u32,
    },
    /// Cancel a story's approvals and unsent calls, and block its further actions
    Cancel {
        /// The ID of any step or call, or its first 8 characters
        id: String,
        /// The reason, which is stored permanently
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
    },
    /// Retry a story's failed calls
    Retry {
        /// The ID of any step or call, or its first 8 characters
        id: String,
    },
}

#[derive(Debug, Args)]
struct ListOptions {
    /// Only stories with this status
    #[arg(long, value_parser = ["needs_attention", "running", "cancelled", "awaiting_approval", "idle"])]
    status: Option<String>,
    /// Only stories whose first event has this type
    #[arg(long, value_name = "TYPE")]
    event_type: Option<String>,
    /// Maximum number of stories
    #[arg(long, value_name = "COUNT", default_value_t = 20, value_parser = clap::value_parser!(u8).range(1..=100))]
    limit: u8,
    /// Continue after a previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let Options { mut command, organization } = options;
    if let Command::Show { id }
    | Command::Wait { id, .. }
    | Command::Cancel { id, .. }
    | Command::Retry { id } = &mut command
        && let Ok(short @ IdArg::Short(_)) = id.parse()
    {
        *id = step_ids::resolve_id(context, organization, &short).await?;
    }
    match command {
        Command::List(options) => list(context, organization, options).await,
        Command::Show { id } => show(context, organization, &id, None).await,
        Command::Wait { id, timeout } => {
            show(context, organization, &id, Some(Duration::from_secs(timeout.into()))).await
        }
        Command::Cancel { id, reason } => {
            let call = Call::post(&["api", "v1", "stories", &id, "cancel"], &json!({ "reason": reason }))?;
            let Some(text) = context.call(&add_organization_header(organization, call)).await? else {
                return Ok(CommandExitCode::Done);
            };
            let CancelledStory { id, status, in_flight, .. } = answers::parse(&text)?;
            print_change(context, &text, id.to_string(), status, "in flight", &in_flight)
        }
        Command::Retry { id } => {
            let call = Call::post(&["api", "v1", "stories", &id, "retry"], &json!({}))?;
            let Some(text) = context.call(&add_organization_header(organization, call)).await? else {
                return Ok(CommandExitCode::Done);
            };
            let RetriedStory { id, status, retried, .. } = answers::parse(&text)?;
            print_change(context, &text, id.to_string(), status, "retried", &retried)
        }
    }
}

async fn list(
    context: &CommandContext,
    organization: Option<TenantId>,
    options: ListOptions,
) -> CommandResult {
    let mut all = StoryList::default();
    let limit = usize::from(options.limit);
    all.next = options.cursor;
    // The server returns a short page when its search takes too long.
    loop {
        let call = Call::get(&["api", "v1", "stories"])
            .query("status", options.status.as_ref())
            .query("event_type", options.event_type.as_ref())
            .query("limit", Some(limit - all.data.len()))
            .query("cursor", all.next.as_ref());
        let Some(text) = context.call(&add_organization_header(organization, call)).await? else {
            return Ok(CommandExitCode::Done);
        };
        let page: StoryList = answers::parse(&text)?;
        all.data.extend(page.data);
        all.next = page.next;
        all.unchecked = page.unchecked;
        if all.next.is_none() || all.data.len() >= limit {
            break;
        }
    }
    for role in &all.unchecked {
        output::print_message(&format!(
            "warning: the dead letters of the role `{role}` are in another process, and were not checked"
        ));
    }
    if context.is_json() {
        return output::line(&json!(all).to_string()).map(|()| CommandExitCode::Done);
    }
    let rows = all.data.iter().map(|story| {
        [story.id.to_string(), story.status.as_str().to_owned(), story.updated_at.to_string(), summary(story)]
    });
    output::table(["id", "status", "updated", "summary"], rows)?;
    if all.data.is_empty() && options.status.is_none() {
        output::print_message(
            "note: stories with only webhooks and messages are listed with --status, such as needs_attention",
        );
    }
    for story in all.data.iter().filter(|story| !story.problems.is_empty()) {
        output::line(&format!("\n{}", story.id))?;
        print_problems(&story.problems)?;
    }
    output::print_next_page_hint(all.next);
    Ok(CommandExitCode::Done)
}

/// What started a story and how its calls ended, such as `order.returned for order o1; call of refund: succeeded`.
fn summary(story: &StorySummary) -> String {
    let mut parts = Vec::new();
    // The entity of a call's own event is an internal ID. The action's name says more.
    if story.event_type != ACTION_REQUESTED || story.calls.is_empty() {
        parts.push(format!("{} for {} {}", story.event_type, story.entity_type, story.entity_id));
    }
    for call in story.calls.iter().rev() {
        parts.push(format!("call of {}: {}", call.action, call.state.as_str()));
    }
    parts.dedup();
    parts.join("; ")
}

async fn show(
    context: &CommandContext,
    organization: Option<TenantId>,
    id: &str,
    wait: Option<Duration>,
) -> CommandResult {
    let began = Instant::now();
    let (text, story, status) = loop {
        let secs = wait.map(|wait| wait.as_secs().saturating_sub(began.elapsed().as_secs()).min(POLL_SECS));
        let call = add_organization_header(
            organization,
            Call::get(&["api", "v1", "stories", id]).query("wait", secs),
        );
        let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
        let story: StoryView = answers::parse(&text)?;
        let status = story.status.ok_or_else(|| {
            CommandError::negative_result("this server does not report the status of stories")
                .with_hint("use `bowline explain`")
        })?;
        if !status.is_pending() || wait.is_none_or(|wait| began.elapsed() >= wait) {
            break (text, story, status);
        }
    };
    if context.is_json() {
        output::line(&text)?;
    } else {
        story::print(context, &story).await?;
        output::line(&format!("\nstory {}: {}", story.id.unwrap_or(story.subject), status.as_str()))?;
        print_problems(&story.problems)?;
    }
    Ok(if wait.is_none() || status == StoryStatus::Idle {
        CommandExitCode::Done
    } else {
        CommandExitCode::No
    })
}

fn print_change(
    context: &CommandContext,
    text: &str,
    id: String,
    status: StoryStatus,
    label: &str,
    ids: &[String],
) -> CommandResult {
    if context.is_json() {
        return output::line(text).map(|()| CommandExitCode::Done);
    }
    let ids = if ids.is_empty() { "nothing".to_owned() } else { ids.join(", ") };
    output::fields([("story", id.clone()), ("status", status.as_str().to_owned()), (label, ids)])?;
    if status == StoryStatus::NeedsAttention {
        output::print_message(&format!("next: `bowline stories show {id}` lists the remaining problems"));
    }
    Ok(CommandExitCode::Done)
}

fn print_problems(problems: &[StoryProblem]) -> Result<(), CommandError> {
    for StoryProblem { kind, message, fix, .. } in problems {
        output::line(&format!("  {}", output::sanitize(&format!("{kind}: {message}"), usize::MAX)))?;
        output::line(&format!("    fix: {}", output::sanitize(fix, usize::MAX)))?;
    }
    Ok(())
}
