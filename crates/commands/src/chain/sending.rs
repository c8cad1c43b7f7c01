//! Signs transactions with a local account, sends them, and waits until they are included in a block.
//!
//! The nonce is looked up for each transaction. A transaction is signed again only after the node has
//! rejected its nonce. After any other failure it may be in the pool, and the error explains how to find out.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_chain::execution::base_gas;
use bowline_chain::responses::{
    BridgeOperationResponse, GetAccountResponse, GetReceiptResponse, GetStatusResponse,
    SubmitTransactionResponse,
};
use bowline_chain::{Account, ChainCode, ChainId, SignedTransaction, Transaction, TransactionAction, TxId};
use bowline_runtime::Backoff;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::local::parse_agent_name;
use bowline_terminal::{output, response};
use bowline_ves::SecretKey;
use bowline_wasm::GasSchedule;
use clap::Args;
use serde_json::{Value, json};

use super::formatting::{VerbatimReceipt, event_line, hex_for_display};
use super::keys::{self, DEFAULT_NAME, account_of};
use super::rpc::{ChainRpcCallError, ChainRpcClient, MESSAGE_CHARS_MAX, rpc_failure};

/// The default gas allowance for contract execution. Unused gas is not charged.
const CALL_GAS: u64 = 5_000_000;

/// How long to wait for a transaction to be included in a block: several times the longest usual block time.
const BLOCK_WAIT_MAX: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RESEND_TIME_MAX: Duration = Duration::from_secs(20);
/// The longest backoff after a concurrent command has taken the nonce.
const NONCE_BACKOFF_MAX: Duration = Duration::from_secs(2);

// A transaction's signer and cost limits.
#[derive(Debug, Clone, Args)]
pub(crate) struct SendArgs {
    /// The name of the local account that signs and pays
    #[arg(long = "from", value_name = "NAME", default_value = DEFAULT_NAME, value_parser = parse_agent_name)]
    pub(crate) from: String,
    /// The gas limit [default: enough for the transaction's size, plus 5,000,000]
    #[arg(long, value_name = "GAS")]
    pub(crate) gas: Option<u64>,
    /// The price of one unit of gas, in the smallest unit of the fee token [default: the chain's lowest]
    #[arg(long, value_name = "AMOUNT")]
    pub(crate) gas_price: Option<u64>,
    /// Return as soon as the transaction is pending
    #[arg(long)]
    pub(crate) no_wait: bool,
}

/// Signs and sends transactions for one account on one chain.
#[derive(Debug, Clone)]
pub struct TransactionSender {
    rpc: ChainRpcClient,
    key: SecretKey,
    chain: ChainId,
    gas_price_min: u64,
}

/// The cost limits of a transaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct GasOptions {
    /// The gas limit. `None` derives it from the transaction's size.
    pub gas: Option<u64>,
    /// The price per unit of gas. `None` uses the chain's minimum.
    pub gas_price: Option<u64>,
}

impl TransactionSender {
    /// Creates a sender for the node's chain, fetching the chain ID and minimum gas price.
    pub async fn new(rpc: ChainRpcClient, key: SecretKey) -> Result<Self, CommandError> {
        let GetStatusResponse { chain_id, price_min, .. } = rpc.call("status", json!({})).await?;
        Ok(Self { rpc, key, chain: response::read(&Value::String(chain_id))?, gas_price_min: price_min })
    }

    pub fn account(&self) -> Account {
        account_of(&self.key)
    }

    /// The lowest price of a unit of gas.
    pub fn gas_price_min(&self) -> u64 {
        self.gas_price_min
    }

    /// Returns the account's next nonce, counting its pending transactions.
    pub async fn next_nonce(&self) -> Result<u64, CommandError> {
        Ok(fetch_account(&self.rpc, &self.account()).await?.next_nonce)
    }

