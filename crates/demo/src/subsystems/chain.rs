//! `bowline demo --chain`: a contract chain on three nodes, each in its own process.
//!
//! A sequencer orders transactions into blocks, and two followers re-execute them. The demo deploys a
//! contract, calls it a thousand times, and checks that all three nodes have the same state root. It then
//! shows that a follower halts after its state is modified on disk, and verifies a proof of the count
//! offline.

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use bowline_chain::responses::{
    self, ChainHeaderResponse, GetAccountResponse, GetStatusResponse, SubmitTransactionResponse,
};
use bowline_chain::{Account, Address, ChainStall, StallCause, TransactionAction, keys};
use bowline_commands::chain::rpc::{ChainRpcCallError, ChainRpcClient};
use bowline_commands::chain::sending::{
    GasOptions, TransactionSender, fetch_account, poll_for_receipt, submit_params,
};
use bowline_commands::operate::serve::stop_signal;
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, progress};
use bowline_ves::SecretKey;
use redb::{Database, TableDefinition};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep, timeout};

use super::node_process::{DemoNodeProcess, DemoNodeSettings};
use crate::{Options, data_folder, invoked_command, run_unless_interrupted};

const COUNTER_MODULE: &[u8] = include_bytes!("../../../chain/contracts/counter.wasm");
const CHAIN: &str = "demo";
const CONTRACT: &str = "acc://counter.acme";
/// The storage key of the contract's count.
const COUNT_KEY: &str = "count";
const CALLS: u64 = 1_000;
const CALL_GAS: u64 = 500_000;

/// The count that is written directly into a follower's state file, bypassing the node.
const TAMPERED_COUNT: &[u8] = b"5";

/// The table in a state file that holds the entries.
const ENTRIES_TABLE: TableDefinition<'static, &[u8], &[u8]> = TableDefinition::new("entries");

const WAIT_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The three nodes, which run as long as this value lives.
struct ChainDemoNodes {
    sequencer: DemoNodeProcess,
    _followers: [DemoNodeProcess; 2],
}

/// The demo's result.
struct ChainDemoResult {
    /// The block at which the three nodes were compared.
    head: ChainHeaderResponse,
    /// The total duration of the calls, in seconds.
    secs: f64,
    /// The problem that the tampered follower reported.
    halt_reason: String,
    proof: DemoStateProof,
    sequencer: Account,
}

/// A verified state proof.
struct DemoStateProof {
    count: String,
    file: String,
    /// The verification error for a tampered copy.
    tamper_error: String,
}

pub(super) async fn run(context: &CommandContext, options: &Options) -> CommandResult {
    let mut stop = Box::pin(stop_signal()?);
    let folder = data_folder(context, Some("demo-chain"));
    let (nodes, result) = run_unless_interrupted(&mut stop, Box::pin(run_demo(context, &folder))).await?;
    result.print(context, &nodes, options.serve)?;
    if options.serve {
        output::print_message(&format!(
            "\nThe nodes keep running; the sequencer is on {0}. Ctrl-C stops them.\nConsole: {0}console",
            nodes.sequencer.url()
        ));
        stop.await;
    }
    Ok(CommandExitCode::Done)
}

async fn with_timeout<T>(
    problem: &str,
    work: impl Future<Output = Result<T, CommandError>>,
) -> Result<T, CommandError> {
    timeout(WAIT_MAX, work).await.map_err(|_| {
        CommandError::new(CommandExitCode::Unreachable, format!("{problem} after {} s", WAIT_MAX.as_secs()))
            .with_hint("see the `node.log` files in the demo's folder")
    })?
}

/// Reserves free ports for the nodes' chain listeners.
fn addresses() -> Result<[SocketAddr; 3], CommandError> {
    Ok([super::ports::reserve()?, super::ports::reserve()?, super::ports::reserve()?])
}

