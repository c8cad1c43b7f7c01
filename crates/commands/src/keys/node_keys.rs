//! `bowline keys rotate-sequencer` and `rotate-secrets`. The node generates the key, which never reaches this process.

use bowline_client::Call;
use bowline_gateway::responses::NodeKeyRotation;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::Args;
use serde_json::json;

pub(super) const ROTATE_SEQUENCER_PATH: &[&str] = &["api", "v1", "sequencer", "keys", "rotate"];
pub(super) const ROTATE_SECRETS_PATH: &[&str] = &["api", "v1", "secrets-key", "rotate"];

// The options of both commands.
#[derive(Debug, Args)]
#[command(
    after_help = "Repeat the command to resume an interrupted rotation. See docs/operations/key-rotation.md."
)]
pub(crate) struct Options {
    /// Retire the previous key, once you have saved DATA/rotated.key
    #[arg(long)]
    finish: bool,
    #[command(flatten)]
    yes: YesArgs,
}

pub(super) async fn rotate(context: &CommandContext, path: &[&str], options: Options) -> CommandResult {
    if options.finish {
        let question = "retire the previous key, so that a node without the new key can no longer start?";
        options.yes.confirm_action(context, question, "the previous key was not retired").await?;
    }
    let call = Call::post(path, &json!({ "finish": options.finish }))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    let NodeKeyRotation { previous_key, current_key, resumed, finished, reencrypted, unreadable } =
        response::parse(&text)?;
    if context.is_json() {
        output::line(&text)?;
    } else {
        let state = if finished { "finished" } else { "active" };
        let fields =
            [("previous key", previous_key), ("current key", current_key), ("rotation", state.to_owned())];
        let count = (path == ROTATE_SECRETS_PATH)
            .then(|| ("re-encrypted", output::pluralize(reencrypted, "record", "records")));
        output::fields(fields.into_iter().chain(count))?;
    }
    if resumed && !finished {
        output::print_message("note: an unfinished rotation was resumed, and no further key was created");
    }
    if !finished {
        output::print_message(
            "note: back up rotated.key from the node's data folder, then repeat this command with --finish",
        );
    }
    if unreadable > 0 {
        let records = output::pluralize(unreadable, "record", "records");
        return Err(CommandError::negative_result(format!(
            "the node cannot decrypt {records}; its log has the details"
        ))
        .with_hint("set those secrets again, or repeat the command on a node that has their key"));
    }
    Ok(CommandExitCode::Done)
}
