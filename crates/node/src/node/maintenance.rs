//! A node without roles, for a command that writes to the store with the node's keys and rules.
//!
//! It takes the data folder, checks the store's continuity and builds every part as any start does. It serves no client, follows
//! no chain and performs no effect, so it can run while the product that it replaces still has the ports.

use std::net::Ipv4Addr;

use bowline_causation::Automation;

use super::{Error, Node};
use crate::config::{Config, Roles};

impl Node {
    /// Builds a node that only runs the line. The caller runs it for as long as it appends.
    ///
    /// # Errors
    /// As [`Self::build`].
    pub async fn for_maintenance(mut config: Config) -> Result<Self, Error> {
        config.roles = Roles::NONE;
        config.api.host = Ipv4Addr::LOCALHOST.into();
        config.api.port = 0;
        config.backup.interval_hours = 0;
        Self::build(config).await
    }

    /// The journal, and the ports that the parts provide.
    pub fn automation(&self) -> &Automation {
        self.assembly.automation()
    }
}
