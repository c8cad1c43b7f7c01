//! `bowline-bench index` compares the rate at which chain logs are indexed with the rate at which the RPC
//! endpoint alone serves them.
//!
//! It first fills a development node with reputation registry feedback, with a fixed number of logs per
//! transaction. For the baseline, all logs are fetched in consecutive ranges and parsed. The indexer then
//! starts from the first block with a scratch store and runs until it has caught up.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail, ensure};
use bowline_evm::{EndpointLimits, EndpointTimeouts, EvmRpcClient};
use bowline_indexer::{ChainIndexingState, Config, IndexedChainConfig, IndexerDependencies, IndexerService};
use bowline_node::open_store;
use bowline_runtime::{Clock, ShutdownSignal, SystemClock, TaskSupervisor};
use bowline_test_servers::{Anvil, CHAIN_ID, ReputationFeedback, ReputationRegistry};
use bowline_types::{EvmAddress, Secret, chain_stream};
use bowline_ves::SecretKey;
use clap::Args;
use serde_json::json;

use crate::settings::BenchSettings;
use crate::{bodies, memory, shown};

/// Blocks per request in the baseline.
const RANGE_BLOCKS: u64 = 50;
/// Number of empty blocks mined after the logs, so that all logs are final.
const CONFIRMATION_BLOCKS: u64 = 100;
/// Gas of one log, with a margin.
const GAS_PER_LOG: u64 = 12_000;
const POLL: Duration = Duration::from_millis(20);
const RUN_TIME_MAX: Duration = Duration::from_secs(3_600);

/// `bowline-bench index`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// A local development node (chain 31337) with an effectively unlimited block gas limit
    #[arg(long, value_name = "URL")]
    rpc_url: String,
    /// Number of logs
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    logs: u64,
    /// Logs per transaction, and therefore per block
    #[arg(long, value_name = "COUNT", default_value_t = 200)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=2_000))]
    in_block: u64,
    /// Also keep the event log here, instead of in a scratch folder
    #[arg(long, value_name = "URL")]
    store_url: Option<String>,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let node = Anvil::connect(&options.rpc_url);
    let contract = ReputationRegistry::deploy(&node).await;
    let registry: EvmAddress = contract.address().parse()?;
    let blocks = fill(&node, settings, &contract, &options).await;
    let logs = options.logs.div_ceil(options.in_block) * options.in_block;
    let rpc_secs = fetch_all(&options.rpc_url, registry, blocks, logs).await?;
    let (index_secs, engine) = index_all(&options, registry, blocks, logs).await?;
    let rate = |secs: f64| logs as f64 / secs;
    let memory_mib = memory::peak_rss_mib();
    if settings.is_json() {
        let line = json!({
            "logs": logs, "in_block": options.in_block, "contract": registry.to_string(), "store": engine,
            "rpc_seconds": rpc_secs, "rpc_logs_per_sec": rate(rpc_secs), "index_seconds": index_secs,
            "indexed_logs_per_sec": rate(index_secs), "ratio": rpc_secs / index_secs, "peak_memory_mib": memory_mib,
        });
        shown::print_line(&line.to_string())?;
        return Ok(());
    }
    shown::print_line(&format!("endpoint alone  {:>9.0} logs/s  ({rpc_secs:.1} s)", rate(rpc_secs)))?;
    shown::print_line(&format!(
        "in the event log     {:>9.0} logs/s  ({index_secs:.1} s, {engine})",
        rate(index_secs)
    ))?;
    shown::print_line(&format!("ratio           {:>9.2}", rpc_secs / index_secs))?;
    Ok(())
}

