//! `bowline deliveries`: shows deliveries with their attempts, and retries them.
//!
//! A retried delivery keeps its ID, so that receivers can deduplicate it.

use bowline_client::{Call, answers};
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::response::{self, or_dash};
use bowline_terminal::short_id::IdArg;
use bowline_terminal::{output, progress};
use bowline_triggers::responses::{Delivery, DeliveryPage, DeliveryRequest, PurgedJobs, RedeliveredJobs};
use clap::{Args, Subcommand};
use serde_json::json;
use uuid::Uuid;

use crate::dead_letters::DeadLetterPageRequest;
use crate::triggers::{OrganizationArgs, breakers};

const PATH: [&str; 3] = ["api", "v1", "deliveries"];

/// The maximum number of characters of an error in a table. `show` prints it in full.
const PROBLEM_CHARS_MAX: usize = 60;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List deliveries, newest first
    List(ListOptions),
    /// Show one delivery with every attempt
    Show(ShowOptions),
    /// Retry dead deliveries with the same id; a succeeded one that you name is sent again too
    #[command(name = "retry")]
    Redeliver(DeliveryBulkOptions),
    /// Cancel a waiting delivery, so that the next one with its ordering key can start
    Skip(ShowOptions),
    /// Delete finished deliveries and their logs
    #[command(name = "delete")]
    Purge(PurgeOptions),
    /// List or close open endpoint circuit breakers
    Breakers(breakers::Options),
}

