//! `bowline cluster` and `caxton cluster`: the commands, and what their implementations share.
//!
//! Any member accepts any command. On an unclustered node, commands that inspect describe that node, and the others fail
//! without changing anything.

mod changes;
pub mod lifecycle;
mod load;
mod replicas;
mod rollout;
mod single;
mod status;

use std::time::Duration;

use bowline_agents::responses::{AgentNodeResponse, NodeList};
use bowline_client::answers;
use bowline_coordinator::responses::{
    AdminOperation, ClusterStatusReport, MemberStatus, NodeClusterStatus, OperationResult, PeerHealth,
    UnresponsiveNode,
};
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult, FailureOrigin};
use bowline_terminal::output::{self, CliOutputFormat};
use bowline_terminal::response::{self, VerbatimJson};
use clap::{Args, Subcommand};
use serde_json::Value;

use super::output_format::CaxtonOutputFormat;
use super::session::CommandSession;
use crate::agents::api::{AgentApiClient, OrganizationArgs, get, post};
use crate::agents::node::confirm_if_terminal;
use crate::agents::units::MISSING_PLACEHOLDER;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub enum Command {
    /// List the nodes
    Members,
    /// Show whether this node is in the majority
    Status,
    /// Compare the slowest node's latencies with their targets
    Performance,
    /// Show which nodes reach each other
    DetectPartition {
        /// With `manual`, queued messages are not replayed until `resolve-partition`
        #[arg(long, value_name = "WORD")]
        resolve_strategy: Option<String>,
    },
    /// Show a digest of each reachable node's state
    CompareState,
    /// Measure round trips over mutual TLS
    #[command(alias = "verify-auth")]
    Ping {
        /// The node [default: all]
        node: Option<String>,
    },
    /// Print recent and new events until Ctrl-C
    Watch,
    /// Compare the nodes' replicas and audit their lines; exit 1 if one is corrupt or unresponsive
    Verify {
        /// Also check every checksum and signature
        #[arg(long)]
        deep: bool,
        /// The node [default: all]
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    #[command(flatten)]
    Change(changes::Command),
    /// Upgrade one node at a time, starting with a canary
    Upgrade(rollout::UpgradeOptions),
    /// Restart one node at a time, the leader last
    RollingRestart {
        /// The reason to record in the audit log
        #[arg(long, value_name = "TEXT")]
        reason: Option<String>,
        /// Do not wait for completion
        #[arg(long)]
        detach: bool,
    },
    /// Stop this machine's node, or all nodes
    Stop {
        /// Every node closes its stores and waits for `cluster start`
        #[arg(long)]
        all: bool,
        /// Do not ask before stopping
        #[arg(long, short)]
        yes: bool,
    },
    /// Start the stopped nodes; run it on one of their machines
    Start {
        /// Verify them afterwards
        #[arg(long)]
        verify: bool,
        /// After a restore, exclude members that do not respond
        #[arg(long)]
        force: bool,
    },
    /// Suspend agents to free memory, lowest priority first
    ShedLoad {
        /// The share of agent memory to free
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
        percentage: u8,
    },
}

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(subcommand)]
    command: Command,
}

/// Runs `bowline cluster`.
pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    context.reject_curl()?;
    let form = match output::format() {
        CliOutputFormat::Table => CaxtonOutputFormat::Table,
        CliOutputFormat::Wide => CaxtonOutputFormat::Wide,
        CliOutputFormat::Json => CaxtonOutputFormat::Json,
    };
    let session =
        CommandSession { api: AgentApiClient::new(context, OrganizationArgs::default())?, format: form };
    until_interrupted(Box::pin(run_in_session(&session, options.command))).await
}

pub async fn run_in_session(session: &CommandSession<'_>, command: Command) -> CommandResult {
    let context = session.api.context;
    let is_start = matches!(command, Command::Start { .. });
    Box::pin(dispatch(session, command)).await.map_err(|failure| {
        let is_stopped =
            context.is_local() && bowline_coordinator::standby::is_stopped(context.data_folder());
        match failure.exit {
            CommandExitCode::Unreachable if is_stopped && !is_start => {
                failure.with_hint("this node is stopped; run `cluster start`")
            }
            CommandExitCode::Unreachable if failure.origin == FailureOrigin::Connection => {
                failure.with_hint("start this node, or run the command on another member")
            }
            _ => failure,
        }
    })
}

async fn dispatch(session: &CommandSession<'_>, command: Command) -> CommandResult {
    match command {
        Command::Members => match session.api.cluster_status().await? {
            Some(status) => status::members(session, &with_own_metrics(session, status).await?),
            None => single::members(session).await,
        },
        Command::Status => match session.api.cluster_status().await? {
            Some(status) => status::show(session, &with_own_metrics(session, status).await?).await,
            None => single::status(session).await,
        },
        Command::Performance => load::performance(session).await,
        Command::DetectPartition { resolve_strategy } => match session.api.cluster_status().await? {
            Some(status) => status::detect_partitions(session, &status, resolve_strategy.as_deref()).await,
            None => single::report_single_node(session, "No network partition").await,
        },
        Command::CompareState => match session.api.cluster_status().await? {
            Some(status) => replicas::compare(session, &status).await,
            None => single::report_single_node(session, "No differences").await,
        },
        Command::Ping { node } if session.api.cluster_status().await?.is_some() => {
            status::ping(session, node).await
        }
        Command::Ping { node } => single::ping(session, node).await,
        Command::Watch if session.api.cluster_status().await?.is_some() => status::watch(session).await,
        Command::Watch => single::watch(session).await,
        Command::Verify { deep, node } => replicas::verify(session, deep, node).await,
        Command::Change(change) => changes::run(session, change).await,
        Command::Upgrade(options) => rollout::upgrade(session, options).await,
        Command::RollingRestart { reason, detach } => rollout::restart(session, reason, detach).await,
        Command::Stop { all, yes } => {
            confirm_if_terminal(if all { "stop all nodes?" } else { "stop this node?" }, yes).await?;
            if all { lifecycle::stop_all(session).await } else { super::process::stop(session).await }
        }
        Command::Start { verify, force } => {
            lifecycle::start(session, force).await?;
            if verify { replicas::verify(session, false, None).await } else { Ok(CommandExitCode::Done) }
        }
        Command::ShedLoad { percentage } => load::shed_load(session, percentage).await,
    }
}

