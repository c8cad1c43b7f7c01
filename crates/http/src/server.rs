//! The server: bound before any work starts, drained before anything that it depends on stops.
//!
//! Each connection has a time limit for a request's head, and one for refusing bytes (the kernel's `TCP_USER_TIMEOUT`, and
//! `unread` for a client that takes few), so that a stalled client is disconnected. Every connection is accepted; `connections`
//! decides which ones are served. With a certificate a connection begins with a handshake, in which the client may choose HTTP/2.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use bowline_runtime::{Background, Shutdown};
use hyper::Request;
use hyper::header::{HOST, HeaderValue};
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use crate::connections::Connections;
use crate::shares::Account;
use crate::tls::{HTTP_2, Tls, TlsConfig};

/// Milliseconds to wait after the system refused to accept a connection (too many open files, mostly).
const ACCEPT_RETRY_MS: u64 = 100;

/// Bytes that the kernel holds of an answer before it was sent; what a client does not read stays small.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// Requests of one HTTP/2 connection that are answered at once; further ones wait at the client.
const STREAMS_MAX: u32 = 32;

/// Bytes of each of these answers that wait for the connection. Together they are what one connection of HTTP/1.1 may hold.
const STREAM_UNSENT_BYTES_MAX: usize = 16 << 10;

/// A listener could not start, or not end in time.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address can't be listened on.
    #[error("can't listen on {address}: {cause}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The system's reason.
        cause: io::Error,
    },
    /// The certificate or its key can't be used.
    #[error("TLS setup failed: {0}")]
    Tls(String),
    /// Connections were still open when the time to drain was over.
    #[error("connections were still open {0} s after the drain began")]
    Drain(u64),
}

/// A listener, bound and not yet serving.
#[derive(Debug)]
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    router: Router,
    tls: Option<Tls>,
    stopping: Shutdown,
    header_time: Duration,
    peer_time: Duration,
    connections: Connections,
    background: Background,
}

/// Time limits of clients, and the number of connections; each is at least 1.
#[derive(Debug, Clone, Copy)]
pub struct ServerLimits {
    /// Seconds that a client may take to send a request's head.
    pub header_secs_max: u64,
    /// Seconds that a client may refuse bytes before its connection is cut, and that it may take for each 256 KiB of an answer.
    pub slow_reader_secs_max: u64,
    /// Connections that are served, shared between addresses. Requests of further ones wait, but for those for health
    /// and those of operators.
    pub connections_max: usize,
}

impl Server {
    /// Binds the address; there is no route yet.
    ///
    /// # Errors
    /// The address can't be listened on.
    pub async fn bind(address: SocketAddr, limits: ServerLimits) -> Result<Self, Error> {
        let refuse = |cause| Error::Bind { address, cause };
        let listener = TcpListener::bind(address).await.map_err(refuse)?;
        let address = listener.local_addr().map_err(refuse)?;
        let peer_time = Duration::from_secs(limits.slow_reader_secs_max.max(1));
        Ok(Self {
            listener,
            address,
            router: Router::new(),
            tls: None,
            stopping: Shutdown::new(),
            header_time: Duration::from_secs(limits.header_secs_max.max(1)),
            peer_time,
            connections: Connections::new(limits.connections_max.max(1), peer_time),
            background: Background::default(),
        })
    }

    /// Takes connections with TLS alone, if there is a certificate in these settings.
    ///
    /// # Errors
    /// The certificate or its key can't be used.
    pub fn secured(self, config: &TlsConfig) -> Result<Self, Error> {
        Ok(Self { tls: Tls::open(config).map_err(Error::Tls)?, ..self })
    }

    /// Lets the requests of bulky tenants move to this background.
    pub fn with_background(self, background: &Background) -> Self {
        Self { background: background.clone(), ..self }
    }

    /// Sets the routes.
    pub fn serving(self, router: Router) -> Self {
        Self { router, ..self }
    }