// Delivery filters.
#[derive(Debug, Args)]
pub(crate) struct DeliveryFilterArgs {
    #[command(flatten)]
    organization: OrganizationArgs,
    /// Only in this state: waiting, running, succeeded, dead, cancelled or parked
    #[arg(long, value_name = "WORD")]
    state: Option<String>,
    /// Only deliveries for this trigger
    #[arg(long, value_name = "ID")]
    trigger: Option<IdArg>,
    /// Only deliveries for this event
    #[arg(long, value_name = "ID")]
    event: Option<IdArg>,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    filter: DeliveryFilterArgs,
    /// Maximum number of deliveries, 1 to 100
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowOptions {
    /// The delivery's ID, or its first 8 characters
    id: IdArg,
    #[command(flatten)]
    organization: OrganizationArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeliveryBulkOptions {
    /// The deliveries' IDs, or their first 8 characters
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    id: Vec<IdArg>,
    /// All that match the options below; dead ones if no state is given
    #[arg(long)]
    all: bool,
    /// End the backoff of waiting deliveries instead
    #[arg(long, conflicts_with = "all")]
    now: bool,
    #[command(flatten)]
    filter: DeliveryFilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct PurgeOptions {
    #[command(flatten)]
    filter: DeliveryFilterArgs,
    #[command(flatten)]
    sure: YesArgs,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(context, options).await,
        Command::Show(options) => show(context, options).await,
        Command::Redeliver(options) => redeliver(context, options).await,
        Command::Skip(options) => skip(context, options).await,
        Command::Purge(options) => purge(context, options).await,
        Command::Breakers(options) => breakers::run(context, options).await,
    }
}

impl DeliveryFilterArgs {
    async fn add_to(&self, context: &CommandContext, call: Call) -> Result<Call, CommandError> {
        let call = call.query("state", self.state.as_ref());
        let call = call.query("trigger_id", self.trigger_id(context).await?);
        let call = call.query("event_id", self.event_id(context).await?);
        Ok(self.organization.add_header_to(call))
    }

    async fn event_id(&self, context: &CommandContext) -> Result<Option<String>, CommandError> {
        let Some(id) = &self.event else { return Ok(None) };
        Ok(Some(crate::step_ids::resolve_event(context, id).await?))
    }

    async fn trigger_id(&self, context: &CommandContext) -> Result<Option<String>, CommandError> {
        let Some(id) = &self.trigger else { return Ok(None) };
        Ok(Some(super::rules::resolve(context, self.organization, id).await?))
    }
}

async fn resolve(
    context: &CommandContext,
    organization: OrganizationArgs,
    id: &IdArg,
) -> Result<Uuid, CommandError> {
    let list = organization.add_header_to(Call::get(&PATH));
    id.resolve(context, "delivery", list, async |page| context.call(&page).await).await
}

pub(crate) async fn list_dead_letters(
    context: &CommandContext,
    page: DeadLetterPageRequest,
) -> CommandResult {
    let organization = OrganizationArgs { organization: page.organization };
    let filter =
        DeliveryFilterArgs { organization, state: Some("dead".to_owned()), trigger: None, event: None };
    list(context, ListOptions { filter, limit: page.limit, cursor: page.cursor }).await
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&PATH).query("limit", options.limit).query("cursor", options.cursor);
    let call = options.filter.add_to(context, call).await?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let DeliveryPage { data: jobs, next, .. } = answers::parse(&text)?;
    if jobs.is_empty() {
        output::print_message("no matching deliveries");
        return Ok(CommandExitCode::Done);
    }
    let rows = jobs.iter().map(|job| {
        let problem = job.last_error.as_deref().unwrap_or_default();
        [
            or_dash(&job.id),
            state_of(job),
            or_dash(&job.action_type),
            or_dash(&job.attempts),
            or_dash(&job.created_at),
            output::sanitize(problem, PROBLEM_CHARS_MAX),
        ]
    });
    output::table(["id", "state", "to", "tries", "made at", "error"], rows)?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

async fn show(context: &CommandContext, options: ShowOptions) -> CommandResult {
    let id = resolve(context, options.organization, &options.id).await?.to_string();
    let call = options.organization.add_header_to(Call::get(&[&PATH[..], &[&id]].concat()));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let job: Delivery = response::data(&text)?;
    let mut fields = vec![
        ("delivery", or_dash(&job.id)),
        ("trigger", or_dash(&job.trigger_id)),
        ("action", format!("{} ({})", or_dash(&job.action_id), or_dash(&job.action_type))),
        ("event", or_dash(&job.event_id)),
        ("state", state_of(&job)),
        ("made at", or_dash(&job.created_at)),
        ("tries", or_dash(&job.attempts)),
    ];
    fields.push(match job.ended_at {
        Some(ended_at) => ("ended at", ended_at.to_string()),
        None => ("due at", job.due_at.to_string()),
    });
    fields.extend(job.last_error.map(|error| ("last error", error)));
    let log = job.log.unwrap_or_default();
    // The table below has space for only an attempt's error, and the receiver's explanation is in its body.
    let last_response =
        log.iter().max_by_key(|attempt| attempt.executed_at).and_then(|last| last.response_data.clone());
    fields.extend(last_response.map(|body| ("last response", body)));
    output::fields(fields)?;
    if !log.is_empty() {
        output::line("")?;
        let rows = log.iter().map(|attempt| {
            let detail = attempt.error_message.as_deref().or(attempt.response_data.as_deref());
            [
                or_dash(&attempt.attempt),
                or_dash(&attempt.executed_at),
                or_dash(&attempt.status),
                or_dash(&attempt.http_status),
                format!("{} ms", or_dash(&attempt.duration_ms)),
                or_dash(&attempt.destination),
                output::sanitize(detail.unwrap_or_default(), PROBLEM_CHARS_MAX),
            ]
        });
        output::table(["try", "at", "", "http", "took", "to", "result"], rows)?;
    }
    for line in job.request.iter().flat_map(request_lines) {
        output::line(&output::sanitize(&line, usize::MAX))?;
    }
    if job.state == "dead" {
        output::print_message(&format!(
            "next: fix the cause of the error, then `bowline deliveries retry {id}`"
        ));
    }
    Ok(CommandExitCode::Done)
}

/// The request in the layout of an HTTP message. Older servers do not return one.
fn request_lines(request: &DeliveryRequest) -> Vec<String> {
    if let Some(error) = &request.error {
        return vec![String::new(), format!("The request cannot be reconstructed: {error}")];
    }
    let target = format!("{} {}", or_dash(&request.method), or_dash(&request.url));
    let mut lines = vec![String::new(), format!("Request: {}", request.note), target];
    for (name, value) in &request.headers {
        lines.push(format!("{name}: {value}"));
    }
    if let Some(body) = &request.body {
        lines.push(String::new());
        lines.extend(body.lines().map(str::to_owned));
    }
    lines
}

async fn redeliver(context: &CommandContext, options: DeliveryBulkOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let mut again = Vec::new();
    if options.all {
        let trigger_id = options.filter.trigger_id(context).await?;
        let event_id = options.filter.event_id(context).await?;
        let bar = progress::count(context.quiet(), None);
        loop {
            let body = json!({
                "state": options.filter.state, "trigger_id": trigger_id, "event_id": event_id,
            });
            let call = Call::post(&[&PATH[..], &["redeliver"]].concat(), &body)?;
            let RedeliveredJobs { redelivered: ids, has_more, .. } =
                response::data(&client.text(&options.filter.organization.add_header_to(call)).await?)?;
            bar.inc(ids.len() as u64);
            let is_last = ids.is_empty() || !has_more;
            again.extend(ids);
            if is_last {
                break;
            }
        }
        bar.finish_and_clear();
    } else {
        let verb = if options.now { "retry-now" } else { "redeliver" };
        // Resolve all IDs first, so that a mistyped one retries nothing.
        let mut ids = Vec::new();
        for id in &options.id {
            ids.push(resolve(context, options.filter.organization, id).await?);
        }
        for id in ids {
            let show = Call::get(&[&PATH[..], &[id.to_string().as_str()]].concat());
            // Only the warning depends on this read, and a key that may retry need not be allowed to read.
            let before = client.text(&options.filter.organization.add_header_to(show)).await.ok();
            let had_succeeded = before.is_some_and(|text| {
                response::data::<Delivery>(&text).is_ok_and(|job| job.state == "succeeded")
            });
            let call = Call::post(&[&PATH[..], &[id.to_string().as_str(), verb]].concat(), &json!({}))?;
            client.text(&options.filter.organization.add_header_to(call)).await?;
            if had_succeeded {
                output::print_message(&format!(
                    "warning: delivery {id} had already succeeded, so its receiver may get it twice"
                ));
            }
            again.push(id);
        }
    }
    let count = again.len();
    match context.is_json() {
        true => output::line(&json!({ "redelivered": again, "count": count }).to_string())?,
        false => output::line(&output::pluralize(count as u64, "delivery requeued", "deliveries requeued"))?,
    }
    if count > 0 && !context.is_json() {
        output::print_message("next: `bowline queue drain` waits until they have finished");
    }
    Ok(CommandExitCode::Done)
}

async fn skip(context: &CommandContext, options: ShowOptions) -> CommandResult {
    let id = resolve(context, options.organization, &options.id).await?.to_string();
    let call = Call::post(&[&PATH[..], &[id.as_str(), "skip"]].concat(), &json!({}))?;
    let Some(text) = context.call(&options.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    match context.is_json() {
        true => output::line(&text)?,
        false => {
            output::line(&format!("delivery {id} is {}", state_of(&response::data::<Delivery>(&text)?)))?
        }
    }
    Ok(CommandExitCode::Done)
}

fn state_of(job: &Delivery) -> String {
    let note = if job.may_have_executed { " (may have executed)" } else { "" };
    format!("{}{note}", or_dash(&job.state))
}

async fn purge(context: &CommandContext, options: PurgeOptions) -> CommandResult {
    context.reject_curl()?;
    let state = options.filter.state.as_deref().unwrap_or("dead");
    let call = options.filter.add_to(context, Call::delete(&PATH)).await?;
    options.sure.confirm(context, &format!("the {state} deliveries")).await?;
    let client = context.client()?;
    let mut count = 0;
    loop {
        let PurgedJobs { count: gone, has_more, .. } = response::data(&client.text(&call).await?)?;
        count += gone as u64;
        if gone == 0 || !has_more {
            break;
        }
    }
    match context.is_json() {
        true => output::line(&json!({ "purged": count }).to_string())?,
        false => output::line(&output::pluralize(count, "delivery deleted", "deliveries deleted"))?,
    }
    Ok(CommandExitCode::Done)
}
