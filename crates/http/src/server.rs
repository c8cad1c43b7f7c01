//! The HTTP server. It binds before any work starts and drains before any of its dependencies stop.
//!
//! Stalled clients are disconnected: each connection has a timeout for sending request headers and another
//! for reading responses (the kernel's `TCP_USER_TIMEOUT`, plus `unread` for clients that read very slowly).
//! Every connection is accepted, and `connections` decides which ones are served. If a certificate is
//! configured, connections start with a TLS handshake in which the client may negotiate HTTP/2.

use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::ConnectInfo;
use bowline_runtime::{BackgroundRuntime, ShutdownSignal};
use hyper::Request;
use hyper::header::{HOST, HeaderValue};
use hyper::rt::Executor;
use hyper::server::conn::{http1, http2};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use crate::connections::ConnectionLimiter;
use crate::shares::FairShareAccount;
use crate::tls::{HTTP_2, ListenerTls, TlsConfig};

/// The backoff after a failed `accept`, which usually means too many open files.
const ACCEPT_RETRY_MS: u64 = 100;

/// The limit on unsent response bytes in the kernel, which keeps the buffer small for a client that does not
/// read.
const UNSENT_BYTES_MAX: u32 = 256 << 10;

/// The maximum number of concurrent requests on one HTTP/2 connection. Further requests wait at the client.
const STREAMS_MAX: u32 = 32;

/// The send buffer of each HTTP/2 stream. Together they equal what one HTTP/1.1 connection may hold.
const STREAM_UNSENT_BYTES_MAX: usize = 16 << 10;

/// A listener failed to start or to drain in time.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The address can't be listened on.
    #[error("can't listen on {address}: {cause}")]
    Bind {
        /// The address.
        address: SocketAddr,
        /// The operating system error.
        cause: io::Error,
    },
    /// The certificate or its key can't be used.
    #[error("TLS setup failed: {0}")]
    Tls(String),
    /// Connections were still open when the drain timeout expired.
    #[error("connections were still open {0} s after the drain began")]
    Drain(u64),
}

/// A listener, bound and not yet serving.
#[derive(Debug)]
pub struct HttpServer {
    listener: TcpListener,
    address: SocketAddr,
    router: Router,
    tls: Option<ListenerTls>,
    stopping: ShutdownSignal,
    header_timeout: Duration,
    peer_time: Duration,
    connections: ConnectionLimiter,
    background: BackgroundRuntime,
}

/// Client timeouts and the connection limit. Each value is at least 1.
#[derive(Debug, Clone, Copy)]
pub struct ServerLimits {
    /// The timeout for sending a request's headers, in seconds.
    pub header_secs_max: u64,
    /// How long a client may go without reading before it is disconnected, in seconds. This is also the time
    /// allowed for each 256 KiB of a response.
    pub slow_reader_secs_max: u64,
    /// The maximum number of connections served, shared among client addresses. Requests on further
    /// connections wait, except for health checks and operator requests.
    pub connections_max: usize,
}

impl HttpServer {
    /// Binds the address; there is no route yet.
    ///
    /// # Errors
    /// The address can't be listened on.
    pub async fn bind(address: SocketAddr, limits: ServerLimits) -> Result<Self, Error> {
        let bind_error = |cause| Error::Bind { address, cause };
        let listener = TcpListener::bind(address).await.map_err(bind_error)?;
        let address = listener.local_addr().map_err(bind_error)?;
        let peer_time = Duration::from_secs(limits.slow_reader_secs_max.max(1));
        Ok(Self {
            listener,
            address,
            router: Router::new(),
            tls: None,
            stopping: ShutdownSignal::new(),
            header_timeout: Duration::from_secs(limits.header_secs_max.max(1)),
            peer_time,
            connections: ConnectionLimiter::new(limits.connections_max.max(1), peer_time),
            background: BackgroundRuntime::default(),
        })
    }

    /// Requires TLS on all connections if the settings include a certificate.
    ///
    /// # Errors
    /// The certificate or its key is unusable.
    pub fn with_tls(self, config: &TlsConfig) -> Result<Self, Error> {
        Ok(Self { tls: ListenerTls::open(config).map_err(Error::Tls)?, ..self })
    }

    /// Sets the background executor to which the requests of noisy neighbours are moved.
    pub fn with_background(self, background: &BackgroundRuntime) -> Self {
        Self { background: background.clone(), ..self }
    }

    /// Sets the routes.
    pub fn with_router(self, router: Router) -> Self {
        Self { router, ..self }
    }

