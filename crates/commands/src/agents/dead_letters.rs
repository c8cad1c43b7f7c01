//! `bowline agent dead-letters`: lists, resends and deletes dead letters, which are messages that no agent
//! handled.
//!
//! Resending creates a new message with the original content. Nothing is selected by default: the caller must
//! give `--all`, an agent or message IDs.

use bowline_agents::MessageId;
use bowline_agents::responses::{AffectedCountResponse, AgentDeadLetterPage, AgentDeadLetterResponse};
use bowline_terminal::columns::short_time;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::api::{AgentApiClient, OrganizationArgs, get, post};
use super::contents;
use super::units::format_cell;
use crate::dead_letters::DeadLetterPageRequest;

const DEFAULT_LIMIT: u64 = 20;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// List dead letters, newest first
    List(ListOptions),
    /// Resend dead letters
    Retry(DeadLetterSelectionArgs),
    /// Permanently delete dead letters
    Delete {
        #[command(flatten)]
        chosen: DeadLetterSelectionArgs,
        #[command(flatten)]
        sure: YesArgs,
    },
}

#[derive(Debug, Args)]
pub struct ListOptions {
    /// Only dead letters addressed to this agent
    #[arg(long, value_name = "AGENT")]
    agent: Option<String>,
    /// Maximum number of dead letters, 1 to 100
    #[arg(long, value_name = "COUNT", default_value_t = DEFAULT_LIMIT)]
    limit: u64,
    /// The cursor from the previous page
    #[arg(long, value_name = "CURSOR")]
    cursor: Option<String>,
}

// The dead letters to act on.
#[derive(Debug, Args)]
pub struct DeadLetterSelectionArgs {
    /// The message ids of the dead letters
    #[arg(value_name = "MESSAGE", required_unless_present_any = ["agent", "all"])]
    #[arg(conflicts_with_all = ["agent", "all"])]
    ids: Vec<MessageId>,
    /// All dead letters addressed to this agent
    #[arg(long, value_name = "AGENT", conflicts_with = "all")]
    agent: Option<String>,
    /// All dead letters
    #[arg(long)]
    all: bool,
}

impl DeadLetterSelectionArgs {
    fn body(&self) -> Value {
        match (&self.agent, self.all) {
            (Some(agent), _) => json!({ "agent": agent }),
            (None, true) => json!({ "all": true }),
            (None, false) => json!({ "message_ids": self.ids }),
        }
    }

    fn description(&self) -> String {
        match (&self.agent, self.all) {
            (Some(agent), _) => format!("all dead letters to {agent}"),
            (None, true) => "all dead letters".to_owned(),
            (None, false) => output::pluralize(self.ids.len() as u64, "dead letter", "dead letters"),
        }
    }
}

pub async fn run(api: &AgentApiClient<'_>, command: Command) -> CommandResult {
    match command {
        Command::List(options) => list(api, options).await,
        Command::Retry(chosen) => apply_to_selection(api, &chosen, "retry", "sent again").await,
        Command::Delete { chosen, sure } => {
            sure.confirm(api.context, &chosen.description()).await?;
            apply_to_selection(api, &chosen, "delete", "deleted").await
        }
    }
}

pub(crate) async fn list_dead_letters(
    context: &CommandContext,
    page: DeadLetterPageRequest,
) -> CommandResult {
    let api = AgentApiClient::new(context, OrganizationArgs { organization: page.organization })?;
    list(&api, ListOptions { agent: None, limit: page.limit.unwrap_or(DEFAULT_LIMIT), cursor: page.cursor })
        .await
}

async fn list(api: &AgentApiClient<'_>, options: ListOptions) -> CommandResult {
    let call = get(&["agent-dead-letters"])
        .query("agent", options.agent)
        .query("limit", Some(options.limit))
        .query("cursor", options.cursor);
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let page: AgentDeadLetterPage = contents::read(&answer)?;
    let letters = &page.data;
    if letters.is_empty() {
        output::print_message("no dead letters found");
        return Ok(CommandExitCode::Done);
    }
    let row = |letter: &AgentDeadLetterResponse| {
        let died = short_time(&format_cell(&letter.died_at));
        let [id, agent, reason, attempts, problem] = [
            format_cell(&letter.message_id),
            format_cell(&letter.agent),
            format_cell(&letter.reason),
            format_cell(&letter.attempts),
            format_cell(&letter.problem),
        ];
        [id, agent, reason, attempts, died, problem]
    };
    output::table(["message", "agent", "reason", "tries", "died at", "problem"], letters.iter().map(row))?;
    output::print_next_page_hint(page.next.as_ref());
    Ok(CommandExitCode::Done)
}

async fn apply_to_selection(
    api: &AgentApiClient<'_>,
    chosen: &DeadLetterSelectionArgs,
    verb: &str,
    done: &str,
) -> CommandResult {
    let Some(answer) = api.request_text(post(&["agent-dead-letters", verb], &chosen.body())?).await? else {
        return Ok(CommandExitCode::Done);
    };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    let answer: AffectedCountResponse = contents::read(&answer)?;
    let letters = output::pluralize(answer.count, "dead letter", "dead letters");
    output::line(&format!("{letters} {done}"))?;
    Ok(CommandExitCode::Done)
}
