//! `bowline deliveries breakers`: lists and resets endpoint circuit breakers that are not closed. For a
//! trigger's own breaker, see `bowline triggers breaker`.

use bowline_client::{Call, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_triggers::responses::{EndpointBreakers, ResetBreakersResponse};
use clap::Args;
use serde_json::json;

use super::OrganizationArgs;

const PATH: [&str; 4] = ["api", "v1", "deliveries", "circuit-breakers"];

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    /// Close this endpoint's circuit breaker; use the name shown in the list
    #[arg(long, value_name = "ENDPOINT", conflicts_with = "reset_all")]
    reset: Option<String>,
    /// Close all endpoint circuit breakers
    #[arg(long)]
    reset_all: bool,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let is_reset = options.reset_all || options.reset.is_some();
    let call = match (&options.reset, options.reset_all) {
        (Some(endpoint), _) => Call::post(&reset_path(), &json!({ "endpoint": endpoint }))?,
        (None, true) => Call::post(&reset_path(), &json!({}))?,
        (None, false) => Call::get(&PATH),
    };
    let Some(text) = context.call(&options.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    if is_reset {
        let count = response::data::<ResetBreakersResponse>(&text)?.count as u64;
        let closed = output::pluralize(count, "endpoint circuit breaker is", "endpoint circuit breakers are");
        output::line(&format!("{closed} closed now"))?;
        return Ok(CommandExitCode::Done);
    }
    let EndpointBreakers { data: found, .. } = answers::parse(&text)?;
    if found.is_empty() {
        output::print_message("no endpoint circuit breaker is open");
        return Ok(CommandExitCode::Done);
    }
    let rows = found.into_iter().map(|breaker| {
        [
            or_null(breaker.endpoint),
            breaker.state,
            breaker.failure_count.to_string(),
            or_null(breaker.opened_at),
        ]
    });
    output::table(["endpoint", "state", "failures", "open since"], rows)?;
    output::print_message("next: fix the receiver, then --reset ENDPOINT, or wait a minute");
    Ok(CommandExitCode::Done)
}

pub(super) fn or_null(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "null".to_owned(), |value| value.to_string())
}

fn reset_path() -> Vec<&'static str> {
    [&PATH[..], &["reset"]].concat()
}
