//! A chain node's status for operators: health, summary statistics, and the metrics of the pool, execution
//! and the bridge.
//!
//! Field names follow the original Accumen's runbook, with some additional fields. The only evaluation made
//! here is whether the chain is healthy.

use std::time::Duration;

use bowline_accumulate::EndpointState;
use bowline_http::schemas::RpcEndpointStatus;
use bowline_runtime::compute;
use bowline_types::Timestamp;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::block_clock::ClockStatus;
use crate::config::ChainNodeMode;
use crate::failover::FinalityStatus;
use crate::handle::ChainStatus;
use crate::pool::PoolStats;
use crate::service::Chain;
use crate::watchdog::OverdueChainWork;
use crate::{bridge, execution};

/// The chain's health on this node. The fields are in the order in which the runbook shows them.
#[derive(Debug, Serialize)]
pub(crate) struct ChainHealthResponse {
    /// `healthy` or `unhealthy`.
    status: &'static str,
    timestamp: String,
    uptime: String,
    version: String,
    /// Why the chain is unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reason: Option<String>,
}

pub(crate) fn health(chain: &Chain) -> ChainHealthResponse {
    let reason = chain.health_problem();
    ChainHealthResponse {
        status: if reason.is_none() { "healthy" } else { "unhealthy" },
        timestamp: format_whole_seconds(chain.clock.now()),
        uptime: uptime(chain),
        version: concat!("v", env!("CARGO_PKG_VERSION")).to_owned(),
        reason,
    }
}

/// Summary statistics for a chain node. The runbook uses the first six fields.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainStats)]
pub(crate) struct ChainNodeStats {
    /// Whether this process is the chain's writer and is not stalled.
    running: bool,
    /// The last block.
    block_height: u64,
    /// Number of blocks that this process produced, or executed as a follower.
    blocks_produced: u64,
    /// Number of transactions in those blocks.
    txs_processed: u64,
    /// Uptime, such as `24h30m15s`.
    uptime: String,
    /// The transaction pool.
    mempool_stats: MempoolSummary,
    /// The chain's id.
    chain_id: String,
    /// Whether the node is a sequencer or a follower.
    mode: ChainNodeMode,
    /// The current sequencer epoch.
    epoch: u64,
    /// The highest block that the node knows of.
    target_height: u64,
    /// Number of blocks that the node is behind.
    lag: u64,
    /// Seconds since the last block.
    last_block_age_secs: u64,
    /// Why the chain is stalled; otherwise null.
    problem: Option<String>,
    /// The last header anchored on the external ledger; null if there is none.
    last_anchor_height: Option<u64>,
}

/// A summary of the transaction pool.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ChainPoolSize)]
struct MempoolSummary {
    /// Number of pending transactions.
    size: u64,
    /// Number of accounts with pending transactions.
    accounts: u64,
}

pub(crate) async fn stats(chain: &Chain) -> ChainNodeStats {
    chain.await_start().await;
    let status = chain.handle.status();
    let pool = chain.handle.pool().stats();
    let last_anchor = chain.bridge.stats().await.last_anchor;
    ChainNodeStats {
        running: status.running,
        block_height: status.height,
        blocks_produced: status.totals.blocks,
        txs_processed: status.totals.transactions,
        uptime: uptime(chain),
        mempool_stats: MempoolSummary { size: pool.size as u64, accounts: pool.accounts as u64 },
        chain_id: status.chain_id,
        mode: status.mode,
        epoch: status.epoch,
        target_height: status.target,
        lag: status.lag,
        last_block_age_secs: chain.time_since_last_block().as_secs(),
        problem: chain.health_problem(),
        last_anchor_height: last_anchor.map(|anchor| anchor.height),
    }
}

