//! `bowline-bench chain load` measures a sequencer as its clients see it, and a follower alongside it.
//!
//! The sequencer and the follower are separate processes with durable stores. First, calls to a single
//! contended counter and token transfers are sent as fast as the sequencer accepts them. Then calls are sent
//! at half that rate, once without a follower to measure receipt latency and once with a follower to measure
//! its lag.

use std::convert::Infallible;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bowline_chain::{Account, Address, Height, TransactionAction};
use clap::Args;
use serde_json::{Value, json};

use super::senders::{CHAIN, GAS, SenderAccounts, call, deploy};
use super::site::{ChainBenchNode, PeerApiClient};
use super::{BLOCK_TIME, COUNTER, ERC20, SendOptions};
use crate::commit::node_binary;
use crate::settings::BenchSettings;
use crate::shown;

/// Maximum number of transactions per block.
const BLOCK_TRANSACTIONS: u64 = 20_000;

/// Pool capacity, both in total and per account. It exceeds the size of any run.
const POOL_TRANSACTIONS: u64 = 1_100_000;

/// Interval between samples of the follower's lag.
const LAG_PERIOD: Duration = Duration::from_millis(20);

/// `bowline-bench chain load`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// The node executable [default: `bowline` next to this program]
    #[arg(long, value_name = "FILE")]
    binary: Option<PathBuf>,
    /// Number of calls to the counter, and of transfers
    #[arg(long, value_name = "COUNT", default_value_t = 100_000)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    transactions: u64,
    /// Number of accounts used round-robin
    #[arg(long, value_name = "COUNT", default_value_t = 1_000)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(2..=8_000))]
    senders: usize,
    /// Number of connections, each with one request in flight
    #[arg(long, value_name = "COUNT", default_value_t = 64)]
    connections: usize,
    /// Transactions per request
    #[arg(long, value_name = "COUNT", default_value_t = 50)]
    #[arg(value_parser = clap::builder::RangedU64ValueParser::<usize>::new().range(1..=1_000))]
    batch: usize,
    /// The duration of each of the two constant-rate runs, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// Do not write contract events to the event log; by default they are written in addition to receipts (`chain.events_on_line`)
    #[arg(long)]
    receipts_only: bool,
}

pub(crate) async fn run(settings: &BenchSettings, options: Options) -> Result<()> {
    let binary = node_binary(options.binary)?;
    let scratch = tempfile::Builder::new().prefix("bowline-bench-").tempdir()?;
    let mut senders = SenderAccounts::new(options.senders)?;
    let folder = scratch.path().join("sequencer");
    let mut chain = sequencer_settings(&senders);
    chain["events_on_line"] = (!options.receipts_only).into();
    let mut sequencer = ChainBenchNode::start(&binary, &folder, chain).await?;
    let flow = SendOptions { connections: options.connections, batch: options.batch, rate: None };
    let counter: Address = "acc://counter".parse()?;
    let token: Address = "acc://token".parse()?;
    let increment = |_: usize| call(&counter, "increment", &Value::Null);
    let mut memory_mib = vec![sequencer.node.memory_mib()];

    let accounts: Vec<Account> = senders.genesis().into_iter().map(|(account, _)| account).collect();
    let beginning = setup_actions(&counter, &token, &accounts, options.transactions);
    let beginning = senders.sign(beginning.into_iter().map(|action| (0, action)));
    sequencer.commit(&beginning, flow).await?;

    shown::print_status("calls of one counter");
    let calls = senders.sign_round_robin(options.transactions, increment);
    let counted = sequencer.commit(&calls, flow).await?;
    memory_mib.push(sequencer.node.memory_mib());

    shown::print_status("transfers of a token");
    let transfers = senders.sign_round_robin(options.transactions, |index| {
        let to = accounts[(index + accounts.len() / 2) % accounts.len()];
        call(&token, "transfer", &json!({ "to": to, "amount": 1 }))
    });
    let transferred = sequencer.commit(&transfers, flow).await?;
    memory_mib.push(sequencer.node.memory_mib());

    shown::print_status("calls at half of the rate");
    let rate = counted.per_sec() / 2.0;
    let even = SendOptions { rate: Some(rate), ..flow };
    let even_calls = (rate * options.seconds as f64).ceil() as u64;
    let calls = senders.sign_round_robin(even_calls, increment);
    let latency = sequencer.commit(&calls, even).await?.latency(&calls, even)?;
    memory_mib.push(sequencer.node.memory_mib());

    shown::print_status("a follower");
    let head = sequencer.peer.wait_for_height(0).await?;
    let began = Instant::now();
    let following = follower_settings(&sequencer.peer, head.header.sequencer);
    let follower = ChainBenchNode::start(&binary, &scratch.path().join("follower"), following).await?;
    follower.peer.wait_for_height(head.header.height).await?;
    let followed_secs = began.elapsed().as_secs_f64();
    let followed = beginning.len() as u64 + 2 * options.transactions + even_calls;
    let calls = senders.sign_round_robin(even_calls, increment);
    let mut lag = 0;
    let first = sequencer.peer.clone();
    tokio::select! {
        sent = sequencer.commit(&calls, even) => {
            sent?;
        }
        Err(error) = track_follower_lag([&first, &follower.peer], &mut lag) => return Err(error),
    }
    memory_mib.push(sequencer.node.memory_mib());

    let millis = |quantile| latency.value_at_quantile(quantile) as f64 / 1_000.0;
    let full_speed_secs = counted.seconds() + transferred.seconds();
    let results = json!({
        "transactions": options.transactions, "senders": options.senders, "batch": options.batch,
        "connections": options.connections, "block_time_ms": BLOCK_TIME.as_millis() as u64,
        "calls_per_sec": counted.per_sec(), "transfers_per_sec": transferred.per_sec(),
        "even_per_sec": rate, "receipt_p50_ms": millis(0.5), "receipt_p95_ms": millis(0.95),
        "receipt_p99_ms": millis(0.99), "sequenced_per_sec": 2.0 * options.transactions as f64 / full_speed_secs,
        "followed_per_sec": followed as f64 / followed_secs, "lag_blocks_max": lag, "memory_mib": memory_mib,
        "follower_memory_mib": follower.node.memory_mib(),
    });
    if settings.is_json() {
        return shown::print_line(&results.to_string());
    }
    let rows = results.as_object().context("the figures are no object")?;
    shown::print_table(
        ["what", "figure"],
        rows.iter().map(|(name, result)| [name.clone(), result.to_string()]),
    )
}

