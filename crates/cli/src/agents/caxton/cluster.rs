//! `caxton cluster`: the cluster's commands for a cluster of one node.
//!
//! Members, figures and checks are those of this node. A command that needs another node ends with an error, and
//! changes nothing.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use bowline_client::Call;
use bowline_node::{AuditScope, DataFolder};
use bowline_types::Secret;
use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::form::Form;
use super::{Common, Site, process};
use crate::agents::acts;
use crate::agents::api::{entries, get, post};
use crate::agents::node::{agreed_at_terminal, trouble};
use crate::agents::units::{ABSENT, count, latency, size, text};
use crate::terminal::exit::{Exit, Failure, Outcome};
use crate::terminal::output;
use crate::verify::store::{StorePlace, audited, print_report};

/// Time between two questions to the node.
const LOOK_PAUSE: Duration = Duration::from_secs(1);

/// The rows of `caxton cluster performance`: the figure, its place in the node's answer, and the target in
/// microseconds.
const TARGETS: [(&str, &str, &str, f64); 6] = [
    ("Message routing P50", "routing", "p50_us", 100.0),
    ("Message routing P99", "routing", "p99_us", 1_000.0),
    ("Agent startup P50", "start", "p50_us", 10_000.0),
    ("Agent startup P99", "start", "p99_us", 100_000.0),
    ("Message processing P50", "handling", "p50_us", 1_000.0),
    ("Message processing P99", "handling", "p99_us", 10_000.0),
];

/// `caxton cluster`.
#[derive(Debug, Subcommand)]
#[command(after_help = "The others (add-node, rebalance, upgrade, isolate, …) need several nodes.")]
pub(super) enum Command {
    /// List the nodes
    Members,
    /// Show whether the node works
    Status,
    /// Compare the node's latencies with their targets
    Performance,
    /// Search for a partition of the network
    DetectPartition {
        /// The reaction to a partition: manual
        #[arg(long = "resolve-strategy", value_name = "WORD")]
        _strategy: Option<String>,
    },
    /// Compare the nodes' state
    CompareState,
    /// Measure the time to a node
    Ping {
        /// The node; this one if left out
        node: Option<String>,
    },
    /// Print changes until Ctrl-C
    Watch,
    /// Check the node's store
    Verify {
        /// Check signatures as well
        #[arg(long)]
        deep: bool,
        /// The node; this one if left out
        #[arg(long, value_name = "NODE")]
        node: Option<String>,
    },
    /// Stop the node
    Stop {
        /// Every node
        #[arg(long = "all")]
        _all: bool,
        /// Do not ask before stopping
        #[arg(long, short)]
        yes: bool,
    },
    /// See whether the node has started
    Start {
        /// Check its store as well
        #[arg(long)]
        verify: bool,
    },
    /// Suspend agents to free this share of the memory; those of low priority first
    ShedLoad {
        /// The share of the agents' memory
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u8).range(1..=100))]
        percentage: u8,
    },
    /// Commands that need several nodes
    #[command(name = "add-node", hide = true)]
    #[command(aliases = ["remove", "leave", "rebalance", "resolve-partition", "isolate", "rejoin", "rebuild"])]
    #[command(aliases = ["upgrade", "rolling-restart", "verify-auth"])]
    OfSeveral(Rest),
}

/// The words of a command that is always refused.
#[derive(Debug, Args)]
pub(super) struct Rest {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _words: Vec<String>,
}

/// The refusal of a command that needs several nodes.
pub(super) fn alone(what: &str) -> Failure {
    Failure::usage(format!("{what} needs several nodes, and this build hosts agents on one node"))
}

