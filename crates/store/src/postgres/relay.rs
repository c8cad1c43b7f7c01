//! Owns the TCP connections to a PostgreSQL server, so that they end when the server vanishes.
//!
//! sqlx offers neither TCP keepalives nor access to its sockets, and a statement on a dead connection waits forever. sqlx therefore
//! connects to a socket of this process, which forwards the bytes without reading them: TLS still ends in sqlx, under the server's
//! name. The socket is abstract, so it needs no writable folder.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Backoff, liveness};
use sqlx::postgres::PgConnectOptions;
use sqlx::{Connection as _, PgConnection};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpStream, UnixListener, UnixStream, lookup_host};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use uuid::Uuid;

/// The connect timeout for each address that the server's name resolves to.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);
/// The timeout for opening a connection outside the pool, including TLS and authentication.
const LOGIN_TIME_MAX: Duration = Duration::from_secs(30);
const CONNECT_BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const BUFFER_BYTES: usize = 64 << 10;

/// Relays connections to one server. They stay open after the relay is dropped.
#[derive(Debug)]
pub(crate) struct PostgresRelay {
    options: PgConnectOptions,
    route: Arc<UpstreamRoute>,
    /// `None` if the URL names a local socket, to which sqlx connects directly.
    acceptor: Option<JoinHandle<()>>,
}

#[derive(Debug)]
struct UpstreamRoute {
    host: String,
    port: u16,
    silence_timeout: Duration,
    last_failure: watch::Sender<Option<ConnectFailure>>,
    /// Connections opened at or before this time are closed.
    closed_until: watch::Sender<Option<Instant>>,
}

#[derive(Debug)]
struct ConnectFailure {
    attempted_at: Instant,
    kind: io::ErrorKind,
    message: String,
}

impl PostgresRelay {
    /// `host_address` is libpq's `hostaddr`, which replaces the lookup of the host name.
    pub(crate) fn open(
        options: PgConnectOptions,
        host_address: Option<String>,
        silence_max: Duration,
    ) -> io::Result<Self> {
        let host = host_address.unwrap_or_else(|| options.get_host().trim_matches(['[', ']']).to_owned());
        let route = Arc::new(UpstreamRoute {
            host,
            port: options.get_port(),
            silence_timeout: silence_max,
            last_failure: watch::Sender::default(),
            closed_until: watch::Sender::default(),
        });
        let is_local = options.get_socket().is_some() || options.get_host().starts_with('/');
        if is_local {
            return Ok(Self { options, route, acceptor: None });
        }
        // The leading zero byte selects the abstract namespace. sqlx appends the usual name of PostgreSQL's socket.
        let folder = format!("\0bowline-{}", Uuid::new_v4());
        let listener = UnixListener::bind(format!("{folder}/.s.PGSQL.{}", route.port))?;
        let acceptor = bowline_runtime::spawn(accept(listener, Arc::clone(&route)));
        Ok(Self { options: options.socket(folder), route, acceptor: Some(acceptor) })
    }

    /// Options whose first connection reads the URL's certificates and key from their files. While the server is unreachable,
    /// connecting with them waits, so the caller needs a deadline.
    pub(crate) fn options(&self) -> PgConnectOptions {
        // sqlx caches the files' content in the options and their clones, until a TLS option is set again.
        self.options.clone().ssl_mode(self.options.get_ssl_mode())
    }

    /// Opens one connection, or fails as soon as the server is found unreachable.
    pub(crate) async fn connect(&self) -> sqlx::Result<PgConnection> {
        let began = Instant::now();
        let options = self.options();
        tokio::select! {
            connection = PgConnection::connect_with(&options) => connection,
            error = self.route.failure_since(began) => Err(error.into()),
            () = sleep(LOGIN_TIME_MAX) => {
                let message = format!("the server did not complete a login within {} s", LOGIN_TIME_MAX.as_secs());
                Err(io::Error::new(io::ErrorKind::TimedOut, message).into())
            }
        }
    }

    /// Closes the connections opened at or before `moment`. Their statements fail as on any lost connection.
    pub(crate) fn close_opened_up_to(&self, moment: Instant) {
        self.route.closed_until.send_modify(|until| *until = Some(moment).max(*until));
    }
}

impl Drop for PostgresRelay {
    fn drop(&mut self) {
        if let Some(acceptor) = &self.acceptor {
            acceptor.abort();
        }
    }
}