async fn run_demo(
    context: &CommandContext,
    folder: &Path,
) -> Result<(ChainDemoNodes, ChainDemoResult), CommandError> {
    let [first, second, third] = addresses()?;
    let settings = |name: &str, address: SocketAddr, more: Value| {
        let mut chain = json!({
            "id": CHAIN, "api_address": address, "block_time_ms": 200, "heartbeat_secs": 1,
            "faucet": 1_000_000_000_000_000_u64, "pool": { "account_limit": 2 * CALLS },
        });
        for (name, value) in more.as_object().into_iter().flatten() {
            chain[name] = value.clone();
        }
        DemoNodeSettings { folder: folder.join(name), settings: json!({ "chain": chain }) }
    };
    let sequencer = settings("sequencer", first, json!({})).start().await?;
    output::print_message(&format!("A sequencer runs on {}.", sequencer.url()));
    let rpc = sequencer.rpc()?;
    with_timeout("the chain has not started", wait_for_header(&rpc, None)).await?;
    let status: GetStatusResponse = rpc.call("status", json!({})).await?;
    let key = status.account.as_str();
    let key: Account = key
        .parse()
        .map_err(|error| CommandError::negative_result(format!("the sequencer has no key: {error}")))?;
    let follows = json!({ "mode": "follower", "peers": [format!("http://{first}")], "sequencers": [key] });
    let follower = settings("follower", second, follows.clone()).start().await?;
    let other = settings("tampered", third, follows);
    let tampered = other.start().await?;
    output::print_message(&format!("Two followers run on {} and {}.", follower.url(), tampered.url()));

    let contract: Address = CONTRACT.parse().map_err(|error| CommandError::usage(format!("{error}")))?;
    let sender = funded_sender(&rpc).await?;
    let deploy =
        TransactionAction::Deploy { contract: contract.clone(), code: COUNTER_MODULE.into(), init: None };
    let deployed = sender.wait_for_receipt(sender.send(deploy, GasOptions::default()).await?).await?;
    if let Some(problem) = &deployed.error {
        return Err(CommandError::negative_result(format!("the contract can't be deployed: {problem}")));
    }
    let began = Instant::now();
    call_counter(context, &rpc, &sender, &contract).await?;
    let secs = began.elapsed().as_secs_f64();
    let head = check_equal_roots(&rpc, &[&follower, &tampered]).await?;

    tampered.kill().await?;
    tamper(&other.folder.join("data"), &contract)?;
    let tampered = other.start().await?;
    // The next call reads the count, which now differs on the tampered follower.
    let again = TransactionAction::Call {
        contract: contract.clone(),
        entry: "increment".to_owned(),
        input: b"{}".to_vec(),
        value: 0,
    };
    let last = sender.wait_for_receipt(sender.send(again, GasOptions::default()).await?).await?;
    let stopped = with_timeout("the tampered follower has not stopped", wait_for_halt(&tampered)).await?;
    with_timeout("a follower has not caught up", wait_for_header(&follower.rpc()?, Some(last.height)))
        .await?;

    let proof = prove(&follower, folder, &contract, key).await?;
    let nodes = ChainDemoNodes { sequencer, _followers: [follower, tampered] };
    Ok((nodes, ChainDemoResult { head, secs, halt_reason: stopped, proof, sequencer: key }))
}

/// Creates an account and funds it from the faucet.
async fn funded_sender(rpc: &ChainRpcClient) -> Result<TransactionSender, CommandError> {
    let key = SecretKey::random().map_err(|error| CommandError::usage(error.to_string()))?;
    let sender = TransactionSender::new(rpc.clone(), key).await?;
    let SubmitTransactionResponse { tx_hash } =
        rpc.call("faucet", json!({ "account": sender.account() })).await?;
    poll_for_receipt(rpc, tx_hash).await?;
    Ok(sender)
}

/// Calls the contract a thousand times, and waits until all calls are in blocks.
async fn call_counter(
    context: &CommandContext,
    rpc: &ChainRpcClient,
    sender: &TransactionSender,
    contract: &Address,
) -> Result<(), CommandError> {
    let first = sender.next_nonce().await?;
    let price = GasOptions { gas: Some(CALL_GAS), gas_price: None };
    let signed = |nonce| {
        let entry = "increment".to_owned();
        let input = b"{}".to_vec();
        let action = TransactionAction::Call { contract: contract.clone(), entry, input, value: 0 };
        submit_params(&sender.sign(action, nonce, price))
    };
    let calls: Vec<Value> = (first..first + CALLS).map(signed).collect();
    for submitted in rpc.batch::<SubmitTransactionResponse>("submitTx", &calls).await? {
        submitted?;
    }
    let bar = progress::count(context.quiet(), Some(CALLS));
    bar.set_message("calls included in blocks");
    with_timeout("not all calls are in blocks", async {
        loop {
            let GetAccountResponse { nonce, .. } = fetch_account(rpc, &sender.account()).await?;
            bar.set_position(nonce.saturating_sub(first));
            if nonce >= first + CALLS {
                bar.finish_and_clear();
                return Ok(());
            }
            sleep(POLL_INTERVAL).await;
        }
    })
    .await
}