    /// Builds and signs a transaction with the given nonce.
    pub fn sign(&self, action: TransactionAction, nonce: u64, price: GasOptions) -> SignedTransaction {
        let code_bytes = match &action {
            TransactionAction::Deploy { code, .. } | TransactionAction::Upgrade { code, .. } => {
                code.len() as u64
            }
            _ => 0,
        };
        let draft = Transaction {
            chain: self.chain.clone(),
            sender: self.account(),
            nonce,
            gas_limit: price.gas.unwrap_or_default(),
            gas_price: price.gas_price.unwrap_or(self.gas_price_min),
            valid_until: bowline_chain::unique_valid_until(),
            action,
        };
        let signed = SignedTransaction::sign(draft, &self.key);
        if price.gas.is_some() {
            return signed;
        }
        // The gas limit is encoded with a fixed length, so setting it does not change the size-based cost.
        let schedule = &GasSchedule::V1;
        let size = base_gas(schedule, &signed) + schedule.deploy_byte * code_bytes;
        let gas_limit = size + CALL_GAS;
        SignedTransaction::sign(Transaction { gas_limit, ..signed.transaction().clone() }, &self.key)
    }

    /// Submits a signed transaction to the node's pool.
    pub async fn submit(&self, transaction: &SignedTransaction) -> Result<(), ChainRpcCallError> {
        let _: SubmitTransactionResponse = self.rpc.try_call("submitTx", submit_params(transaction)).await?;
        Ok(())
    }