/// Contract execution metrics for this node.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainExecutionStats)]
pub(crate) struct ExecutionStats {
    /// Threads that execute the transactions of a block.
    workers: u64,
    /// Number of queued or running queries and simulations.
    queue_depth: u64,
    /// The limit on queries and simulations.
    queue_size: u64,
    /// Transactions included in blocks since startup.
    executed: u64,
    /// Included transactions that failed.
    failed: u64,
    /// Transactions re-executed because an earlier one changed data that they read.
    repeated: u64,
    /// Transactions excluded because they timed out.
    timeouts: u64,
    /// Calls that failed with an internal error on this node.
    faults: u64,
    /// Gas used by executed transactions.
    gas_used: u64,
    /// Mean transaction execution time.
    average_execution_ms: f64,
    /// The 95th percentile of execution time.
    p95_execution_ms: f64,
    /// Peak memory used by a contract.
    contract_memory_bytes_max: u64,
    /// Compiled modules.
    module_cache: ModuleCacheStats,
}

/// The compiled module cache.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainModuleCache)]
struct ModuleCacheStats {
    /// Modules in memory.
    modules: u64,
    /// Their size in bytes.
    memory_bytes: u64,
    /// Modules on disk.
    files: u64,
    /// Their size in bytes.
    disk_bytes: u64,
    /// Memory cache hits.
    memory_hits: u64,
    /// Disk cache hits.
    disk_hits: u64,
    /// Number of compilations.
    compiled: u64,
}

