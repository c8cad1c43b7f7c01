//! `caxton queue|resources|memory|emergency|circuit-breaker`: the node's machine, its mailboxes, and the ways to
//! relieve it.
//!
//! The node measures all figures. Neither a drain nor an emergency stop loses a message.

use std::cmp::Reverse;
use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;
use serde_json::{Value, json};

use super::cluster::{cpu, node};
use super::form::Form;
use super::{Common, Site, process};
use crate::agents::api::{entries, get};
use crate::agents::letters;
use crate::agents::node::{
    self as host, Breaker, CollectOptions, DrainOptions, agreed_at_terminal, set_breaker, switch_all,
};
use crate::agents::units::{count, parse_duration, size, text};
use crate::terminal::exit::{Exit, Outcome};
use crate::terminal::output;

/// Mailboxes in `caxton queue stats`, the fullest ones.
const QUEUES_MAX: usize = 20;

/// `caxton queue`.
#[derive(Debug, Subcommand)]
pub(super) enum QueueCommand {
    /// Show how many messages wait, and for whom
    #[command(alias = "status")]
    Stats,
    /// Refuse clients' messages until the mailboxes are empty; no message is lost
    Drain(DrainOptions),
    /// Messages that no agent handled
    #[command(subcommand)]
    Dlq(letters::Command),
}

/// `caxton memory`.
#[derive(Debug, Subcommand)]
pub(super) enum MemoryCommand {
    /// Show the memory that the node uses
    Stats,
    /// Free memory that agents don't need now
    Gc(CollectOptions),
}

/// `caxton emergency`.
#[derive(Debug, Subcommand)]
pub(super) enum EmergencyCommand {
    /// Stop all agents at once; their messages wait
    Stop {
        /// All agents of the node, as without an option
        #[arg(long = "all-agents", conflicts_with_all = ["cluster", "preserve_state"])]
        _all_agents: bool,
        /// Stop the node itself
        #[arg(long)]
        cluster: bool,
        /// Stop the node once every agent's state is on the disk
        #[arg(long)]
        preserve_state: bool,
        /// Copy the agents' store, with waiting messages, into this folder
        #[arg(long, value_name = "DIR", requires = "preserve_state")]
        dump_to: Option<PathBuf>,
        /// Do not ask before stopping
        #[arg(long, short)]
        yes: bool,
    },
    /// End the emergency: agents handle messages again
    Resume,
}

/// `caxton circuit-breaker`.
#[derive(Debug, Subcommand)]
pub(super) enum BreakerCommand {
    /// Open the breaker: all messages wait, and none is lost
    Activate {
        /// For all agents; the breaker is the node's
        #[arg(long = "all")]
        _all: bool,
    },
    /// Close the breaker: messages are handled again
    Reset {
        /// Begin with a share of the messages that grows
        #[arg(long, requires = "duration")]
        gradual: bool,
        /// The time until all messages are handled again
        #[arg(long, value_name = "DURATION", requires = "gradual", value_parser = parse_duration)]
        duration: Option<Duration>,
    },
    /// Show the breaker
    Status,
}

pub(super) async fn queue(site: &Site<'_>, command: QueueCommand) -> Outcome {
    match command {
        QueueCommand::Stats => stats(site).await,
        QueueCommand::Drain(options) => host::drain(&site.api, options).await,
        QueueCommand::Dlq(what) => letters::run(&site.api, what).await,
    }
}

