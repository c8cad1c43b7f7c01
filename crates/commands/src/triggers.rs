//! The commands for triggers, endpoints, deliveries and the delivery queue.

mod breakers;
mod deliveries;
mod endpoints;
mod queue;
mod rules;

use bowline_client::Call;
use bowline_terminal::context::{CommandContext, block_on};
use bowline_terminal::exit::CommandResult;
use bowline_types::TenantId;
use clap::{Args, Subcommand};

pub(crate) use self::deliveries::list_dead_letters;
pub(crate) use self::rules::{call_with_organization, list_with_organization};

// Commands for triggers and their deliveries.
#[derive(Debug, Subcommand)]
#[command(defer = true)]
pub(crate) enum Command {
    /// Manage triggers, which run actions when events match conditions
    #[command(subcommand)]
    Triggers(rules::Command),
    /// Create webhook endpoints, rotate secrets, inspect and replay deliveries
    #[command(subcommand)]
    Endpoints(endpoints::Command),
    /// Inspect, retry and delete trigger deliveries
    #[command(subcommand)]
    Deliveries(deliveries::Command),
    /// Show the depth of the queue, or wait until it is empty
    #[command(subcommand)]
    Queue(queue::Command),
}

/// The header that names the organization of a request.
const ORGANIZATION_HEADER: &str = "x-organization-id";

// The organization of a request.
#[derive(Debug, Clone, Copy, Default, Args)]
pub(crate) struct OrganizationArgs {
    /// The organization [default: the key's own; with an administrator's key, this machine's, or all in lists that span organizations]
    #[arg(long, value_name = "UUID", env = "BOWLINE_ORGANIZATION")]
    pub(crate) organization: Option<TenantId>,
}

impl OrganizationArgs {
    /// Adds the organization header to a request, if one was specified.
    pub(crate) fn add_header_to(self, call: Call) -> Call {
        match self.organization {
            Some(organization) => call.header(ORGANIZATION_HEADER, organization),
            None => call,
        }
    }
}

pub(crate) fn run(context: &CommandContext, command: Command) -> CommandResult {
    match command {
        Command::Triggers(what) => block_on(rules::run(context, what)),
        Command::Endpoints(what) => block_on(endpoints::run(context, what)),
        Command::Deliveries(what) => block_on(deliveries::run(context, what)),
        Command::Queue(what) => block_on(queue::run(context, what)),
    }
}
