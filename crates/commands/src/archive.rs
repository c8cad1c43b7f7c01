//! `bowline archive`: policies, manual runs and verification.
//!
//! The node does the work, one file per request. Interrupting a command loses nothing.

use bowline_archive::responses::{
    ArchivePage, ArchiveStatus, ArchiveStep, ArchiveVerification, OrganizationArchiveStatus,
    UnreferencedFilePage,
};
use bowline_client::{Call, Client, answers};
use bowline_runtime::duration_with_unit;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_types::{Code, StoreId, StreamId, TenantId};
use bytesize::ByteSize;
use clap::{ArgGroup, Args, Subcommand};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use indicatif::{DecimalBytes, ProgressBar};
use serde_json::json;

/// How many streams `archive run` archives at a time. While one reads or deletes rows, which takes one thread,
/// the other uses the idle core.
const CONCURRENT_STREAMS_MAX: usize = 2;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Replace the policy of a stream or an organization: how much stays in the database
    Policy(PolicyOptions),
    /// Show policies, progress and what holds archival back
    Status(ArchiveFilterArgs),
    /// Archive the events that are due now
    Run {
        #[command(flatten)]
        filter: ArchiveFilterArgs,
        /// Only report what would be archived
        #[arg(long)]
        dry_run: bool,
    },
    /// Download and verify every archive file, and list the files that the database does not refer to
    Verify(ArchiveFilterArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("limit").required(true).multiple(true))]
#[command(
    after_help = "An event is archived once it exceeds either limit, is committed, and all followers have read it."
)]
pub(crate) struct PolicyOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// For every stream of the tenant that has no policy of its own, including internal streams and closed approvals
    #[arg(long)]
    all_stores: bool,
    /// Archive events older than this: 90d, 12h, 45m or 90s
    #[arg(long, value_name = "AGE", value_parser = parse_age, group = "limit")]
    keep: Option<u64>,
    /// Archive the oldest events beyond this size: 10GB or 500MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size, group = "limit")]
    keep_size: Option<u64>,
    /// Remove the policy, so that a stream follows its organization's; archived events stay in the archive
    #[arg(long, group = "limit", conflicts_with_all = ["keep", "keep_size"])]
    off: bool,
    /// Show the policy's effect without saving it
    #[arg(long)]
    dry_run: bool,
}

// The streams that a command applies to.
#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct ArchiveFilterArgs {
    /// Only this tenant [default: all]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Only this store [default: all]
    #[arg(long, value_name = "UUID")]
    store: Option<StoreId>,
}

impl From<StreamId> for ArchiveFilterArgs {
    fn from(stream: StreamId) -> Self {
        Self { tenant: Some(stream.tenant_id), store: Some(stream.store_id) }
    }
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Policy(options) => set_policy(context, options).await,
        Command::Status(filter) => status(context, filter).await,
        Command::Run { filter, dry_run } => until_interrupted(archive(context, filter, dry_run)).await,
        Command::Verify(filter) => until_interrupted(verify(context, filter)).await,
    }
}

async fn set_policy(context: &CommandContext, options: PolicyOptions) -> CommandResult {
    let body =
        json!({ "keep_secs": options.keep, "keep_bytes": options.keep_size, "dry_run": options.dry_run });
    let call = match options.all_stores {
        true => Call::put(&["api", "v1", "archive", "organization-policy"], &body)?
            .query("tenant_id", Some(context.tenant(options.stream.tenant)?)),
        false => {
            Call::put(&["api", "v1", "archive", "policy"], &body)?.stream(context.stream(options.stream)?)
        }
    };
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match (context.is_json(), options.all_stores) {
        (true, _) => output::line(&text)?,
        (false, true) => show_organization(&answers::parse(&text)?)?,
        (false, false) => show(&answers::parse(&text)?)?,
    }
    if options.dry_run {
        output::print_message("dry run: the policy was not saved");
    }
    Ok(CommandExitCode::Done)
}

