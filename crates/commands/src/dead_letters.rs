//! `bowline dead-letters`: manages rejected events whose cause a client or an operator can fix.
//!
//! A dead letter is deleted when a retry gets its event accepted. Retrying or deleting all of them requires `--all`.
//! `list --kind` also lists the other three stores of dead letters, by calling the commands that manage those.

use bowline_client::{Call, Client, answers};
use bowline_gateway::responses::{
    DeadLetterBulkRetryResponse, DeadLetterPage, DeadLetterResponse, DeadLetterRetryResponse,
};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::response::{self, VerbatimJson};
use bowline_terminal::short_id::IdArg;
use bowline_terminal::{output, progress};
use bowline_types::{LetterId, TenantId};
use clap::{Args, Subcommand, ValueEnum};
use serde_json::{Value, json};

const PATH: [&str; 3] = ["api", "v1", "dead-letters"];

/// The page size when retrying or listing all dead letters.
const PAGE_SIZE: u64 = 100;

/// The maximum number of characters of an error in a table.
const PROBLEM_CHARS_MAX: usize = 80;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// List dead letters, newest first
    List(ListOptions),
    /// Show a dead letter and its event
    Show(ShowOptions),
    /// Retry dead letters; those whose events are accepted are deleted
    Retry(DeadLetterBulkOptions),
    /// Permanently delete dead letters
    Delete(DeleteOptions),
}

// Dead letter filters.
#[derive(Debug, Default, Args)]
pub(crate) struct DeadLetterFilterArgs {
    #[command(flatten)]
    stream: StreamArgs,
    /// Only with this reason, such as `schema_validation` or `version_conflict`
    #[arg(long, value_name = "WORD")]
    reason: Option<String>,
    /// Only with this status: pending, retrying, failed or resolved
    #[arg(long, value_name = "WORD")]
    status: Option<String>,
    /// Only dead letters from this follower
    #[arg(long, value_name = "NAME")]
    follower: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    /// Which dead letters to list
    #[arg(long, value_enum, default_value_t = DeadLetterKindArg::Events)]
    kind: DeadLetterKindArg,
    /// Only this organization's; the same as --tenant
    #[arg(long, value_name = "UUID", conflicts_with = "tenant")]
    organization: Option<TenantId>,
    #[command(flatten)]
    filter: DeadLetterFilterArgs,
    /// Maximum number of dead letters
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum DeadLetterKindArg {
    /// Rejected events
    Events,
    /// Failed deliveries; retry them with `bowline deliveries retry`
    #[cfg(feature = "triggers")]
    Deliveries,
    /// Messages that no agent handled; retry them with `bowline agent dead-letters retry`
    #[cfg(feature = "agents")]
    Agents,
    /// Writes that Accumulate rejected; retry them with `bowline chain retry`
    #[cfg(feature = "chain")]
    Chain,
}

/// The options of `list` that apply to every kind.
pub(crate) struct DeadLetterPageRequest {
    pub(crate) organization: Option<TenantId>,
    pub(crate) limit: Option<u64>,
    pub(crate) cursor: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct ShowOptions {
    /// The dead letter id
    id: IdArg,
}

// `bowline dead-letters retry` and `delete`.
#[derive(Debug, Args)]
pub(crate) struct DeadLetterBulkOptions {
    /// The dead letter ids
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    id: Vec<IdArg>,
    /// All dead letters that match the options below; retry defaults to pending ones
    #[arg(long)]
    all: bool,
    #[command(flatten)]
    filter: DeadLetterFilterArgs,
}

#[derive(Debug, Args)]
pub(crate) struct DeleteOptions {
    #[command(flatten)]
    letters: DeadLetterBulkOptions,
    #[command(flatten)]
    sure: YesArgs,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    let outcome = match command {
        Command::List(options) => list(context, options).await,
        Command::Show(options) => show(context, options).await,
        Command::Retry(options) => retry(context, options).await,
        Command::Delete(options) => delete(context, options).await,
    };
    outcome.map_err(|failure| match failure.code.as_deref() {
        // The ID may come from `dead-letters list --kind`, whose other kinds have commands of their own.
        Some("DEAD_LETTER_NOT_FOUND") => failure.with_hint(
            "this command handles the rejected events of `bowline dead-letters list`; for other kinds, use \
             `bowline deliveries`, `bowline agent dead-letters` or `bowline chain dead-letters`",
        ),
        _ => failure,
    })
}

impl DeadLetterFilterArgs {
    fn has_event_conditions(&self) -> bool {
        self.stream.store.is_some()
            || self.reason.is_some()
            || self.status.is_some()
            || self.follower.is_some()
    }

    fn call(&self) -> Call {
        Call::get(&PATH)
            .query("tenant_id", self.stream.tenant)
            .query("store_id", self.stream.store)
            .query("reason", self.reason.as_ref())
            .query("status", self.status.as_ref())
            .query("follower", self.follower.as_ref())
    }

