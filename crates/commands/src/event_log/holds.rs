//! `bowline holds`: legal holds, which block erasure.
//!
//! A hold may name an entity that has no events yet, so placing one that covers nothing only warns.

use bowline_client::{Call, answers};
use bowline_erasure::responses::{LegalHold, LegalHoldList};
use bowline_terminal::args::StreamArgs;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, Subcommand};
use serde_json::json;
use uuid::Uuid;

use super::erasure::ErasureSelectionArgs;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Hold an event, an entity, an approval or, by default, the whole stream
    Place(PlaceOptions),
    /// List a stream's holds
    List(StreamArgs),
    /// Release a hold
    Release {
        /// The hold's id
        id: Uuid,
        #[command(flatten)]
        stream: StreamArgs,
        #[command(flatten)]
        yes: YesArgs,
    },
}

#[derive(Debug, Args)]
pub(crate) struct PlaceOptions {
    #[command(flatten)]
    selection: ErasureSelectionArgs,
    /// Why the data must be kept
    #[arg(long, value_name = "TEXT")]
    reason: String,
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Place(PlaceOptions { selection, reason }) => {
            let Some((stream, body)) = Box::pin(selection.resolve(context, &reason)).await? else {
                return Ok(CommandExitCode::Done);
            };
            let call = Call::post(&["api", "v1", "holds"], &body)?.stream(stream);
            let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
            let hold: LegalHold = answers::parse(&text)?;
            let covered = Call::get(&["api", "v1", "ves", "events"])
                .stream(stream)
                .query("limit", Some(1))
                .query("entity_type", hold.entity_type.as_ref())
                .query("entity_id", hold.entity_id.as_ref());
            // The hold is in place, so a failure of this read must not fail the command.
            match context.client()?.json::<answers::RawPage>(&covered).await {
                Ok(page) if !page.events.is_empty() => {}
                Ok(_) => output::print_message(
                    "warning: the hold covers no event yet; check the stream and the entity's spelling",
                ),
                Err(error) => output::print_message(&format!(
                    "warning: cannot check which events the hold covers: {error}"
                )),
            }
            show(context, &text, vec![hold])
        }
        Command::List(stream) => {
            let call = Call::get(&["api", "v1", "holds"]).stream(context.stream(stream)?);
            let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
            show(context, &text, answers::parse::<LegalHoldList>(&text)?.data)
        }
        Command::Release { id, stream, yes } => {
            let call = Call::delete(&["api", "v1", "holds", &id.to_string()]).stream(context.stream(stream)?);
            yes.confirm_action(context, &format!("release legal hold {id}?"), "the hold was not released")
                .await?;
            if context.call(&call).await?.is_some() {
                output::line(&match context.is_json() {
                    true => json!({ "released": id }).to_string(),
                    false => format!("released legal hold {id}"),
                })?;
            }
            Ok(CommandExitCode::Done)
        }
    }
}

fn show(context: &CommandContext, json: &str, holds: Vec<LegalHold>) -> CommandResult {
    if context.is_json() {
        output::line(json)?;
        return Ok(CommandExitCode::Done);
    }
    let rows = holds.into_iter().map(|hold| {
        let scope = match (hold.event_id, hold.entity_type.zip(hold.entity_id)) {
            (Some(event_id), _) => format!("event {event_id}"),
            (None, Some((entity_type, entity_id))) => format!("{entity_type} {entity_id}"),
            (None, None) => "whole stream".to_owned(),
        };
        [hold.id.to_string(), scope, hold.reason]
    });
    output::table(["HOLD ID", "SCOPE", "REASON"], rows)?;
    Ok(CommandExitCode::Done)
}