async fn status(context: &CommandContext, filter: ArchiveFilterArgs) -> CommandResult {
    let streams = list(context, filter).await?;
    if context.is_json() {
        output::line(&json!({ "data": streams }).to_string())?;
        return Ok(CommandExitCode::Done);
    }
    for (index, status) in streams.iter().enumerate() {
        if index > 0 {
            output::line("")?;
        }
        show(status)?;
    }
    Ok(CommandExitCode::Done)
}

async fn archive(context: &CommandContext, filter: ArchiveFilterArgs, dry_run: bool) -> CommandResult {
    let client = context.client()?;
    let streams = list(context, filter).await?;
    let ready: u64 = streams.iter().map(|status| status.ready_events).sum();
    let bar = progress::count(context.quiet() || dry_run, Some(ready));
    bar.set_message("events archived");
    let run = match dry_run {
        true => ArchiveRun::default(),
        false => archive_streams(&client, &streams, &bar).await,
    };
    bar.finish_and_clear();
    let ArchiveRun { events: moved, bytes, failures } = run;
    if let Some(failure) = combine_failures(failures, moved) {
        return Err(failure);
    }
    let count = if dry_run { ready } else { moved };
    let held: u64 = streams.iter().map(|status| status.held_events).sum();
    output::line(&if context.is_json() {
        json!({ "events": count, "archive_bytes": bytes, "held_events": held, "dry_run": dry_run })
            .to_string()
    } else if dry_run {
        let local = DecimalBytes(streams.iter().map(|status| status.ready_bytes).sum());
        format!("{} would be archived, about {local} in the database", format_event_count(count))
    } else {
        format!("{} archived, {} in the archive", format_event_count(count), DecimalBytes(bytes))
    })?;
    for status in &streams {
        if let Some(delay) = describe_held_events(status) {
            output::print_message(&format!("{}: {delay}", stream_of(status)));
        }
    }
    Ok(CommandExitCode::Done)
}

/// Names every failure of a run. The code and the hint are those of the failure that ended it, if there is one,
/// because the streams after that one were not tried.
fn combine_failures(mut failures: Vec<CommandError>, moved: u64) -> Option<CommandError> {
    failures.sort_by_key(ends_run);
    failures.dedup();
    let causes: Vec<&str> = failures.iter().map(|failure| failure.cause.as_str()).collect();
    let cause = format!("{}; this run archived {}", causes.join("; "), format_event_count(moved));
    failures.pop().map(|last| CommandError { cause, ..last })
}

/// Damage affects only its own stream. Any other failure would be repeated for each of the others.
fn ends_run(failure: &CommandError) -> bool {
    !has_code(failure, Code::DatabaseError)
}

/// What a run has archived, and the failure of each stream that had one.
#[derive(Default)]
struct ArchiveRun {
    events: u64,
    bytes: u64,
    failures: Vec<CommandError>,
}

/// Archives several streams, until all have been tried or a failure ends the run.
async fn archive_streams(client: &Client, streams: &[ArchiveStatus], bar: &ProgressBar) -> ArchiveRun {
    let mut total = ArchiveRun::default();
    let mut waiting = streams.iter();
    let mut running = FuturesUnordered::new();
    loop {
        if !total.failures.iter().any(ends_run) {
            for status in waiting.by_ref().take(CONCURRENT_STREAMS_MAX - running.len()) {
                running.push(archive_stream(client, status, bar));
            }
        }
        let Some(run) = running.next().await else { return total };
        total.events += run.events;
        total.bytes += run.bytes;
        total.failures.extend(run.failures);
    }
}

/// Archives the events that were due when `status` was read. Later ones are left, or the loop would never end
/// for a stream that keeps growing.
async fn archive_stream(client: &Client, status: &ArchiveStatus, bar: &ProgressBar) -> ArchiveRun {
    let mut run = ArchiveRun::default();
    while run.events < status.ready_events {
        match archive_file(client, stream_of(status)).await {
            Ok(step) if step.events == 0 => break,
            Ok(step) => {
                run.events += step.events;
                run.bytes += step.bytes;
                bar.inc(step.events);
            }
            Err(failure) => return ArchiveRun { failures: vec![with_archive_hint(failure)], ..run },
        }
    }
    run
}

