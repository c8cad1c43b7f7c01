//! The chain's routes on the node's main listener: those of its own listeners, under the node's credentials,
//! and the operator routes.
//!
//! All tenants share one chain: the read permission covers all of it, and the write permission allows
//! transactions. Each route checks the credential, then whether a chain is running, then the request. This
//! module contains no chain logic.

pub(crate) mod accounts;
mod calls;
mod clock;
pub(crate) mod operators;
pub(crate) mod reads;

use std::sync::Arc;
use std::time::Duration;

use bowline_http::{ApiError, EventStreamLimits, EventStreamService, Routes, routes};
use bowline_types::Code;

use crate::accounts::OrganizationAccounts;
use crate::service::Chain;

/// Limits of event streams. A disconnected subscriber resumes from its last position.
const STREAM_LIMITS: EventStreamLimits = EventStreamLimits {
    open_max: 1_000,
    heartbeat: Duration::from_secs(15),
    slow_reader_max: Duration::from_secs(30),
};

/// The state of these routes.
#[derive(Debug, Clone)]
pub(crate) enum ChainRouteState {
    /// No chain is configured.
    Unset,
    /// The chain runs in another process, which owns its folder.
    Elsewhere,
    /// The chain runs in this process, with its open event streams and the organizations' accounts.
    Here(Chain, EventStreamService, Arc<OrganizationAccounts>),
}

impl ChainRouteState {
    /// The route state for a chain that this process runs.
    pub(crate) fn local(chain: Chain, accounts: Arc<OrganizationAccounts>) -> Self {
        let streams = EventStreamService::new(STREAM_LIMITS, chain.stopping.clone());
        Self::Here(chain, streams, accounts)
    }

    fn chain(&self) -> Result<&Chain, ApiError> {
        self.chain_and_streams().map(|(chain, _)| chain)
    }

    fn chain_and_streams(&self) -> Result<(&Chain, &EventStreamService), ApiError> {
        self.parts().map(|(chain, streams, _)| (chain, streams))
    }

    fn parts(&self) -> Result<(&Chain, &EventStreamService, &OrganizationAccounts), ApiError> {
        let problem = match self {
            Self::Here(chain, streams, accounts) => return Ok((chain, streams, accounts)),
            Self::Unset => "this node has no contract chain; set `chain.id`",
            Self::Elsewhere => {
                "another process runs the chain; send the request to the one with the role `chain`"
            }
        };
        Err(ApiError::new(Code::SubsystemDisabled, problem))
    }
}

/// The routes and their OpenAPI document, which needs no state.
pub(crate) fn routes() -> Routes<ChainRouteState> {
    Routes::default()
        .with(routes!(calls::call))
        .with(routes!(accounts::account))
        .with(routes!(accounts::put_contract))
        .with(routes!(reads::status))
        .with(routes!(reads::stats))
        .with(routes!(reads::pool))
        .with(routes!(reads::execution))
        .with(routes!(reads::bridge))
        .with(routes!(reads::blocks))
        .with(routes!(reads::receipts))
        .with(routes!(reads::receipt))
        .with(routes!(reads::explain))
        .with(routes!(reads::events))
        .with(routes!(operators::promote))
        .with(routes!(clock::accept))
        .with(routes!(operators::snapshots, operators::write_snapshot))
        .with(routes!(operators::letters))
        .with(routes!(operators::retry))
}
