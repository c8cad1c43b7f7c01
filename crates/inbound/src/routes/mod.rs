//! Inbound events over HTTP.
//!
//! Sources are managed with the node's credentials. Senders have only their source's secret.

mod events;
pub(crate) mod sources;

use std::sync::Arc;

use bowline_http::{Routes, routes};

use crate::source::InboundSecretsKey;

/// The state of these routes.
#[derive(Clone)]
pub(crate) struct InboundRoutes {
    pub(crate) line: bowline_event_log::EventLogHandle,
    pub(crate) key: Arc<InboundSecretsKey>,
}

pub(crate) fn routes() -> Routes<InboundRoutes> {
    Routes::default()
        .with(routes!(sources::list))
        .with(routes!(sources::put, sources::delete))
        .with(routes!(sources::check))
        .with(routes!(events::receive, events::handshake))
}
