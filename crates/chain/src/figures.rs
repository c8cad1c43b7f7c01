//! The figures of a chain's node as operators read them: health, statistics, and those of pool, execution and bridge.
//!
//! The names are those of the original's runbook, with additional fields beside them. The only judgement here
//! is whether the chain is healthy.

use std::time::Duration;

use bowline_accumulate::EndpointState;
use bowline_http::schemas::Endpoint;
use bowline_runtime::compute;
use bowline_types::Timestamp;
use serde::Serialize;
use utoipa::ToSchema;

use crate::block_clock::ClockStatus;
use crate::config::Mode;
use crate::failover::FinalityStatus;
use crate::handle::ChainStatus;
use crate::pool::PoolStats;
use crate::service::Chain;
use crate::watchdog::Overdue;
use crate::{bridge, execution};

/// Whether the chain is well here. Fields in the order in which the runbook shows them.
#[derive(Debug, Serialize)]
pub(crate) struct Health {
    /// `healthy` or `unhealthy`.
    status: &'static str,
    timestamp: String,
    uptime: String,
    version: String,
    /// Why the chain is not well.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

pub(crate) fn health(chain: &Chain) -> Health {
    let reason = chain.trouble();
    Health {
        status: if reason.is_none() { "healthy" } else { "unhealthy" },
        timestamp: whole_second(chain.clock.now()),
        uptime: uptime(chain),
        version: concat!("v", env!("CARGO_PKG_VERSION")).to_owned(),
        reason,
    }
}

/// A chain's node in short. The first six fields are the runbook's.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainStats)]
pub(crate) struct Stats {
    /// Whether this process writes the chain and nothing is in the way.
    running: bool,
    /// The last block.
    block_height: u64,
    /// Blocks that this process made, or executed as a follower.
    blocks_produced: u64,
    /// Their transactions.
    txs_processed: u64,
    /// Time since the start, such as `24h30m15s`.
    uptime: String,
    /// The transactions that wait.
    mempool_stats: Waiting,
    /// The chain's id.
    chain_id: String,
    /// Whether the node makes blocks or follows.
    mode: Mode,
    /// The number of the present sequencer's time.
    epoch: u64,
    /// The highest block that the node knows of.
    target_height: u64,
    /// Blocks that it lacks.
    lag: u64,
    /// Seconds since the last block came.
    last_block_age_secs: u64,
    /// What is in the way; null if nothing is.
    problem: Option<String>,
    /// The last header that the outside ledger has; null if it has none.
    last_anchor_height: Option<u64>,
}

/// The pool in two numbers.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainPoolSize)]
struct Waiting {
    /// Transactions that wait for a block.
    size: u64,
    /// Accounts that they are of.
    accounts: u64,
}

pub(crate) async fn stats(chain: &Chain) -> Stats {
    let (status, pool) = (chain.handle.status(), chain.handle.pool().stats());
    let last_anchor = chain.bridge.stats().await.last_anchor;
    Stats {
        running: status.running,
        block_height: status.height,
        blocks_produced: status.totals.blocks,
        txs_processed: status.totals.transactions,
        uptime: uptime(chain),
        mempool_stats: Waiting { size: pool.size as u64, accounts: pool.accounts as u64 },
        chain_id: status.chain_id,
        mode: status.mode,
        epoch: status.epoch,
        target_height: status.target,
        lag: status.lag,
        last_block_age_secs: chain.silence().as_secs(),
        problem: chain.trouble(),
        last_anchor_height: last_anchor.map(|anchor| anchor.height),
    }
}

/// How contracts are executed here.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainExecutionStats)]
pub(crate) struct ExecutionStats {
    /// Threads that execute the transactions of a block.
    workers: u64,
    /// Queries and simulations that wait or run.
    queue_depth: u64,
    /// How many may.
    queue_size: u64,
    /// Transactions in blocks since the start.
    executed: u64,
    /// Those of them that failed.
    failed: u64,
    /// Those that ran again, since an earlier one had changed what they read.
    repeated: u64,
    /// Transactions that were left out, since they took too long.
    timeouts: u64,
    /// Calls that ended with a fault of this node.
    faults: u64,
    /// Gas of the executed transactions.
    gas_used: u64,
    /// The mean time of a transaction.
    average_execution_ms: f64,
    /// The time that 95 of 100 stay below.
    p95_execution_ms: f64,
    /// The most memory that a contract had.
    contract_memory_bytes_max: u64,
    /// Compiled modules.
    module_cache: ModuleCache,
}

/// The compiled modules that are kept.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainModuleCache)]
struct ModuleCache {
    /// Modules in memory.
    modules: u64,
    /// Their bytes.
    memory_bytes: u64,
    /// Modules on the disk.
    files: u64,
    /// Their bytes.
    disk_bytes: u64,
    /// Times that one was found in memory.
    memory_hits: u64,
    /// Times that one was found on the disk.
    disk_hits: u64,
    /// Times that one was compiled.
    compiled: u64,
}

pub(crate) fn execution_stats(chain: &Chain) -> ExecutionStats {
    let execution::ExecutionFigures {
        workers,
        queue_depth,
        queue_size,
        executed,
        failed,
        repeated,
        timeouts,
        faults,
        gas_used,
        mean_micros,
        p95_micros,
        memory_bytes_max,
        modules,
    } = chain.handle.executor().figures();
    ExecutionStats {
        workers: workers as u64,
        queue_depth,
        queue_size,
        executed,
        failed,
        repeated,
        timeouts,
        faults,
        gas_used,
        average_execution_ms: mean_micros as f64 / 1e3,
        p95_execution_ms: p95_micros as f64 / 1e3,
        contract_memory_bytes_max: memory_bytes_max,
        module_cache: ModuleCache {
            modules: modules.modules,
            memory_bytes: modules.memory_bytes,
            files: modules.files,
            disk_bytes: modules.disk_bytes,
            memory_hits: modules.memory_hits,
            disk_hits: modules.disk_hits,
            compiled: modules.compiled,
        },
    }
}

/// The way to the outside ledger. If it is off, everything but the settings is at zero.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainBridgeStats)]
pub(crate) struct BridgeStats {
    /// Whether the settings turn it on.
    enabled: bool,
    /// Whether the ledger answered the last request.
    connected: bool,
    /// The ledger's endpoints.
    endpoints: Vec<Endpoint>,
    /// Writes under way at once, as set.
    workers: u64,
    /// Writes that are stored together, as set.
    batch_size: u64,
    /// Milliseconds that a write waits at most before it is stored, as set.
    flush_interval_ms: u64,
    /// The last block whose writes are stored.
    height: u64,
    /// Writes in memory that are not stored yet.
    staged: u64,
    /// Stored writes that wait.
    pending: u64,
    /// Writes under way.
    submitting: u64,
    /// Writes that the ledger executed since the start.
    submitted: u64,
    /// Writes that were given up and wait for an operator.
    failed: u64,
    /// Attempts since the start that came to nothing and are made again.
    retried: u64,
    /// Operations since the start that no account of the ledger can have.
    impossible: u64,
    /// Blocks since the start whose writes are missing, because this node does not have them.
    missing_blocks: u64,
    /// The last problem since the start.
    last_error: Option<String>,
    /// The last header that the ledger has.
    last_anchor_height: Option<u64>,
    /// The ledger's transaction with that header.
    last_anchor_tx: Option<String>,
    /// Whole credits of the key page that pays; null until they are known.
    credits: Option<u64>,
    /// Credits that this node may spend per UTC day, as set; 0 is unlimited.
    daily_budget: u64,
    /// Credits that this node has spent today, rounded up.
    spent_today: u64,
    /// Whether writes are waiting for the next day's budget.
    budget_exhausted: bool,
    /// Why this node sends no contract operations, if another key is the paying key.
    operations_held: Option<String>,
}

pub(crate) async fn bridge_stats(chain: &Chain) -> BridgeStats {
    let stats: bridge::Stats = chain.bridge.stats().await;
    let endpoint = |EndpointState { name, breaker }| Endpoint { name, breaker: breaker.as_str().to_owned() };
    BridgeStats {
        enabled: stats.enabled,
        connected: stats.connected,
        endpoints: stats.endpoints.into_iter().map(endpoint).collect(),
        workers: stats.workers as u64,
        batch_size: stats.batch_size as u64,
        flush_interval_ms: stats.flush_interval_ms,
        height: stats.height,
        staged: stats.staged,
        pending: stats.pending,
        submitting: stats.submitting,
        submitted: stats.submitted,
        failed: stats.failed,
        retried: stats.retried,
        impossible: stats.impossible,
        missing_blocks: stats.missing_blocks,
        last_error: stats.last_error,
        last_anchor_height: stats.last_anchor.as_ref().map(|anchor| anchor.height),
        last_anchor_tx: stats.last_anchor.map(|anchor| anchor.transaction),
        credits: stats.credits,
        daily_budget: stats.daily_budget,
        spent_today: stats.spent_today,
        budget_exhausted: stats.budget_exhausted,
        operations_held: stats.operations_held,
    }
}

/// Everything that the checks of a node look at, and the pages of operators.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainOverview)]
pub(crate) struct Overview {
    /// The chain on this node.
    #[serde(flatten)]
    status: ChainStatus,
    /// Why the chain is not well here; null if it is.
    problem: Option<String>,
    /// Seconds since the last block came.
    last_block_age_secs: u64,
    /// The tenant of the chain's stream on the line.
    #[schema(value_type = String, format = "uuid")]
    tenant_id: bowline_types::TenantId,
    /// The store of that stream.
    #[schema(value_type = String, format = "uuid")]
    store_id: bowline_types::StoreId,
    /// The transactions that wait.
    mempool: PoolStats,
    /// How contracts are executed.
    execution: ExecutionStats,
    /// The way to the outside ledger.
    bridge: BridgeStats,
    /// Work that is due and does not advance.
    overdue: Overdue,
    /// Failed syncs, damaged files, and files that were set aside.
    file_problems: Vec<String>,
    /// Which blocks are final.
    finality: FinalityStatus,
    /// The host clock, compared with the chain and the peers.
    clock: ClockStatus,
    /// The version of the execution rules of the last block; null before the first one.
    rules_version: Option<u32>,
}

pub(crate) async fn overview(chain: &Chain) -> Overview {
    let stream = chain.handle.ledger().line.stream();
    let own = chain.clone();
    Overview {
        status: chain.handle.status(),
        problem: chain.trouble(),
        last_block_age_secs: chain.silence().as_secs(),
        tenant_id: stream.tenant_id,
        store_id: stream.store_id,
        mempool: chain.handle.pool().stats(),
        execution: execution_stats(chain),
        bridge: bridge_stats(chain).await,
        overdue: chain.overdue(),
        finality: chain.handle.shared().finality_status(),
        clock: chain.handle.shared().clock_status(),
        rules_version: chain.handle.state().view().header().map(|last| last.header.schedule),
        file_problems: compute(move || own.file_problems())
            .await
            .unwrap_or_else(|error| vec![error.to_string()]),
    }
}

/// Time since the start, as the runbook shows it.
pub(crate) fn uptime(chain: &Chain) -> String {
    duration_text(Duration::from_secs(chain.uptime().as_secs()))
}

/// A time without its fraction, such as `2024-01-01T12:00:00Z`.
pub(crate) fn whole_second(time: Timestamp) -> String {
    let text = time.to_string();
    format!("{}Z", text.split(['.', '+', 'Z']).next().unwrap_or_default())
}

/// A duration such as `24h30m15s`, `1.5s` or `500ms`.
pub(crate) fn duration_text(duration: Duration) -> String {
    let (secs, millis) = (duration.as_secs(), duration.subsec_millis());
    if secs == 0 && millis > 0 {
        return format!("{millis}ms");
    }
    let fraction = match millis {
        0 => String::new(),
        millis => format!(".{millis:03}").trim_end_matches('0').to_owned(),
    };
    let (hours, minutes, left) = (secs / 3_600, secs / 60 % 60, secs % 60);
    match (hours, minutes) {
        (0, 0) => format!("{left}{fraction}s"),
        (0, _) => format!("{minutes}m{left}{fraction}s"),
        _ => format!("{hours}h{minutes}m{left}{fraction}s"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_the_runbook_has_them() {
        for (millis, text) in [
            (0, "0s"),
            (500, "500ms"),
            (1_000, "1s"),
            (1_500, "1.5s"),
            (60_000, "1m0s"),
            (88_215_000, "24h30m15s"),
            (3_600_000, "1h0m0s"),
        ] {
            assert_eq!(duration_text(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn a_time_ends_with_its_second() {
        let time = |text: &str| whole_second(text.parse().unwrap());
        assert_eq!(time("2024-01-01T12:00:00.123456Z"), "2024-01-01T12:00:00Z");
        assert_eq!(time("2024-01-01T12:00:00Z"), "2024-01-01T12:00:00Z");
    }
}