pub(super) async fn run(site: &Site<'_>, common: &Common, command: Command) -> Outcome {
    match command {
        Command::Members => members(site).await,
        Command::Status => status(site).await,
        Command::Performance => performance(site).await,
        Command::DetectPartition { .. } => only_one(site, "No network partition").await,
        Command::CompareState => only_one(site, "Nothing differs").await,
        Command::Ping { node } => ping(site, node).await,
        Command::Watch => watch(site).await,
        Command::Verify { deep, node } => verify(site, common, deep, node).await,
        Command::Stop { yes, .. } => {
            agreed_at_terminal("stop this node?", yes).await?;
            process::stop(site).await
        }
        Command::Start { verify: wants_check } => {
            process::start(site).await?;
            if wants_check { verify(site, common, false, None).await } else { Ok(Exit::Done) }
        }
        Command::ShedLoad { percentage } => shed_load(site, percentage).await,
        Command::OfSeveral(_) => {
            Err(alone("this command")
                .next("`caxton cluster status` shows how this node is; nothing was changed"))
        }
    }
}

/// The node's figures.
pub(super) async fn node(site: &Site<'_>) -> Result<Value, Failure> {
    site.api.ask(get(&["agent-node"])).await
}

fn agents(node: &Value) -> String {
    count(&node["agents"]["total"]).to_string()
}

/// The processor time that a node uses, in percent.
pub(super) fn cpu(node: &Value) -> String {
    node["cpu_percent"].as_f64().map_or_else(|| ABSENT.to_owned(), |percent| format!("{percent:.0}%"))
}

async fn members(site: &Site<'_>) -> Outcome {
    let node = node(site).await?;
    let entries = std::slice::from_ref(&node);
    match site.form {
        Form::Wide => {
            let row = |node: &Value| {
                let address = site.api.context.server().to_owned();
                let memory = size(count(&node["memory"]["used_bytes"]));
                [text(&node["node"]), "alive".to_owned(), address, agents(node), cpu(node), memory]
            };
            site.form.print(
                &node,
                entries,
                ["NODE-ID", "STATUS", "ADDRESS", "AGENTS", "CPU", "MEMORY"],
                row,
            )?;
        }
        _ => {
            let row =
                |node: &Value| [text(&node["node"]), "alive".to_owned(), "0s ago".to_owned(), agents(node)];
            site.form.print(&node, entries, ["NODE-ID", "STATUS", "LAST-SEEN", "AGENTS"], row)?;
        }
    }
    Ok(Exit::Done)
}

async fn status(site: &Site<'_>) -> Outcome {
    let node = node(site).await?;
    if site.form == Form::Json {
        output::line(&node.to_string())?;
        return Ok(Exit::Done);
    }
    for line in status_lines(&node) {
        output::line(&line)?;
    }
    Ok(Exit::Done)
}

/// A single node always has the majority. It is degraded if something holds its messages back.
fn status_lines(node: &Value) -> [String; 3] {
    let is_stuck = !node["store"]["stuck"].is_null();
    let status = match trouble(node) {
        Some(trouble) => format!("DEGRADED ({trouble})"),
        None => "HEALTHY (majority partition)".to_owned(),
    };
    [
        format!("Status: {status}"),
        format!("Operations: {}", if is_stuck { "READ-ONLY" } else { "READ-WRITE" }),
        "Nodes: 1/1 active".to_owned(),
    ]
}

async fn performance(site: &Site<'_>) -> Outcome {
    let node = node(site).await?;
    let rows: Vec<Value> = TARGETS.iter().map(|target| measured(&node, *target)).collect();
    let answer = json!({ "data": rows });
    let row = |entry: &Value| ["metric", "target", "actual", "status"].map(|member| text(&entry[member]));
    site.form.print(&answer, entries(&answer["data"]), ["METRIC", "TARGET", "ACTUAL", "STATUS"], row)?;
    Ok(Exit::Done)
}