    fn body(&self, cursor: Option<&str>) -> Value {
        json!({
            "tenant_id": self.stream.tenant, "store_id": self.stream.store, "reason": self.reason,
            "status": self.status, "follower": self.follower, "limit": PAGE_SIZE, "cursor": cursor,
        })
    }
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let ListOptions { kind, organization, filter, limit, cursor } = options;
    if kind != DeadLetterKindArg::Events && filter.has_event_conditions() {
        return Err(CommandError::usage(
            "--store, --reason, --status and --follower only apply to --kind events",
        )
        .with_hint("omit them"));
    }
    let page = DeadLetterPageRequest { organization: organization.or(filter.stream.tenant), limit, cursor };
    match kind {
        DeadLetterKindArg::Events => list_events(context, filter, page).await,
        #[cfg(feature = "triggers")]
        DeadLetterKindArg::Deliveries => crate::triggers::list_dead_letters(context, page).await,
        #[cfg(feature = "agents")]
        DeadLetterKindArg::Agents => Box::pin(crate::agents::list_dead_letters(context, page)).await,
        #[cfg(feature = "chain")]
        DeadLetterKindArg::Chain => crate::chain::list_dead_letters(context, page).await,
    }
}

async fn list_events(
    context: &CommandContext,
    mut filter: DeadLetterFilterArgs,
    page: DeadLetterPageRequest,
) -> CommandResult {
    filter.stream.tenant = page.organization;
    let call = filter.call().query("limit", page.limit).query("cursor", page.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: DeadLetterPage = answers::parse(&text)?;
    if page.data.is_empty() {
        output::print_message("no matching dead letters");
        output::print_message(
            "note: this list has only rejected events; see --kind for deliveries and the other kinds",
        );
        return Ok(CommandExitCode::Done);
    }
    let count = page.data.len() as u64;
    let rows = page.data.into_iter().map(|letter| {
        [
            letter.id.to_string(),
            letter.status,
            letter.reason,
            letter.event_type,
            format!("{}/{}", letter.retry_count, letter.max_retries),
            letter.created_at.to_string(),
            output::sanitize(&letter.error_message, PROBLEM_CHARS_MAX),
        ]
    });
    output::table(["id", "status", "reason", "event type", "tries", "kept at", "error"], rows)?;
    if page.total > count
        && let Some(next) = page.next
    {
        output::print_message(&format!(
            "{count} of {} dead letters; continue with --cursor {next}",
            page.total
        ));
    }
    Ok(CommandExitCode::Done)
}

async fn resolve(context: &CommandContext, id: &IdArg) -> Result<LetterId, CommandError> {
    let send = async |page: Call| context.call(&page).await;
    match id.resolve(context, "dead letter", Call::get(&PATH), send).await {
        Ok(id) => Ok(LetterId::new(id)),
        // The server's code for an unknown full ID, so that both get the same hint.
        Err(failure) if failure.exit == CommandExitCode::No => {
            Err(failure.with_code("DEAD_LETTER_NOT_FOUND"))
        }
        Err(failure) => Err(failure),
    }
}

/// Resolves all IDs before any is used, so that a mistyped one changes nothing.
async fn resolve_all(context: &CommandContext, ids: &[IdArg]) -> Result<Vec<LetterId>, CommandError> {
    let mut resolved = Vec::with_capacity(ids.len());
    for id in ids {
        resolved.push(resolve(context, id).await?);
    }
    Ok(resolved)
}

async fn show(context: &CommandContext, options: ShowOptions) -> CommandResult {
    let id = resolve(context, &options.id).await?.to_string();
    let Some(text) = context.call(&Call::get(&[&PATH[..], &[&id]].concat())).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let letter: DeadLetterResponse = answers::parse(&text)?;
    output::fields([
        ("letter", letter.id.to_string()),
        ("event", letter.event_id.to_string()),
        ("stream", format!("{}/{}", letter.tenant_id, letter.store_id)),
        ("event type", letter.event_type),
        ("status", letter.status),
        ("reason", letter.reason),
        ("error", letter.error_message),
        ("tries", format!("{} of {}", letter.retry_count, letter.max_retries)),
        ("came", output::pluralize(u64::from(letter.seen_count), "time", "times")),
        ("kept at", letter.created_at.to_string()),
    ])?;
    if let Some(payload) = letter.payload {
        output::line(&output::sanitize(payload.get(), usize::MAX))?;
    }
    Ok(CommandExitCode::Done)
}

async fn retry(context: &CommandContext, options: DeadLetterBulkOptions) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let results = match options.all {
        true => retry_all(context, &client, &options.filter).await?,
        false => retry_each(context, &client, &resolve_all(context, &options.id).await?).await?,
    };
    report(context, results)
}

async fn retry_each(
    context: &CommandContext,
    client: &Client,
    ids: &[LetterId],
) -> Result<Vec<VerbatimJson<DeadLetterRetryResponse>>, CommandError> {
    let bar = progress::count(context.quiet(), Some(ids.len() as u64));
    let mut results = Vec::with_capacity(ids.len());
    for id in ids {
        let call = Call::post(&[&PATH[..], &[&id.to_string(), "retry"]].concat(), &json!({}))?;
        results.push(client.json(&call).await?);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok(results)
}

async fn retry_all(
    context: &CommandContext,
    client: &Client,
    filter: &DeadLetterFilterArgs,
) -> Result<Vec<VerbatimJson<DeadLetterRetryResponse>>, CommandError> {
    let bar = progress::count(context.quiet(), Some(count_retry_candidates(client, filter).await?));
    let mut results = Vec::new();
    let mut cursor = None;
    loop {
        let body = filter.body(cursor.as_deref());
        let tried: VerbatimJson<DeadLetterBulkRetryResponse> =
            client.json(&Call::post(&[&PATH[..], &["retry"]].concat(), &body)?).await?;
        bar.inc(tried.results.len() as u64);
        results.extend(response::read::<Vec<VerbatimJson<DeadLetterRetryResponse>>>(
            &tried.document["results"],
        )?);
        cursor = tried.next.clone();
        if cursor.is_none() {
            bar.finish_and_clear();
            return Ok(results);
        }
    }
}

/// Returns the number of dead letters that `retry --all` will include.
async fn count_retry_candidates(client: &Client, filter: &DeadLetterFilterArgs) -> Result<u64, CommandError> {
    let call = filter.call().query("limit", Some(1));
    let call = if filter.status.is_none() { call.query("status", Some("pending")) } else { call };
    Ok(client.json::<DeadLetterPage>(&call).await?.total)
}

fn report(context: &CommandContext, results: Vec<VerbatimJson<DeadLetterRetryResponse>>) -> CommandResult {
    let count = |outcome_name: &str| results.iter().filter(|result| result.outcome == outcome_name).count();
    let taken = count("taken");
    let refused = count("refused");
    let handed = count("handed");
    let exit = if refused > 0 { CommandExitCode::No } else { CommandExitCode::Done };
    if context.is_json() {
        let answer = json!({ "taken": taken, "refused": refused, "handed": handed, "results": results });
        output::line(&answer.to_string())?;
        return Ok(exit);
    }
    let rows = results.iter().map(|one| {
        let what = match (one.sequence_number, &one.message, &one.follower) {
            (Some(number), ..) => format!("now event {number}"),
            (_, Some(message), _) => message.clone(),
            (_, _, Some(follower)) => format!("the follower {follower} will retry it on its next pass"),
            (None, None, None) => String::new(),
        };
        [one.id.to_string(), one.event_id.to_string(), one.outcome.clone(), what]
    });
    if taken + refused + handed > 0 {
        output::table(["letter", "event", "outcome", ""], rows)?;
    }
    output::print_message(&format!(
        "{taken} accepted, {refused} rejected again, {handed} handed to followers"
    ));
    Ok(exit)
}

async fn delete(
    context: &CommandContext,
    DeleteOptions { letters: dead_letters, sure: confirmation }: DeleteOptions,
) -> CommandResult {
    context.reject_curl()?;
    let client = context.client()?;
    let mut ids = resolve_all(context, &dead_letters.id).await?;
    if dead_letters.all {
        ids = all_ids(&client, &dead_letters.filter).await?;
    }
    let count = output::pluralize(ids.len() as u64, "dead letter", "dead letters");
    confirmation.confirm_on_terminal(context, &count).await?;
    let bar = progress::count(context.quiet(), Some(ids.len() as u64));
    let count = ids.len();
    for id in ids {
        client.text(&Call::delete(&[&PATH[..], &[&id.to_string()]].concat())).await?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    match context.is_json() {
        true => output::line(&json!({ "deleted": count }).to_string())?,
        false => output::line(&format!(
            "{} deleted",
            output::pluralize(count as u64, "dead letter", "dead letters")
        ))?,
    }
    Ok(CommandExitCode::Done)
}

async fn all_ids(client: &Client, filter: &DeadLetterFilterArgs) -> Result<Vec<LetterId>, CommandError> {
    let mut ids = Vec::new();
    let mut cursor = None;
    loop {
        let call = filter.call().query("limit", Some(PAGE_SIZE)).query("cursor", cursor);
        let found: DeadLetterPage = client.json(&call).await?;
        ids.extend(found.data.iter().map(|letter| letter.id));
        cursor = found.next;
        if cursor.is_none() {
            return Ok(ids);
        }
    }
}
