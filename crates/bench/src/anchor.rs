//! `bowline-bench anchor` measures the time and gas needed to anchor a backlog of commitments, and the
//! savings from batching them.
//!
//! Each run has a scratch store, a new contract on a development node, and a node's anchoring service. The
//! baseline is the same service with one commitment per transaction.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Error, Result, ensure};
use bowline_anchor::deploy::{AnchorDeploymentParams, deploy};
use bowline_anchor::tables::{self, AnchorFilter, AnchorSendState};
use bowline_anchor::{AnchorDependencies, AnchorService, AnchorWallet, Config};
use bowline_event_log::{CommitRange, CommitmentService};
use bowline_evm::EvmRpcClient;
use bowline_node::open_store;
use bowline_runtime::{Clock, ShutdownSignal, SystemClock};
use bowline_store::{CommitmentOrigin, EventLogStore};
use bowline_test_servers::{Anvil, CHAIN_ID, KEYS};
use bowline_types::{Secret, StoreId, StreamId, TenantId};
use clap::Args;
use serde_json::json;

use crate::anvil::AnvilArgs;
use crate::commit::fill;
use crate::settings::BenchSettings;
use crate::{bodies, memory, shown};

/// Time between two polls of the pending commitments.
const POLL: Duration = Duration::from_millis(20);

/// Time limit for the contract's deployment.
const DEPLOY_TIME_MAX: Duration = Duration::from_secs(60);

/// Maximum gas price in wei.
const FEE_CAP: u128 = 500_000_000_000;

/// Time limit of a run.
const RUN_TIME_MAX: Duration = Duration::from_secs(1_800);

/// `bowline-bench anchor`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    chain: AnvilArgs,
    /// Commitments per run
    #[arg(long, value_name = "COUNT", default_value_t = 10_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    commitments: u64,
    /// Number of streams in the multi-stream run
    #[arg(long, value_name = "COUNT", default_value_t = 100)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=10_000))]
    streams: u64,
    /// Number of commitments in the run that sends one per transaction
    #[arg(long, value_name = "COUNT", default_value_t = 500)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    single: u64,
}

/// The parameters of one run.
struct AnchorRunParameters {
    commitments: u64,
    streams: u64,
    in_transaction_max: usize,
}

/// The result of one run.
struct AnchorRunResult {
    seconds: f64,
    transactions: u64,
    gas: u64,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let batch = Config::default().transaction_commitments_max;
    let Options { chain, commitments, streams, single } = options;
    let runs = [
        AnchorRunParameters { commitments, streams: 1, in_transaction_max: batch },
        AnchorRunParameters { commitments, streams: streams.min(commitments), in_transaction_max: batch },
        AnchorRunParameters { commitments: single, streams: 1, in_transaction_max: 1 },
    ];
    let mut rows = Vec::new();
    for run in runs {
        let measured = measure(settings, &chain, &run).await?;
        rows.push((run, measured));
    }
    let memory_mib = memory::peak_rss_mib();
    if settings.is_json() {
        let rows = rows.iter().map(|(run, found)| {
            json!({
                "commitments": run.commitments, "streams": run.streams, "in_transaction_max": run.in_transaction_max,
                "seconds": found.seconds, "anchors_per_sec": rate(run, found), "transactions": found.transactions,
                "gas_each": found.gas / run.commitments,
            })
        });
        let rows: Vec<_> = rows.collect();
        shown::print_line(&json!({ "runs": rows, "peak_memory_mib": memory_mib }).to_string())?;
        return Ok(());
    }
    shown::print_table(
        ["commitments", "streams", "in a transaction", "transactions", "seconds", "anchors/s", "gas each"],
        rows.iter().map(|(run, found)| {
            [
                run.commitments.to_string(),
                run.streams.to_string(),
                run.in_transaction_max.to_string(),
                found.transactions.to_string(),
                format!("{:.2}", found.seconds),
                format!("{:.0}", rate(run, found)),
                (found.gas / run.commitments).to_string(),
            ]
        }),
    )?;
    let memory = memory_mib.map_or("unknown".to_owned(), |mib| format!("{mib} MiB"));
    shown::print_status(&format!("peak memory of this process: {memory}"));
    Ok(())
}

fn rate(run: &AnchorRunParameters, found: &AnchorRunResult) -> f64 {
    run.commitments as f64 / found.seconds
}

