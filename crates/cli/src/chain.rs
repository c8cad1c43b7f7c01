//! `bowline chain`: the chain of contracts that the node has, and the programs `accumen`, `accucli` and `accustress`.
//!
//! Commands ask the node like any client: JSON-RPC for the chain, the API for what an operator does. Transactions are signed on this machine,
//! and no secret key leaves it.

pub(crate) mod accucli;
pub(crate) mod accumen;
pub(crate) mod accustress;
mod acts;
pub(crate) mod answers;
mod bridge;
mod clock;
mod events;
pub(crate) mod keys;
mod promote;
mod replay;
pub(crate) mod rpc;
mod scaffold;
pub(crate) mod sending;
mod show;
pub(crate) mod simulator;
pub(crate) mod snapshots;
mod trace;

use clap::Subcommand;

use crate::terminal::context::Context;
use crate::terminal::exit::Outcome;

/// `bowline chain`.
#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
pub(crate) enum Command {
    /// Show how far the chain is, and what is in the way
    Status,
    /// List the last blocks
    Blocks(show::BlocksOptions),
    /// Show a block with its transactions
    Block(show::BlockOptions),
    /// Show a transaction, also one that waits
    Tx(show::TransactionOptions),
    /// Show what became of a transaction
    Receipt(show::TransactionOptions),
    /// Tell a transaction's life, or what it waits for
    Explain(show::TransactionOptions),
    /// Print what contracts report, as it happens
    Events(events::Options),
    /// Show an account's balance
    Account(show::AccountOptions),
    /// List the contracts, or a contract's versions
    Contracts(show::ContractsOptions),
    /// Create a Rust project with a contract, a test and the SDK
    #[command(name = "create", visible_alias = "new")]
    New(scaffold::Options),
    /// Call a contract
    Call(acts::CallOptions),
    /// Put a contract on the chain
    Deploy(acts::CodeOptions),
    /// Add a version to a contract; with --run it becomes active
    Upgrade(acts::CodeOptions),
    /// Choose the version of a contract that answers
    Activate(acts::ActivateOptions),
    /// Refuse calls of a contract until it is resumed
    Pause(acts::PauseOptions),
    /// Take calls of a paused contract again
    Resume(acts::PauseOptions),
    /// Say what a contract may do on Accumulate, and with which key page
    Bind(acts::BindOptions),
    /// Send fee tokens
    Transfer(acts::TransferOptions),
    /// Get fee tokens on a chain for development
    Faucet(acts::FaucetOptions),
    /// Prove what the chain's state has, for `bowline verify state-proof`
    Proof(show::ProofOptions),
    /// Copies of the chain's state
    #[command(subcommand)]
    Snapshots(snapshots::Command),
    /// List what Accumulate refused for good
    Letters(bridge::LettersOptions),
    /// Send a refused write to Accumulate again
    Retry(bridge::RetryOptions),
    /// Make this follower the sequencer
    Promote(promote::Options),
    /// Set block time to the time of the sequencer's host, after a long outage or a clock fault
    AcceptClock(clock::Options),
    /// Execute a node's blocks again, and compare
    Replay(replay::Options),
    /// Accounts of this machine
    #[command(subcommand)]
    Keys(keys::Command),
}

pub(crate) async fn run(context: &Context, command: Command) -> Outcome {
    match command {
        Command::Status => show::status(context).await,
        Command::Blocks(options) => show::blocks(context, options).await,
        Command::Block(options) => show::block(context, options).await,
        Command::Tx(options) => show::transaction(context, options).await,
        Command::Receipt(options) => show::receipt(context, options).await,
        Command::Explain(options) => show::explain(context, options).await,
        Command::Events(options) => events::run(context, options).await,
        Command::Account(options) => show::account(context, options).await,
        Command::Contracts(options) => show::contracts(context, options).await,
        Command::New(options) => scaffold::run(context, options),
        Command::Call(options) => Box::pin(acts::call(context, options)).await,
        Command::Deploy(options) => Box::pin(acts::deploy(context, options)).await,
        Command::Upgrade(options) => Box::pin(acts::upgrade(context, options)).await,
        Command::Activate(options) => Box::pin(acts::activate(context, options)).await,
        Command::Pause(options) => Box::pin(acts::pause(context, options, true)).await,
        Command::Resume(options) => Box::pin(acts::pause(context, options, false)).await,
        Command::Bind(options) => Box::pin(acts::bind(context, options)).await,
        Command::Transfer(options) => Box::pin(acts::transfer(context, options)).await,
        Command::Faucet(options) => Box::pin(acts::faucet(context, options)).await,
        Command::Proof(options) => show::proof(context, options).await,
        Command::Snapshots(what) => snapshots::run(context, what).await,
        Command::Letters(options) => bridge::letters(context, options).await,
        Command::Retry(options) => bridge::retry(context, options).await,
        Command::Promote(options) => promote::run(context, options).await,
        Command::AcceptClock(options) => clock::run(context, options).await,
        Command::Replay(options) => Box::pin(replay::run(context, options)).await,
        Command::Keys(what) => keys::run(context, what),
    }
}
