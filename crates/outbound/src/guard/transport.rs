//! The transport that replaces the network in a simulation, where receivers run in the same process.
//!
//! The guard has already validated the address. A real node uses its HTTP clients instead.

use std::fmt::Debug;

use bowline_runtime::async_trait;

/// A request to a simulated receiver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportRequest {
    /// The HTTP method, such as `POST`.
    pub method: String,
    /// The full URL.
    pub url: String,
    /// The headers, with their names in lowercase.
    pub headers: Vec<(String, String)>,
    /// The body; empty if there is none.
    pub body: Vec<u8>,
}

/// A simulated receiver's response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportResponse {
    /// The HTTP status.
    pub status: u16,
    /// The body.
    pub body: Vec<u8>,
}

/// The connection was lost. The receiver may have received the request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct ConnectionLost(pub String);

/// Carries requests to receivers.
#[async_trait]
pub trait SimulatedTransport: Debug + Send + Sync + 'static {
    /// Sends a request to its receiver and returns the response.
    ///
    /// # Errors
    /// Fails if no response arrived.
    async fn send(&self, request: TransportRequest) -> Result<TransportResponse, ConnectionLost>;
}
