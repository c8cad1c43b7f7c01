//! `bowline-bench chain start` measures a node's startup time with many blocks.
//!
//! Empty blocks are produced in this process, as a sequencer would but without waiting for the block time.
//! The node binary is then started on the same directory, as in a restart.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use anyhow::{Result, ensure};
use bowline_chain::{BlockProducer, ChainNode, ChainNodeDependencies, Config as ChainConfig, SnapshotConfig};
use bowline_event_log::{EventLogDependencies, EventLogService};
use bowline_node::{Config, DataFolder, open_store};
use bowline_runtime::{Clock, SystemClock};
use bowline_ves::SecretKey;
use clap::Args;
use serde_json::json;

use super::senders::CHAIN;
use super::site::ChainBenchNode;
use crate::commit::node_binary;
use crate::fill::sequencer;
use crate::settings::BenchSettings;
use crate::shown;

/// File name of the block signing key in the data directory.
const KEY_FILE: &str = "chain.key";

/// The chain's subdirectory of the data directory.
const CHAIN_FOLDER: &str = "chain";

/// `bowline-bench chain start`.
#[derive(Debug, Args)]
#[command(after_help = "Each block is durable before the next one is made, so a million takes long.")]
pub(crate) struct Options {
    /// The node executable [default: `bowline` next to this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Number of blocks in the chain
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    blocks: u64,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let binary = node_binary(options.binary)?;
    let scratch = tempfile::Builder::new().prefix("bowline-bench-").tempdir()?;
    let began = Instant::now();
    Box::pin(fill(settings, &scratch.path().join("data"), options.blocks)).await?;
    let filled_secs = began.elapsed().as_secs_f64();

    let began = Instant::now();
    let site =
        ChainBenchNode::start(&binary, scratch.path(), json!({ "id": CHAIN, "snapshots": { "every": 0 } }))
            .await?;
    let height = site.peer.wait_for_height(options.blocks).await?.header.height;
    let start_ms = began.elapsed().as_secs_f64() * 1_000.0;
    let memory_mib = site.node.memory_mib();
    if settings.is_json() {
        let line = json!({
            "blocks": height, "filled_secs": filled_secs, "start_ms": start_ms, "memory_mib": memory_mib,
        });
        return shown::print_line(&line.to_string());
    }
    shown::print_line(&format!("{height} blocks: the last one is shown {start_ms:.0} ms after the start"))
}

/// Creates a chain with `blocks` empty blocks after genesis, in the data directory of a stopped node.
async fn fill(settings: &BenchSettings, data: &Path, blocks: u64) -> Result<()> {
    let config = Config::default();
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let folder = DataFolder::open(data)?;
    let key = SecretKey::random()?;
    let seed: String = key.seed().iter().map(|byte| format!("{byte:02x}")).collect();
    DataFolder::write_key_if_absent(data, KEY_FILE, seed.as_bytes())?;
    let (store, _) = open_store(&config.store, folder.database(), true).await?;
    let signer = sequencer(&folder, &config, store.as_ref()).await?;
    let dependencies = EventLogDependencies { store: Arc::clone(&store), signer, clock, payloads: None };
    let (_service, line) = EventLogService::build(&config.line, dependencies);
    let chain = ChainConfig {
        id: Some(CHAIN.parse()?),
        // Make an empty block due immediately.
        heartbeat_secs: 0,
        snapshots: SnapshotConfig { every: 0, ..SnapshotConfig::default() },
        ..ChainConfig::default()
    };
    let dependencies = ChainNodeDependencies { line, key: Arc::new(key), dir: data.join(CHAIN_FOLDER) };
    let (node, handle) = Box::pin(ChainNode::build(&chain, dependencies)).await?;
    let mut producer = BlockProducer::new(&handle);
    let bar = shown::progress_bar(settings, blocks, "blocks");
    for _ in 0..blocks {
        producer.run_round().await?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    let height = handle.state().view().height();
    ensure!(height == blocks, "{blocks} rounds made {height} blocks");
    handle.state().flush()?;
    handle.pool().close().await;
    drop((producer, node, handle));
    store.close().await;
    Ok(())
}