    /// Begins when the listener stops: endless answers must end then.
    pub fn stopping(&self) -> Shutdown {
        self.stopping.clone()
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `shutdown` begins, then finishes the open requests, within `grace`.
    ///
    /// # Errors
    /// Connections that did not end within `grace`; they are cut.
    pub async fn run(self, shutdown: Shutdown, grace: Duration) -> Result<(), Error> {
        if let Some(tls) = &self.tls {
            tokio::spawn(tls.clone().keep_current(self.stopping()));
        }
        loop {
            tokio::select! {
                (stream, peer) = self.accept() => self.serve(stream, peer),
                () = shutdown.begun() => break,
            }
        }
        // New connections are refused from here on.
        drop(self.listener);
        self.stopping.begin();
        tokio::time::timeout(grace, self.connections.all_ended())
            .await
            .map_err(|_| Error::Drain(grace.as_secs()))
    }

    async fn accept(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(component = "api", %error, "Connection not accepted");
                    // Its file is the next one's.
                    self.connections.displace();
                    tokio::time::sleep(Duration::from_millis(ACCEPT_RETRY_MS)).await;
                }
            }
        }
    }

    fn serve(&self, stream: TcpStream, peer: SocketAddr) {
        drop(stream.set_nodelay(true));
        drop(SockRef::from(&stream).set_tcp_user_timeout(Some(self.peer_time)));
        drop(SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX));
        let router = self.router.clone();
        let closing = Arc::new(Notify::new());
        let slot = self.connections.enter(Account::of_address(peer.ip()), Arc::clone(&closing));
        let asked = Arc::new(Notify::new());
        let notices = Arc::clone(&asked);
        let with_peer = tower::service_fn(move |mut request: Request<hyper::body::Incoming>| {
            notices.notify_one();
            add_host(&mut request);
            request.extensions_mut().insert(ConnectInfo(peer));
            request.extensions_mut().insert(slot.clone());
            tower::ServiceExt::oneshot(router.clone(), request)
        });
        let service = TowerToHyperService::new(with_peer);
        let (tls, ends) = (self.tls.clone(), Ends { closing, stopping: self.stopping.clone(), peer });
        let (mut http1, mut http2) =
            (http1::Builder::new(), http2::Builder::new(Movable(self.background.clone())));
        http1.timer(TokioTimer::new()).header_read_timeout(self.header_time);
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(self.header_time)
            .keep_alive_timeout(self.peer_time)
            .max_concurrent_streams(STREAMS_MAX)
            .max_send_buf_size(STREAM_UNSENT_BYTES_MAX);
        let header_time = self.header_time;
        tokio::spawn(self.background.movable(async move {
            let Some(tls) = tls else {
                let connection = http1.serve_connection(TokioIo::new(stream), service).with_upgrades();
                return ends.of(connection, |connection| connection.graceful_shutdown(), pending()).await;
            };
            let handshake = tokio::time::timeout(header_time, tls.acceptor().accept(stream));
            let Some(Ok(Ok(stream))) = ends.before(handshake).await else { return };
            if stream.get_ref().1.alpn_protocol() != Some(HTTP_2) {
                let connection = http1.serve_connection(TokioIo::new(stream), service).with_upgrades();
                return ends.of(connection, |connection| connection.graceful_shutdown(), pending()).await;
            }
            let connection = http2.serve_connection(TokioIo::new(stream), service);
            tokio::pin!(connection);
            // A connection without a request has nothing to finish, and may never get so far that it could be told to.
            let first = tokio::time::timeout(header_time, asked.notified());
            tokio::select! {
                _ = connection.as_mut() => return,
                first = ends.before(first) => {
                    if !matches!(first, Some(Ok(()))) {
                        return;
                    }
                }
            }
            // HTTP/1.1 has this limit between two requests, too.
            let idle = async { while tokio::time::timeout(header_time, asked.notified()).await.is_ok() {} };
            ends.of(connection, |connection| connection.as_deref_mut().graceful_shutdown(), idle).await;
        }));
    }
}

/// Runs each request of an HTTP/2 connection as a task that can give way by itself.
#[derive(Debug, Clone)]
struct Movable(Background);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Movable {
    fn execute(&self, work: F) {
        tokio::spawn(self.0.movable(work));
    }
}

/// HTTP/2 names the host in the request's address alone, and the checks of a request look for the header.
fn add_host<B>(request: &mut Request<B>) {
    if request.headers().contains_key(HOST) {
        return;
    }
    let host = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok());
    if let Some(host) = host {
        request.headers_mut().insert(HOST, host);
    }
}

/// The causes for which the server ends a connection.
struct Ends {
    /// Notified if a newer connection needs the place, or the client reads too slowly.
    closing: Arc<Notify>,
    stopping: Shutdown,
    peer: SocketAddr,
}

impl Ends {
    /// The result of what comes before the first request; none if the connection ends first.
    async fn before<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.closing.notified() => None,
            () = self.stopping.begun() => None,
        }
    }

    /// Serves a connection to its end. `finish` lets it answer what it has begun, and nothing new; so it ends also after `idle`.
    async fn of<C: Future<Output = hyper::Result<()>>>(
        self,
        connection: C,
        finish: fn(Pin<&mut C>),
        idle: impl Future<Output = ()>,
    ) {
        let peer = self.peer;
        tokio::pin!(connection);
        let last_request = async {
            tokio::select! {
                () = self.stopping.begun() => {}
                () = idle => {}
            }
        };
        let ended = tokio::select! {
            ended = connection.as_mut() => Some(ended),
            () = self.closing.notified() => None,
            () = last_request => {
                finish(connection.as_mut());
                // Answers may still be unread.
                tokio::select! {
                    ended = connection.as_mut() => Some(ended),
                    () = self.closing.notified() => None,
                }
            }
        };
        match ended {
            Some(Ok(())) => {}
            Some(Err(error)) => {
                tracing::debug!(component = "api", %error, %peer, "Connection ended early");
            }
            None => {
                let cause = "evicted for a newer connection, or the client read too slowly";
                tracing::debug!(component = "api", %peer, cause, "Connection closed");
            }
        }
    }
}
