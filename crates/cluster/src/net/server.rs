//! Incoming connections.
//!
//! Nothing is parsed before the peer has presented a node certificate. Handshakes are limited in time and number; at the
//! limit the oldest is dropped, so idle sockets cannot lock out the members.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use bowline_runtime::async_trait;
use tokio::io::AsyncWriteExt as _;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{Semaphore, mpsc};
use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::client::{HANDSHAKE_TIME_MAX, configure};
use super::tls::{self, ClusterTlsContext};
use super::wire::{
    self, ClusterRequest, HELLO_BYTES_MAX, HandshakeHello, HandshakeReply, PeerReply, PeerTlsStream,
    QUEUED_FRAMES_MAX,
};
use crate::settings::with_port;
use crate::{AdmissionRejectionReason, ClusterError, POLL_INTERVAL};

const HANDSHAKES_MAX: usize = 256;
const CONNECTIONS_MAX: usize = 1_024;
/// The maximum number of requests in flight per connection. Further requests are rejected, because waiting
/// could deadlock handlers that call each other.
const REQUESTS_MAX: usize = 16_384;

/// An authenticated peer.
pub(crate) struct AuthenticatedPeer {
    pub(crate) name: String,
    /// The address on which the peer listens.
    pub(crate) address: String,
    pub(crate) hello: HandshakeHello,
}

/// The handler of connections to the cluster port.
#[async_trait]
pub(crate) trait ClusterPortHandler: Send + Sync + 'static {
    fn storage_level(&self) -> u32;
    fn admit(&self, caller: &AuthenticatedPeer) -> HandshakeReply;
    async fn serve(
        self: Arc<Self>,
        caller: AuthenticatedPeer,
        stream: PeerTlsStream,
    ) -> Result<(), ClusterError>;
    async fn handle(self: Arc<Self>, caller: &AuthenticatedPeer, request: ClusterRequest) -> PeerReply;
    fn connection_failed(&self, peer: &str, error: &ClusterError);
}

#[derive(Clone)]
struct PeerConnectionAcceptor {
    tls: Arc<ClusterTlsContext>,
    endpoint: Arc<dyn ClusterPortHandler>,
    connections: Arc<Semaphore>,
}

pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(1_024)
}

pub(crate) async fn listen(
    listener: TcpListener,
    tls: Arc<ClusterTlsContext>,
    endpoint: Arc<dyn ClusterPortHandler>,
    stop: CancellationToken,
) {
    let acceptor =
        PeerConnectionAcceptor { tls, endpoint, connections: Arc::new(Semaphore::new(CONNECTIONS_MAX)) };
    let mut handshakes = VecDeque::<JoinHandle<()>>::new();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let Ok((socket, source)) = accepted else {
            // Typically the process is out of file descriptors.
            sleep(POLL_INTERVAL).await;
            continue;
        };
        handshakes.retain(|handshake| !handshake.is_finished());
        if handshakes.len() == HANDSHAKES_MAX
            && let Some(oldest) = handshakes.pop_front()
        {
            oldest.abort();
        }
        let acceptor = acceptor.clone();
        let source = source.ip().to_canonical();
        handshakes.push_back(bowline_runtime::spawn(async move {
            if let Ok(Err(error)) =
                timeout(HANDSHAKE_TIME_MAX, Box::pin(acceptor.accept(socket, source))).await
            {
                acceptor.endpoint.connection_failed(&source.to_string(), &error);
            }
        }));
    }
}

