//! `bowline events erase`, `bowline events erasures` and `bowline compact`.
//!
//! The node does the work, so interrupting a command does not stop it. An erasure starts with a dry run of the whole selection,
//! which finds legal holds before anything is removed.

use std::time::{Duration, Instant};

use bowline_causation::names::{APPROVAL, APPROVALS_STORE};
use bowline_client::{Call, Client, answers};
use bowline_erasure::responses::{AffectedEvent, CompactionStatus, ErasurePage, ErasureStatus};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output::{self, pluralize};
use bowline_types::StreamId;
use clap::{ArgGroup, Args};
use indicatif::DecimalBytes;
use serde_json::{Value, json};
use uuid::Uuid;

use super::explain::{EventRef, resolve_full_id};
use crate::archive::{unreferenced_files, warn_about_unreferenced};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const COMPLETE_STATE: &str = "complete";

// An event, an entity or an approval.
#[derive(Debug, Args)]
pub(super) struct ErasureSelectionArgs {
    /// The event's number in the stream, its id, or at least the first 8 digits of its id
    #[arg(value_name = "EVENT", value_parser = EventRef::parse, conflicts_with_all = ["entity_type", "entity_id", "approval"])]
    event: Option<EventRef>,
    /// The type of the entity
    #[arg(long, value_name = "TYPE", requires = "entity_id")]
    entity_type: Option<String>,
    /// All events of this entity
    #[arg(long, value_name = "ID", requires = "entity_type")]
    entity_id: Option<String>,
    /// The documents of this approval
    #[arg(long, value_name = "UUID", conflicts_with_all = ["entity_type", "entity_id"])]
    approval: Option<Uuid>,
    #[command(flatten)]
    stream: StreamArgs,
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true).args(["event", "entity_id", "approval"]))]
pub(crate) struct EraseOptions {
    #[command(flatten)]
    selection: ErasureSelectionArgs,
    /// Erase the whole approval once it has ended: its steps, outcome events, notifications and call
    #[arg(long, requires = "approval")]
    whole: bool,
    /// Why; this text is permanent, so leave out personal data
    #[arg(long, value_name = "TEXT")]
    reason: String,
    /// Only show what would be erased and what would remain
    #[arg(long)]
    dry_run: bool,
    /// Exit with 1 if the erasure is not complete after this long; the node continues
    #[arg(long, value_name = "SECONDS", default_value_t = 60)]
    wait: u64,
    #[command(flatten)]
    yes: YesArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ListErasuresOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// List the erasures that were requested with --approval, instead of a store's
    #[arg(long)]
    approvals: bool,
    /// Continue from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<u64>,
}

impl ErasureSelectionArgs {
    /// Returns the stream and the request body, or `None` if `--curl` only printed a lookup.
    pub(super) async fn resolve(
        self,
        context: &CommandContext,
        reason: &str,
    ) -> Result<Option<(StreamId, Value)>, CommandError> {
        if let Some(approval) = self.approval {
            let stream = StreamId::new(context.tenant(self.stream.tenant)?, APPROVALS_STORE);
            return Ok(Some((
                stream,
                json!({ "entity_type": APPROVAL, "entity_id": approval, "reason": reason }),
            )));
        }
        let mut body =
            json!({ "entity_type": self.entity_type, "entity_id": self.entity_id, "reason": reason });
        if let Some(event) = self.event {
            let Some(id) = resolve_full_id(context, event, self.stream).await? else { return Ok(None) };
            body["event_id"] = json!(id);
        }
        Ok(Some((context.stream(self.stream)?, body)))
    }
}

pub(super) async fn erase(context: &CommandContext, options: EraseOptions) -> CommandResult {
    context.reject_curl()?;
    let stream = options.selection.stream;
    let outcome = Box::pin(erase_selection(context, options)).await;
    // A restore may have rolled back a person's events, so "not found" needs the warnings too.
    if matches!(outcome, Ok(_) | Err(CommandError { exit: CommandExitCode::No, .. })) {
        warn_about_leftover_copies(context, &context.client()?, context.stream(stream).ok()).await;
    }
    outcome
}