async fn archive_file(client: &Client, stream: StreamId) -> Result<ArchiveStep, CommandError> {
    let call = Call::post(&["api", "v1", "archive", "run"], &json!({}))?.stream(stream);
    Ok(client.json(&call).await?)
}

/// Replaces the general advice for a timeout or a database error with the check that finds its cause here.
fn with_archive_hint(failure: CommandError) -> CommandError {
    if has_code(&failure, Code::Timeout) {
        failure.with_hint(
            "`bowline doctor --check archive` shows whether the archive responds; the command is safe to repeat",
        )
    } else if has_code(&failure, Code::DatabaseError) {
        failure.with_hint("`bowline verify store` lists the damaged events; restore a backup to repair them")
    } else {
        failure
    }
}

fn has_code(failure: &CommandError, code: Code) -> bool {
    failure.code.as_deref() == Some(code.as_str())
}

async fn verify(context: &CommandContext, filter: ArchiveFilterArgs) -> CommandResult {
    let client = context.client()?;
    let streams = list(context, filter).await?;
    let total: u64 = streams.iter().map(|status| status.archived_through).sum();
    let bar = progress::count(context.quiet(), Some(total));
    bar.set_message("events verified");
    let mut files = 0;
    let mut problems = Vec::new();
    for status in &streams {
        let mut done = 0;
        while done < status.archived_through {
            let call = Call::get(&["api", "v1", "archive", "verification", &(done + 1).to_string()]);
            let file: ArchiveVerification = client
                .json(&call.stream(stream_of(status)))
                .await
                .map_err(|error| with_archive_hint(error.into()))?;
            bar.inc(file.sequence_end.saturating_sub(done));
            done = file.sequence_end;
            files += 1;
            problems.extend(file.problem);
        }
    }
    bar.finish_and_clear();
    let failed = problems.len();
    let unreferenced = match unreferenced_files(&client, filter).await {
        Ok(paths) => Some(paths),
        // During an outage, the per-file problems are more informative than this error.
        Err(failure) if failed > 0 => {
            problems.push(format!("cannot list the archive: {}", failure.cause));
            None
        }
        Err(failure) => return Err(failure),
    };
    warn_about_unreferenced(unreferenced.as_deref().unwrap_or_default());
    if context.is_json() {
        output::line(
            &json!({
                "valid": problems.is_empty(), "files": files, "events": total, "problems": problems, "unreferenced_files": unreferenced,
            })
                .to_string(),
        )?;
    } else if problems.is_empty() {
        output::line(&format!(
            "{} with {} verified",
            output::pluralize(files, "file", "files"),
            format_event_count(total)
        ))?;
    } else {
        problems.iter().try_for_each(|problem| output::line(problem))?;
    }
    match failed {
        0 => Ok(CommandExitCode::Done),
        count => Err(CommandError::negative_result(format!("{count} of {files} archive files did not verify"))
            .with_hint("check the archive settings and restore missing or damaged files; if a problem names an erasure, repeat it")),
    }
}

async fn list(
    context: &CommandContext,
    filter: ArchiveFilterArgs,
) -> Result<Vec<ArchiveStatus>, CommandError> {
    context.reject_curl()?;
    let client = context.client()?;
    let mut streams = Vec::new();
    let mut cursor = None::<String>;
    loop {
        let call = Call::get(&["api", "v1", "archive", "streams"])
            .query("tenant_id", filter.tenant)
            .query("store_id", filter.store);
        let page: ArchivePage = client.json(&call.query("cursor", cursor)).await?;
        streams.extend(page.data);
        cursor = page.next;
        if cursor.is_none() {
            break;
        }
    }
    if streams.is_empty() {
        output::print_message("no matching stream has a policy; set one with `bowline archive policy`");
    }
    Ok(streams)
}

