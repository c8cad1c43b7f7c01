//! The gateway's listener with the routes of the node.
//!
//! It is bound before any work starts, and drained before anything that its routes call stops. `bowline-http` bounds
//! the cost of a connection.

use std::net::SocketAddr;
use std::time::Duration;

use axum::Router;
use bowline_http::{Error, Server, ServerLimits};
use bowline_runtime::Shutdown;

use crate::config::Config;
use crate::state::{Api, Dependencies};
use crate::{history, routes};

/// The gateway's routes without a listener, for a caller in the same process, who adds each caller's address
/// (`ConnectInfo`); and the gateway's background work. Both event streams and that work end when `stopping` begins.
pub fn router(
    config: Config,
    dependencies: Dependencies,
    stopping: Shutdown,
) -> (Router, impl Future<Output = ()> + Send + 'static) {
    crate::metrics::declare();
    let serves = dependencies.serves;
    let (api, of_parts) = Api::new(config, dependencies, stopping.clone());
    let router = routes::router(&api, of_parts, serves);
    (router, async move { history::record(&api, &stopping).await })
}

/// The gateway, bound and not yet serving.
#[derive(Debug)]
pub struct Service {
    server: Server,
    api: Api,
}

impl Service {
    /// Binds the address and puts the routes together.
    ///
    /// # Errors
    /// The address can't be listened on.
    pub async fn build(mut config: Config, dependencies: Dependencies) -> Result<Self, Error> {
        crate::metrics::declare();
        let limits = &dependencies.limits;
        let limits = ServerLimits {
            header_secs_max: config.header_secs_max,
            slow_reader_secs_max: limits.slow_reader_secs_max,
            connections_max: limits.connections_max,
        };
        let server = Server::bind(SocketAddr::new(config.host, config.port), limits).await?;
        let server = server.secured(&config.tls)?.with_background(dependencies.line.store.background());
        config.port = server.address().port();
        let serves = dependencies.serves;
        let (api, of_parts) = Api::new(config, dependencies, server.stopping());
        let server = server.serving(routes::router(&api, of_parts, serves));
        Ok(Self { server, api })
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.server.address()
    }

    /// Serves until `shutdown` begins, then finishes what clients have begun, within `grace`.
    ///
    /// # Errors
    /// Connections that did not end within `grace`; they are cut.
    pub async fn run(self, shutdown: Shutdown, grace: Duration) -> Result<(), Error> {
        let Self { server, api } = self;
        let (ended, ()) = tokio::join!(server.run(shutdown.clone(), grace), history::record(&api, &shutdown));
        ended
    }
}