impl PeerConnectionAcceptor {
    async fn accept(&self, socket: TcpStream, source: IpAddr) -> Result<(), ClusterError> {
        configure(&socket).map_err(tls::classify_tls_error)?;
        let mut stream: PeerTlsStream = match self.tls.acceptor().accept(socket).into_fallible().await {
            Ok(stream) => Box::new(stream.into()),
            Err((error, mut socket)) => {
                self.endpoint.connection_failed(&source.to_string(), &tls::classify_tls_error(error));
                // Closing with unread input would reset the connection before the peer has read the alert.
                socket.shutdown().await.map_err(tls::classify_tls_error)?;
                return tokio::io::copy(&mut socket, &mut tokio::io::sink())
                    .await
                    .map(drop)
                    .map_err(tls::classify_tls_error);
            }
        };
        let permit = self.connections.clone().try_acquire_owned().map_err(ClusterError::failed)?;
        let caller = self.identify(&mut stream, source).await;
        let welcome = caller.as_ref().map_err(Clone::clone).and_then(|caller| self.endpoint.admit(caller));
        wire::write(&mut stream, wire::encode_frame(&welcome, HELLO_BYTES_MAX)?).await?;
        let caller = welcome.and(caller)?;
        let endpoint = self.endpoint.clone();
        bowline_runtime::spawn(async move {
            let _permit = permit;
            let name = caller.name.clone();
            if let Err(error) = endpoint.clone().serve(caller, stream).await {
                endpoint.connection_failed(&name, &error);
            }
        });
        Ok(())
    }

    async fn identify(
        &self,
        stream: &mut PeerTlsStream,
        source: IpAddr,
    ) -> Result<AuthenticatedPeer, ClusterError> {
        self.tls.require_node(stream)?;
        let name = tls::peer_name(stream)?;
        let level = self.endpoint.storage_level();
        if wire::read::<u32>(stream, HELLO_BYTES_MAX).await? != level {
            // Closing with unread input could reset the connection before the peer has read the rejection.
            let _ = wire::read::<HandshakeHello>(stream, HELLO_BYTES_MAX).await;
            return Err(AdmissionRejectionReason::Version.into_error(format!(
                "{name} does not have its peer's storage level {level}; all members must run releases of one level"
            )));
        }
        let hello: HandshakeHello = wire::read(stream, HELLO_BYTES_MAX).await?;
        let address = match &hello.address {
            Some(address) => with_port(address, hello.port)
                .map_err(|problem| AdmissionRejectionReason::MalformedFrame.into_error(problem))?,
            None => SocketAddr::new(source, hello.port).to_string(),
        };
        Ok(AuthenticatedPeer { name, address, hello })
    }
}

/// Handles each request of a connection in its own task on the current runtime.
pub(crate) async fn serve_requests(
    endpoint: Arc<dyn ClusterPortHandler>,
    caller: AuthenticatedPeer,
    stream: PeerTlsStream,
) -> Result<(), ClusterError> {
    let bytes_max = caller.hello.lane.frame_bytes_max();
    let caller = Arc::new(caller);
    let (mut reader, writer) = tokio::io::split(stream);
    let (frames, queue) = mpsc::channel(QUEUED_FRAMES_MAX);
    let permits = Arc::new(Semaphore::new(REQUESTS_MAX));
    let receive = async {
        loop {
            let (number, request): (u64, ClusterRequest) = wire::read(&mut reader, bytes_max).await?;
            let encode = move |reply: PeerReply| wire::encode_frame(&(number, reply), bytes_max);
            let Ok(permit) = permits.clone().try_acquire_owned() else {
                let busy = ClusterError::Unreachable("the peer has too many requests in flight".to_owned());
                let _ = frames.send(encode(Err(busy))?).await;
                continue;
            };
            let endpoint = endpoint.clone();
            let caller = caller.clone();
            let frames = frames.clone();
            bowline_runtime::spawn(async move {
                let reply = endpoint.handle(&caller, request).await;
                if let Ok(frame) = encode(reply).or_else(|error| encode(Err(ClusterError::failed(error)))) {
                    let _ = frames.send(frame).await;
                }
                drop(permit);
            });
        }
    };
    tokio::select! {
        result = receive => result,
        result = wire::write_queued(writer, queue) => result.map_err(tls::classify_tls_error),
    }
}
