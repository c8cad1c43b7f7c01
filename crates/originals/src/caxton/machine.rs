//! `caxton queue|resources|memory|emergency|circuit-breaker`: inspects a node's resources and mailboxes, and
//! reduces its load.
//!
//! All metrics are measured by the node. Neither a drain nor an emergency stop loses messages.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use bowline_agents::responses::{AgentNodeResponse, HostedAgentResponse, NodeMailboxUsage};
use bowline_commands::agents::api::get;
use bowline_commands::agents::cluster::{ClusterNodeMetrics, fetch_node_metrics, format_cpu, lifecycle};
use bowline_commands::agents::dead_letters;
use bowline_commands::agents::local_settings::recipients;
use bowline_commands::agents::node::{
    self as host, BreakerStateArg, DrainOptions, MemoryCollectionOptions, confirm_if_terminal, set_breaker,
    stop_or_start_all,
};
use bowline_commands::agents::output_format::CaxtonOutputFormat;
use bowline_commands::agents::units::{format_bytes, format_cell, parse_duration};
use bowline_coordinator::responses::PeerHealth;
use bowline_terminal::confirm::YesArgs;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::VerbatimJson;
use clap::Subcommand;
use serde_json::{Value, json};

use super::{CaxtonGlobalArgs, CommandSession, process};

/// The maximum number of mailboxes that `caxton queue stats` lists, fullest first.
const QUEUES_MAX: usize = 20;

/// `caxton queue`.
#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// Show the number of queued messages and their recipients
    #[command(alias = "status")]
    Stats,
    /// Reject client messages until the mailboxes are empty; no message is lost
    Drain(DrainOptions),
    /// Manage messages that no agent handled
    #[command(subcommand)]
    Dlq(DlqCommand),
}

/// `caxton queue dlq`.
#[derive(Debug, Subcommand)]
pub(super) enum DlqCommand {
    /// List dead letters, newest first
    List(dead_letters::ListOptions),
    /// Resend dead letters
    Replay(dead_letters::DeadLetterSelectionArgs),
    /// Permanently delete dead letters
    Purge {
        #[command(flatten)]
        chosen: dead_letters::DeadLetterSelectionArgs,
        #[command(flatten)]
        sure: YesArgs,
    },
}

impl From<DlqCommand> for dead_letters::Command {
    fn from(command: DlqCommand) -> Self {
        match command {
            DlqCommand::List(options) => Self::List(options),
            DlqCommand::Replay(chosen) => Self::Retry(chosen),
            DlqCommand::Purge { chosen, sure } => Self::Delete { chosen, sure },
        }
    }
}

/// `caxton memory`.
#[derive(Debug, Subcommand)]
pub(super) enum MemoryCommand {
    /// Show the node's memory usage
    Stats,
    /// Free unused agent memory
    Gc(MemoryCollectionOptions),
}

/// `caxton emergency`.
#[derive(Debug, Subcommand)]
pub(super) enum EmergencyCommand {
    /// Stop all agents immediately; their messages stay queued
    Stop {
        /// Stop all agents on all nodes (the default)
        #[arg(long = "all-agents", conflicts_with_all = ["cluster", "preserve_state"])]
        _all_agents: bool,
        /// Stop all nodes until `cluster start`
        #[arg(long)]
        cluster: bool,
        /// Stop all nodes after saving every agent's state to disk
        #[arg(long)]
        preserve_state: bool,
        /// Copy the agent store, including queued messages, to this folder
        #[arg(long, value_name = "DIR", requires = "preserve_state")]
        dump_to: Option<PathBuf>,
        /// Do not ask before stopping
        #[arg(long, short)]
        yes: bool,
    },
    /// End the emergency stop and resume message processing
    Resume,
}