/// Returns the actions that deploy both contracts and mint `transfers` tokens for every account.
fn setup_actions(
    counter: &Address,
    token: &Address,
    accounts: &[Account],
    transfers: u64,
) -> Vec<TransactionAction> {
    let details = json!({ "name": "Bench", "symbol": "BENCH", "decimals": 0 });
    let mint = |account: &Account| call(token, "mint", &json!({ "to": account, "amount": transfers }));
    let mut actions = vec![deploy(counter, COUNTER, None), deploy(token, ERC20, Some(("init", details)))];
    actions.extend(accounts.iter().map(mint));
    actions
}

/// Returns sequencer settings that fit the whole load in the pool and blocks, and that fund the senders. All
/// else is default.
pub(super) fn sequencer_settings(senders: &SenderAccounts) -> Value {
    let account = |(account, balance): (Account, u64)| json!({ "account": account, "balance": balance });
    let genesis: Vec<Value> = senders.genesis().into_iter().map(account).collect();
    json!({
        "id": CHAIN, "block_time_ms": BLOCK_TIME.as_millis() as u64, "transactions_max": BLOCK_TRANSACTIONS,
        "block_gas_max": BLOCK_TRANSACTIONS * GAS, "genesis": genesis, "snapshots": { "every": 0 },
        "pool": { "max_size": POOL_TRANSACTIONS, "account_limit": POOL_TRANSACTIONS, "memory_mib": 4_096 },
    })
}

/// Returns settings for a follower that executes every block, since no node has a snapshot.
pub(super) fn follower_settings(sequencer: &PeerApiClient, key: Account) -> Value {
    json!({
        "id": CHAIN, "mode": "follower", "peers": [sequencer.url()], "sequencers": [key], "snapshots": { "every": 0 },
    })
}

/// Records the follower's maximum lag in blocks, until cancelled.
async fn track_follower_lag(
    [sequencer, follower]: [&PeerApiClient; 2],
    lag: &mut Height,
) -> Result<Infallible> {
    loop {
        let target = sequencer.wait_for_height(0).await?.header.height;
        *lag = target.saturating_sub(follower.wait_for_height(0).await?.header.height).max(*lag);
        tokio::time::sleep(LAG_PERIOD).await;
    }
}
