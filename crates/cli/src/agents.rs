//! `bowline agent` and `bowline message`: the agents that a node hosts, their messages, and the program `caxton`.
//!
//! Commands ask the node over its API, and the node decides. This module refuses to know where an agent runs: it has a
//! name and an id.

mod acts;
mod api;
pub(crate) mod caxton;
mod contents;
mod deploy;
mod letters;
pub(crate) mod messages;
mod node;
mod project;
mod show;
mod strategy;
mod tasks;
mod templates;
mod units;

use bowline_types::TenantId;
use clap::{Args, Subcommand};

use self::acts::One;
use self::api::{Api, OrganizationArgs};
use crate::terminal::confirm::YesArgs;
use crate::terminal::context::{Context, until_interrupted};
use crate::terminal::exit::{Failure, Outcome};

/// `bowline agent`.
#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
enum Command {
    /// Make a folder with a first agent
    #[command(visible_alias = "new")]
    Create(project::Options),
    /// Compile an agent project to build/agent.wasm
    Build(project::build::Options),
    /// Build an agent project and run its scenarios, without a node
    Test(project::test::Options),
    /// Deploy an agent, or its next version
    Deploy(deploy::Options),
    /// List the agents
    List(show::ListOptions),
    /// Show an agent with its versions
    Show(One),
    /// Print what an agent logs
    Logs(show::LogsOptions),
    /// Send an agent a request, and print its answer
    Invoke(acts::InvokeOptions),
    /// Suspend agents: their mailboxes take messages, and none is handled
    Suspend(acts::Chosen),
    /// Resume suspended and disabled agents, and those that failed too often
    Resume(acts::Chosen),
    /// Restart an agent, even one that failed too often
    Restart(acts::RestartOptions),
    /// Stop an agent: messages to it are refused until it is resumed
    #[command(visible_alias = "stop")]
    Disable(acts::DisableOptions),
    /// Delete an agent with its keys; messages that wait for it become dead letters
    Delete {
        #[command(flatten)]
        options: acts::DeleteOptions,
        #[command(flatten)]
        sure: YesArgs,
    },
    /// Take an agent's open deployment back, or go back to its version before the present one
    Rollback(acts::RollbackOptions),
    /// List deployments, show one, or undo it
    Deployments(deploy::ListOptions),
    /// Messages that no agent handled
    #[command(subcommand)]
    Letters(letters::Command),
    /// List the slow agents
    Slow(show::SlowOptions),
    /// Show how an agent spends its time
    Profile(show::ProfileOptions),
    /// Work that agents bid for
    #[command(subcommand)]
    Tasks(tasks::Command),
    /// Show the state of the node that hosts the agents
    Node,
    /// Open or close the circuit breaker: while it is open, messages wait
    Breaker(node::BreakerOptions),
    /// Take no messages from clients until the mailboxes are empty
    Drain(node::DrainOptions),
    /// Free memory that agents don't need now
    Collect(node::CollectOptions),
    /// Stop all agents of the node at once
    EmergencyStop(node::StopOptions),
}

pub(crate) async fn run(context: &Context, options: Options) -> Outcome {
    let api = &Api::new(context, options.organization)?;
    match options.command {
        Command::Create(options) => project::run(context, &options),
        Command::Build(options) => project::build::run(context, &options),
        Command::Test(options) => project::test::run(context, &options),
        Command::Deploy(options) => Box::pin(deploy::run(api, options)).await,
        Command::List(options) => show::list(api, options).await,
        Command::Show(one) => show::show(api, one).await,
        Command::Logs(options) => show::logs(api, options).await,
        Command::Invoke(options) => acts::invoke(api, options).await,
        Command::Suspend(chosen) => acts::switch(api, chosen, "suspend").await,
        Command::Resume(chosen) => acts::switch(api, chosen, "resume").await,
        Command::Restart(options) => acts::restart(api, options).await,
        Command::Disable(options) => acts::disable(api, options).await,
        Command::Delete { options, sure } => acts::delete(api, options, sure).await,
        Command::Rollback(options) => acts::rollback(api, options).await,
        Command::Deployments(options) => deploy::list(api, options).await,
        Command::Letters(what) => letters::run(api, what).await,
        Command::Slow(options) => show::slow(api, options).await,
        Command::Profile(options) => show::profile(api, options).await,
        Command::Tasks(what) => tasks::run(api, what).await,
        Command::Node => node::show(api).await,
        Command::Breaker(options) => node::breaker(api, options).await,
        Command::Drain(options) => until_interrupted(Box::pin(node::drain(api, options))).await,
        Command::Collect(options) => node::collect(api, options).await,
        Command::EmergencyStop(options) => node::emergency_stop(api, options).await,
    }
}

/// Explains an agent: its state, and the reason.
pub(crate) async fn explain(context: &Context, tenant: Option<TenantId>, agent: String) -> Outcome {
    show::show(&Api::new(context, OrganizationArgs { organization: tenant })?, One { agent }).await
}

/// Explains a message between agents; false if the node knows no such message.
pub(crate) async fn explain_message(
    context: &Context,
    tenant: Option<TenantId>,
    id: &str,
) -> Result<bool, Failure> {
    messages::explain(&Api::new(context, OrganizationArgs { organization: tenant })?, id).await
}
