//! The read-only chain commands: status, blocks, transactions, accounts, contracts and state proofs.
//!
//! JSON output is the node's response, unchanged. These commands do not verify it:
//! `bowline verify state-proof` checks a proof, and `bowline chain replay` checks the blocks.

use bowline_chain::responses::{
    BlockHeaderPage, ChainHeaderResponse, ChainStatusOverview, ChainTransactionResponse, GetAccountResponse,
    GetBlockResponse, GetTransactionResponse, ListContractsResponse, ListVersionsResponse,
    TransactionLifecycle,
};
use bowline_chain::{Address, ChainNodeMode, FaultedTransaction, Height, PeerStatus, TxId};
use bowline_client::{Call, answers};
use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::output;
use bowline_terminal::response::{read, to_plain_text};
use bowline_types::Timestamp;
use clap::Args;
use serde_json::{Value, json};

use super::formatting::VerbatimReceipt;
use super::keys::{AccountRef, DEFAULT_NAME};
use super::rpc::ChainRpcClient;
use super::sending::print_receipt;

/// The default and maximum number of blocks to list.
const BLOCKS_DEFAULT: u64 = 10;
const BLOCKS_MAX: u64 = 100;

#[derive(Debug, Args)]
pub(crate) struct BlocksOptions {
    /// Blocks to show, 1 to 100
    #[arg(long, value_name = "COUNT", default_value_t = BLOCKS_DEFAULT, value_parser = clap::value_parser!(u64).range(1..=BLOCKS_MAX))]
    limit: u64,
    /// The cursor from the previous page: only blocks below this height
    #[arg(long, value_name = "HEIGHT")]
    cursor: Option<Height>,
}

#[derive(Debug, Args)]
pub(crate) struct BlockOptions {
    /// The block [default: the latest]
    height: Option<Height>,
}

// `bowline chain tx` and `bowline chain receipt`.
#[derive(Debug, Args)]
pub(crate) struct TransactionOptions {
    /// The transaction's hash
    hash: TxId,
}

#[derive(Debug, Args)]
pub(crate) struct AccountOptions {
    /// 64 hex digits, or a local account name
    #[arg(default_value = DEFAULT_NAME, value_parser = AccountRef::parse)]
    account: AccountRef,
}

