//! HTTP routes for chain events and the indexer's status, and the indexer's own status listener.
//!
//! The gateway serves [`routes()`] to principals with read permission. [`IndexerStatusListener`] has its own address
//! and requires no credentials.

pub(crate) mod events;
pub(crate) mod rescans;
mod status_listener;

use bowline_http::{Routes, routes};

pub use self::events::ChainEvent;
pub use self::status_listener::{IndexerStatusListener, status_routes};
use crate::IndexerHandle;

/// The state of the routes of chains.
#[derive(Debug, Clone)]
pub struct IndexerRoutes {
    /// The status of this process's chains.
    pub indexer: IndexerHandle,
    /// The event log that holds the chains' events.
    pub line: bowline_event_log::EventLogHandle,
    /// Whether this process indexes.
    pub runs_here: bool,
    /// The IDs of the chains that are no longer indexed.
    pub retired_chains: Vec<u64>,
}

/// Returns the routes and their OpenAPI document, which needs no state.
pub fn routes() -> Routes<IndexerRoutes> {
    Routes::default()
        .with(routes!(events::events))
        .with(routes!(events::status))
        .with(routes!(rescans::rescans, rescans::rescan))
}
