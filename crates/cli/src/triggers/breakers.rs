//! `bowline deliveries breakers`: the circuit breakers before endpoints that are not closed, and closing them.
//! `bowline triggers breaker` is about a trigger's own.

use bowline_client::{Call, answers};
use clap::Args;
use serde_json::{Value, json};

use super::OrganizationArgs;
use crate::terminal::context::Context;
use crate::terminal::exit::{Exit, Outcome};
use crate::terminal::output;

const PATH: [&str; 4] = ["api", "v1", "deliveries", "circuit-breakers"];

/// `bowline deliveries breakers`.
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

pub(super) async fn run(context: &Context, options: Options) -> Outcome {
    let is_reset = options.reset_all || options.reset.is_some();
    let call = match (&options.reset, options.reset_all) {
        (Some(endpoint), _) => Call::post(&reset_path(), &json!({ "endpoint": endpoint }))?,
        (None, true) => Call::post(&reset_path(), &json!({}))?,
        (None, false) => Call::get(&PATH),
    };
    let Some(text) = context.call(&options.organization.on(call)).await? else { return Ok(Exit::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(Exit::Done);
    }
    let answer: Value = answers::parse(&text)?;
    if is_reset {
        let count = answer["data"]["count"].as_u64().unwrap_or(0);
        let closed = output::counted(count, "endpoint circuit breaker is", "endpoint circuit breakers are");
        output::line(&format!("{closed} closed now"))?;
        return Ok(Exit::Done);
    }
    let found: Vec<&Value> = answer["data"].as_array().into_iter().flatten().collect();
    if found.is_empty() {
        output::talk("no endpoint circuit breaker is open");
        return Ok(Exit::Done);
    }
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let rows = found
        .iter()
        .map(|breaker| ["endpoint", "state", "failure_count", "opened_at"].map(|name| text(&breaker[name])));
    output::table(["endpoint", "state", "failures", "open since"], rows)?;
    output::talk("next: fix the receiver, then --reset ENDPOINT, or wait a minute");
    Ok(Exit::Done)
}

fn reset_path() -> Vec<&'static str> {
    [&PATH[..], &["reset"]].concat()
}
