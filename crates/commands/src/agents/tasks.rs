//! `bowline agent tasks`: tasks that agents bid for, with their proposals and winners.
//!
//! The node calls for proposals, accepts the best one and rejects the others. This command only creates and
//! shows tasks.

use std::time::Duration;

use bowline_agents::Capability;
use bowline_agents::responses::{ContractNetTask, TaskProposal};
use bowline_client::Call;
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{ApiResponseEnvelope, VerbatimJson};
use clap::{Args, Subcommand};
use serde_json::json;

use super::api::{AgentApiClient, PAGE_SIZE, get};
use super::contents;
use super::messages::{MessageRequestBody, parse_content};
use super::units::{format_cell, parse_duration};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// List tasks, newest first
    List,
    /// Show a task with its proposals
    Show {
        /// The task
        task: String,
    },
    /// Call for proposals and award the task to the best one
    Create(CreateOptions),
}

#[derive(Debug, Args)]
pub struct CreateOptions {
    /// The required capability
    capability: Capability,
    /// The task content, as JSON or text
    #[arg(default_value = "null")]
    content: String,
    /// How long to accept proposals
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    deadline: Duration,
    /// Choose as soon as this many proposals have arrived
    #[arg(long, value_name = "COUNT")]
    proposals: Option<u32>,
    /// Which proposal wins: the lowest value, the highest value, or the first
    #[arg(long, value_name = "WORD", default_value = "lowest", value_parser = ["lowest", "highest", "first"])]
    choice: String,
    /// The proposal field that contains the value to compare
    #[arg(long, value_name = "NAME", default_value = "cost")]
    field: String,
}

pub async fn run(api: &AgentApiClient<'_>, command: Command) -> CommandResult {
    let is_list = matches!(command, Command::List);
    let call = match command {
        Command::List => get(&["agent-tasks"]).query("limit", Some(PAGE_SIZE)),
        Command::Show { task } => get(&["agent-tasks", &task]),
        Command::Create(options) => {
            let mut members = json!({
                "capability": options.capability, "choice": options.choice, "field": options.field,
                "deadline_ms": u64::try_from(options.deadline.as_millis()).unwrap_or(u64::MAX),
            });
            if let Some(proposals) = options.proposals {
                members["proposals_max"] = json!(proposals);
            }
            Call::post(
                &["api", "v1", "agent-tasks"],
                &MessageRequestBody { members, content: parse_content(&options.content)? },
            )?
        }
    };
    let Some(answer) = api.request_text(call).await? else { return Ok(CommandExitCode::Done) };
    if api.context.is_json() {
        output::line(&answer)?;
        return Ok(CommandExitCode::Done);
    }
    if is_list {
        let row = |task: &ContractNetTask| {
            [
                format_cell(&task.task_id),
                format_cell(&task.capability),
                format_cell(&task.state),
                format_cell(&task.winner),
            ]
        };
        let tasks = contents::read::<ApiResponseEnvelope<Vec<ContractNetTask>>>(&answer)?.data;
        output::table(["task", "capability", "state", "winner"], tasks.iter().map(row))?;
        return Ok(CommandExitCode::Done);
    }
    let task: VerbatimJson<ContractNetTask> = contents::read(&answer)?;
    let members = task.document.as_object().into_iter().flatten();
    let members = members
        .filter(|(name, value)| *name != "proposals" && !value.is_null())
        .map(|(name, value)| (name.replace('_', " "), format_cell(value)));
    let members: Vec<(String, String)> = members.collect();
    output::fields(members.iter().map(|(name, value)| (name.as_str(), value.clone())))?;
    let proposals = &task.proposals;
    if !proposals.is_empty() {
        output::line("")?;
        let row = |proposal: &TaskProposal| {
            [format_cell(&proposal.agent), format_cell(&proposal.value), format_cell(&proposal.is_accepted)]
        };
        output::table(["proposed by", "figure", "accepted"], proposals.iter().map(row))?;
    }
    Ok(CommandExitCode::Done)
}