/// Waits until the node has the block at `height` (the latest if `None`), and returns its header.
async fn wait_for_header(
    rpc: &ChainRpcClient,
    height: Option<u64>,
) -> Result<ChainHeaderResponse, CommandError> {
    loop {
        match rpc.try_call("getBlockHeader", json!({ "height": height })).await {
            Ok(header) => return Ok(header),
            Err(ChainRpcCallError::Refused(_)) => sleep(POLL_INTERVAL).await,
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the latest block's header, after checking that the followers reach the same state root.
async fn check_equal_roots(
    rpc: &ChainRpcClient,
    followers: &[&DemoNodeProcess],
) -> Result<ChainHeaderResponse, CommandError> {
    let head: ChainHeaderResponse = rpc.call("getBlockHeader", json!({})).await?;
    for follower in followers {
        let own = follower.rpc()?;
        let theirs =
            with_timeout("a follower has not caught up", wait_for_header(&own, Some(head.height))).await?;
        if theirs.state_root != head.state_root {
            return Err(CommandError::negative_result("the nodes have different roots, which is a bug"));
        }
    }
    Ok(head)
}

/// Overwrites the count in a stopped node's state file.
fn tamper(data: &Path, contract: &Address) -> Result<(), CommandError> {
    let path = data.join("chain").join("state.redb");
    let write = || -> Result<(), redb::Error> {
        let database = Database::open(&path)?;
        let transaction = database.begin_write()?;
        let mut entries = transaction.open_table(ENTRIES_TABLE)?;
        drop(entries.insert(keys::storage(contract, COUNT_KEY.as_bytes()).as_slice(), TAMPERED_COUNT)?);
        drop(entries);
        Ok(transaction.commit()?)
    };
    write().map_err(|error| CommandError::usage(format!("cannot change {}: {error}", path.display())))
}

/// Waits until a follower halts, and returns the problem that it reports.
async fn wait_for_halt(follower: &DemoNodeProcess) -> Result<String, CommandError> {
    loop {
        let stall = follower.status().await?.stall;
        if let Some(ChainStall { cause: StallCause::Stopped, problem, .. }) = stall {
            return Ok(problem);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Fetches a proof of the count from the intact follower, and verifies it offline.
async fn prove(
    follower: &DemoNodeProcess,
    folder: &Path,
    contract: &Address,
    sequencer: Account,
) -> Result<DemoStateProof, CommandError> {
    let request = json!({ "contract": contract, "key": COUNT_KEY });
    let text: Value = follower.rpc()?.call("getProof", request).await?;
    let not_one =
        |error: serde_json::Error| CommandError::negative_result(format!("malformed proof: {error}"));
    let responses::GetProofResponse { header, mut proof, .. } =
        serde_json::from_value(text.clone()).map_err(not_one)?;
    let root = header.header.state_root;
    if !header.verify() || header.header.sequencer != sequencer {
        return Err(CommandError::negative_result(
            "the proof's header is not the sequencer's, which is a bug",
        ));
    }
    proof.verify(&root).map_err(|error| {
        CommandError::negative_result(format!("the proof is invalid, which is a bug: {error}"))
    })?;
    let count = String::from_utf8_lossy(proof.value.as_deref().unwrap_or_default()).into_owned();
    proof.value = Some(TAMPERED_COUNT.to_vec());
    let caught = match proof.verify(&root) {
        Err(error) => error.to_string(),
        Ok(()) => {
            return Err(CommandError::negative_result(
                "a tampered proof passed verification, which is a bug",
            ));
        }
    };
    let file = folder.join("proof.json");
    std::fs::write(&file, text.to_string())
        .map_err(|error| CommandError::usage(format!("cannot write {}: {error}", file.display())))?;
    Ok(DemoStateProof { count, file: file.display().to_string(), tamper_error: caught })
}

impl ChainDemoResult {
    fn print(
        &self,
        context: &CommandContext,
        nodes: &ChainDemoNodes,
        keeps_running: bool,
    ) -> Result<(), CommandError> {
        let Self {
            head: ChainHeaderResponse { height, state_root, .. },
            secs,
            halt_reason: stopped,
            proof,
            sequencer,
        } = self;
        let DemoStateProof { count, file, tamper_error: caught } = proof;
        if context.is_json() {
            return output::line(
                &json!({
                    "chain_id": CHAIN, "contract": CONTRACT, "calls": CALLS, "secs": secs, "height": height,
                    "debug_build": cfg!(debug_assertions),
                    "state_root": state_root, "nodes_with_that_root": 3, "count": count, "tampered_follower": stopped,
                    "proof": file, "sequencer": sequencer, "tampering_caught": caught,
                })
                .to_string(),
            );
        }
        output::fields([
            ("contract", format!("{CONTRACT}, called {CALLS} times in {secs:.1} s{}", crate::BUILD_NOTE)),
            ("block", format!("{height}: three nodes have the state root {state_root}")),
            ("tampered follower", format!("stopped: {stopped}")),
            ("proof", format!("the count is {count}: checked offline, {file}")),
            ("tampered proof", format!("caught: {caught}")),
        ])?;
        let bowline = invoked_command();
        let more = match keeps_running {
            true => {
                let data = nodes.sequencer.data();
                let url = nodes.sequencer.url();
                format!("\n  {bowline} --data {} --url {url} chain status", data.display())
            }
            false => format!("\n  {bowline} demo --chain --serve"),
        };
        output::print_message(&format!(
            "\nNext:\n  {bowline} verify state-proof {file} --sequencer {sequencer}{more}"
        ));
        Ok(())
    }
}
