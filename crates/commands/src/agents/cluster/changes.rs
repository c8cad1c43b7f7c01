//! The cluster commands that change membership and placement.
//!
//! Each is one operation on the node, which completes it even if the command is interrupted.

use std::time::Duration;

use bowline_coordinator::responses::{AgentMoveResponse, OperationResult};
use bowline_terminal::exit::{CommandExitCode, CommandResult};
use bowline_terminal::output;
use clap::Subcommand;
use serde_json::json;

use super::{CommandSession, join_names, print_response, require_cluster, run_operation};
use crate::agents::node::confirm_if_terminal;
use crate::agents::units::{format_cell, parse_duration};

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// Add a node that was started with --await-add
    AddNode {
        /// Its cluster address
        #[arg(value_name = "HOST:PORT")]
        address: String,
    },
    /// Remove a node; its agents continue on the others
    Remove {
        /// The node
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Do not ask, and remove it even if it is unreachable
        #[arg(long)]
        force: bool,
    },
    /// Move a running node's agents with their state, then remove it
    Leave {
        /// The node [default: this one]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
        /// How long to wait for its agents to move
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration)]
        drain_timeout: Duration,
    },
    /// Move agents between the nodes
    Rebalance {
        /// Equalize the load, or the number of agents
        #[arg(long, default_value = "least-loaded", value_parser = ["least-loaded", "even-distribution"])]
        strategy: String,
        /// Only show the moves
        #[arg(long)]
        dry_run: bool,
    },
    /// Release messages that `detect-partition --resolve-strategy manual` holds
    ResolvePartition {
        /// The side whose state is kept; a minority commits nothing
        #[arg(long = "prefer", value_name = "SIDE", value_parser = ["majority"])]
        _prefer: Option<String>,
    },
    /// Stop a node from voting and hosting agents
    Isolate {
        /// The node
        #[arg(long, value_name = "NODE")]
        node: String,
    },
    /// Replace a node's replica with a snapshot; its files are set aside
    Rebuild {
        /// The node
        #[arg(long, value_name = "NODE")]
        node: String,
        /// Take the snapshot from the other nodes, which is the default
        #[arg(long = "from-peers")]
        _from_peers: bool,
    },
    /// Let an isolated node vote and host agents again
    Rejoin {
        /// The node [default: this one]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Choose the SQLite member that holds the event log, triggers, approvals and chain
    #[command(group = clap::ArgGroup::new("choice").required(true))]
    ChooseLog {
        /// The member; the others keep their data, but stop serving it
        #[arg(long, value_name = "NODE", group = "choice")]
        node: Option<String>,
        /// Confirm that each member has a separate log, and that no client uses more than one
        #[arg(long, group = "choice")]
        separate: bool,
    },
}

pub(super) async fn run(session: &CommandSession<'_>, command: Command) -> CommandResult {
    let status = require_cluster(session).await?;
    let (name, request, outcome) = match command {
        Command::AddNode { address } => ("add-node", json!({ "address": address }), "joined the cluster"),
        Command::Remove { node, force } => {
            confirm_if_terminal(&format!("remove {node} from the cluster?"), force).await?;
            ("remove", json!({ "node": node, "force": force }), "was removed")
        }
        Command::Leave { node, drain_timeout } => {
            let node = node.unwrap_or_else(|| format_cell(&status.node));
            (
                "remove",
                json!({ "node": node, "drain_timeout_secs": drain_timeout.as_secs() }),
                "left the cluster",
            )
        }
        Command::Isolate { node } => ("isolate", json!({ "node": node }), "is isolated"),
        Command::Rebuild { node, .. } => ("rebuild", json!({ "node": node }), "was rebuilt from its peers"),
        Command::Rejoin { node } => ("rejoin", json!({ "node": node }), "rejoined the cluster"),
        Command::ChooseLog { node, separate } => (
            "choose-log",
            json!({ "node": node, "separate": separate }),
            if separate { "hold separate event logs" } else { "holds the event log" },
        ),
        Command::Rebalance { strategy, dry_run } => return rebalance(session, &strategy, dry_run).await,
        Command::ResolvePartition { .. } => {
            let result = run_operation(session, "resolve-partition", json!({})).await?;
            return print_response(
                session,
                &result.document,
                vec!["The majority's state is kept; connected nodes replay their queued messages".to_owned()],
            );
        }
    };
    let result = run_operation(session, name, request).await?;
    let mut lines = describe_moves(&result);
    lines.push(format!("{} {outcome}", join_names(&result.nodes)));
    print_response(session, &result.document, lines)
}

async fn rebalance(session: &CommandSession<'_>, strategy: &str, dry_run: bool) -> CommandResult {
    let result =
        run_operation(session, "rebalance", json!({ "strategy": strategy, "dry_run": dry_run })).await?;
    let mut lines = describe_moves(&result);
    let planned = &result.moves;
    let moved = planned.iter().filter(|planned| planned.problem.is_none()).count();
    lines.push(format!(
        "{} {}",
        output::pluralize(moved as u64, "agent", "agents"),
        if dry_run { "would move" } else { "moved" }
    ));
    print_response(session, &result.document, lines)?;
    Ok(if moved == planned.len() { CommandExitCode::Done } else { CommandExitCode::No })
}

fn describe_moves(result: &OperationResult) -> Vec<String> {
    let lines = result.moves.iter().map(|AgentMoveResponse { agent, from, to, problem }| match problem {
        Some(problem) => format!("{agent} stays on {from}: {problem}"),
        None => format!("{agent}: {from} -> {to}"),
    });
    lines.collect()
}
