//! Sets up sessions on a PostgreSQL server, and checks that the server is suitable for the event log.
//!
//! Session settings are applied after connecting, because poolers such as PgBouncer reject them in the
//! startup message. A connection must keep the same session for its whole life. Transaction pooling is
//! rejected, because settings, notifications and prepared statements would end up on other connections. This
//! module writes no data.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bowline_runtime::liveness;
use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, Connection, PgConnection, PgPool, Row};
use tokio::time::Instant;

use super::error::to_store_error;
use super::history;
use super::relay::PostgresRelay;
use crate::StoreError;

/// The encodings that can store any event. With SQL_ASCII, the server stores the client's UTF-8 unconverted.
const ENCODINGS: [&str; 2] = ["UTF8", "SQL_ASCII"];

/// Round trips for TCP, TLS, authentication, session settings and a first query, with a margin.
const CONNECTION_ROUND_TRIPS: u32 = 16;

/// How long the pool keeps using loaded certificates for new connections before it reads them again.
const CERTIFICATES_AGE_MAX: Duration = Duration::from_secs(1);

/// How long a trivial statement may take. It is shorter than the timeouts that would report the database as
/// unavailable.
const FIRST_STATEMENT_WAIT: Duration = Duration::from_millis(900);

/// How long the server may stay silent on a connection opened without a store. A busy server that is loading
/// a backup may accept no data for a while.
const BULK_SILENCE_MAX: Duration = Duration::from_secs(120);

/// The error message for a pooler that moves a connection between server sessions.
pub(crate) const TRANSACTION_POOLING_MESSAGE: &str = "transaction pooling is not supported: set pool_mode = session for this database in PgBouncer, or connect directly to the server";

/// Parses a database URL.
///
/// # Errors
/// The URL is invalid, or requests something that this client does not support. The message contains no
/// password.
fn parse_url(url: &str) -> Result<PgConnectOptions, StoreError> {
    let refused = |problem: String| Err(StoreError::Unfit(format!("its URL {problem}")));
    let address = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = address.split(['/', '?', '#']).next().unwrap_or_default();
    let hosts = authority.rsplit_once('@').map_or(authority, |(_, hosts)| hosts);
    if hosts.contains(',') {
        let problem = "lists several hosts: specify one that routes to the primary (a virtual address, HAProxy, or PgBouncer with pool_mode = session)";
        return refused(problem.to_owned());
    }
    match super::libpq::parse_connect_options(url, &super::libpq::process_variable) {
        // PgBouncer does not support `extra_float_digits`, and none of our columns is a float.
        Ok(options) => Ok(options.extra_float_digits(None::<i8>)),
        Err(problem) => refused(problem),
    }
}

/// Opens one connection without a store. It has the server's default settings.
///
/// # Errors
/// The URL is invalid, or the server is unreachable or rejects the login.
pub async fn connect_once(url: &str, application_name: &str) -> Result<PgConnection, StoreError> {
    open_relay(url, application_name, BULK_SILENCE_MAX)?
        .connect()
        .await
        .map_err(|error| to_store_error(&error))
}

fn open_relay(url: &str, application_name: &str, silence_max: Duration) -> Result<PostgresRelay, StoreError> {
    let options = parse_url(url)?.application_name(application_name);
    let host_address = super::libpq::host_address(url, &super::libpq::process_variable);
    PostgresRelay::open(options, host_address, silence_max).map_err(|error| to_store_error(&error.into()))
}

/// The primary that the latest session has reached.
#[derive(Debug)]
struct ObservedPrimary {
    /// The start time of its postmaster, which distinguishes servers.
    started_at: String,
    last_reached: Instant,
}

/// Opens and configures the store's sessions. Reasonably cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct PostgresSessionFactory {
    relay: Arc<PostgresRelay>,
    primary: Arc<Mutex<Option<ObservedPrimary>>>,
    /// The statements that every session begins with.
    settings: String,
    /// The last measured round-trip time, shared by all clones.
    round_trip: Arc<Mutex<Duration>>,
}

