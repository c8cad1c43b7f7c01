//! `bowline census`: the event types of a stream, and the rebuild of their counts.

use bowline_census::responses::CensusPage;
use bowline_client::{Call, answers};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, Subcommand};

const CENSUS_PATH: [&str; 3] = ["api", "v1", "census"];

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Show a stream's event count by type
    List(ListOptions),
    /// Recount all events from the beginning of the event log
    Rebuild,
}

#[derive(Debug, Args)]
pub(crate) struct ListOptions {
    #[command(flatten)]
    stream: StreamArgs,
    /// The cursor from the previous page (an event type)
    #[arg(long, value_name = "TYPE")]
    cursor: Option<String>,
    /// Types to show, 1 to 100
    #[arg(long, value_name = "N", default_value_t = 100)]
    limit: usize,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(context, options).await,
        Command::Rebuild => rebuild(context).await,
    }
}

async fn list(context: &CommandContext, options: ListOptions) -> CommandResult {
    let call = Call::get(&CENSUS_PATH)
        .stream(context.stream(options.stream)?)
        .query("cursor", options.cursor)
        .query("limit", Some(options.limit));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let page: CensusPage = answers::parse(&text)?;
    if page.data.is_empty() {
        output::print_message("no events have been counted yet");
        return Ok(CommandExitCode::Done);
    }
    let rows = page.data.into_iter().map(|row| {
        [
            row.event_type,
            row.events.to_string(),
            row.first_sequence.to_string(),
            row.last_sequence.to_string(),
        ]
    });
    output::table(["event type", "events", "first number", "last number"], rows)?;
    output::print_next_page_hint(page.next);
    Ok(CommandExitCode::Done)
}

async fn rebuild(context: &CommandContext) -> CommandResult {
    let call = Call::post(&[CENSUS_PATH.as_slice(), &["rebuild"]].concat(), &serde_json::json!({}))?;
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    match context.is_json() {
        true => output::line(&text)?,
        false => output::print_message("recounting all events; `bowline census list` shows the progress"),
    }
    Ok(CommandExitCode::Done)
}
