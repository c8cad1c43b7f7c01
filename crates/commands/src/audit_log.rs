//! `bowline audit-log`: who created, changed, tested, reset or deleted what over the API.

use bowline_client::{Call, answers};
use bowline_gateway::responses::{AuditLogPage, RecordedAction};
use bowline_terminal::columns::short_time;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::TenantId;
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Only actions on this subject, such as a trigger id
    #[arg(long, value_name = "ID")]
    subject: Option<String>,
    /// Only this tenant [default: every tenant that the API key can administer]
    #[arg(long, value_name = "UUID")]
    tenant: Option<TenantId>,
    /// Actions to show, 1 to 100
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    limit: usize,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let call = Call::get(&["api", "v1", "audit-log"])
        .query("tenant_id", options.tenant)
        .query("subject", options.subject)
        .query("limit", Some(options.limit))
        .query("cursor", options.cursor);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: AuditLogPage = answers::parse(&text)?;
    if page.data.is_empty() {
        output::print_message("no matching actions");
        return Ok(CommandExitCode::Done);
    }
    let rows = page.data.into_iter().map(|RecordedAction { acted_at, actor, action, subject, .. }| {
        [subject, format!("{} {action} by {actor}", short_time(&acted_at.to_string()))]
    });
    output::table(["subject", "action"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}
