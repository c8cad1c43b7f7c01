//! Generates the load: funds accounts, deploys contracts, sends transactions on schedule and reads their
//! receipts.
//!
//! Each worker has its own account, so workers never wait on each other's nonces. Receipts arrive over one
//! event stream, which is opened before the first transaction is sent. Transactions are never retried.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bowline_chain::responses::{
    ChainHeaderResponse, ChainStreamMessage, GetAccountResponse, SubmitTransactionResponse,
};
use bowline_chain::{Address, TransactionAction, TxId};
use bowline_client::{ApiError, Call, Client, answers};
use bowline_commands::chain::rpc::{ChainRpcCallError, ChainRpcClient};
use bowline_commands::chain::sending::{GasOptions, TransactionSender, fetch_account, poll_for_receipt};
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::response;
use bowline_types::Secret;
use bowline_ves::SecretKey;
use futures_util::StreamExt as _;
use futures_util::future::try_join_all;
use reqwest::Url;
use serde_json::json;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use uuid::Uuid;

use super::report::LoadMeasurements;
use super::{COUNTER_MODULE, LoadTestPlan};

/// The gas limit of a call, about five times what it uses.
const CALL_GAS: u64 = 500_000;

/// The gas limit of a deployment, more than a small module needs.
const DEPLOY_GAS: u64 = 5_000_000;

/// The maximum number of faucet calls per account.
const FAUCET_CALLS_MAX: usize = 20;

/// How long to wait for outstanding receipts after the last transaction was sent.
const RECEIPTS_WAIT_MAX: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The delay before reopening the event stream.
const STREAM_RECONNECT_DELAY: Duration = Duration::from_millis(200);

/// The chain endpoint under test.
pub(super) struct ChainEndpoint {
    pub(super) rpc: ChainRpcClient,
    pub(super) url: Url,
    pub(super) api_key: Option<Secret>,
}

/// The in-flight transactions and the results so far.
#[derive(Debug, Default)]
struct LoadTracker(Mutex<LoadTrackerState>);

#[derive(Debug, Default)]
struct LoadTrackerState {
    /// The scheduled time of each in-flight transaction.
    in_flight: HashMap<TxId, Instant>,
    measurements: LoadMeasurements,
    last_receipt: Option<Instant>,
}

