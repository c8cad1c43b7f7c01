//! `bowline agent`, `bowline message` and `bowline cluster`, which manage hosted agents and their messages.
//!
//! Commands call the node's API, and the node makes every decision. This module identifies an agent only by
//! name or ID, and does not know where it runs.

pub mod api;
pub mod cluster;
mod contents;
pub mod dead_letters;
pub mod deploy;
#[cfg(test)]
mod fixtures;
pub mod lifecycle;
pub mod local_settings;
pub mod messages;
pub mod node;
pub mod output_format;
pub mod process;
mod project;
pub mod session;
pub mod show;
mod strategy;
pub mod tasks;
mod templates;
pub mod units;

use bowline_terminal::confirm::YesArgs;
use bowline_terminal::context::{CommandContext, until_interrupted};
use bowline_terminal::exit::{CommandError, CommandResult};
use bowline_types::TenantId;
use clap::{Args, Subcommand};

use self::api::{AgentApiClient, OrganizationArgs};
pub(crate) use self::dead_letters::list_dead_letters;
use self::lifecycle::AgentArg;

#[derive(Debug, Args)]
pub(crate) struct Options {
    #[command(flatten)]
    organization: OrganizationArgs,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[command(defer = true)]
#[allow(clippy::large_enum_variant, reason = "a process parses one command line")]
enum Command {
    /// Create an agent project from a template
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
    Show(AgentArg),
    /// Print an agent's logs
    Logs(show::LogsOptions),
    /// Send an agent a request and print its response
    Invoke(lifecycle::InvokeOptions),
    /// Suspend agents; their messages are queued but not processed
    Suspend(lifecycle::AgentSelectionArgs),
    /// Resume suspended and disabled agents, and those that failed too often
    Resume(lifecycle::AgentSelectionArgs),
    /// Restart an agent, even one that failed too often
    Restart(lifecycle::RestartOptions),
    /// Stop an agent; messages to it are rejected until it is resumed
    Disable(lifecycle::DisableOptions),
    /// Delete an agent and its keys; its queued messages become dead letters
    Delete {
        #[command(flatten)]
        options: lifecycle::DeleteOptions,
        #[command(flatten)]
        sure: YesArgs,
    },
    /// Roll back an agent's deployment in progress, or restore its previous version
    Rollback(lifecycle::RollbackOptions),
    /// List deployments, show one, or undo it
    Deployments(deploy::ListOptions),
    /// Manage messages that no agent handled
    #[command(subcommand, name = "dead-letters")]
    Letters(dead_letters::Command),
    /// List the slow agents
    Slow(show::SlowOptions),
    /// Show how an agent spends its time
    Profile(show::ProfileOptions),
    /// Manage tasks that agents bid for
    #[command(subcommand)]
    Tasks(tasks::Command),
    /// Show the state of the node that hosts the agents
    Node,
    /// Open or close the circuit breaker; messages are queued while it is open
    Breaker(node::BreakerOptions),
    /// Reject client messages until the mailboxes are empty
    Drain(node::DrainOptions),
    /// Free unused agent memory
    Collect(node::MemoryCollectionOptions),
    /// Stop all agents on the node immediately
    EmergencyStop(node::StopOptions),
}

pub(crate) async fn run(context: &CommandContext, options: Options) -> CommandResult {
    let api = &AgentApiClient::new(context, options.organization)?;
    match options.command {
        Command::Create(options) => project::run(context, &options),
        Command::Build(options) => project::build::run(context, &options),
        Command::Test(options) => project::test::run(context, &options),
        Command::Deploy(options) => Box::pin(deploy::run(api, options)).await,
        Command::List(options) => show::list(api, options).await,
        Command::Show(one) => show::show(api, one).await,
        Command::Logs(options) => show::logs(api, options).await,
        Command::Invoke(options) => lifecycle::invoke(api, options).await,
        Command::Suspend(chosen) => lifecycle::suspend_or_resume(api, chosen, "suspend").await,
        Command::Resume(chosen) => lifecycle::suspend_or_resume(api, chosen, "resume").await,
        Command::Restart(options) => lifecycle::restart(api, options).await,
        Command::Disable(options) => lifecycle::disable(api, options).await,
        Command::Delete { options, sure } => lifecycle::delete(api, options, sure).await,
        Command::Rollback(options) => lifecycle::rollback(api, options).await,
        Command::Deployments(options) => deploy::list(api, options).await,
        Command::Letters(what) => dead_letters::run(api, what).await,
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

/// Prints an agent's state and the reason for it.
pub(crate) async fn explain(
    context: &CommandContext,
    tenant: Option<TenantId>,
    agent: String,
) -> CommandResult {
    show::show(&AgentApiClient::new(context, OrganizationArgs { organization: tenant })?, AgentArg { agent })
        .await
}

/// Explains a message between agents. Returns `false` if the node has no such message.
pub(crate) async fn explain_message(
    context: &CommandContext,
    tenant: Option<TenantId>,
    id: &str,
) -> Result<bool, CommandError> {
    messages::explain(&AgentApiClient::new(context, OrganizationArgs { organization: tenant })?, id).await
}