/// Warns about files that a restore or an upgrade left behind, as far as the caller may see them. `stream` may be `None`,
/// because selecting an approval needs no stream.
async fn warn_about_leftover_copies(context: &CommandContext, client: &Client, stream: Option<StreamId>) {
    // The data folder is readable only on the node's own machine.
    for entry in std::fs::read_dir(context.data_folder()).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with("bowline.db.before-") {
            output::print_message(&format!(
                "warning: a restore set aside {}, and erasure does not change it",
                entry.path().display()
            ));
        }
    }
    let upgrade_backups = context.data_folder().join(bowline_node::DataFolder::UPGRADE_BACKUPS_FOLDER);
    if std::fs::read_dir(&upgrade_backups).is_ok_and(|mut entries| entries.next().is_some()) {
        output::print_message(&format!(
            "warning: an upgrade left a backup in {}, and erasure does not change it",
            upgrade_backups.display()
        ));
    }
    let Some(stream) = stream else { return };
    match unreferenced_files(client, stream.into()).await {
        Ok(paths) => warn_about_unreferenced(&paths),
        // Only the node's administrator may list the archive.
        Err(CommandError { exit: CommandExitCode::NotAllowed, .. }) => {}
        Err(failure) => {
            output::print_message(&format!("warning: cannot list the archive: {}", failure.cause))
        }
    }
}