/// The metrics of every node that responds.
pub struct ClusterNodeMetrics {
    pub cluster: Option<VerbatimJson<ClusterStatusReport>>,
    pub nodes: Vec<VerbatimJson<AgentNodeResponse>>,
    /// The JSON output: a list of nodes in a cluster, or a single node otherwise.
    pub response: Value,
}

impl ClusterNodeMetrics {
    pub async fn fetch(session: &CommandSession<'_>) -> Result<Self, CommandError> {
        let cluster = session.api.cluster_status().await?;
        if cluster.is_none() {
            let node = fetch_node_metrics(session).await?;
            return Ok(Self { cluster, response: node.document.clone(), nodes: vec![node] });
        }
        let list: VerbatimJson<NodeList> = session.api.request_json(get(&["agent-nodes"])).await?;
        if !list.silent.is_empty() {
            session.api.warn(format!("no response from {}", join_names(&list.silent)));
        }
        let all = list.data.iter().map(|node| answers::parse(node.get())).collect::<Result<_, _>>()?;
        Ok(Self { cluster, nodes: all, response: with_own_metrics(session, list).await?.document })
    }
}

/// Adds the fields that the JSON output has on an unclustered node, so that scripts work with or without a
/// cluster.
async fn with_own_metrics<T>(
    session: &CommandSession<'_>,
    mut response: VerbatimJson<T>,
) -> Result<VerbatimJson<T>, CommandError> {
    if session.format == CaxtonOutputFormat::Json
        && let Some(members) = response.document.as_object_mut()
        && let Value::Object(own) = fetch_node_metrics(session).await?.document
    {
        members.extend(own);
    }
    Ok(response)
}

/// Returns the cluster's status, or fails if the node is unclustered.
pub async fn require_cluster(
    session: &CommandSession<'_>,
) -> Result<VerbatimJson<ClusterStatusReport>, CommandError> {
    session.api.cluster_status().await?.ok_or_else(|| {
        CommandError::usage("this command needs a cluster, and this node is unclustered")
            .with_hint("start it with a certificate authority and --bootstrap or --join; nothing was changed")
    })
}

/// Starts a cluster operation, polls until it completes, and returns its result.
pub async fn run_operation(
    session: &CommandSession<'_>,
    name: &str,
    request: Value,
) -> Result<VerbatimJson<OperationResult>, CommandError> {
    let mut operation: VerbatimJson<AdminOperation> =
        session.api.request_json(post(&["cluster", name], &request)?).await?;
    while operation.result.is_none() {
        output::print_message(&format!("{name} is in progress; it continues if you interrupt this command"));
        operation = session.api.request_json(get(&["cluster", "operations", &operation.id])).await?;
    }
    let result: VerbatimJson<OperationResult> = response::read(&operation.document["result"])?;
    warn_about_unresponsive(session, &result.silent);
    Ok(result)
}

pub fn warn_about_unresponsive(session: &CommandSession<'_>, unresponsive: &[UnresponsiveNode]) {
    for UnresponsiveNode { node, problem } in unresponsive {
        let cause =
            if *problem == format!("{node} is unreachable") { String::new() } else { format!(": {problem}") };
        session.api.warn(format!("no response from {node}{cause}"));
    }
}

/// Prints `response` if the output format is JSON, and `lines` otherwise.
pub fn print_response(session: &CommandSession<'_>, response: &Value, lines: Vec<String>) -> CommandResult {
    output::line(&if session.format == CaxtonOutputFormat::Json {
        response.to_string()
    } else {
        lines.join("\n")
    })?;
    Ok(CommandExitCode::Done)
}

/// Whether a member is alive and serves in the majority.
pub fn is_active(member: &MemberStatus) -> bool {
    member.status == PeerHealth::Alive && member.standing == Some(NodeClusterStatus::Majority)
}

fn join_names(names: &[String]) -> String {
    names.join(", ")
}

/// Fetches the node's metrics.
pub async fn fetch_node_metrics(
    session: &CommandSession<'_>,
) -> Result<VerbatimJson<AgentNodeResponse>, CommandError> {
    session.api.request_json(get(&["agent-node"])).await
}

/// Formats a node's CPU usage as a percentage.
pub fn format_cpu(percent: Option<f64>) -> String {
    percent.map_or_else(|| MISSING_PLACEHOLDER.to_owned(), |percent| format!("{percent:.0}%"))
}

fn capitalized(name: &str) -> String {
    let mut letters = name.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}