    /// Signs an action with the next nonce, and sends it.
    pub async fn send(&self, action: TransactionAction, price: GasOptions) -> Result<TxId, CommandError> {
        let began = std::time::Instant::now();
        let mut backoff = Backoff::new(POLL_INTERVAL, NONCE_BACKOFF_MAX);
        loop {
            let transaction = self.sign(action.clone(), self.next_nonce().await?, price);
            let id = transaction.id();
            match self.submit(&transaction).await {
                Ok(()) => return Ok(id),
                Err(error) if error.has_code(ChainCode::Nonce) && began.elapsed() < BLOCK_WAIT_MAX => {
                    // If a proxy retried the request, this error can refer to our own transaction, which is
                    // already in a block.
                    match self.rpc.try_call::<Value>("getTx", json!({ "txHash": id })).await {
                        Ok(_) => return Ok(id),
                        Err(error) if error.has_code(ChainCode::NotFound) => {}
                        Err(error) => {
                            return Err(CommandError::from(error).with_hint(unknown_outcome_advice(id)));
                        }
                    }
                    // The ID is random, and supplies the jitter.
                    tokio::time::sleep(backoff.next_delay() * u32::from(id.0.as_bytes()[0]) / 256).await;
                }
                Err(error) if error.is_transient() => return self.resend(&transaction).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Retries a submission whose outcome is unknown, with the same bytes, for as long as a failover can
    /// take.
    async fn resend(&self, transaction: &SignedTransaction) -> Result<TxId, CommandError> {
        let id = transaction.id();
        let began = std::time::Instant::now();
        loop {
            tokio::time::sleep(POLL_INTERVAL * 10).await;
            match self.submit(transaction).await {
                Ok(()) => return Ok(id),
                Err(error) if error.is_transient() && began.elapsed() < RESEND_TIME_MAX => {}
                Err(error) => {
                    let known = self.rpc.try_call::<Value>("getTx", json!({ "txHash": id })).await;
                    return known
                        .map(|_| id)
                        .map_err(|_| CommandError::from(error).with_hint(unknown_outcome_advice(id)));
                }
            }
        }
    }

    /// Waits for a transaction to be included in a block, and returns its receipt.
    pub async fn wait_for_receipt(&self, id: TxId) -> Result<VerbatimReceipt, CommandError> {
        poll_for_receipt(&self.rpc, id).await
    }
}

fn unknown_outcome_advice(id: TxId) -> String {
    format!("it may still be executed; check `bowline chain explain {id}` before you repeat the command")
}

/// Builds the `submitTx` parameters for a signed transaction.
pub fn submit_params(transaction: &SignedTransaction) -> Value {
    json!({ "rawTx": STANDARD.encode(transaction.encode()) })
}

/// Fetches an account's balance and nonces.
pub async fn fetch_account(
    rpc: &ChainRpcClient,
    account: &Account,
) -> Result<GetAccountResponse, CommandError> {
    rpc.call("getAccount", json!({ "account": account })).await
}

/// Polls until a transaction is included in a block, and returns its receipt.
pub async fn poll_for_receipt(rpc: &ChainRpcClient, id: TxId) -> Result<VerbatimReceipt, CommandError> {
    let mut last_error = None;
    let mut interval = POLL_INTERVAL;
    let arrived = tokio::time::timeout(BLOCK_WAIT_MAX, async {
        loop {
            match rpc.try_call::<VerbatimReceipt>("getTxReceipt", json!({ "hash": id })).await {
                Ok(receipt) => return Ok(receipt),
                // The node may be restarting, or another one may be taking over.
                Err(error)
                    if error.has_code(ChainCode::NotFound)
                        || error.has_code(ChainCode::RateLimited)
                        || error.is_transient() =>
                {
                    last_error = Some(error)
                }
                Err(error) if error.has_code(ChainCode::TransactionFailed) => {
                    return Err(CommandError::from(error));
                }
                Err(error) => return Err(CommandError::from(error).with_hint(unknown_outcome_advice(id))),
            }
            tokio::time::sleep(interval).await;
            interval = (interval + POLL_INTERVAL / 5).min(POLL_INTERVAL * 10);
        }
    })
    .await;
    arrived.unwrap_or_else(|_| {
        let detail =
            last_error.map(|error| format!(": {}", CommandError::from(error).cause)).unwrap_or_default();
        let cause = format!("transaction {id} has no receipt after {} s{detail}", BLOCK_WAIT_MAX.as_secs());
        Err(CommandError::new(CommandExitCode::Unreachable, cause).with_hint(unknown_outcome_advice(id)))
    })
}

/// Signs and sends an action, then waits for its receipt and prints it.
pub(crate) async fn send_and_print_receipt(
    context: &CommandContext,
    args: &SendArgs,
    action: TransactionAction,
) -> CommandResult {
    context.reject_curl()?;
    until_interrupted(async {
        let key = keys::load(context, &args.from)?;
        let sender = TransactionSender::new(ChainRpcClient::from_context(context)?, key).await?;
        let price = GasOptions { gas: args.gas, gas_price: args.gas_price };
        let id = sender.send(action, price).await?;
        if args.no_wait {
            return print_pending(context, id);
        }
        print_receipt(context, id, &sender.wait_for_receipt(id).await?)
    })
    .await
}

/// Prints the hash of a pending transaction.
pub(crate) fn print_pending(context: &CommandContext, id: TxId) -> CommandResult {
    match context.is_json() {
        true => output::line(&json!({ "txHash": id }).to_string())?,
        false => {
            output::fields([("transaction", id.to_string()), ("state", "waiting for a block".to_owned())])?
        }
    }
    Ok(CommandExitCode::Done)
}

/// Prints a receipt. If the transaction failed, the command fails too.
pub(crate) fn print_receipt(context: &CommandContext, id: TxId, receipt: &VerbatimReceipt) -> CommandResult {
    if context.is_json() {
        output::line(&json!(receipt).to_string())?;
    } else {
        let mut fields = vec![
            ("transaction", id.to_string()),
            ("block", format!("{}, position {}", receipt.height, receipt.index)),
            ("gas", receipt.gas_used.to_string()),
            ("fee", receipt.fee.to_string()),
        ];
        if let Some(returned) = receipt.returned.as_deref().filter(|returned| !returned.is_empty()) {
            fields.push(("answer", hex_for_display(returned)));
        }
        fields.extend(receipt.events.iter().map(|event| ("event", event_line(event))));
        for BridgeOperationResponse { kind, account, value, amount, .. } in &receipt.operations {
            let payment = amount.map(|amount| format!(": {amount} to {value}")).unwrap_or_default();
            fields.push(("bridge operation", format!("{kind} {account}{payment}")));
        }
        let GetReceiptResponse { l0_tx_ids, .. } = response::read(&receipt.document)?;
        fields.extend(l0_tx_ids.into_iter().map(|hash| ("on Accumulate", hash)));
        output::fields(fields)?;
    }
    match &receipt.error {
        None => Ok(CommandExitCode::Done),
        Some(message) => {
            let code = receipt.code.unwrap_or(ChainCode::TransactionFailed.number());
            let cause =
                format!("the transaction failed ({code}): {}", output::sanitize(message, MESSAGE_CHARS_MAX));
            Err(CommandError { exit: CommandExitCode::No, cause, ..rpc_failure(code, None, message) })
        }
    }
}