pub(crate) fn warn_about_unreferenced(paths: &[String]) {
    for path in paths {
        output::print_message(&format!(
            "warning: the database does not refer to the archive file {}, and erasure does not change it",
            output::sanitize(path, usize::MAX)
        ));
    }
}

pub(crate) async fn unreferenced_files(
    client: &Client,
    filter: ArchiveFilterArgs,
) -> Result<Vec<String>, CommandError> {
    let mut paths = Vec::new();
    let mut cursor = None::<String>;
    loop {
        let call = Call::get(&["api", "v1", "archive", "unreferenced-files"])
            .query("tenant_id", filter.tenant)
            .query("store_id", filter.store)
            .query("limit", Some(100));
        let page: UnreferencedFilePage = client.json(&call.query("cursor", cursor)).await?;
        paths.extend(page.data);
        cursor = page.next;
        if cursor.is_none() {
            return Ok(paths);
        }
    }
}

fn format_retention(keep_secs: Option<u64>, keep_bytes: Option<u64>) -> String {
    let limits = [keep_secs.map(format_age), keep_bytes.map(|bytes| DecimalBytes(bytes).to_string())];
    let limits: Vec<String> = limits.into_iter().flatten().collect();
    if limits.is_empty() { "everything".to_owned() } else { limits.join(", at most ") }
}

fn show_organization(status: &OrganizationArchiveStatus) -> Result<(), CommandError> {
    let fields = [
        ("streams", status.streams.to_string()),
        ("keep", format_retention(status.keep_secs, status.keep_bytes)),
        (
            "ready",
            format!(
                "{}, about {}",
                format_event_count(status.ready_events),
                DecimalBytes(status.ready_bytes)
            ),
        ),
    ];
    let held = format!("{}; `bowline archive status` shows why", format_event_count(status.held_events));
    output::fields(fields.into_iter().chain((status.held_events > 0).then_some(("held", held))))
}

fn show(status: &ArchiveStatus) -> Result<(), CommandError> {
    let fields = [
        ("stream", stream_of(status).to_string()),
        ("keep", format_retention(status.keep_secs, status.keep_bytes)),
        ("archived", format!("{} of {}", status.archived_through, format_event_count(status.head))),
        ("files", format!("{}, {}", status.files, DecimalBytes(status.archive_bytes))),
        (
            "ready",
            format!(
                "{}, about {}",
                format_event_count(status.ready_events),
                DecimalBytes(status.ready_bytes)
            ),
        ),
    ];
    output::fields(fields.into_iter().chain(describe_held_events(status).map(|delay| ("held", delay))))
}

fn describe_held_events(status: &ArchiveStatus) -> Option<String> {
    status
        .held_by
        .as_ref()
        .map(|cause| format!("{} waiting for {cause}", format_event_count(status.held_events)))
}

fn stream_of(status: &ArchiveStatus) -> StreamId {
    StreamId::new(status.tenant_id, status.store_id)
}

fn format_event_count(count: u64) -> String {
    output::pluralize(count, "event", "events")
}

fn format_age(secs: u64) -> String {
    let fits = |(unit, _): &(u64, &str)| secs > 0 && secs.is_multiple_of(*unit);
    let (unit, name) = [(86_400, "d"), (3_600, "h"), (60, "m")].into_iter().find(fits).unwrap_or((1, "s"));
    format!("{}{name}", secs / unit)
}

/// Parses an age such as `30d` into seconds.
pub(crate) fn parse_age(text: &str) -> Result<u64, String> {
    duration_with_unit(text, &["s", "m", "h", "d"])
        .map(|age| age.as_secs())
        .ok_or_else(|| "expected a number of days, hours, minutes or seconds, such as 30d".to_owned())
}

fn parse_size(text: &str) -> Result<u64, String> {
    // A bare number would count as bytes, and archive almost everything.
    let has_unit = text.ends_with(['b', 'B']);
    let size = text.parse::<ByteSize>().ok().filter(|size| has_unit && size.as_u64() < u64::MAX);
    size.map(|size| size.as_u64())
        .ok_or_else(|| "expected a number with a unit, such as 10GB or 500MiB".to_owned())
}