/// A figure beside its target. Without a measurement there is no verdict.
fn measured(node: &Value, (metric, name, member, target_us): (&str, &str, &str, f64)) -> Value {
    let times = &node["latencies"][name];
    let actual = times[member].as_f64().filter(|_| count(&times["count"]) > 0);
    let status = match actual {
        Some(actual) if actual > target_us => "✗ DEGRADED",
        Some(_) => "✓",
        None => ABSENT,
    };
    let actual = actual.map_or_else(|| ABSENT.to_owned(), |actual| latency(actual / 1e3));
    json!({ "metric": metric, "target": latency(target_us / 1e3), "actual": actual, "status": status })
}

async fn only_one(site: &Site<'_>, finding: &str) -> Outcome {
    let name = text(&node(site).await?["node"]);
    match site.form {
        Form::Json => output::line(&json!({ "partitions": [[name]] }).to_string())?,
        _ => output::line(&format!("{finding}: {name} is the only node"))?,
    }
    Ok(Exit::Done)
}

/// Refuses the name of another node than this one.
async fn this_node(site: &Site<'_>, wanted: Option<String>) -> Result<String, Failure> {
    let name = text(&node(site).await?["node"]);
    match wanted.filter(|wanted| *wanted != name) {
        Some(other) => Err(Failure::no(format!("there is no node `{}`", output::shown(&other, 64)))
            .next(format!("this build hosts agents on one node, which is {name}"))),
        None => Ok(name),
    }
}

async fn ping(site: &Site<'_>, wanted: Option<String>) -> Outcome {
    let name = this_node(site, wanted).await?;
    let began = Instant::now();
    site.api.ask(Call::get(&["health"])).await?;
    let ms = began.elapsed().as_secs_f64() * 1e3;
    match site.form {
        Form::Json => output::line(&json!({ "node": name, "rtt_ms": ms }).to_string())?,
        _ => output::line(&format!("{name}: {}", latency(ms)))?,
    }
    Ok(Exit::Done)
}

async fn watch(site: &Site<'_>) -> Outcome {
    let mut told = String::new();
    loop {
        let node = node(site).await?;
        let name = text(&node["node"]);
        let line = match trouble(&node) {
            Some(trouble) => format!("[WARN] {name}: {trouble}"),
            None => format!(
                "[INFO] {name} is alive with {}",
                output::counted(count(&node["agents"]["total"]), "agent", "agents")
            ),
        };
        if line != told {
            output::line(&line)?;
            output::flush()?;
            told = line;
        }
        tokio::time::sleep(LOOK_PAUSE).await;
    }
}

/// Checks the store in the data folder, or the database of the environment, as `bowline verify store` does.
async fn verify(site: &Site<'_>, common: &Common, deep: bool, wanted: Option<String>) -> Outcome {
    let name = match wanted {
        Some(wanted) => this_node(site, Some(wanted)).await?,
        // The store can be checked without the node.
        None => this_node(site, None).await.unwrap_or_else(|_| "this node".to_owned()),
    };
    let database = std::env::var("DATABASE_URL").ok().filter(|url| !url.is_empty());
    let place = match database {
        Some(url) => StorePlace::Database(Secret::new(url)),
        None => StorePlace::File(DataFolder::database_in(&common.data())),
    };
    let scope = AuditScope { stream: None, quick: !deep };
    let mut snapshot = place.snapshot().await?;
    let data = common.data();
    let report = Box::pin(audited(site.api.context, snapshot.as_mut(), scope, Some(&data))).await?;
    if report.is_clean() {
        let events = output::counted(report.events, "event", "events");
        output::line(&format!("{name} is consistent: {events} checked"))?;
        return Ok(Exit::Done);
    }
    output::line(&format!("ERROR: {} state corruption detected", capitalized(&name)))?;
    print_report(&report, scope)?;
    Err(Failure::no("the store has faults").next("bring a good one back with `caxton backup restore`"))
}

