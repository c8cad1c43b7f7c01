//! The commands that send a transaction: calls, contract versions, transfers, pauses and bindings.
//!
//! Each signs with a local account and finishes by printing the receipt. Files are read in full, subject to
//! the chain's size limits. Modules are not validated here: the node does that, and `accucli audit-wasm` does
//! it offline.

use std::fs::File;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bowline_chain::limits::CODE_BYTES_MAX;
use bowline_chain::responses::{
    ContractEventResponse, ContractQueryResponse, SimulateResponse, SubmitTransactionResponse,
};
use bowline_chain::{Account, Address, ContractLedgerBinding, TransactionAction};
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandExitCode, CommandResult};
use bowline_terminal::{output, response};
use clap::Args;
use serde_json::{Value, json};

use super::formatting::hex_for_display;
use super::keys::{self, AccountRef};
use super::rpc::ChainRpcClient;
use super::sending::{SendArgs, poll_for_receipt, print_receipt, send_and_print_receipt};
use super::trace;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  bowline chain call acc://counter.acme increment '{\"amount\":5}'
  bowline chain call acc://counter.acme get --query")]
pub(crate) struct CallOptions {
    /// The contract's address
    contract: Address,
    /// The function
    entry: String,
    /// The input, in the contract's format; SDK contracts expect a JSON object
    #[arg(default_value = "{}")]
    input: String,
    /// Treat the input as hex-encoded bytes
    #[arg(long)]
    hex: bool,
    /// Make a read-only call, with no transaction or fee
    #[arg(long, conflicts_with_all = ["simulate", "value"])]
    query: bool,
    /// Execute it without a transaction, and show its gas, events, log lines, call tree and backtraces
    #[arg(long)]
    simulate: bool,
    /// Fee tokens to transfer to the contract with the call
    #[arg(long, value_name = "AMOUNT", default_value_t = 0)]
    value: u64,
    #[command(flatten)]
    send: SendArgs,
}

// A module and the function to call after deploying it.
#[derive(Debug, Args)]
pub(crate) struct CodeOptions {
    /// The contract's address, such as acc://counter.acme
    contract: Address,
    /// The module
    #[arg(value_name = "WASM")]
    code: PathBuf,
    /// A function that runs right away, within the same transaction
    #[arg(long, value_name = "FUNCTION")]
    run: Option<String>,
    /// That function's input
    #[arg(long, value_name = "JSON", default_value = "{}", requires = "run")]
    input: String,
    #[command(flatten)]
    send: SendArgs,
}

#[derive(Debug, Args)]
pub(crate) struct ActivateOptions {
    /// The contract's address
    contract: Address,
    /// The version number, starting at 1
    #[arg(value_name = "VERSION", value_parser = clap::value_parser!(u32).range(1..))]
    number: u32,
    #[command(flatten)]
    send: SendArgs,
}

#[derive(Debug, Args)]
pub(crate) struct TransferOptions {
    /// The receiving account: 64 hex digits, or a local account name
    #[arg(value_parser = AccountRef::parse)]
    to: AccountRef,
    /// Fee tokens, in their smallest unit
    amount: u64,
    #[command(flatten)]
    send: SendArgs,
}

// `bowline chain pause` and `bowline chain resume`.
#[derive(Debug, Args)]
pub(crate) struct PauseOptions {
    /// The contract's address
    contract: Address,
    #[command(flatten)]
    send: SendArgs,
}

