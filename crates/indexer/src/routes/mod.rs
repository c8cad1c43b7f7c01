//! Chains over HTTP: their events and the indexer's status; and the indexer's own status listener.
//!
//! These routes read and render. [`routes`] is served by the gateway to principals that may read, [`StatusListener`] on an
//! address of its own without a credential.

pub(crate) mod events;
pub(crate) mod rescans;
mod status_listener;

use bowline_http::{Routes, routes};

pub use self::events::ChainEvent;
pub use self::status_listener::{StatusListener, status_routes};
use crate::Handle;

/// The state of the routes of chains.
#[derive(Debug, Clone)]
pub struct IndexerRoutes {
    /// The status of this process's chains.
    pub indexer: Handle,
    /// The line, which the chains' events are on.
    pub line: bowline_line::Handle,
    /// Whether this process indexes.
    pub runs_here: bool,
    /// The IDs of the chains that are no longer indexed.
    pub retired_chains: Vec<u64>,
}

/// The routes and their description, which needs no state.
pub fn routes() -> Routes<IndexerRoutes> {
    Routes::default()
        .with(routes!(events::events))
        .with(routes!(events::status))
        .with(routes!(rescans::rescans, rescans::rescan))
}
