//! `bowline approvals list`, `show` and `inbox`: show, list, search and export requests.
//!
//! The node may return an empty page before a search is complete. Such pages are skipped, so an empty result
//! is final.

use bowline_approvals::responses::Approval;
use bowline_client::{Call, answers};
use bowline_terminal::args::parse_time;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::ApiResponseEnvelope;
use bowline_terminal::short_id::IdArg;
use bowline_types::Timestamp;
use clap::Args;
use serde::de::IgnoredAny;

use super::review::{RequestViewKind, ReviewRecordStore};
use super::{ApprovalPageArgs, ApprovalsConnectionArgs, parse_data, print_response, show, workflows};

#[derive(Debug, Args)]
pub(super) struct Options {
    /// The request to show
    #[arg(conflicts_with_all = ["status", "limit", "cursor", "search", "blocked", "workflow", "since", "before", "csv"])]
    id: Option<IdArg>,
    /// Only those with this status, such as PENDING_APPROVAL
    #[arg(long, value_name = "STATUS")]
    status: Option<String>,
    /// Only those whose title, requester or field values contain all of these words
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    /// Only submitted requests that nobody can approve, with the reason
    #[arg(long)]
    blocked: bool,
    /// Only those of this workflow (name or id)
    #[arg(long, value_name = "WORKFLOW")]
    workflow: Option<String>,
    /// Only those created at or after this date (UTC) or RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<Timestamp>,
    /// Only those created before this date (UTC) or RFC 3339 time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before: Option<Timestamp>,
    /// Print all matches as CSV for a spreadsheet, with one column per field
    #[arg(long, conflicts_with_all = ["limit", "cursor"])]
    csv: bool,
    /// The CSV delimiter: comma, semicolon or tab [default: comma]
    #[arg(long, value_name = "NAME", requires = "csv")]
    delimiter: Option<String>,
    /// The decimal mark: point or comma [default: comma with semicolons, otherwise point]
    #[arg(long, value_name = "NAME", requires = "csv")]
    decimal: Option<String>,
    #[command(flatten)]
    page: ApprovalPageArgs,
}

#[derive(Debug, Args)]
pub(super) struct InboxOptions {
    /// Only those whose title, requester or field values contain all of these words
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
    #[command(flatten)]
    page: ApprovalPageArgs,
}

pub(super) async fn run(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: Options,
) -> CommandResult {
    if let Some(id) = &options.id {
        let id = listener.resolve(context, id).await?;
        let call = listener.get(&["workflow-instances", &id.to_string()]);
        let Some(response) = listener.call(context, &call).await? else { return Ok(CommandExitCode::Done) };
        return ReviewRecordStore::open(context, listener).await?.display(
            context,
            &response,
            RequestViewKind::Full,
        );
    }
    let workflow = match &options.workflow {
        Some(workflow) => Some(workflows::find(context, listener, workflow).await?),
        None => None,
    };
    let filtered = |path: &[&str]| {
        listener
            .get(path)
            .query("status", options.status.as_ref())
            .query("q", options.search.as_ref())
            .query("blocked", options.blocked.then_some(true))
            .query("workflowId", workflow)
            .query("createdFrom", options.since)
            .query("createdBefore", options.before)
    };
    if options.csv {
        let call = filtered(&["workflow-instances", "export"]);
        return export(
            context,
            listener,
            &call.query("delimiter", options.delimiter).query("decimal", options.decimal),
        )
        .await;
    }
    match next_matches(context, listener, || filtered(&["workflow-instances"]), options.page).await? {
        Some(response) => print_response(
            context,
            &response,
            if options.blocked { show::print_blocked } else { show::print_requests },
        ),
        None => Ok(CommandExitCode::Done),
    }
}

pub(super) async fn inbox(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    options: InboxOptions,
) -> CommandResult {
    let call = || listener.get(&["workflow-instances", "my-assigned"]).query("q", options.search.as_ref());
    let Some(response) = next_matches(context, listener, call, options.page).await? else {
        return Ok(CommandExitCode::Done);
    };
    let reviews = ReviewRecordStore::open(context, listener).await?;
    for request in parse_data::<Vec<Approval>>(&response)? {
        reviews.record(&request, RequestViewKind::Partial);
    }
    print_response(context, &response, show::print_inbox)
}

/// Returns the first page that has items or is the last one. Returns `None` with `--curl`.
async fn next_matches(
    context: &CommandContext,
    listener: &ApprovalsConnectionArgs,
    call: impl Fn() -> Call,
    mut page: ApprovalPageArgs,
) -> Result<Option<String>, CommandError> {
    let limit = page.limit;
    while let Some(response) = listener.call(context, &page.add_to(call())).await? {
        let list: ApiResponseEnvelope<Vec<IgnoredAny>> = answers::parse(&response)?;
        if list.next.is_none() || !list.data.is_empty() {
            return Ok(Some(response));
        }
        page = ApprovalPageArgs { limit, cursor: list.next.map(|next| next.to_string()) };
    }
    Ok(None)
}

async fn export(context: &CommandContext, listener: &ApprovalsConnectionArgs, call: &Call) -> CommandResult {
    let client = listener.client(context)?;
    if !context.print_if_curl(&client, call) {
        let mut file = client.open(call).await?;
        while let Some(bytes) = file.chunk().await? {
            output::raw(&bytes)?;
        }
    }
    Ok(CommandExitCode::Done)
}