/// `caxton circuit-breaker`.
#[derive(Debug, Subcommand)]
pub(super) enum BreakerCommand {
    /// Open the circuit breaker; all messages are queued and none is lost
    Activate {
        /// Apply to all agents; the breaker is always node-wide
        #[arg(long = "all")]
        _all: bool,
    },
    /// Close the circuit breaker and resume message processing
    Reset {
        /// Ramp up message processing gradually
        #[arg(long, requires = "duration")]
        gradual: bool,
        /// The duration of the ramp-up
        #[arg(long, value_name = "DURATION", requires = "gradual", value_parser = parse_duration)]
        duration: Option<Duration>,
    },
    /// Show the circuit breaker's state
    Status,
}

pub(super) async fn queue(session: &CommandSession<'_>, command: QueueCommand) -> CommandResult {
    match command {
        QueueCommand::Stats => stats(session).await,
        QueueCommand::Drain(options) => host::drain(&session.api, options).await,
        QueueCommand::Dlq(what) => dead_letters::run(&session.api, what.into()).await,
    }
}

async fn stats(session: &CommandSession<'_>) -> CommandResult {
    let nodes = ClusterNodeMetrics::fetch(session).await?;
    let mut agents = session.api.list_all_agents(&get(&["agents"])).await?;
    let waiting = |agent: &VerbatimJson<HostedAgentResponse>| agent.mailbox.messages;
    agents.retain(|agent| waiting(agent) > 0);
    agents.sort_by_key(|agent| Reverse(waiting(agent)));
    agents.truncate(QUEUES_MAX);
    let queues = agents.iter().map(|agent| {
        let mailbox = &agent.mailbox;
        json!({
            "queue": agent.name, "depth": mailbox.messages, "limit": mailbox.messages_max,
            "bytes": mailbox.bytes,
        })
    });
    let total = |metric: fn(&NodeMailboxUsage) -> u64| {
        nodes.nodes.iter().map(|node| metric(&node.mailboxes)).sum::<u64>()
    };
    // Every replica holds all dead letters.
    let letters = nodes.nodes.iter().map(|node| node.letters).max().unwrap_or(0);
    let queued = nodes.cluster.as_ref().map(|status| {
        let peers = status
            .members
            .iter()
            .filter(|member| member.status == PeerHealth::Alive && member.node != status.node);
        status.queued_writes + peers.filter_map(|peer| peer.queued_writes).sum::<u64>()
    });
    let depth = total(|all| all.messages);
    let bytes = total(|all| all.bytes);
    let answer = json!({
        "depth": depth, "bytes": bytes, "bytes_max": total(|all| all.bytes_max), "dead_letters": letters,
        "queued_writes": queued.unwrap_or(0), "queues": queues.collect::<Vec<_>>(),
    });
    if session.format != CaxtonOutputFormat::Json {
        output::line(&format!("Queue depth: {depth}"))?;
        output::line(&format!("Dead letters: {letters}"))?;
        if let Some(queued) = queued {
            output::line(&format!("Queued writes: {queued}"))?;
        }
    }
    if session.format == CaxtonOutputFormat::Json || !agents.is_empty() {
        let rows = agents.iter().map(|agent| {
            let mailbox = &agent.mailbox;
            [
                format_cell(&agent.name),
                format_cell(&mailbox.messages),
                format_cell(&mailbox.messages_max),
                format_bytes(mailbox.bytes),
            ]
        });
        session.format.print_rows(&answer, &answer["queues"], &["QUEUE", "DEPTH", "LIMIT", "SIZE"], rows)?;
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn resources(session: &CommandSession<'_>) -> CommandResult {
    let nodes = ClusterNodeMetrics::fetch(session).await?;
    let row = |node: &VerbatimJson<AgentNodeResponse>| {
        let memory = format_bytes(node.memory.used_bytes);
        [format_cell(&node.node), format_cpu(Some(node.cpu_percent)), memory, node.agents.total.to_string()]
    };
    session.format.print(&nodes.response, &nodes.nodes, ["NODE", "CPU", "MEMORY", "AGENTS"], row)?;
    Ok(CommandExitCode::Done)
}

pub(super) async fn memory(session: &CommandSession<'_>, command: MemoryCommand) -> CommandResult {
    match command {
        MemoryCommand::Gc(options) => host::collect(&session.api, options).await,
        MemoryCommand::Stats => {
            let nodes = ClusterNodeMetrics::fetch(session).await?;
            let row = |node: &VerbatimJson<AgentNodeResponse>| {
                let [used, limit] = [node.memory.used_bytes, node.memory.limit_bytes].map(format_bytes);
                [format_cell(&node.node), used, limit, node.agents.total.to_string()]
            };
            session.format.print(&nodes.response, &nodes.nodes, ["NODE", "USED", "LIMIT", "AGENTS"], row)?;
            Ok(CommandExitCode::Done)
        }
    }
}

pub(super) async fn emergency(
    session: &CommandSession<'_>,
    common: &CaxtonGlobalArgs,
    command: EmergencyCommand,
) -> CommandResult {
    let EmergencyCommand::Stop { cluster, preserve_state, dump_to, yes, .. } = command else {
        return stop_or_start_all(&session.api, true).await;
    };
    if !cluster && !preserve_state {
        confirm_if_terminal("stop all agents immediately?", yes).await?;
        return stop_or_start_all(&session.api, false).await;
    }
    let data = common.data_folder();
    if dump_to.is_some() && !(session.api.context.is_local() && data.is_dir()) {
        return Err(CommandError::usage("--dump-to needs a node's data folder")
            .with_hint("run this command on a node; nothing was stopped"));
    }
    confirm_if_terminal("stop all nodes with their agents?", yes).await?;
    let exit = lifecycle::stop_all(session).await?;
    if let Some(folder) = dump_to {
        process::dump(&data, &folder)?;
        if recipients().is_ok_and(|keys| !keys.is_empty()) {
            output::print_message(
                "warning: the dump is an unencrypted copy; backup.recipients applies only to backups",
            );
        }
        if process::is_cluster_member(&data) {
            Box::pin(lifecycle::back_up(&data, &folder)).await?;
        }
    }
    Ok(exit)
}

pub(super) async fn breaker(session: &CommandSession<'_>, command: BreakerCommand) -> CommandResult {
    match command {
        BreakerCommand::Activate { .. } => set_breaker(&session.api, BreakerStateArg::Open, None).await,
        BreakerCommand::Reset { gradual, duration } => {
            let duration = if gradual { duration } else { None };
            set_breaker(&session.api, BreakerStateArg::Closed, duration).await
        }
        BreakerCommand::Status => {
            let node = fetch_node_metrics(session).await?;
            let breaker = &node.breaker;
            let document = &node.document["breaker"];
            let row = |_: &&Value| {
                [
                    format_cell(&breaker.state),
                    format_cell(&breaker.admitted_percent),
                    format_cell(&breaker.since),
                ]
            };
            session.format.print(document, &[document], ["STATE", "ADMITTED-PERCENT", "SINCE"], row)?;
            Ok(CommandExitCode::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::super::{Cli, Command};
    use super::*;

    #[test]
    fn emergency_stop_and_breaker_flags_are_validated() {
        let parsed = |line: &str| Cli::try_parse_from(line.split(' ')).map(|cli| cli.command);
        for line in [
            "caxton emergency stop",
            "caxton emergency stop --all-agents",
            "caxton emergency stop --cluster",
            "caxton emergency stop --preserve-state --dump-to backup",
        ] {
            assert!(matches!(parsed(line), Ok(Command::Emergency(EmergencyCommand::Stop { .. }))), "{line}");
        }
        assert!(parsed("caxton emergency stop --dump-to backup").is_err());
        assert!(parsed("caxton circuit-breaker reset --gradual --duration 10m").is_ok());
        assert!(parsed("caxton circuit-breaker reset --gradual").is_err());
    }
}