    /// Returns a signal that fires when the listener stops. Unbounded responses must end at that point.
    pub fn stopping(&self) -> ShutdownSignal {
        self.stopping.clone()
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Serves until `shutdown` begins, then waits up to `grace` for in-flight requests to finish.
    ///
    /// # Errors
    /// Some connections did not end within `grace` and are cut off.
    pub async fn run(self, shutdown: ShutdownSignal, grace: Duration) -> Result<(), Error> {
        if let Some(tls) = &self.tls {
            bowline_runtime::spawn(tls.clone().reload_periodically(self.stopping()));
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
        tokio::time::timeout(grace, self.connections.wait_until_all_closed())
            .await
            .map_err(|_| Error::Drain(grace.as_secs()))
    }

    async fn accept(&self) -> (TcpStream, SocketAddr) {
        loop {
            match self.listener.accept().await {
                Ok(accepted) => return accepted,
                Err(error) => {
                    tracing::warn!(component = "api", %error, "Failed to accept a connection");
                    // Evict a waiting connection to free a file descriptor for the next one.
                    self.connections.evict_one();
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
        let slot = self.connections.admit(FairShareAccount::of_address(peer.ip()), Arc::clone(&closing));
        let request_received = Arc::new(Notify::new());
        let notices = Arc::clone(&request_received);
        let with_peer = tower::service_fn(move |mut request: Request<hyper::body::Incoming>| {
            notices.notify_one();
            add_host(&mut request);
            request.extensions_mut().insert(ConnectInfo(peer));
            request.extensions_mut().insert(slot.clone());
            tower::ServiceExt::oneshot(router.clone(), request)
        });
        let service = TowerToHyperService::new(with_peer);
        let tls = self.tls.clone();
        let ends = ConnectionCloseSignals { closing, stopping: self.stopping.clone(), peer };
        let mut http1 = http1::Builder::new();
        let mut http2 = http2::Builder::new(Http2RequestExecutor(self.background.clone()));
        http1.timer(TokioTimer::new()).header_read_timeout(self.header_timeout);
        http2
            .timer(TokioTimer::new())
            .keep_alive_interval(self.header_timeout)
            .keep_alive_timeout(self.peer_time)
            .max_concurrent_streams(STREAMS_MAX)
            .max_send_buf_size(STREAM_UNSENT_BYTES_MAX);
        let header_time = self.header_timeout;
        bowline_runtime::spawn(self.background.movable(async move {
            let Some(tls) = tls else {
                let connection = http1.serve_connection(TokioIo::new(stream), service).with_upgrades();
                return ends
                    .drive_connection(connection, |connection| connection.graceful_shutdown(), pending())
                    .await;
            };
            let handshake = tokio::time::timeout(header_time, tls.acceptor().accept(stream));
            let Some(Ok(Ok(stream))) = ends.run_before_first_request(handshake).await else { return };
            if stream.get_ref().1.alpn_protocol() != Some(HTTP_2) {
                let connection = http1.serve_connection(TokioIo::new(stream), service).with_upgrades();
                return ends
                    .drive_connection(connection, |connection| connection.graceful_shutdown(), pending())
                    .await;
            }
            let connection = http2.serve_connection(TokioIo::new(stream), service);
            tokio::pin!(connection);
            // A connection with no request has nothing to drain, and may never progress far enough to receive
            // a graceful shutdown.
            let first = tokio::time::timeout(header_time, request_received.notified());
            tokio::select! {
                _ = connection.as_mut() => return,
                first = ends.run_before_first_request(first) => {
                    if !matches!(first, Some(Ok(()))) {
                        return;
                    }
                }
            }
            // HTTP/1.1 has the same idle timeout between requests.
            let idle = async {
                while tokio::time::timeout(header_time, request_received.notified()).await.is_ok() {}
            };
            ends.drive_connection(
                connection,
                |connection| connection.as_deref_mut().graceful_shutdown(),
                idle,
            )
            .await;
        }));
    }
}

/// Runs each request of an HTTP/2 connection as a separate task that can move to the background
/// independently.
#[derive(Debug, Clone)]
struct Http2RequestExecutor(BackgroundRuntime);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for Http2RequestExecutor {
    fn execute(&self, work: F) {
        bowline_runtime::spawn(self.0.movable(work));
    }
}

/// Adds a missing `Host` header. HTTP/2 carries the host only in the request URI, but request validation
/// reads the header.
fn add_host<B>(request: &mut Request<B>) {
    if request.headers().contains_key(HOST) {
        return;
    }
    let host = request.uri().authority().and_then(|host| HeaderValue::from_str(host.as_str()).ok());
    if let Some(host) = host {
        request.headers_mut().insert(HOST, host);
    }
}

/// The signals that make the server close a connection.
struct ConnectionCloseSignals {
    /// Notified if the connection is evicted for a newer one or the client reads too slowly.
    closing: Arc<Notify>,
    stopping: ShutdownSignal,
    peer: SocketAddr,
}

impl ConnectionCloseSignals {
    /// Runs a step that precedes the first request. Returns `None` if the connection is closed first.
    async fn run_before_first_request<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = work => Some(done),
            () = self.closing.notified() => None,
            () = self.stopping.begun() => None,
        }
    }

    /// Drives a connection until it ends. When the server stops or `idle` resolves, calls `finish` so that
    /// the connection completes its in-flight requests and accepts no new ones.
    async fn drive_connection<C: Future<Output = hyper::Result<()>>>(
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
                // Keep watching for slow readers, because responses may still be unread.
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