impl PostgresSessionFactory {
    /// Configures sessions for `url`. They appear as `application_name` in `pg_stat_activity`, and have the
    /// given statement and lock timeouts in milliseconds.
    pub(crate) fn new(
        url: &str,
        application_name: &str,
        statement_ms_max: u64,
        lock_ms_max: u64,
    ) -> Result<Self, StoreError> {
        let settings = format!(
            "SET statement_timeout = {statement_ms_max};
             SET lock_timeout = {lock_ms_max};
             SET idle_in_transaction_session_timeout = 60000;
             -- Every look-up has its index, also before the first ANALYZE has told the planner so.
             SET enable_seqscan = off;
             -- That setting makes a scan of a tiny table look costly enough to be compiled, which takes half a second.
             SET jit = off;
             -- That a table is there already is no news for an operator.
             SET client_min_messages = warning;
             -- What an append reads under its locks must be newer than the locks.
             SET default_transaction_isolation = 'read committed';
             -- A database may be told not to wait for its disk; an acknowledgement of ours does wait. What is stricter than
             -- `on`, such as `remote_apply`, stays.
             SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') = 'off';
             -- A node that vanishes must not keep its locks from the others.
             SET tcp_keepalives_idle = {idle_secs};
             SET tcp_keepalives_interval = {interval_secs};
             SET tcp_keepalives_count = {probes};
             SET tcp_user_timeout = {silence_ms};
             {report_level};
             SELECT extract(epoch FROM pg_postmaster_start_time())::text, pg_is_in_recovery()",
            idle_secs = liveness::IDLE_TIME.as_secs(),
            interval_secs = liveness::PROBE_INTERVAL.as_secs(),
            probes = liveness::PROBES_MAX,
            silence_ms = liveness::SILENCE_MAX.as_millis(),
            report_level = super::nodes::report_level_sql(),
        );
        Ok(Self {
            relay: Arc::new(open_relay(url, application_name, liveness::SILENCE_MAX)?),
            primary: Arc::default(),
            settings,
            round_trip: Arc::default(),
        })
    }

    /// The options for a pool, which must have an acquire timeout.
    pub(crate) fn options(&self) -> PgConnectOptions {
        self.relay.options()
    }

    /// Closes every connection, including those that wait for the server.
    pub(crate) fn close_all(&self) {
        self.relay.close_opened_up_to(Instant::now());
    }

    /// Periodically makes the pool's new connections pick up renewed certificates. Never returns.
    pub(crate) async fn renew_certificates(self, pool: PgPool) {
        loop {
            tokio::time::sleep(CERTIFICATES_AGE_MAX).await;
            pool.set_connect_options(self.options());
        }
    }

    /// Applies the store's session settings to a new connection, and records which primary it reached.
    pub(crate) async fn configure_session(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let settings = sqlx::raw_sql(AssertSqlSafe(self.settings.as_str()));
        let rows = self.run_first_statement(settings.fetch_all(connection)).await?;
        let server = rows.last().ok_or(sqlx::Error::RowNotFound)?;
        let is_standby: bool = server.try_get(1)?;
        if !is_standby {
            self.record_primary(server.try_get(0)?);
        }
        Ok(())
    }

    /// Records which primary a session reached. If the primary has changed, closes the connections to the
    /// previous one, because TCP keepalives do not detect dead connections that end at a proxy or at a frozen
    /// server.
    fn record_primary(&self, started_at: String) {
        let mut primary = self.primary.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(previous) = primary.as_ref()
            && previous.started_at != started_at
        {
            // Every new session calls this function, so no session opened after `last_reached` is connected
            // to the previous server.
            self.relay.close_opened_up_to(previous.last_reached);
        }
        *primary = Some(ObservedPrimary { started_at, last_reached: Instant::now() });
    }

    /// Runs a new connection's first statement. A pooler accepts the login, and then holds this statement until a session is free.
    pub(crate) async fn run_first_statement<T>(&self, statement: impl Future<Output = T>) -> T {
        let mut statement = std::pin::pin!(statement);
        match tokio::time::timeout(FIRST_STATEMENT_WAIT + self.network_allowance(), &mut statement).await {
            Ok(result) => result,
            Err(_) => {
                super::error::record_queued_session();
                statement.await
            }
        }
    }