/// Creates the commitments, then times the anchoring service from startup until the last one is final.
async fn measure(
    settings: &BenchSettings,
    chain: &AnvilArgs,
    run: &AnchorRunParameters,
) -> Result<AnchorRunResult> {
    let scratch = tempfile::Builder::new().prefix("bowline-bench-").tempdir()?;
    let chain = chain.start(&[])?;
    let contract = deploy_contract(&chain).await?;
    let config = bowline_node::Config::default().store;
    let (store, _) = open_store(&config, scratch.path().join("bowline.db"), true).await?;
    let streams = create_commitments(settings, &store, run).await?;
    let config = Config {
        rpc_url: Some(Secret::new(chain.url())),
        contract: Some(contract),
        private_key: Some(Secret::new(KEYS[0])),
        chain_id: CHAIN_ID,
        batch_threshold: 1,
        interval_secs: 0,
        finality_confirmations: 1,
        finality_poll_secs: 0,
        poll_ms: 20,
        transaction_commitments_max: run.in_transaction_max,
        ..Config::default()
    };
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let dependencies = AnchorDependencies { store: Arc::clone(&store), clock, observer: None };
    let (service, _) = AnchorService::build(&config, dependencies).map_err(Error::msg)?;
    let shutdown = ShutdownSignal::new();
    let began = Instant::now();
    let task = tokio::spawn(service.run(shutdown.clone()));
    let bar = shown::progress_bar(settings, run.commitments, "anchors");
    loop {
        let backlog = tables::open(&store.engine()).anchor_backlog().await?;
        bar.set_position(backlog.anchored);
        if backlog.anchored == run.commitments {
            break;
        }
        if backlog.pending == 0 {
            // A node that mines on demand adds no block after the last transaction, so mine one for the
            // confirmation.
            chain.mine(1).await;
        }
        ensure!(began.elapsed() <= RUN_TIME_MAX, "{} commitments are not anchored in time", run.commitments);
        tokio::time::sleep(POLL).await;
    }
    let seconds = began.elapsed().as_secs_f64();
    bar.finish_and_clear();
    shutdown.begin();
    task.await??;
    let (transactions, gas) = transactions_and_gas(store.as_ref(), &streams).await?;
    store.close().await;
    Ok(AnchorRunResult { seconds, transactions, gas })
}

/// Deploys a contract from the chain's first account and returns its address.
async fn deploy_contract(chain: &Anvil) -> Result<String> {
    let rpc = EvmRpcClient::connect(&Secret::new(chain.url())).map_err(Error::msg)?;
    let wallet = AnchorWallet::new(&Secret::new(KEYS[0])).map_err(Error::msg)?;
    let owner = wallet.address();
    let committer = wallet.address();
    let deployment = AnchorDeploymentParams { chain_id: CHAIN_ID, owner, committer, fee_cap: FEE_CAP };
    let deployed = deploy(&rpc, &wallet, deployment, DEPLOY_TIME_MAX).await?;
    Ok(deployed.contract.to_string())
}

/// Creates the run's streams and commitments. Each commitment covers one event.
async fn create_commitments(
    settings: &BenchSettings,
    store: &Arc<dyn EventLogStore>,
    run: &AnchorRunParameters,
) -> Result<Vec<StreamId>> {
    let signer = bodies::signer()?;
    let commitments = CommitmentService::new(Arc::clone(store), Arc::new(SystemClock), 1);
    let bar = shown::progress_bar(settings, run.commitments, "commitments");
    let mut streams = Vec::new();
    for number in 0..run.streams {
        let stream = StreamId::new(TenantId::random(), StoreId::random());
        let count = run.commitments / run.streams + u64::from(number < run.commitments % run.streams);
        fill(settings, store.as_ref(), &signer, stream, count).await?;
        for _ in 0..count {
            commitments.commit(stream, CommitRange::default(), CommitmentOrigin::Automatic).await?;
            bar.inc(1);
        }
        streams.push(stream);
    }
    bar.finish_and_clear();
    Ok(streams)
}

/// Returns the number of transactions that anchored the streams' commitments, and their total gas.
async fn transactions_and_gas(store: &dyn EventLogStore, streams: &[StreamId]) -> Result<(u64, u64)> {
    let mut gas = std::collections::HashMap::new();
    for stream in streams {
        let filter = AnchorFilter { stream: *stream, after: 0, limit: 1_000_000 };
        for send in
            tables::open(&store.engine()).anchor_rows(filter).await?.into_iter().filter_map(|row| row.send)
        {
            if send.state == AnchorSendState::Anchored {
                gas.insert(send.send_id, send.mined.and_then(|mined| mined.gas_used).unwrap_or(0));
            }
        }
    }
    Ok((gas.len() as u64, gas.values().sum()))
}
