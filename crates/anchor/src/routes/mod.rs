//! HTTP routes to request, verify and list anchors, and to resolve anchoring problems.
//!
//! The anchoring process makes the decisions and sends the transactions. These routes, served by the gateway,
//! only authorize requests and render responses.

pub(crate) mod anchor_requests;
mod errors;
mod external;
pub(crate) mod operate;
pub(crate) mod rows;
mod twins;

use bowline_http::{Routes, routes};

use crate::AnchorHandle;

/// Shared state of the anchor routes.
#[derive(Debug, Clone)]
pub struct AnchorRoutes {
    /// The anchoring API.
    pub anchors: AnchorHandle,
    /// The event log whose commitments are anchored.
    pub line: bowline_event_log::EventLogHandle,
}

/// Returns the routes and their OpenAPI description, which requires no state.
pub fn routes() -> Routes<AnchorRoutes> {
    Routes::default()
        .with(routes!(anchor_requests::anchor))
        .with(routes!(anchor_requests::commit_and_anchor))
        .with(routes!(anchor_requests::verify))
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
