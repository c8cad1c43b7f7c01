//! `bowline chain accept-clock`: sets block time to the time of the sequencer's host.
//!
//! It asks for confirmation, because contracts act on block time.

use bowline_chain::responses::ChainHeaderResponse;
use bowline_client::{Call, answers};
use bowline_terminal::confirm::prompt_yes_no;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_types::Timestamp;
use clap::Args;
use serde_json::json;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let call = Call::post(&["api", "v1", "chain", "accept-clock"], &json!({}))?;
    until_interrupted(async {
        if !options.yes && !context.is_curl_mode() {
            prompt_yes_no(
                "Is the clock on the sequencer's host correct? Contracts will use its time.",
                "nothing has changed",
            )
            .await?;
        }
        let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
        if context.is_json() {
            output::line(&text)?;
        } else {
            let ChainHeaderResponse { height, time, .. } = answers::parse(&text)?;
            output::fields([
                ("block", height.to_string()),
                ("time", Timestamp::from_micros(time / 1_000).to_string()),
            ])?;
        }
        Ok(CommandExitCode::Done)
    })
    .await
}
