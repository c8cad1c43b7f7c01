//! `bowline triggers list`: triggers, one a line.
//! The table fits a terminal; `show` and `--output json` have everything.

use bowline_client::{Call, answers};
use clap::Args;
use serde::Deserialize;

use super::{OrganizationArgs, PATH};
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Outcome};
use crate::terminal::output;

/// Characters of a name in the table.
const NAME_CHARS_MAX: usize = 32;

/// `bowline triggers list`.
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
    #[arg(long, alias = "offset", value_name = "CURSOR")]
    cursor: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Page {
    data: Vec<Trigger>,
    next: Option<u64>,
}

/// The fields of a trigger that a table shows.
#[derive(Debug, Deserialize)]
pub(super) struct Trigger {
    pub(super) id: String,
    pub(super) name: String,
    pub(super) enabled: bool,
    pub(super) chain_id: Option<u64>,
    pub(super) registry: Option<String>,
    pub(super) conditions: Vec<serde_json::Value>,
    pub(super) actions: Vec<Action>,
}

#[derive(Debug, Deserialize)]
pub(super) struct Action {
    action_type: String,
}

impl Trigger {
    /// The events that it examines.
    pub(super) fn scope(&self) -> String {
        let chain = self.chain_id.map_or_else(|| "every chain".to_owned(), |id| format!("chain {id}"));
        match self.registry.as_deref() {
            Some("line") => "own streams".to_owned(),
            Some(registry) => format!("{chain}, {registry}"),
            None => chain,
        }
    }

    fn actions(&self) -> String {
        let words: Vec<&str> = self.actions.iter().map(|action| action.action_type.as_str()).collect();
        if words.is_empty() { "-".to_owned() } else { words.join(",") }
    }
}

pub(super) async fn run(context: &Context, options: Options) -> Outcome {
    let call = Call::get(&PATH)
        .query("enabled", options.enabled)
        .query("chain_id", options.chain)
        .query("limit", options.limit)
        .query("cursor", options.cursor);
    let Some(text) = context.call(&options.organization.on(call)).await? else { return Ok(Exit::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(Exit::Done);
    }
    let page: Page = answers::parse(&text)?;
    if page.data.is_empty() {
        output::talk("no matching triggers; create one with `bowline triggers create -f FILE`");
        return Ok(Exit::Done);
    }
    let rows = page.data.iter().map(|trigger| {
        [
            trigger.id.clone(),
            output::shown(&trigger.name, NAME_CHARS_MAX),
            if trigger.enabled { "on" } else { "off" }.to_owned(),
            trigger.scope(),
            trigger.conditions.len().to_string(),
            trigger.actions(),
        ]
    });
    output::table(["id", "name", "", "events", "conditions", "actions"], rows)?;
    output::next_page(page.next);
    Ok(Exit::Done)
}