async fn stats(site: &Site<'_>) -> Outcome {
    let node = node(site).await?;
    let mut agents = site.api.all(&get(&["agents"])).await?;
    let waiting = |agent: &Value| count(&agent["mailbox"]["messages"]);
    agents.retain(|agent| waiting(agent) > 0);
    agents.sort_by_key(|agent| Reverse(waiting(agent)));
    let queues = agents.iter().take(QUEUES_MAX).map(|agent| {
        let mailbox = &agent["mailbox"];
        json!({
            "queue": agent["name"], "depth": mailbox["messages"], "limit": mailbox["messages_max"],
            "bytes": mailbox["bytes"],
        })
    });
    let mailboxes = &node["mailboxes"];
    let answer = json!({
        "depth": mailboxes["messages"], "bytes": mailboxes["bytes"], "bytes_max": mailboxes["bytes_max"],
        "dead_letters": node["letters"], "queues": queues.collect::<Vec<_>>(),
    });
    if site.form != Form::Json {
        output::line(&format!("Queue depth: {}", count(&mailboxes["messages"])))?;
        output::line(&format!("Dead letters: {}", count(&node["letters"])))?;
    }
    let queues = entries(&answer["queues"]);
    if site.form == Form::Json || !queues.is_empty() {
        let row = |queue: &Value| {
            let [name, depth, limit] = ["queue", "depth", "limit"].map(|member| text(&queue[member]));
            [name, depth, limit, size(count(&queue["bytes"]))]
        };
        site.form.print(&answer, queues, ["QUEUE", "DEPTH", "LIMIT", "SIZE"], row)?;
    }
    Ok(Exit::Done)
}

pub(super) async fn resources(site: &Site<'_>) -> Outcome {
    let node = node(site).await?;
    let row = |node: &Value| {
        let memory = size(count(&node["memory"]["used_bytes"]));
        [text(&node["node"]), cpu(node), memory, count(&node["agents"]["total"]).to_string()]
    };
    site.form.print(&node, std::slice::from_ref(&node), ["NODE", "CPU", "MEMORY", "AGENTS"], row)?;
    Ok(Exit::Done)
}

pub(super) async fn memory(site: &Site<'_>, command: MemoryCommand) -> Outcome {
    match command {
        MemoryCommand::Gc(options) => host::collect(&site.api, options).await,
        MemoryCommand::Stats => {
            let node = node(site).await?;
            let row = |node: &Value| {
                let [used, limit] =
                    ["used_bytes", "limit_bytes"].map(|member| size(count(&node["memory"][member])));
                [text(&node["node"]), used, limit, count(&node["agents"]["total"]).to_string()]
            };
            site.form.print(&node, std::slice::from_ref(&node), ["NODE", "USED", "LIMIT", "AGENTS"], row)?;
            Ok(Exit::Done)
        }
    }
}

pub(super) async fn emergency(site: &Site<'_>, common: &Common, command: EmergencyCommand) -> Outcome {
    let EmergencyCommand::Stop { cluster, preserve_state, dump_to, yes, .. } = command else {
        return switch_all(&site.api, true).await;
    };
    if !cluster && !preserve_state {
        agreed_at_terminal("stop all agents of this node at once?", yes).await?;
        return switch_all(&site.api, false).await;
    }
    agreed_at_terminal("stop this node with all its agents?", yes).await?;
    process::stop(site).await?;
    match dump_to {
        Some(folder) => process::dump(&common.data(), &folder),
        None => Ok(Exit::Done),
    }
}

pub(super) async fn breaker(site: &Site<'_>, command: BreakerCommand) -> Outcome {
    match command {
        BreakerCommand::Activate { .. } => set_breaker(&site.api, Breaker::Open, None).await,
        BreakerCommand::Reset { gradual, duration } => {
            set_breaker(&site.api, Breaker::Closed, duration.filter(|_| gradual)).await
        }
        BreakerCommand::Status => {
            let node = node(site).await?;
            let breaker = std::slice::from_ref(&node["breaker"]);
            let row =
                |breaker: &Value| ["state", "admitted_percent", "since"].map(|member| text(&breaker[member]));
            site.form.print(&node["breaker"], breaker, ["STATE", "ADMITTED-PERCENT", "SINCE"], row)?;
            Ok(Exit::Done)
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::super::{Cli, Command};
    use super::*;

    #[test]
    fn an_emergency_names_what_is_stopped() {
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