#[derive(Debug, Args)]
#[command(after_help = "\
The file specifies the key page that signs on Accumulate, and the contract's permissions:
  {\"key_book\":\"acc://alice.acme/book\",\"key_page\":\"acc://alice.acme/book/1\",\"key_hash\":\"HEX\",
   \"scope\":{\"write_data\":[{\"target\":\"acc://alice.acme/data/*\",\"bytes_max\":1024,\"per_block_max\":10}]}}
The scope takes effect once the account with that key has also sent the same binding.")]
pub(crate) struct BindOptions {
    /// The contract's address
    contract: Address,
    /// The binding, as JSON
    #[arg(value_name = "FILE")]
    binding: PathBuf,
    #[command(flatten)]
    send: SendArgs,
}

#[derive(Debug, Args)]
pub(crate) struct FaucetOptions {
    /// The receiving account: 64 hex digits, or a local account name
    #[arg(default_value = keys::DEFAULT_NAME, value_parser = AccountRef::parse)]
    to: AccountRef,
}

pub(super) async fn call(context: &CommandContext, options: CallOptions) -> CommandResult {
    let CallOptions { contract, entry, input, hex: is_hex, query, simulate, value, send } = options;
    let input = match is_hex {
        true => hex::decode(input.trim_start_matches("0x"))
            .map_err(|error| CommandError::usage(format!("the input is not valid hex: {error}")))?,
        false => input.into_bytes(),
    };
    if !query && !simulate {
        return send_and_print_receipt(
            context,
            &send,
            TransactionAction::Call { contract, entry, input, value },
        )
        .await;
    }
    let method = if query { "query" } else { "simulate" };
    let mut params = json!({ "contract": contract, "entry": entry, "input": hex::encode(input) });
    if simulate {
        match keys::load(context, &send.from) {
            Ok(key) => params["sender"] = json!(keys::account_of(&key)),
            // A simulation needs no account: the node then uses the development sender.
            Err(_) if send.from == keys::DEFAULT_NAME => {}
            Err(failure) => return Err(failure),
        }
    }
    if value > 0 {
        params["value"] = json!(value);
    }
    let rpc = ChainRpcClient::from_context(context)?;
    if rpc.print_if_curl(context, method, params.clone())? {
        return Ok(CommandExitCode::Done);
    }
    let answer: Value = rpc.call(method, params).await?;
    if context.is_json() {
        output::line(&answer.to_string())?;
        return Ok(CommandExitCode::Done);
    }
    let print = |gas: u64, value: Option<&str>, events: &[ContractEventResponse]| {
        let mut fields = vec![("gas", gas.to_string())];
        fields.extend(value.map(|value| ("answer", hex_for_display(value))));
        fields.extend(
            events
                .iter()
                .map(|event| ("event", format!("{} {}", event.event_type, hex_for_display(&event.data)))),
        );
        output::fields(fields)
    };
    if query {
        let ContractQueryResponse { gas_used, value, events, .. } = response::read(&answer)?;
        print(gas_used.unwrap_or(0), value.as_deref(), &events.unwrap_or_default())?;
        return Ok(CommandExitCode::Done);
    }
    let simulated: SimulateResponse = response::read(&answer)?;
    print(simulated.gas_used, simulated.returned.as_deref(), &simulated.events)?;
    trace::trace_lines(&simulated).iter().try_for_each(|line| output::line(line))?;
    match &simulated.error {
        Some(problem) => {
            Err(CommandError::negative_result(format!("it would fail: {}", output::sanitize(problem, 1_000))))
        }
        None => Ok(CommandExitCode::Done),
    }
}

pub(super) async fn deploy(context: &CommandContext, options: CodeOptions) -> CommandResult {
    let (contract, code, init, send) = options.read()?;
    send_and_print_receipt(context, &send, TransactionAction::Deploy { contract, code, init }).await
}

pub(super) async fn upgrade(context: &CommandContext, options: CodeOptions) -> CommandResult {
    let (contract, code, migrate, send) = options.read()?;
    send_and_print_receipt(context, &send, TransactionAction::Upgrade { contract, code, migrate }).await
}

pub(super) async fn activate(context: &CommandContext, options: ActivateOptions) -> CommandResult {
    let ActivateOptions { contract, number, send } = options;
    send_and_print_receipt(context, &send, TransactionAction::Activate { contract, version: number }).await
}

pub(super) async fn transfer(context: &CommandContext, options: TransferOptions) -> CommandResult {
    let TransferOptions { to, amount, send } = options;
    send_and_print_receipt(context, &send, TransactionAction::Transfer { to: to.account(context)?, amount })
        .await
}

pub(super) async fn pause(context: &CommandContext, options: PauseOptions, paused: bool) -> CommandResult {
    let PauseOptions { contract, send } = options;
    send_and_print_receipt(context, &send, TransactionAction::Pause { contract, paused }).await
}

pub(super) async fn bind(context: &CommandContext, options: BindOptions) -> CommandResult {
    let BindOptions { contract, binding: file, send } = options;
    let binding: ContractLedgerBinding = bowline_files::StructuredDocument::read(&file)?.parse()?;
    let exit = send_and_print_receipt(context, &send, TransactionAction::Bind { contract, binding }).await?;
    bowline_terminal::output::print_message(
        "note: a binding takes effect once both the owner and the bridge's key have submitted it",
    );
    Ok(exit)
}

pub(super) async fn faucet(context: &CommandContext, options: FaucetOptions) -> CommandResult {
    let to: Account = options.to.account(context)?;
    let rpc = ChainRpcClient::from_context(context)?;
    let params = json!({ "account": to });
    if rpc.print_if_curl(context, "faucet", params.clone())? {
        return Ok(CommandExitCode::Done);
    }
    until_interrupted(async {
        let SubmitTransactionResponse { tx_hash } = rpc.call("faucet", params).await?;
        print_receipt(context, tx_hash, &poll_for_receipt(&rpc, tx_hash).await?)
    })
    .await
}

type DeploymentInputs = (Address, Arc<[u8]>, Option<(String, Vec<u8>)>, SendArgs);

impl CodeOptions {
    fn read(self) -> Result<DeploymentInputs, CommandError> {
        let Self { contract, code, run, input, send } = self;
        let first_call = run.map(|function| (function, input.into_bytes()));
        Ok((contract, read_code(&code)?.into(), first_call, send))
    }
}

/// Reads a module file, up to the chain's size limit.
pub fn read_code(path: &Path) -> Result<Vec<u8>, CommandError> {
    read_file(path, CODE_BYTES_MAX)
}

fn read_file(path: &Path, bytes_max: usize) -> Result<Vec<u8>, CommandError> {
    let to_failure =
        |error: std::io::Error| CommandError::usage(format!("cannot read {}: {error}", path.display()));
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(to_failure)?;
    file.take(bytes_max as u64 + 1).read_to_end(&mut bytes).map_err(to_failure)?;
    if bytes.len() > bytes_max {
        return Err(CommandError::usage(format!("{} is larger than {bytes_max} bytes", path.display())));
    }
    Ok(bytes)
}
