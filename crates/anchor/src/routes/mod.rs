//! Anchors over HTTP: ask for one, compare one with the chain, list them, and solve problems of anchoring.
//!
//! The anchoring process decides and sends; these routes say who may ask, and render. The gateway serves them.

mod external;
pub(crate) mod operate;
mod refusal;
pub(crate) mod rows;
mod twins;
pub(crate) mod wishes;

use bowline_http::{Routes, routes};

use crate::Handle;

/// The state of the routes of anchors.
#[derive(Debug, Clone)]
pub struct AnchorRoutes {
    /// The operations on anchors for other crates.
    pub anchors: Handle,
    /// The line, whose commitments are anchored.
    pub line: bowline_line::Handle,
}

/// The routes and their description, which needs no state.
pub fn routes() -> Routes<AnchorRoutes> {
    Routes::default()
        .with(routes!(wishes::anchor))
        .with(routes!(wishes::commit_and_anchor))
        .with(routes!(wishes::verify))
        .with(routes!(rows::list))
        .with(routes!(rows::get))
        .with(routes!(operate::status))
        .with(routes!(operate::retry))
        .with(routes!(operate::switch))
        .with(routes!(external::pending))
        .with(routes!(external::report))
        .with(routes!(twins::anchor))
        .with(routes!(twins::status))
        .with(routes!(twins::verify))
}