pub(crate) fn execution_stats(chain: &Chain) -> ExecutionStats {
    let execution::ExecutionMetrics {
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
    } = chain.handle.executor().metrics();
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
        module_cache: ModuleCacheStats {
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

/// The bridge to the external ledger. If it is disabled, all values except the settings are zero.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainBridgeStats)]
pub(crate) struct BridgeStats {
    /// Whether the bridge is enabled.
    enabled: bool,
    /// Whether the ledger responded to the last request.
    connected: bool,
    /// The ledger's endpoints.
    endpoints: Vec<RpcEndpointStatus>,
    /// The configured limit on concurrent writes.
    workers: u64,
    /// The configured number of writes stored per batch.
    batch_size: u64,
    /// The configured maximum delay before a write is stored, in milliseconds.
    flush_interval_ms: u64,
    /// The last block whose writes are stored.
    height: u64,
    /// Writes in memory that are not stored yet.
    staged: u64,
    /// Stored writes waiting to be sent.
    pending: u64,
    /// Writes in flight.
    submitting: u64,
    /// Writes executed by the ledger since startup.
    submitted: u64,
    /// Dead-lettered writes that need operator action.
    failed: u64,
    /// Failed attempts that led to a retry since startup.
    retried: u64,
    /// Operations since startup that are not valid for any ledger account.
    impossible: u64,
    /// Blocks since startup whose writes were skipped because this node does not have them.
    missing_blocks: u64,
    /// The most recent error since startup.
    last_error: Option<String>,
    /// The last header anchored on the ledger.
    last_anchor_height: Option<u64>,
    /// The ledger's transaction with that header.
    last_anchor_tx: Option<String>,
    /// The paying key page's balance in whole credits; null until known.
    credits: Option<u64>,
    /// This node's configured credit budget per UTC day; 0 is unlimited.
    #[serde(default)]
    #[schema(required = true)]
    daily_budget: u64,
    /// Credits that this node has spent today, rounded up.
    #[serde(default)]
    #[schema(required = true)]
    spent_today: u64,
    /// Whether writes are waiting for the next day's budget.
    #[serde(default)]
    #[schema(required = true)]
    budget_exhausted: bool,
    /// Why this node sends no contract operations, if another key is the paying key.
    operations_held: Option<String>,
}

pub(crate) async fn bridge_stats(chain: &Chain) -> BridgeStats {
    let stats: bridge::BridgeStatusSnapshot = chain.bridge.stats().await;
    let endpoint =
        |EndpointState { name, breaker }| RpcEndpointStatus { name, breaker: breaker.as_str().to_owned() };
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

/// The full chain status, used by diagnostic checks and operator pages.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ChainOverview)]
pub struct ChainStatusOverview {
    /// The chain on this node.
    #[serde(flatten)]
    pub status: ChainStatus,
    /// Why the chain is unhealthy on this node; null if it is healthy.
    pub problem: Option<String>,
    /// Seconds since the last block.
    pub last_block_age_secs: u64,
    /// The tenant of the chain's stream in the event log.
    #[schema(value_type = String, format = "uuid")]
    pub tenant_id: bowline_types::TenantId,
    /// The store of that stream.
    #[schema(value_type = String, format = "uuid")]
    pub store_id: bowline_types::StoreId,
    /// The transaction pool.
    pub mempool: PoolStats,
    /// Contract execution metrics.
    execution: ExecutionStats,
    /// The bridge to the external ledger.
    bridge: BridgeStats,
    /// Overdue work that is not making progress.
    #[serde(default)]
    #[schema(required = true)]
    overdue: OverdueChainWork,
    /// Failed syncs, damaged files, and files that were set aside.
    #[serde(default)]
    #[schema(required = true)]
    pub file_problems: Vec<String>,
    /// Which blocks are final.
    #[schema(value_type = FinalityStatus, required = true)]
    finality: Option<FinalityStatus>,
    /// The host clock, compared with the chain and the peers.
    #[schema(value_type = ClockStatus, required = true)]
    clock: Option<ClockStatus>,
    /// The version of the execution rules of the last block; null before the first one.
    pub rules_version: Option<u32>,
}

impl ChainStatusOverview {
    /// The last final block. In releases that do not report finality, every block is final.
    pub fn final_height(&self) -> u64 {
        self.finality.as_ref().map_or(self.status.height, |finality| finality.height)
    }

    /// How the host clock disagrees with the chain or the peers, if the node reports that.
    pub fn clock_problem(&self) -> Option<&str> {
        self.clock.as_ref()?.problem.as_deref()
    }
}

pub(crate) async fn overview(chain: &Chain) -> ChainStatusOverview {
    chain.await_start().await;
    let stream = chain.handle.ledger().line.stream();
    let own = chain.clone();
    ChainStatusOverview {
        status: chain.handle.status(),
        problem: chain.health_problem(),
        last_block_age_secs: chain.time_since_last_block().as_secs(),
        tenant_id: stream.tenant_id,
        store_id: stream.store_id,
        mempool: chain.handle.pool().stats(),
        execution: execution_stats(chain),
        bridge: bridge_stats(chain).await,
        overdue: chain.overdue(),
        finality: Some(chain.handle.shared().finality_status()),
        clock: Some(chain.handle.shared().clock_status()),
        rules_version: chain.handle.state().view().header().map(|last| last.header.schedule),
        file_problems: compute(move || own.file_problems())
            .await
            .unwrap_or_else(|error| vec![error.to_string()]),
    }
}

/// The uptime, in the runbook's format.
pub(crate) fn uptime(chain: &Chain) -> String {
    format_duration(Duration::from_secs(chain.uptime().as_secs()))
}

/// Formats a time without fractional seconds, such as `2024-01-01T12:00:00Z`.
pub(crate) fn format_whole_seconds(time: Timestamp) -> String {
    let text = time.to_string();
    format!("{}Z", text.split(['.', '+', 'Z']).next().unwrap_or_default())
}

/// Formats a duration, such as `24h30m15s`, `1.5s` or `500ms`.
pub(crate) fn format_duration(duration: Duration) -> String {
    let secs = duration.as_secs();
    let millis = duration.subsec_millis();
    if secs == 0 && millis > 0 {
        return format!("{millis}ms");
    }
    let fraction = match millis {
        0 => String::new(),
        millis => format!(".{millis:03}").trim_end_matches('0').to_owned(),
    };
    let hours = secs / 3_600;
    let minutes = secs / 60 % 60;
    let left = secs % 60;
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
    fn durations_use_the_runbook_format() {
        for (millis, text) in [
            (0, "0s"),
            (500, "500ms"),
            (1_000, "1s"),
            (1_500, "1.5s"),
            (60_000, "1m0s"),
            (88_215_000, "24h30m15s"),
            (3_600_000, "1h0m0s"),
        ] {
            assert_eq!(format_duration(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn timestamps_omit_fractional_seconds() {
        let time = |text: &str| format_whole_seconds(text.parse().unwrap());
        assert_eq!(time("2024-01-01T12:00:00.123456Z"), "2024-01-01T12:00:00Z");
        assert_eq!(time("2024-01-01T12:00:00Z"), "2024-01-01T12:00:00Z");
    }
}