    /// Opens a connection outside the pool.
    pub(crate) async fn connect(&self) -> sqlx::Result<PgConnection> {
        let mut connection = self.relay.connect().await?;
        self.configure_session(&mut connection).await?;
        Ok(connection)
    }

    /// Measures the round-trip time as the fastest of three pings, which excludes most scheduling delays.
    pub(crate) async fn measure_round_trip(&self, connection: &mut PgConnection) -> sqlx::Result<()> {
        let mut fastest = Duration::MAX;
        for _ in 0..3 {
            let started = Instant::now();
            connection.ping().await?;
            fastest = fastest.min(started.elapsed());
        }
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner) = fastest;
        Ok(())
    }

    /// The time that a new connection and its first query spend on the network.
    pub(crate) fn network_allowance(&self) -> Duration {
        *self.round_trip.lock().unwrap_or_else(PoisonError::into_inner) * CONNECTION_ROUND_TRIPS
    }

    /// Rejects a server that is unsuitable for the event log, and a pooler in transaction mode. `time_max` is
    /// the timeout for opening a second connection.
    pub(crate) async fn check_server(&self, time_max: Duration) -> Result<(), StoreError> {
        let mut first = self.connect().await.map_err(|e| to_store_error(&e))?;
        let (session, encoding) = session_identity(&mut first).await.map_err(|e| to_store_error(&e))?;
        if !ENCODINGS.contains(&encoding.as_str()) {
            if history(&mut first).await.map_err(|e| to_store_error(&e))?.is_empty() {
                return Err(StoreError::Unfit(format!(
                    "its encoding is {encoding}, which lacks letters that events have: make one with \
                     CREATE DATABASE … ENCODING 'UTF8' TEMPLATE template0"
                )));
            }
            tracing::warn!(
                component = "store",
                encoding,
                "Writes with characters outside the database's encoding will fail; restore a backup into a UTF8 database"
            );
        }
        self.measure_round_trip(&mut first).await.map_err(|e| to_store_error(&e))?;
        // Keep the first connection open. If the second gets the same server session, a pooler is sharing
        // sessions.
        let second = async {
            let mut second = self.connect().await?;
            let (session, _) = session_identity(&mut second).await?;
            second.close().await?;
            Ok(session)
        };
        let second = tokio::time::timeout(time_max + self.network_allowance(), second).await;
        let second = second.map_err(|_| {
            StoreError::Unavailable(format!(
                "opening a second connection timed out: a node needs several{}",
                super::error::pooler_hint()
            ))
        })?;
        let is_shared = second.map_err(|e: sqlx::Error| to_store_error(&e))? == session;
        drop(first.close().await);
        match is_shared {
            true => Err(StoreError::Unfit(TRANSACTION_POOLING_MESSAGE.to_owned())),
            false => Ok(()),
        }
    }
}

/// Returns an identifier of the connection's server session, and the database's encoding. It uses one simple
/// query, because a pooler may send the next message to another session.
async fn session_identity(connection: &mut PgConnection) -> sqlx::Result<(String, String)> {
    let sql =
        "SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time(), current_setting('server_encoding')";
    let row = sqlx::raw_sql(sql).fetch_one(connection).await?;
    Ok((row.try_get(0)?, row.try_get(1)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unusable_url_error_gives_reason_without_password() {
        for (url, reason) in [
            ("postgres://u:hunter2@a:5432,b:5432/line?target_session_attrs=read-write", "several hosts"),
            ("postgres://a,b/line", "several hosts"),
            ("postgres://u:hunter2@a:port/line", "can't be read"),
        ] {
            let refused = parse_url(url).unwrap_err();
            let text = refused.to_string();
            assert!(text.contains(reason) && !text.contains("hunter2") && !refused.retryable(), "{text}");
        }
        // A comma in a password is not a host separator.
        assert_eq!(parse_url("postgres://u:a,b@there/line").unwrap().get_host(), "there");
    }
}