#[derive(Debug, Args)]
pub(crate) struct ContractsOptions {
    /// List this contract's versions
    contract: Option<Address>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The proof is printed as JSON, with the signed header of the block that it is for:
  bowline chain proof acc://counter.acme count > proof.json
  bowline verify state-proof proof.json --sequencer HEX")]
pub(crate) struct ProofOptions {
    /// The contract [default: an account's record]
    #[arg(required_unless_present = "account")]
    contract: Option<Address>,
    /// A storage key [default: the contract's own record]
    key: Option<String>,
    /// Treat the key as hex-encoded bytes
    #[arg(long, requires = "key")]
    hex: bool,
    /// Prove an account's balance and nonce instead
    #[arg(long, value_name = "ACCOUNT", value_parser = AccountRef::parse, conflicts_with = "contract")]
    account: Option<AccountRef>,
}

/// What a transaction does, in a few words.
fn transaction_summary(one: &ChainTransactionResponse) -> String {
    let amount = one.amount.map(|amount| amount.to_string());
    let parts = [Some(&one.action), one.contract.as_ref(), one.entry.as_ref(), one.to.as_ref()];
    parts.into_iter().flatten().chain(&amount).map(String::as_str).collect::<Vec<_>>().join(" ")
}

fn time_of(header: &ChainHeaderResponse) -> String {
    Timestamp::from_micros(header.time / 1_000).to_string()
}

pub(super) async fn status(context: &CommandContext) -> CommandResult {
    let Some(text) = context.call(&Call::get(&["api", "v1", "chain", "status"])).await? else {
        return Ok(CommandExitCode::Done);
    };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let overview: ChainStatusOverview = answers::parse(&text)?;
    let problem = overview.problem.as_deref().or(overview.clock_problem()).unwrap_or("none").to_owned();
    let final_height = overview.final_height();
    let status = overview.status;
    let work = match (status.mode, status.running, status.is_leading) {
        (ChainNodeMode::Sequencer, true, _) => "produces blocks",
        (ChainNodeMode::Follower, true, _) => "follows",
        (_, false, false) => "on standby",
        _ => "halted",
    };
    output::fields([
        ("chain", status.chain_id),
        ("this node", work.to_owned()),
        ("height", format!("{} of {}", status.height, status.target)),
        ("last block", format!("{} s ago", overview.last_block_age_secs)),
        ("final block", final_height.to_string()),
        ("epoch", status.epoch.to_string()),
        (
            "rules version",
            overview.rules_version.map_or_else(|| "-".to_owned(), |version| version.to_string()),
        ),
        (
            "pool",
            format!(
                "{} of {}",
                output::pluralize(overview.mempool.size as u64, "transaction", "transactions"),
                output::pluralize(overview.mempool.accounts as u64, "account", "accounts")
            ),
        ),
        ("stream", format!("--tenant {} --store {}", overview.tenant_id, overview.store_id)),
        ("problem", problem),
    ])?;
    if !status.peers.is_empty() {
        let row = |peer: PeerStatus| {
            let height = peer.height.map_or_else(|| "-".to_owned(), |height| height.to_string());
            [peer.url, height, peer.problem.unwrap_or_default()]
        };
        output::table(["peer", "height", "problem"], status.peers.into_iter().map(row))?;
    }
    if !status.set_aside.is_empty() {
        let row = |one: FaultedTransaction| [one.transaction, one.height.to_string(), one.problem];
        output::table(["set aside", "block", "problem"], status.set_aside.into_iter().map(row))?;
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn blocks(context: &CommandContext, options: BlocksOptions) -> CommandResult {
    let call = Call::get(&["api", "v1", "chain", "blocks"]);
    let call = call.query("cursor", options.cursor).query("limit", Some(options.limit));
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let BlockHeaderPage { data, next } = answers::parse(&text)?;
    output::table(
        ["height", "time", "transactions", "gas", "state root"],
        data.into_iter().map(|header| {
            let time = time_of(&header);
            let transactions = header.tx_count.to_string();
            let gas = header.gas_used.to_string();
            [header.height.to_string(), time, transactions, gas, header.state_root]
        }),
    )?;
    output::print_next_page_hint(next);
    Ok(CommandExitCode::Done)
}

pub(super) async fn explain(context: &CommandContext, options: TransactionOptions) -> CommandResult {
    explain_transaction(context, &options.hash.to_string()).await
}

pub(crate) async fn explain_transaction(context: &CommandContext, hash: &str) -> CommandResult {
    let call = Call::get(&["api", "v1", "chain", "transactions", hash, "explain"]);
    let Some(text) = context.call(&call).await? else { return Ok(CommandExitCode::Done) };
    if context.is_json() {
        output::line(&text)?;
        return Ok(CommandExitCode::Done);
    }
    let TransactionLifecycle { chapters, .. } = answers::parse(&text)?;
    output::table(
        ["when", "step", "state", "what"],
        chapters.into_iter().map(|step| {
            let at = step.at.map_or_else(|| "-".to_owned(), |at| at.to_string());
            [at, step.name, to_plain_text(&step.status), step.told]
        }),
    )?;
    Ok(CommandExitCode::Done)
}

/// Calls a method and returns its result. Returns `None` if the output has already been printed, as with
/// `--curl` or JSON output.
async fn call_or_print(
    context: &CommandContext,
    method: &str,
    params: Value,
) -> Result<Option<Value>, CommandError> {
    let rpc = ChainRpcClient::from_context(context)?;
    if rpc.print_if_curl(context, method, params.clone())? {
        return Ok(None);
    }
    let answer: Value = rpc.call(method, params).await?;
    if context.is_json() {
        output::line(&answer.to_string())?;
        return Ok(None);
    }
    Ok(Some(answer))
}

pub(super) async fn block(context: &CommandContext, options: BlockOptions) -> CommandResult {
    let Some(found) = call_or_print(context, "getBlock", json!({ "height": options.height })).await? else {
        return Ok(CommandExitCode::Done);
    };
    let GetBlockResponse { header, transactions, next } = read(&found)?;
    output::fields([
        ("block", header.height.to_string()),
        ("hash", header.hash.clone()),
        ("state root", header.state_root.clone()),
        ("time", time_of(&header)),
        ("sequencer", format!("{}, epoch {}", header.sequencer, header.epoch)),
        ("gas", header.gas_used.to_string()),
        ("transactions", header.tx_count.to_string()),
    ])?;
    if !transactions.is_empty() {
        let row =
            |one: ChainTransactionResponse| [one.hash.clone(), one.sender.clone(), transaction_summary(&one)];
        output::table(["transaction", "sender", "what"], transactions.into_iter().map(row))?;
    }
    if next.is_some() {
        output::print_message(
            "there are more transactions: use --output json, and page with the `offset` parameter of `accumen.getBlock`",
        );
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn transaction(context: &CommandContext, options: TransactionOptions) -> CommandResult {
    let Some(found) = call_or_print(context, "getTx", json!({ "txHash": options.hash })).await? else {
        return Ok(CommandExitCode::Done);
    };
    let GetTransactionResponse { transaction, height, index, is_final, .. } = read(&found)?;
    let place = match (height, index) {
        (Some(height), Some(index)) if is_final == Some(false) => {
            format!("block {height}, position {index}, not final")
        }
        (Some(height), Some(index)) => format!("block {height}, position {index}"),
        _ => "waiting for a block".to_owned(),
    };
    output::fields([
        ("transaction", transaction.hash.clone()),
        ("state", place),
        ("sender", format!("{}, nonce {}", transaction.sender, transaction.nonce)),
        ("what", transaction_summary(&transaction)),
    ])?;
    Ok(CommandExitCode::Done)
}

pub(super) async fn receipt(context: &CommandContext, options: TransactionOptions) -> CommandResult {
    let rpc = ChainRpcClient::from_context(context)?;
    let params = json!({ "hash": options.hash });
    if rpc.print_if_curl(context, "getTxReceipt", params.clone())? {
        return Ok(CommandExitCode::Done);
    }
    let receipt: VerbatimReceipt = rpc.call("getTxReceipt", params).await?;
    print_receipt(context, options.hash, &receipt)
}

pub(super) async fn account(context: &CommandContext, options: AccountOptions) -> CommandResult {
    let account = options.account.account(context)?;
    let Some(found) = call_or_print(context, "getAccount", json!({ "account": account })).await? else {
        return Ok(CommandExitCode::Done);
    };
    let GetAccountResponse { account, balance, nonce, next_nonce } = read(&found)?;
    output::fields([
        ("account", account.to_string()),
        ("balance", balance.to_string()),
        ("transactions", nonce.to_string()),
        ("waiting", next_nonce.saturating_sub(nonce).to_string()),
    ])?;
    Ok(CommandExitCode::Done)
}

pub(super) async fn contracts(context: &CommandContext, options: ContractsOptions) -> CommandResult {
    if let Some(contract) = options.contract {
        let Some(found) = call_or_print(context, "listVersions", json!({ "addr": contract })).await? else {
            return Ok(CommandExitCode::Done);
        };
        let ListVersionsResponse { owner, paused, versions, .. } = read(&found)?;
        let owner = format!("{owner}{}", if paused { ", paused" } else { "" });
        output::fields([("contract", contract.to_string()), ("owner", owner)])?;
        output::table(
            ["version", "active", "since block", "code hash"],
            versions.into_iter().map(|one| {
                [one.version.to_string(), one.active.to_string(), one.height.to_string(), one.wasm_hash]
            }),
        )?;
        return Ok(CommandExitCode::Done);
    }
    let Some(found) = call_or_print(context, "listContracts", json!({})).await? else {
        return Ok(CommandExitCode::Done);
    };
    let ListContractsResponse { contracts, next } = read(&found)?;
    output::table(
        ["contract", "version", "paused", "owner"],
        contracts.into_iter().map(|one| {
            [one.addr, one.active_version.to_string(), one.paused.to_string(), one.owner.to_string()]
        }),
    )?;
    if next.is_some() {
        output::print_message("there are more: page with the `after` parameter of `accumen.listContracts`");
    }
    Ok(CommandExitCode::Done)
}

pub(super) async fn proof(context: &CommandContext, options: ProofOptions) -> CommandResult {
    let ProofOptions { contract, key, hex, account } = options;
    let mut params = match (&account, &contract) {
        (Some(account), _) => json!({ "account": account.account(context)? }),
        (None, contract) => json!({ "contract": contract }),
    };
    if let Some(key) = key {
        params[if hex { "keyHex" } else { "key" }] = key.into();
    }
    // Always print JSON, because the output is the input of `bowline verify state-proof`.
    if let Some(proof) = call_or_print(context, "getProof", params).await? {
        output::line(&proof.to_string())?;
    }
    Ok(CommandExitCode::Done)
}
