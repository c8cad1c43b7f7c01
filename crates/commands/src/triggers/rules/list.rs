//! `bowline triggers list`: lists triggers, one per line. The table is abbreviated to fit a terminal; `show`
//! and `--output json` have the full details.

use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{self, ApiResponseEnvelope};
use bowline_triggers::responses::{TriggerResponse, TriggerView};
use clap::Args;

use super::{OrganizationArgs, PATH};

/// The maximum number of characters of a name in the table.
const NAME_CHARS_MAX: usize = 32;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    /// Only enabled triggers, or with `false` disabled ones
    #[arg(long, value_name = "BOOL", num_args = 0..=1, default_missing_value = "true")]
    enabled: Option<bool>,
    /// Only triggers for this chain
    #[arg(long, value_name = "ID")]
    chain: Option<u64>,
    /// Maximum number of triggers, 1 to 100
    #[arg(long, value_name = "COUNT")]
    limit: Option<u64>,
    /// The cursor that the previous page printed, or a number of items to skip
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<u64>,
}

/// Describes which events a trigger examines.
pub(super) fn describe_scope(trigger: &TriggerView) -> String {
    let chain = trigger.chain_id.map_or_else(|| "every chain".to_owned(), |id| format!("chain {id}"));
    match trigger.registry.as_deref() {
        Some("line") => "own streams".to_owned(),
        Some(registry) => format!("{chain}, {registry}"),
        None => chain,
    }
}

fn describe_actions(trigger: &TriggerView) -> String {
    let words: Vec<&str> = trigger.actions.iter().map(|action| action.action_type.as_str()).collect();
    if words.is_empty() { "-".to_owned() } else { words.join(",") }
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let call = Call::get(&PATH)
        .query("enabled", options.enabled)
        .query("chain_id", options.chain)
        .query("limit", options.limit)
        .query("cursor", options.cursor);
    let Some(text) = context.call(&options.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: ApiResponseEnvelope<Vec<TriggerResponse>> = response::parse(&text)?;
    if page.data.is_empty() {
        output::print_message("no matching triggers; create one with `bowline triggers create -f FILE`");
        return Ok(CommandExitCode::Done);
    }
    let rows = page.data.iter().map(|TriggerResponse { view: trigger, .. }| {
        [
            trigger.id.to_string(),
            output::sanitize(&trigger.name, NAME_CHARS_MAX),
            if trigger.enabled { "on" } else { "off" }.to_owned(),
            describe_scope(trigger),
            trigger.conditions.len().to_string(),
            describe_actions(trigger),
        ]
    });
    output::table(["id", "name", "", "events", "conditions", "actions"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}
