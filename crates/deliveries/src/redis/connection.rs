//! The connections to Redis, which are replaced when the server becomes a replica or stops responding.
//!
//! Neither a demoted nor a vanished server closes its connections, so the client library never reconnects by itself. A new
//! connection resolves the host name again, or passes through the proxy again, and so reaches the new primary.

use std::time::Duration;

use redis::aio::{ConnectionManager, ConnectionManagerConfig};
use redis::{Client, RedisError, RedisResult};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::Instant;

use super::waiter::listen;

/// The minimum lifetime of a connection. It limits reconnections while the address still leads to a replica.
const LIFETIME_MIN: Duration = Duration::from_millis(500);

/// One connection for commands and one for notifications.
#[derive(Debug)]
pub(super) struct RedisConnections {
    pub(super) commands: ConnectionManager,
    listener: JoinHandle<()>,
    client: Client,
    notifications: watch::Sender<u64>,
    timeout: Duration,
    opened_at: Instant,
}

impl RedisConnections {
    /// Creates the connections, without waiting for the server.
    pub(super) fn open(
        client: Client,
        notifications: watch::Sender<u64>,
        timeout: Duration,
    ) -> RedisResult<Self> {
        let config = ConnectionManagerConfig::new()
            .set_number_of_retries(0)
            .set_connection_timeout(Some(timeout))
            .set_response_timeout(Some(timeout));
        let commands = ConnectionManager::new_lazy_with_config(client.clone(), config)?;
        let listener = bowline_runtime::spawn(listen(client.clone(), notifications.clone(), timeout));
        Ok(Self { commands, listener, client, notifications, timeout, opened_at: Instant::now() })
    }

    pub(super) fn reopen(&mut self) {
        // Opening fails only for invalid settings, and these settings were accepted before.
        if self.opened_at.elapsed() >= LIFETIME_MIN
            && let Ok(new) = Self::open(self.client.clone(), self.notifications.clone(), self.timeout)
        {
            *self = new;
        }
    }
}

impl Drop for RedisConnections {
    fn drop(&mut self) {
        self.listener.abort();
    }
}

/// Whether this error shows that the server is a replica. Before Redis 7, a script wraps such an error in a
/// generic one.
pub(super) fn is_from_replica(error: &RedisError) -> bool {
    matches!(error.code(), Some("READONLY" | "MASTERDOWN"))
        || error.detail().is_some_and(|detail| detail.contains("-READONLY"))
}
