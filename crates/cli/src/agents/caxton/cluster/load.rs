//! `cluster performance` and `cluster shed-load`.
//!
//! Each latency is that of the slowest node, since percentiles of different nodes cannot be combined.

use std::cmp::Reverse;

use serde_json::{Value, json};

use super::{Nodes, Site};
use crate::agents::acts;
use crate::agents::api::{entries, get, post};
use crate::agents::units::{ABSENT, count, latency, millis, size, text};
use crate::terminal::exit::{Exit, Outcome};
use crate::terminal::output;

const CONVERGENCE_MS_MAX: f64 = 5_000.0;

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

pub(super) async fn performance(site: &Site<'_>) -> Outcome {
    let nodes = Nodes::fetch(site).await?;
    let slowest = TARGETS.into_iter().filter_map(|target| {
        let node = nodes.all().iter().max_by_key(|node| count(&node["latencies"][target.1][target.2]))?;
        let mut row = measured(node, target);
        row["node"] = node["node"].clone();
        Some(row)
    });
    let mut rows: Vec<Value> = slowest.collect();
    if let Some(status) = &nodes.cluster {
        // Gossip has not converged for as long as a member has been silent.
        let silences = entries(&status["members"])
            .iter()
            .map(|member| member["last_seen_secs"].as_f64().map_or(f64::INFINITY, |secs| secs * 1e3));
        let ms = silences.chain(status["convergence_ms"].as_f64()).fold(0.0, f64::max);
        let (time, is_good) = (&json!(ms), ms < CONVERGENCE_MS_MAX);
        let verdict = if is_good { "✓" } else { "✗ DEGRADED" };
        rows.push(json!({ "metric": "Gossip convergence", "target": "<5s", "actual": millis(time), "status": verdict }));
    }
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

/// Suspends agents, those of low priority first, and unloads them from memory.
pub(super) async fn shed_load(site: &Site<'_>, percentage: u8) -> Outcome {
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
        "{suspended} with {} suspended; resume them with `caxton agent resume`",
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
