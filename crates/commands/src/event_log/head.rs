//! `bowline head`: shows the last sequence number of a stream, or of every stream that the key may see.
//!
//! The numbers are reported by the server and are not verified; `verify export` checks the underlying events.

use bowline_client::{Call, answers};
use bowline_gateway::responses::StreamHead;
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::Args;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    stream: StreamArgs,
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let all = options.stream.tenant.is_none() && options.stream.store.is_none();
    let call = match all {
        true => Call::get(&["api", "v1", "ves", "streams"]),
        false => Call::get(&["api", "v1", "ves", "head"]).stream(context.stream(options.stream)?),
    };
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let heads = match all {
        true => response::data::<Vec<StreamHead>>(&text)?,
        false => vec![answers::parse::<StreamHead>(&text)?],
    };
    if heads.is_empty() {
        output::print_message("there are no streams yet; `bowline append` creates one");
        return Ok(CommandExitCode::Done);
    }
    output::table(["store", "tenant", "head", "committed", "updated at", "name"], heads.iter().map(row))?;
    Ok(CommandExitCode::Done)
}

fn row(head: &StreamHead) -> [String; 6] {
    [
        head.store_id.to_string(),
        head.tenant_id.to_string(),
        head.head_sequence.to_string(),
        head.committed_sequence.to_string(),
        head.updated_at.clone().unwrap_or_default(),
        head.name.as_deref().unwrap_or("-").to_owned(),
    ]
}
