//! `bowline triggers breaker`: shows, configures or resets a trigger's circuit breaker.

use bowline_client::Call;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use bowline_triggers::responses::TriggerBreaker;
use clap::Args;
use serde_json::{Map, Value, json};

use super::TriggerArg;
use super::show::cell;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    one: TriggerArg,
    /// Close the breaker and reset its failure count
    #[arg(long, conflicts_with_all = ["failures", "recovery_secs", "half_open"])]
    reset: bool,
    /// Consecutive failures that open the breaker, 1 to 1000
    #[arg(long, value_name = "COUNT")]
    failures: Option<u32>,
    /// Seconds before an open breaker allows a retry, 60 to 604800
    #[arg(long, value_name = "SECONDS")]
    recovery_secs: Option<u32>,
    /// Number of probe deliveries, 1 to 10
    #[arg(long, value_name = "COUNT")]
    half_open: Option<u32>,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let id = options.one.id(context).await?;
    let parameters = [
        ("failure_threshold", options.failures),
        ("recovery_timeout_seconds", options.recovery_secs),
        ("half_open_max_calls", options.half_open),
    ];
    let parameters: Map<String, Value> =
        parameters.into_iter().filter_map(|(name, value)| Some((name.to_owned(), json!(value?)))).collect();
    let call = match (options.reset, parameters.is_empty()) {
        (true, _) => Call::post(&TriggerArg::path(&id, &["circuit-breaker", "reset"]), &json!({}))?,
        (false, false) => Call::patch(&TriggerArg::path(&id, &["circuit-breaker"]), &parameters)?,
        (false, true) => Call::get(&TriggerArg::path(&id, &["circuit-breaker"])),
    };
    let Some(text) = context.call(&options.one.organization.add_header_to(call)).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let breaker: TriggerBreaker = response::data(&text)?;
    let threshold = breaker.config.failure_threshold.map_or(0, u64::from);
    output::fields([
        ("trigger", id),
        ("state", cell(&breaker.state)),
        ("failures in a row", cell(&breaker.failure_count)),
        ("last failure", cell(&breaker.last_failure_at)),
        ("open since", cell(&breaker.opened_at)),
        ("opens after", output::pluralize(threshold, "failure", "failures in a row")),
        ("tried again after", format!("{} s", cell(&breaker.config.recovery_timeout_seconds))),
    ])?;
    if breaker.state == "open" {
        output::print_message(
            "next: `bowline deliveries list --state dead` shows the cause; fix the receiver, then --reset or wait",
        );
    }
    Ok(CommandExitCode::Done)
}
