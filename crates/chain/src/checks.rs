//! The health checks of a chain node: blocks, the pool, execution, the bridge, and peers.
//!
//! The checks evaluate the node's status (`/api/v1/chain/status`) and name the command or setting that fixes a problem.
//! They never contact the external ledger or another node.

use bowline_runtime::{CheckFinding, Fact, HealthCheck};
use serde::Deserialize;

use crate::block_clock::ClockStatus;
use crate::failover::FinalityStatus;
use crate::original::with_both_names;
use crate::watchdog::OverdueChainWork;

/// The fields of the status that the checks read.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct ChainHealthFacts {
    mode: String,
    is_leading: Option<bool>,
    height: u64,
    lag: u64,
    last_block_age_secs: u64,
    problem: Option<String>,
    stall: Option<ChainStallFacts>,
    peers: Vec<ChainPeerFacts>,
    set_aside: Vec<SetAsideTransaction>,
    mempool: ChainPoolFacts,
    execution: ChainExecutionFacts,
    bridge: ChainBridgeFacts,
    overdue: OverdueChainWork,
    file_problems: Option<Vec<String>>,
    finality: Option<FinalityStatus>,
    clock: Option<ClockStatus>,
}

#[derive(Debug, Clone, Deserialize)]
struct ChainStallFacts {
    cause: String,
}

#[derive(Debug, Clone, Deserialize)]
struct ChainPeerFacts {
    url: String,
    height: Option<u64>,
    problem: Option<String>,
}

#[derive(Debug, Clone, Deserialize)]
struct SetAsideTransaction {
    transaction: String,
    problem: String,
}

#[derive(Debug, Clone, Deserialize)]
struct ChainPoolFacts {
    size: u64,
    max_size: u64,
    memory_bytes: u64,
    bytes_max: u64,
    oldest_age_secs: Option<u64>,
}

#[derive(Debug, Clone, Deserialize)]
struct ChainExecutionFacts {
    queue_depth: u64,
    queue_size: u64,
    timeouts: u64,
    faults: u64,
    contract_memory_bytes_max: u64,
}

#[derive(Debug, Clone, Deserialize)]
struct ChainBridgeFacts {
    enabled: bool,
    connected: bool,
    pending: u64,
    failed: u64,
    last_error: Option<String>,
    credits: Option<u64>,
    #[serde(default)]
    budget_exhausted: bool,
    operations_held: Option<String>,
}

/// All checks, in the order in which an operator would investigate.
pub(crate) const CHECKS: &[HealthCheck<Fact<ChainHealthFacts>>] = &[
    HealthCheck { name: "chain_blocks", about: "the chain is advancing", evaluate: check_blocks },
    HealthCheck {
        name: "chain_pool",
        about: "the transaction pool has capacity and no long waits",
        evaluate: check_pool,
    },
    HealthCheck {
        name: "chain_execution",
        about: "contracts are executed without faults",
        evaluate: check_execution,
    },
    HealthCheck { name: "chain_bridge", about: "the external ledger accepts writes", evaluate: check_bridge },
    HealthCheck { name: "chain_peers", about: "the chain's peers are reachable", evaluate: check_peers },
    HealthCheck {
        name: "chain_files",
        about: "the chain's files are intact and durable",
        evaluate: check_files,
    },
    HealthCheck {
        name: "chain_finality",
        about: "enough followers acknowledge blocks",
        evaluate: check_finality,
    },
    HealthCheck {
        name: "chain_clock",
        about: "the host clock agrees with block time",
        evaluate: check_clock,
    },
];

/// The checks' thresholds, with the unit in the name.
mod threshold {
    /// The utilization of a limit at which a check warns.
    pub(super) const USED_PERCENT: u64 = 80;
    /// The longest acceptable time for a transaction to be pending.
    pub(super) const WAIT_SECS: u64 = 300;

    /// The largest acceptable backlog of writes for the external ledger.
    pub(super) const BRIDGE_BACKLOG_WRITES: u64 = 1_000;
}