impl LoadTracker {
    fn lock(&self) -> MutexGuard<'_, LoadTrackerState> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Prepares accounts and contracts, sends all planned transactions, and waits for their receipts.
pub(super) async fn run(
    node: &ChainEndpoint,
    payer: Option<SecretKey>,
    plan: &LoadTestPlan,
    report_progress: &dyn Fn(&str),
) -> Result<LoadMeasurements, CommandError> {
    let senders = create_senders(node, plan).await?;
    report_progress(&format!("funding {} accounts", senders.len()));
    fund(node, payer, &senders, plan).await?;
    report_progress(&format!("deploying {} contracts", plan.contracts));
    let contracts: Arc<[Address]> = deploy(&senders, plan.contracts).await?.into();
    let tracker = Arc::new(LoadTracker::default());
    let ChainHeaderResponse { height, .. } = node.rpc.call("getBlockHeader", json!({})).await?;
    let client = node.client()?;
    let api_key = node.api_key.clone();
    let reader = bowline_runtime::spawn(read_receipts(client, api_key, Arc::clone(&tracker), height + 1));
    report_progress(&format!("sending {} transactions, one every {:?}", plan.total, plan.interval));
    let start = Instant::now();
    let mut workers = JoinSet::new();
    for (index, sender) in (0..).zip(senders) {
        let plan = plan.clone();
        let contracts = Arc::clone(&contracts);
        let tracker = Arc::clone(&tracker);
        workers.spawn(Box::pin(send(sender, plan, index, start, contracts, tracker)));
    }
    while let Some(worker) = workers.join_next().await {
        worker.map_err(|error| {
            CommandError::new(CommandExitCode::Unreachable, format!("a worker failed: {error}"))
        })??;
    }
    report_progress("waiting for the remaining receipts");
    // Transactions that have no receipt by the timeout are counted as missing.
    drop(
        timeout(RECEIPTS_WAIT_MAX, async {
            while !tracker.lock().in_flight.is_empty() {
                sleep(POLL_INTERVAL).await
            }
        })
        .await,
    );
    reader.abort();
    let mut counted = std::mem::take(&mut *tracker.lock());
    counted.measurements.missing = counted.in_flight.len() as u64;
    counted.measurements.elapsed = counted.last_receipt.map_or(Duration::ZERO, |last| last - start);
    Ok(counted.measurements)
}

impl ChainEndpoint {
    fn client(&self) -> Result<Client, CommandError> {
        Ok(Client::new(self.url.clone(), None)?)
    }
}

async fn create_senders(
    node: &ChainEndpoint,
    plan: &LoadTestPlan,
) -> Result<Vec<TransactionSender>, CommandError> {
    let new = |_| async {
        let key = SecretKey::random().map_err(|error| CommandError::usage(error.to_string()))?;
        TransactionSender::new(node.rpc.clone(), key).await
    };
    try_join_all((0..plan.workers).map(new)).await
}

/// Funds each account with the maximum cost of its transactions.
async fn fund(
    node: &ChainEndpoint,
    payer: Option<SecretKey>,
    senders: &[TransactionSender],
    plan: &LoadTestPlan,
) -> Result<(), CommandError> {
    let workers = u64::from(plan.workers);
    let calls = plan.total.div_ceil(workers).saturating_mul(CALL_GAS);
    let deployments = u64::from(plan.contracts).div_ceil(workers).saturating_mul(DEPLOY_GAS);
    let payer = match payer {
        Some(key) => Some(TransactionSender::new(node.rpc.clone(), key).await?),
        None => None,
    };
    for sender in senders {
        let needed = calls.saturating_add(deployments).saturating_mul(sender.gas_price_min());
        let to = sender.account();
        if let Some(payer) = &payer {
            let id =
                payer.send(TransactionAction::Transfer { to, amount: needed }, GasOptions::default()).await?;
            let receipt = payer.wait_for_receipt(id).await?;
            if let Some(problem) = &receipt.error {
                return Err(CommandError::negative_result(format!("cannot fund an account: {problem}")));
            }
            continue;
        }
        let mut balance = 0;
        for _ in 0..FAUCET_CALLS_MAX {
            let SubmitTransactionResponse { tx_hash } =
                node.rpc.call("faucet", json!({ "account": to })).await?;
            poll_for_receipt(&node.rpc, tx_hash).await?;
            GetAccountResponse { balance, .. } = fetch_account(&node.rpc, &to).await?;
            if balance >= needed {
                break;
            }
        }
        if balance < needed {
            return Err(CommandError::negative_result(format!(
                "the faucet provided {balance}, but {needed} are needed"
            ))
            .with_hint("specify a paying account with --key, or reduce the load"));
        }
    }
    Ok(())
}

/// Deploys the contracts, each at a new address.
async fn deploy(senders: &[TransactionSender], count: u32) -> Result<Vec<Address>, CommandError> {
    let run = Uuid::new_v4().simple().to_string();
    let mut contracts = Vec::new();
    for (index, sender) in (0..count).zip(senders.iter().cycle()) {
        let address = format!("acc://stress-{}-{index}.acme", &run[..8]).parse::<Address>();
        let contract = address.map_err(|error| CommandError::usage(error.to_string()))?;
        let action =
            TransactionAction::Deploy { contract: contract.clone(), code: COUNTER_MODULE.into(), init: None };
        let id = sender.send(action, GasOptions { gas: Some(DEPLOY_GAS), gas_price: None }).await?;
        contracts.push((contract, id));
    }
    for ((_, id), sender) in contracts.iter().zip(senders.iter().cycle()) {
        if let Some(problem) = &sender.wait_for_receipt(*id).await?.error {
            return Err(CommandError::negative_result(format!("cannot deploy a contract: {problem}")));
        }
    }
    Ok(contracts.into_iter().map(|(contract, _)| contract).collect())
}

/// Sends one worker's share of the transactions, each at its scheduled time: number `index`, then every
/// `plan.workers`-th one.
async fn send(
    sender: TransactionSender,
    plan: LoadTestPlan,
    index: u64,
    start: Instant,
    contracts: Arc<[Address]>,
    tracker: Arc<LoadTracker>,
) -> Result<(), CommandError> {
    let mut nonce = sender.next_nonce().await?;
    let mut position = index;
    while position < plan.total {
        let due = start + Duration::from_secs_f64(plan.interval.as_secs_f64() * position as f64);
        sleep_until(due).await;
        let contract = contracts[usize::try_from(position).unwrap_or_default() % contracts.len()].clone();
        let action = TransactionAction::Call {
            contract,
            entry: "increment".to_owned(),
            input: plan.input.clone(),
            value: 0,
        };
        let transaction = sender.sign(action, nonce, GasOptions { gas: Some(CALL_GAS), gas_price: None });
        let id = transaction.id();
        let sent = Instant::now();
        // Register the transaction before submitting it, because its receipt may arrive before the response
        // does.
        tracker.lock().in_flight.insert(id, due);
        match sender.submit(&transaction).await {
            Ok(()) => {
                tracker.lock().measurements.submissions.push(sent.elapsed());
                nonce += 1;
            }
            Err(error) => {
                // Only a definite rejection ends tracking. Without a response, the transaction may be in the
                // pool and still get a receipt.
                if let ChainRpcCallError::Refused(refusal) = &error {
                    let mut counted = tracker.lock();
                    counted.in_flight.remove(&id);
                    *counted.measurements.rejected.entry(refusal.name()).or_default() += 1;
                }
                nonce = sender.next_nonce().await.unwrap_or(nonce);
            }
        }
        position += u64::from(plan.workers);
    }
    Ok(())
}

/// Records each receipt as it arrives. A broken stream is resumed after the last complete block.
async fn read_receipts(client: Client, api_key: Option<Secret>, tracker: Arc<LoadTracker>, mut next: u64) {
    loop {
        drop(read_stream(&client, api_key.as_ref(), &tracker, &mut next).await);
        sleep(STREAM_RECONNECT_DELAY).await;
    }
}

async fn read_stream(
    client: &Client,
    api_key: Option<&Secret>,
    tracker: &LoadTracker,
    next: &mut u64,
) -> Result<(), ApiError> {
    let mut call = Call::get(&["events"]).query("from", Some(*next));
    if let Some(key) = api_key {
        call = call.header("x-api-key", key.reveal());
    }
    let mut messages = client.open(&call).await?.messages();
    while let Some(message) = messages.next().await {
        match answers::parse::<ChainStreamMessage>(&message?.data)? {
            ChainStreamMessage::Block(header) => *next = header.height + 1,
            ChainStreamMessage::Reverted { height } => *next = height + 1,
            ChainStreamMessage::Receipt(receipt) => {
                let hash: TxId = response::read(&json!(receipt.hash))?;
                let now = Instant::now();
                let mut counted = tracker.lock();
                let Some(due) = counted.in_flight.remove(&hash) else { continue };
                counted.last_receipt = Some(now);
                match receipt.success {
                    true => counted.measurements.latencies.push(now - due),
                    false => counted.measurements.failed += 1,
                }
            }
        }
    }
    Ok(())
}
