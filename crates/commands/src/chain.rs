//! `bowline chain`, which operates the node's smart contract chain.
//!
//! Commands call the node like any other client: JSON-RPC for the chain, and the REST API for operator tasks.
//! Transactions are signed locally, and secret keys never leave this machine.

mod bridge;
mod clock;
mod events;
pub mod formatting;
pub mod keys;
mod organization;
mod promote;
mod replay;
pub mod rpc;
mod scaffold;
pub mod sending;
mod show;
pub(crate) mod simulator;
pub mod snapshots;
mod trace;
pub mod transactions;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::CommandResult;
use clap::Subcommand;

pub(crate) use self::bridge::list_dead_letters;
pub(crate) use self::show::explain_transaction;

#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
pub(crate) enum Command {
    /// Show the chain's progress and anything blocking it
    Status,
    /// List the latest blocks
    Blocks(show::BlocksOptions),
    /// Show a block with its transactions
    Block(show::BlockOptions),
    /// Show a transaction, even if it is pending
    Tx(show::TransactionOptions),
    /// Show a transaction's receipt
    Receipt(show::TransactionOptions),
    /// Show a transaction's history, or why it is pending
    Explain(show::TransactionOptions),
    /// Stream contract events
    Events(events::Options),
    /// Show an account's balance
    Account(show::AccountOptions),
    /// Show the account that signs an organization's contract calls, and its spending
    OrganizationAccount(organization::Options),
    /// List the contracts, or a contract's versions
    Contracts(show::ContractsOptions),
    /// Create a Rust project with a contract, a test and the SDK
    New(scaffold::Options),
    /// Call a contract
    Call(transactions::CallOptions),
    /// Deploy a contract
    Deploy(transactions::CodeOptions),
    /// Add a version to a contract; with --run it becomes active
    Upgrade(transactions::CodeOptions),
    /// Set a contract's active version
    Activate(transactions::ActivateOptions),
    /// Reject calls to a contract until it is resumed
    Pause(transactions::PauseOptions),
    /// Resume a paused contract
    Resume(transactions::PauseOptions),
    /// Set a contract's permissions and key page on Accumulate
    Bind(transactions::BindOptions),
    /// Send fee tokens
    Transfer(transactions::TransferOptions),
    /// Get fee tokens on a development chain
    Faucet(transactions::FaucetOptions),
    /// Get a state proof for `bowline verify state-proof`
    Proof(show::ProofOptions),
    /// Manage snapshots of the chain's state
    #[command(subcommand)]
    Snapshots(snapshots::Command),
    /// List writes that Accumulate rejected permanently
    #[command(name = "dead-letters")]
    Letters(bridge::BridgeDeadLetterOptions),
    /// Resend a rejected write to Accumulate
    Retry(bridge::RetryOptions),
    /// Make this follower the sequencer
    Promote(promote::Options),
    /// Set block time to the time of the sequencer's host, after a long outage or a clock fault
    AcceptClock(clock::Options),
    /// Re-execute a node's blocks and compare the results
    Replay(replay::Options),
    /// Manage local accounts
    #[command(subcommand)]
    Keys(keys::Command),
}

pub(crate) async fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Status => show::status(context).await,
        Command::Blocks(options) => show::blocks(context, options).await,
        Command::Block(options) => show::block(context, options).await,
        Command::Tx(options) => show::transaction(context, options).await,
        Command::Receipt(options) => show::receipt(context, options).await,
        Command::Explain(options) => show::explain(context, options).await,
        Command::Events(options) => events::run(context, options).await,
        Command::Account(options) => show::account(context, options).await,
        Command::OrganizationAccount(options) => organization::run(context, options).await,
        Command::Contracts(options) => show::contracts(context, options).await,
        Command::New(options) => scaffold::run(context, options),
        Command::Call(options) => Box::pin(transactions::call(context, options)).await,
        Command::Deploy(options) => Box::pin(transactions::deploy(context, options)).await,
        Command::Upgrade(options) => Box::pin(transactions::upgrade(context, options)).await,
        Command::Activate(options) => Box::pin(transactions::activate(context, options)).await,
        Command::Pause(options) => Box::pin(transactions::pause(context, options, true)).await,
        Command::Resume(options) => Box::pin(transactions::pause(context, options, false)).await,
        Command::Bind(options) => Box::pin(transactions::bind(context, options)).await,
        Command::Transfer(options) => Box::pin(transactions::transfer(context, options)).await,
        Command::Faucet(options) => Box::pin(transactions::faucet(context, options)).await,
        Command::Proof(options) => show::proof(context, options).await,
        Command::Snapshots(what) => snapshots::run(context, what).await,
        Command::Letters(options) => bridge::list_rejected_writes(context, options).await,
        Command::Retry(options) => bridge::retry(context, options).await,
        Command::Promote(options) => promote::run(context, options).await,
        Command::AcceptClock(options) => clock::run(context, options).await,
        Command::Replay(options) => Box::pin(replay::run(context, options)).await,
        Command::Keys(what) => keys::run(context, what),
    }
}