/// Evaluates the facts with the given closure, or skips the check if they are missing.
fn evaluate_facts(
    facts: &Fact<ChainHealthFacts>,
    evaluate: impl FnOnce(&ChainHealthFacts) -> CheckFinding,
) -> CheckFinding {
    match facts {
        Ok(facts) => {
            let finding = evaluate(facts);
            CheckFinding { fix: finding.fix.map(|fix| with_both_names(&fix)), ..finding }
        }
        Err(reason) => CheckFinding::skipped(reason),
    }
}

fn is_near_limit(used: u64, limit: u64) -> bool {
    limit > 0 && used.saturating_mul(100) / limit >= threshold::USED_PERCENT
}

fn check_blocks(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let finding = match (&facts.problem, &facts.stall) {
            (_, None) if facts.overdue.blocks_secs.is_some() => CheckFinding::fail(
                "the node is behind and has executed no blocks for over a minute",
                "check the peers with `bowline chain status` and the log's ERROR lines, then restart the node",
            ),
            (None, _) => CheckFinding::ok("the chain is advancing"),
            (Some(problem), Some(stall)) => CheckFinding::fail(problem, remedy(&stall.cause)),
            (Some(problem), None) if facts.finality.as_ref().and_then(FinalityStatus::problem).is_some() => {
                CheckFinding::fail(problem, "see `bowline doctor --check chain_finality`")
            }
            (Some(problem), None) if facts.lag > 0 => CheckFinding::warn(
                problem,
                "wait while it catches up (`bowline chain status`); if it falls behind, give chain.execution.workers more cores",
            ),
            (Some(problem), None) => CheckFinding::fail(
                problem,
                "check `bowline chain status` and the log's ERROR lines, then restart the node; it resumes from its last block",
            ),
        };
        let finding = finding.with_evidence("mode", &facts.mode).with_evidence("height", facts.height);
        finding
            .with_evidence("blocks behind", facts.lag)
            .with_evidence("last block", format!("{} s ago", facts.last_block_age_secs))
    })
}

/// The fix for a stall with this cause.
fn remedy(cause: &str) -> &'static str {
    match cause {
        "store_full" => {
            "free disk space for the data folder or the database; the chain resumes automatically"
        }
        "store" => "diagnose the store with `bowline doctor`; the chain resumes once the store responds",
        "state" => {
            "stop the node, move chain/state.redb out of the data folder and restart; the state is rebuilt from the event log"
        }
        "execution" => {
            "restart the node; if it happens again, `bowline chain status` lists the transactions that were set aside"
        }
        "slow" => "lower chain.transactions_max or chain.block_gas_max, or raise chain.block_time_ms",
        "peers" => "check chain.peers, and that the other nodes' api_address can be reached from here",
        _ => "follow the instructions in the cause, then restart the node",
    }
}

fn check_pool(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let pool = &facts.mempool;
        let oldest = pool.oldest_age_secs.unwrap_or(0);
        let finding = if let Some(secs) = facts.overdue.transactions_secs {
            CheckFinding::fail(
                format!("transactions are ready, and no block has included any for {secs} s"),
                "check with `bowline chain status` that this process produces blocks, and read the log's ERROR lines",
            )
        } else if is_near_limit(pool.size, pool.max_size) {
            CheckFinding::warn(
                "the pool is nearly full",
                "raise chain.transactions_max for larger blocks, or raise chain.pool.max_size",
            )
        } else if is_near_limit(pool.memory_bytes, pool.bytes_max) {
            CheckFinding::warn("the pool is near its memory limit", "raise chain.pool.memory_mib")
        } else if oldest > threshold::WAIT_SECS {
            CheckFinding::warn(
                "a transaction has been pending for minutes",
                "check its sender for a nonce gap or a low balance (`bowline chain account`); if it is underpriced, \
                 resend it with a higher gas price",
            )
        } else {
            CheckFinding::ok("the transaction pool has capacity")
        };
        finding
            .with_threshold_evidence("transactions", pool.size, pool.max_size)
            .with_threshold_evidence("memory", format_mib(pool.memory_bytes), format_mib(pool.bytes_max))
            .with_threshold_evidence(
                "oldest transaction",
                format!("{oldest} s"),
                format!("{} s", threshold::WAIT_SECS),
            )
    })
}