async fn erase_selection(context: &CommandContext, options: EraseOptions) -> CommandResult {
    let Some((stream, mut body)) = Box::pin(options.selection.resolve(context, &options.reason)).await?
    else {
        return Ok(CommandExitCode::Done);
    };
    if options.whole {
        body["whole"] = true.into();
    }
    let client = context.client()?;
    let planned = submit(&client, stream, body.clone(), true).await?;
    let Some(what) = summary(&planned) else {
        show(context, &planned)?;
        return Err(CommandError::negative_result("nothing in this selection can be erased"));
    };
    if options.dry_run {
        show(context, &planned)?;
        output::print_message(&format!("dry run: {what} would be erased"));
        return Ok(CommandExitCode::Done);
    }
    options.yes.confirm(context, &what).await?;
    let mut requests = submit(&client, stream, body, false).await?;
    let started = Instant::now();
    for request in &mut requests {
        let id = request.id.unwrap_or_default().to_string();
        let call = Call::get(&["api", "v1", "erasures", &id]).stream(stream);
        while request.stage != COMPLETE_STATE && started.elapsed().as_secs() < options.wait {
            tokio::time::sleep(POLL_INTERVAL).await;
            let current: ErasureStatus = client.json(&call).await?;
            if let Some(problem) = &current.problem
                && current.problem != request.problem
            {
                output::print_message(&format!("waiting: {problem}"));
            }
            *request = current;
        }
    }
    show(context, &requests)?;
    if let Some(request) = requests.iter().find(|request| request.stage != COMPLETE_STATE) {
        let cause = request.problem.as_deref().unwrap_or("it is still in progress");
        return Err(CommandError::negative_result(format!(
            "the erasure is incomplete at the stage `{}`: {cause}",
            request.stage
        ))
        .with_hint("the node continues it; check with `bowline events erasures`"));
    }
    output::print_message(&format!(
        "erased {}; older backups, copies of the archive and whatever a restore left behind still contain the data",
        summary(&requests).unwrap_or(what)
    ));
    let copies: std::collections::BTreeSet<_> =
        requests.iter().flat_map(|request| &request.remaining_copies).collect();
    for place in copies {
        output::print_message(&format!("it also remains in {}", output::sanitize(place, usize::MAX)));
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn list(context: &CommandContext, options: ListErasuresOptions) -> CommandResult {
    let stream = match options.approvals {
        true => StreamId::new(context.tenant(options.stream.tenant)?, APPROVALS_STORE),
        false => context.stream(options.stream)?,
    };
    let call = Call::get(&["api", "v1", "erasures"]).stream(stream).query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: ErasurePage = answers::parse(&text)?;
    let rows = page.data.iter().map(|request| {
        [
            request.requested_at.to_string(),
            request.stage.clone(),
            request.events.len().to_string(),
            request.reason.clone(),
        ]
    });
    output::table(["REQUESTED AT", "STAGE", "EVENTS", "REASON"], rows)?;
    for request in &page.data {
        if let Some(problem) = &request.problem {
            output::print_message(&format!("{}: {problem}", request.requested_at));
        }
    }
    if page.data.is_empty() {
        output::print_message(&format!(
            "no erasure was requested in {stream}; select another with --store or --approvals"
        ));
    }
    warn_about_remaining_data(&page.data);
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

pub(super) async fn compact(context: &CommandContext) -> CommandResult {
    let path = ["api", "v1", "compaction"];
    let Some(text) = context.call(&Call::post(&path, &json!({}))?).await? else {
        return Ok(CommandExitCode::Done);
    };
    let client = context.client()?;
    let mut status = answers::parse::<CompactionStatus>(&text)?;
    while status.is_running {
        tokio::time::sleep(POLL_INTERVAL).await;
        status = client.json(&Call::get(&path)).await?;
    }
    let Some((before, after)) = status.bytes_before.zip(status.bytes_after) else {
        return Err(CommandError::negative_result(
            status.problem.as_deref().unwrap_or("the node has restarted; run the command again"),
        ));
    };
    output::line(&match context.is_json() {
        true => json!(status).to_string(),
        false => format!("compacted from {} to {}", DecimalBytes(before), DecimalBytes(after)),
    })?;
    Ok(CommandExitCode::Done)
}

/// Submits an erasure, following `next_from` through as many requests as the selection needs.
async fn submit(
    client: &Client,
    stream: StreamId,
    mut body: Value,
    dry_run: bool,
) -> Result<Vec<ErasureStatus>, CommandError> {
    body["dry_run"] = json!(dry_run);
    let mut requests = Vec::new();
    loop {
        let request: ErasureStatus =
            client.json(&Call::post(&["api", "v1", "erasures"], &body)?.stream(stream)).await?;
        let next_from = request.next_from;
        requests.push(request);
        let Some(from) = next_from else { return Ok(requests) };
        body["from"] = json!(from);
    }
}

fn affected_events(requests: &[ErasureStatus]) -> impl Iterator<Item = &AffectedEvent> {
    requests.iter().flat_map(|request| &request.events)
}

/// Summarizes what the requests erase, or returns `None` if they erase nothing.
fn summary(requests: &[ErasureStatus]) -> Option<String> {
    let payloads = affected_events(requests).filter(|event| event.erases_payload).count() as u64;
    let documents = affected_events(requests).filter(|event| event.erases_document.is_some()).count() as u64;
    let rejected: u64 = requests.iter().map(|request| request.rejected_events).sum();
    let parts: Vec<String> =
        [(payloads, "payload"), (documents, "approval document"), (rejected, "rejected event")]
            .into_iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, noun)| pluralize(count, noun, &format!("{noun}s")))
            .collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

fn show(context: &CommandContext, requests: &[ErasureStatus]) -> Result<(), CommandError> {
    if context.is_json() {
        return output::line(&json!({ "data": requests }).to_string());
    }
    let rows = affected_events(requests).map(|event| {
        let erased = match (event.erases_payload, event.erases_document) {
            (true, _) => "payload",
            (false, Some(_)) => "document",
            (false, None) => "nothing",
        };
        [event.event_id.to_string(), event.event_type.clone(), erased.to_owned()]
    });
    output::table(["EVENT ID", "EVENT TYPE", "ERASES"], rows)?;
    warn_about_remaining_data(requests);
    Ok(())
}

fn warn_about_remaining_data(requests: &[ErasureStatus]) {
    for event in affected_events(requests) {
        if let Some(remains) = &event.remains {
            let verb = if event.erases_payload { "may remain" } else { "remains" };
            output::print_message(&format!(
                "data {verb} for event {} in store {}: {remains}",
                event.event_id, event.store_id
            ));
        }
    }
}