/// Fetches and parses all logs, and returns the elapsed seconds.
async fn fetch_all(url: &str, registry: EvmAddress, blocks: u64, logs: u64) -> Result<f64> {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let bounds = EndpointLimits { requests_per_sec: 0, response_bytes_max: 64 << 20 };
    let rpc = EvmRpcClient::with_limits(
        "bench",
        &[Secret::new(url)],
        EndpointTimeouts::default(),
        bounds,
        Some(CHAIN_ID),
        &clock,
    )
    .map_err(Error::msg)?;
    let began = Instant::now();
    let mut found = 0;
    for from in (1..=blocks).step_by(RANGE_BLOCKS as usize) {
        let to = blocks.min(from + RANGE_BLOCKS - 1);
        found += rpc.logs_in_range(&[registry], from, to).await?.len() as u64;
    }
    ensure!(found == logs, "the endpoint has {found} logs instead of {logs}");
    Ok(began.elapsed().as_secs_f64())
}

/// Indexes all logs into a new store, and returns the elapsed seconds and the engine's name.
async fn index_all(
    options: &Options,
    registry: EvmAddress,
    blocks: u64,
    logs: u64,
) -> Result<(f64, &'static str)> {
    let scratch = tempfile::Builder::new().prefix("bowline-bench-").tempdir()?;
    let mut settings = bowline_node::Config::default().store;
    settings.url = options.store_url.as_deref().map(Secret::new);
    let (store, _) = open_store(&settings, scratch.path().join("bowline.db"), true).await?;
    let signer = bodies::signer()?;
    let key = Arc::new(SecretKey::random()?);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let config = Config { chains: vec![chain(&options.rpc_url, registry)?], ..Config::default() };
    let dependencies = IndexerDependencies { store: Arc::clone(&store), clock, signer, key };
    let (service, handle) = IndexerService::build(&config, dependencies).map_err(Error::msg)?;
    let tasks = TaskSupervisor::new(ShutdownSignal::new());
    let began = Instant::now();
    service.spawn(&tasks);
    let is_done = || {
        let status = handle.status();
        status.iter().all(|chain| chain.state == ChainIndexingState::Live && chain.block >= Some(blocks))
    };
    while !is_done() {
        if began.elapsed() > RUN_TIME_MAX {
            bail!("the indexer is not done: {:?}", handle.status());
        }
        tokio::time::sleep(POLL).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    let head = store.head(chain_stream(CHAIN_ID)).await?.map_or(0, |head| head.head);
    tasks.shutdown().begin();
    tasks.join(Duration::from_secs(30)).await?;
    let engine = store.engine().name();
    store.close().await;
    ensure!(head == logs, "{head} events are in the event log instead of {logs}");
    Ok((seconds, engine))
}

fn chain(url: &str, registry: EvmAddress) -> Result<IndexedChainConfig> {
    let zero = EvmAddress::default().to_string();
    let settings = json!({
        "chain_id": CHAIN_ID, "rpc_urls": url, "start_block": 1, "requests_per_sec": 0,
        "registries": { "identity": zero, "reputation": registry.to_string(), "validation": zero },
    });
    Ok(serde_json::from_value(settings)?)
}

/// Fills the chain with logs and returns its height.
async fn fill(
    node: &Anvil,
    settings: &BenchSettings,
    registry: &ReputationRegistry,
    options: &Options,
) -> u64 {
    let feedback = ReputationFeedback {
        agent_id: 1_000,
        index: 1,
        value: 8_750,
        decimals: 2,
        tag1: "quality",
        tag2: "latency",
        endpoint: "https://agent.example/mcp",
        uri: "ipfs://bafybeihhal5hlbylkibniig6j72wdrm7lr4nf6z47natleh2jkyosrg7di",
        hash: [7; 32],
    };
    let gas = 100_000 + options.in_block * GAS_PER_LOG;
    let transaction = registry.repeated_feedback_transaction(&feedback, options.in_block, gas);
    let bar = shown::progress_bar(settings, options.logs, "logs");
    // Mine manually, so that each transaction gets its own block however quickly they arrive.
    node.call("evm_setAutomine", json!([false])).await;
    for _ in 0..options.logs.div_ceil(options.in_block) {
        node.call("eth_sendTransaction", json!([transaction])).await;
        node.call("evm_mine", json!([])).await;
        bar.inc(options.in_block);
    }
    bar.finish_and_clear();
    node.call("evm_setAutomine", json!([true])).await;
    node.mine(CONFIRMATION_BLOCKS).await;
    node.height().await
}