fn format_mib(bytes: u64) -> String {
    format!("{} MiB", bytes >> 20)
}

fn check_execution(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let execution = &facts.execution;
        let finding = if let Some(last) = facts.set_aside.last() {
            CheckFinding::fail(
                format!("the node can't execute transaction {}: {}", last.transaction, last.problem),
                "restart the node; `bowline chain pause ADDRESS` stops the contract until the cause is found",
            )
        } else if is_near_limit(execution.queue_depth, execution.queue_size) {
            CheckFinding::warn(
                "queries are waiting for a thread",
                "raise chain.execution.workers, limit callers with chain.server.calls_per_sec, or send queries to a follower",
            )
        } else if execution.timeouts > 0 {
            CheckFinding::warn(
                "transactions timed out and were excluded from their block",
                "the host is overloaded; lower chain.execution.workers to its core count, or raise chain.execution.timeout_ms",
            )
        } else if execution.faults > 0 {
            CheckFinding::warn(
                "calls failed with an internal error on this node",
                "check the log's ERROR lines that mention `execution`",
            )
        } else {
            CheckFinding::ok("contracts are executed without faults")
        };
        finding
            .with_threshold_evidence("queries", execution.queue_depth, execution.queue_size)
            .with_evidence("timeouts since the start", execution.timeouts)
            .with_evidence("faults since the start", execution.faults)
            .with_evidence("most memory of a contract", format_mib(execution.contract_memory_bytes_max))
    })
}

const RETRY_DEAD_LETTERS_HINT: &str =
    "list them with `bowline chain dead-letters`, and retry one with `bowline chain retry ID`";

fn check_bridge(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let bridge = &facts.bridge;
        if !bridge.enabled {
            return match &bridge.last_error {
                Some(problem) => {
                    CheckFinding::fail(problem, "correct the node's settings as described, then restart it")
                }
                None => CheckFinding::not_applicable("chain.bridge.enable_bridge is off"),
            };
        }
        let error = bridge.last_error.as_deref().unwrap_or("no reason was reported");
        let is_inactive = facts.mode != "sequencer" || facts.is_leading == Some(false);
        let finding = if facts.mode != "sequencer" && bridge.failed > 0 {
            CheckFinding::warn(
                "this node has dead letters from when it was the active sequencer",
                "`bowline chain dead-letters` lists them; make this node active to retry them",
            )
        } else if is_inactive && bridge.failed > 0 {
            CheckFinding::warn("writes were permanently rejected", RETRY_DEAD_LETTERS_HINT)
        } else if is_inactive {
            CheckFinding::not_applicable("only the sequencer writes to the external ledger")
        } else if !bridge.connected && bridge.last_error.is_some() {
            CheckFinding::fail(
                format!("the external ledger is unreachable: {error}"),
                "check chain.bridge.endpoints with `curl ENDPOINT/status`; block production continues, and pending \
                 writes are retried automatically",
            )
        } else if let Some(reason) = &bridge.operations_held {
            CheckFinding::fail(reason, "give every sequencer the same chain.bridge.private_key")
        } else if bridge.budget_exhausted {
            CheckFinding::fail(
                "the daily credit budget is exhausted, and writes wait until 00:00 UTC",
                "find out who sends the transactions; if the load is legitimate, raise chain.bridge.credits.daily_budget",
            )
        } else if let Some(secs) = facts.overdue.bridge_secs {
            CheckFinding::fail(
                format!("the bridge's oldest work has not advanced for {secs} s: {error}"),
                "check the key page, its credits and chain.bridge.endpoints; the log's `bridge` lines have the cause",
            )
        } else if bridge.failed > 0 {
            CheckFinding::warn(format!("writes were permanently rejected: {error}"), RETRY_DEAD_LETTERS_HINT)
        } else if bridge.credits == Some(0) {
            CheckFinding::fail(
                "the key page has no credits",
                "send ACME to chain.bridge.credits.funding_account; the node buys credits automatically",
            )
        } else if bridge.pending > threshold::BRIDGE_BACKLOG_WRITES {
            CheckFinding::warn(
                "many writes are queued for the external ledger",
                "raise chain.bridge.submitter.workers",
            )
        } else {
            CheckFinding::ok("the external ledger accepts writes")
        };
        let credits =
            bridge.credits.map_or_else(|| "not known yet".to_owned(), |credits| credits.to_string());
        finding
            .with_threshold_evidence("waiting writes", bridge.pending, threshold::BRIDGE_BACKLOG_WRITES)
            .with_threshold_evidence("refused writes", bridge.failed, 1)
            .with_evidence("credits", credits)
    })
}