fn capitalized(name: &str) -> String {
    let mut letters = name.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Suspends agents, those of low priority first, and unloads them from memory.
async fn shed_load(site: &Site<'_>, percentage: u8) -> Outcome {
    let agents = site.api.all(&get(&["agents"])).await?;
    let chosen = to_shed(&agents, percentage);
    if chosen.is_empty() {
        output::talk("no agent of low or normal priority uses memory: nothing was suspended");
        return Ok(Exit::No);
    }
    for agent in &chosen {
        acts::change(&site.api, &text(&agent["agent_id"]), "suspend", json!({})).await?;
    }
    site.api.ask(post(&["agent-node", "collect"], &json!({ "aggressive": true }))?).await?;
    let memory: u64 = chosen.iter().map(|agent| count(&agent["memory_bytes"])).sum();
    let suspended = output::counted(chosen.len() as u64, "agent", "agents");
    output::talk(&format!(
        "{suspended} with {} suspended; `caxton agent resume` brings them back",
        size(memory)
    ));
    Ok(Exit::Done)
}

/// The agents that together use this share of all agents' memory. Agents of high priority are never chosen.
fn to_shed(agents: &[Value], percentage: u8) -> Vec<&Value> {
    let memory = |agent: &Value| count(&agent["memory_bytes"]);
    let rank = |agent: &Value| if agent["priority"] == "low" { 0 } else { 1 };
    let all: u64 = agents.iter().map(memory).sum();
    let is_for_it = |agent: &&Value| {
        memory(agent) > 0
            && agent["priority"] != "high"
            && matches!(agent["state"].as_str(), Some("running" | "loaded"))
    };
    let mut candidates: Vec<&Value> = agents.iter().filter(is_for_it).collect();
    candidates.sort_by_key(|agent| (rank(agent), Reverse(memory(agent))));
    let (wanted, mut shed) = (all.saturating_mul(percentage.into()).div_ceil(100), 0);
    candidates.retain(|agent| {
        let is_needed = shed < wanted;
        shed += if is_needed { memory(agent) } else { 0 };
        is_needed
    });
    candidates
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_stand_beside_their_targets() {
        let node = json!({ "latencies": {
            "routing": { "p50_us": 40, "p99_us": 12_300, "count": 5 }, "start": { "p50_us": 0, "p99_us": 0, "count": 0 },
        } });
        let row = |at: usize| {
            let entry = measured(&node, TARGETS[at]);
            ["target", "actual", "status"].map(|member| text(&entry[member]))
        };
        assert_eq!(row(0), ["100μs", "40μs", "✓"]);
        assert_eq!(row(1), ["1ms", "12.3ms", "✗ DEGRADED"]);
        assert_eq!(row(2), ["10ms", "-", "-"]);
    }

    #[test]
    fn a_node_that_can_not_write_is_degraded() {
        let node = |stuck: Value| json!({ "store": { "stuck": stuck }, "breaker": { "state": "closed" } });
        let lines = status_lines(&node(Value::Null));
        assert_eq!(
            lines,
            ["Status: HEALTHY (majority partition)", "Operations: READ-WRITE", "Nodes: 1/1 active"]
        );
        let lines = status_lines(&node(json!("the disk is full")));
        assert!(lines[0].starts_with("Status: DEGRADED") && lines[1] == "Operations: READ-ONLY", "{lines:?}");
    }

    #[test]
    fn low_priority_and_large_memory_go_first_and_high_priority_stays() {
        let agent = |name: &str, priority: &str, memory: u64| {
            let mut agent = json!({ "name": name, "priority": priority, "memory_bytes": memory });
            agent["state"] = json!("running");
            agent
        };
        let agents =
            [agent("a", "high", 50), agent("b", "normal", 30), agent("c", "low", 5), agent("d", "low", 15)];
        let shed = |percentage| -> Vec<String> {
            to_shed(&agents, percentage).into_iter().map(|agent| text(&agent["name"])).collect()
        };
        assert_eq!((shed(10), shed(20), shed(21)), (names("d"), names("dc"), names("dcb")));
        assert_eq!(shed(100), names("dcb"));
    }

    fn names(letters: &str) -> Vec<String> {
        letters.chars().map(String::from).collect()
    }
}
