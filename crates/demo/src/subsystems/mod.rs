//! The demos that need optional subsystems, which the Cargo feature `demo` of the binary enables.
//!
//! The event log's demo and the witness's demo are in every build, so they must not import from here.

mod agents;
mod anchored;
mod approvals;
mod casper;
mod casper_node;
mod chain;
mod cluster;
mod dev_node;
mod network;
mod node_process;
mod outage;
mod ports;
mod receiver;
mod reputation;
mod story;
mod triggers;
mod triggers_report;

use bowline_terminal::context::CommandContext;
use bowline_terminal::exit::{CommandError, CommandResult};
use dev_node::EvmDevNode;

use crate::{Options, SubsystemDemo};

pub(crate) async fn run(context: &CommandContext, options: &Options, demo: SubsystemDemo) -> CommandResult {
    match demo {
        SubsystemDemo::Agents => Box::pin(agents::run(context, options)).await,
        SubsystemDemo::Anchor => Box::pin(anchored::run(context, options)).await,
        SubsystemDemo::Approvals => Box::pin(approvals::run(context, options)).await,
        SubsystemDemo::Casper => Box::pin(casper::run(context, options)).await,
        SubsystemDemo::Chain => Box::pin(chain::run(context, options)).await,
        SubsystemDemo::Cluster => Box::pin(cluster::run(context, options)).await,
        SubsystemDemo::Story => Box::pin(story::run(context, options)).await,
        SubsystemDemo::Triggers => Box::pin(triggers::run(context, options)).await,
    }
}

impl Options {
    async fn dev_node(&self) -> Result<EvmDevNode, CommandError> {
        EvmDevNode::start(self.rpc_url.as_deref(), self.anvil.as_deref()).await
    }
}