fn check_peers(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        if facts.peers.is_empty() {
            return CheckFinding::not_applicable("chain.peers lists no other node");
        }
        let unreachable_count = facts.peers.iter().filter(|peer| peer.problem.is_some()).count();
        let fix =
            "check that node, its api_address, and chain.peers; remove decommissioned nodes from chain.peers";
        let finding = match unreachable_count {
            0 => CheckFinding::ok("the peers are reachable"),
            _ if unreachable_count == facts.peers.len() && facts.mode == "follower" => CheckFinding::fail(
                "cannot follow any peer",
                "check chain.peers; if the sequencer is permanently lost, run `bowline chain promote --force` on one follower",
            ),
            _ => CheckFinding::warn("a peer cannot be followed", fix),
        };
        facts.peers.iter().fold(finding, |finding, peer| {
            let height =
                peer.height.map_or_else(|| "no response yet".to_owned(), |height| format!("block {height}"));
            finding.with_evidence(peer.url.clone(), peer.problem.clone().unwrap_or(height))
        })
    })
}

fn check_finality(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let Some(finality) = facts.finality.as_ref().filter(|finality| finality.min_followers > 0) else {
            return CheckFinding::not_applicable("chain.min_followers is 0");
        };
        let finding = match finality.problem() {
            None => CheckFinding::ok("blocks are being finalized"),
            Some(problem) => CheckFinding::fail(
                problem,
                "start the missing followers and list their keys in chain.followers, or lower chain.min_followers and restart",
            ),
        };
        let finding = finding
            .with_evidence("final block", finality.height)
            .with_evidence("followers required", finality.min_followers);
        finality.followers.iter().fold(finding, |finding, (key, height)| {
            finding.with_evidence(key.clone(), format!("block {height}"))
        })
    })
}

fn check_clock(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| {
        let Some(clock) = &facts.clock else {
            return CheckFinding::skipped("the node is too old to report on its clock");
        };

        let finding = match &clock.problem {
            Some(problem) => CheckFinding::fail(
                problem,
                "correct the host clocks; if they are right and block time is wrong, run `bowline chain accept-clock` on the sequencer",
            ),

            None => CheckFinding::ok("the host clock agrees with block time"),
        };
        finding.with_evidence("host time", clock.host_time)
    })
}

fn check_files(facts: &Fact<ChainHealthFacts>) -> CheckFinding {
    evaluate_facts(facts, |facts| match facts.file_problems.as_deref() {
        None => CheckFinding::skipped("the node is too old to report on its files"),
        Some([]) => CheckFinding::ok("the chain's files are intact"),
        Some(problems) => CheckFinding::fail(
            problems.join("; "),
            "check the disk; a restart rebuilds a damaged file. Then delete damaged snapshots and chain/*.set-aside in the data folder",
        ),
    })
}

#[cfg(test)]
mod tests;
