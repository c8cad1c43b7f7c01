//! `bowline chain promote`: makes a follower the sequencer of its chain.
//!
//! The current sequencer is asked to step down, so that no block is lost. Only `--force` takes over from an
//! unresponsive sequencer. The command then asks for confirmation first, because blocks that no follower has
//! received are lost.

use bowline_chain::PromotionOutcome;
use bowline_client::Call;
use bowline_terminal::confirm::prompt_yes_no;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Args;
use serde_json::json;

#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Take over even if the sequencer does not respond. Blocks that only it has are abandoned. On a restored sequencer, stop
    /// waiting for its peers
    #[arg(long)]
    force: bool,
    /// Do not ask before forcing
    #[arg(long, short)]
    yes: bool,
}

pub(super) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let call = Call::post(&["api", "v1", "chain", "promote"], &json!({ "force": options.force }))?;
    let client = context.client()?;
    if context.print_if_curl(&client, &call) {
        return Ok(CommandExitCode::Done);
    }
    until_interrupted(async {
        if options.force && !options.yes {
            prompt_yes_no("Abandon any blocks that only unresponsive nodes have?", "nothing has changed")
                .await?;
        }
        let promotion: PromotionOutcome = client.json(&call).await?;
        if context.is_json() {
            output::line(&json!(promotion).to_string())?;
            return Ok(CommandExitCode::Done);
        }
        let previous_sequencer = match promotion.has_yielded {
            true => format!("has yielded, with {} pending transactions", promotion.transactions),
            false => "did not hand over; when it returns, it follows this node and forwards its transactions"
                .to_owned(),
        };
        output::fields([
            ("this node", "produces blocks".to_owned()),
            ("from block", (promotion.height + 1).to_string()),
            ("epoch", promotion.epoch.to_string()),
            ("previous sequencer", previous_sequencer),
        ])?;
        Ok(CommandExitCode::Done)
    })
    .await
}