async fn accept(listener: UnixListener, route: Arc<UpstreamRoute>) {
    loop {
        let client = match listener.accept().await {
            Ok((client, _)) => client,
            Err(error) => {
                // Typically the process is out of file descriptors.
                route.record_failure(Instant::now(), &error);
                sleep(ACCEPT_BACKOFF).await;
                continue;
            }
        };
        // An abstract socket has no permissions, and the server may trust connections that this process opens.
        let peer = client.peer_cred().ok().and_then(|peer| peer.pid());
        if peer.map(i32::cast_unsigned) == Some(std::process::id()) {
            bowline_runtime::spawn(Arc::clone(&route).serve(client));
        }
    }
}

impl UpstreamRoute {
    async fn serve(self: Arc<Self>, client: UnixStream) {
        let began = Instant::now();
        let mut closed_until = self.closed_until.subscribe();
        tokio::select! {
            () = self.forward(client) => {}
            _ = closed_until.wait_for(|until| *until >= Some(began)) => {}
        }
    }

    /// Returns when sqlx has closed its side.
    async fn forward(&self, mut client: UnixStream) {
        let mut opening = Vec::new();
        let mut server = tokio::select! {
            server = self.connect_with_retries() => server,
            () = buffer_until_closed(&mut client, &mut opening) => return,
        };
        let (from_client, mut to_client) = client.split();
        let (from_server, mut to_server) = server.split();
        let mut from_client = BufReader::with_capacity(BUFFER_BYTES, opening.as_slice().chain(from_client));
        let mut from_server = BufReader::with_capacity(BUFFER_BYTES, from_server);
        let requests = async {
            // After a failed write, sqlx must still be able to read why the server has closed the connection.
            if tokio::io::copy_buf(&mut from_client, &mut to_server).await.is_err() {
                drop(tokio::io::copy_buf(&mut from_client, &mut tokio::io::sink()).await);
            }
        };
        let responses = async {
            if let Err(error) = tokio::io::copy_buf(&mut from_server, &mut to_client).await {
                tracing::debug!(component = "store", %error, "A database connection has failed");
            }
            drop(to_client.shutdown().await);
            std::future::pending().await
        };
        tokio::select! {
            () = requests => {}
            () = responses => {}
        }
    }

    /// Keeps retrying, so that the caller gets the pool's own timeout. That error shows that nothing was
    /// sent, which an error from a closed socket would not.
    async fn connect_with_retries(&self) -> TcpStream {
        let mut backoff = CONNECT_BACKOFF;
        loop {
            let attempted_at = Instant::now();
            match self.connect().await {
                Ok(server) => return server,
                Err(error) => self.record_failure(attempted_at, &error),
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Resolves the name every time, because a failover may have moved it.
    async fn connect(&self) -> io::Result<TcpStream> {
        let mut failure = io::Error::other("the host name has no address");
        for address in lookup_host((self.host.as_str(), self.port)).await? {
            match timeout(CONNECT_TIME_MAX, TcpStream::connect(address)).await {
                Ok(Ok(server)) => {
                    server.set_nodelay(true)?;
                    liveness::enable_dead_peer_detection(&server, self.silence_timeout)?;
                    return Ok(server);
                }
                Ok(Err(error)) => failure = error,
                Err(_) => failure = io::Error::new(io::ErrorKind::TimedOut, "connecting timed out"),
            }
        }
        Err(failure)
    }

    fn record_failure(&self, attempted_at: Instant, error: &io::Error) {
        let failure = ConnectFailure { attempted_at, kind: error.kind(), message: error.to_string() };
        self.last_failure.send_replace(Some(failure));
    }

    /// Waits for a connection attempt that began at or after `moment` to fail. An earlier attempt does not
    /// count, because it may have gone to the server's previous address.
    async fn failure_since(&self, moment: Instant) -> io::Error {
        let mut failures = self.last_failure.subscribe();
        loop {
            if let Some(failure) = &*failures.borrow_and_update()
                && failure.attempted_at >= moment
            {
                return io::Error::new(failure.kind, failure.message.clone());
            }
            // This route holds the sender, so the channel stays open.
            drop(failures.changed().await);
        }
    }
}

/// Reads into `opening` until the client disconnects. This preserves the first message, which sqlx sends
/// before it waits for the server.
async fn buffer_until_closed(client: &mut UnixStream, opening: &mut Vec<u8>) {
    while client.read_buf(opening).await.is_ok_and(|bytes| bytes > 0) {}
}
