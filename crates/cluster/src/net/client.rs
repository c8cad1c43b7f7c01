//! Outgoing connections.
//!
//! A request fails as unreachable only if it was never queued for the socket. Dropping a request leaves the connection usable.

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bowline_runtime::liveness;
use tokio::net::{TcpSocket, TcpStream, lookup_host};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_util::sync::CancellationToken;

use super::tls;
use super::wire::{
    self, ClusterRequest, HELLO_BYTES_MAX, HandshakeHello, HandshakeReply, PeerReply, PeerTlsStream,
    QUEUED_FRAMES_MAX,
};
use crate::{AdmissionRejectionReason, ClusterError, lock};

const CONNECT_TIME_MAX: Duration = Duration::from_millis(1_500);
pub(crate) const HANDSHAKE_TIME_MAX: Duration = Duration::from_secs(5);

type ResponseWaiters = Mutex<HashMap<u64, oneshot::Sender<PeerReply>>>;

/// The parameters of a new connection.
pub(crate) struct DialOptions {
    pub(crate) connector: TlsConnector,
    /// The address on which this node listens.
    pub(crate) source: IpAddr,
    pub(crate) address: String,
    pub(crate) storage_level: u32,
    pub(crate) hello: HandshakeHello,
}

pub(crate) struct PeerConnection {
    pub(crate) name: String,
    pub(crate) start_id: u64,
    pub(crate) closed: CancellationToken,
    frames: mpsc::Sender<Vec<u8>>,
    frame_bytes_max: usize,
    waiters: Arc<ResponseWaiters>,
    next_number: AtomicU64,
}

/// Removes a waiter whose request ends without a response.
struct WaiterRegistration<'a>(&'a ResponseWaiters, u64);

impl DialOptions {
    /// Returns the stream and the peer's start ID, which identifies its current process.
    pub(crate) async fn establish(&self) -> Result<(PeerTlsStream, u64), ClusterError> {
        let cause = match timeout(HANDSHAKE_TIME_MAX, Box::pin(self.handshake())).await {
            Ok(Err(ClusterError::Unreachable(cause))) => cause,
            Ok(result) => return result,
            Err(_) => "the handshake timed out".to_owned(),
        };
        Err(ClusterError::Unreachable(format!("cannot reach {}: {cause}", self.address)))
    }

    async fn handshake(&self) -> Result<(PeerTlsStream, u64), ClusterError> {
        let mut stream = self.connect().await.map_err(tls::classify_tls_error)?;
        let name = tls::peer_name(&stream)?;
        if let Some(expected) = self.hello.to.as_ref().filter(|expected| **expected != name) {
            return Err(AdmissionRejectionReason::WrongNode
                .into_error(format!("the node at {} is {name}, not {expected}", self.address)));
        }
        let opening = [
            wire::encode_frame(&self.storage_level, HELLO_BYTES_MAX)?,
            wire::encode_frame(&self.hello, HELLO_BYTES_MAX)?,
        ];
        wire::write(&mut stream, opening.concat()).await?;
        let start_id = wire::read::<HandshakeReply>(&mut stream, HELLO_BYTES_MAX).await??;
        Ok((stream, start_id))
    }

    async fn connect(&self) -> io::Result<PeerTlsStream> {
        let mut failure = io::Error::other("the host name has no address");
        for target in lookup_host(&self.address).await? {
            match self.connect_to(target).await {
                Ok(socket) => {
                    return Ok(Box::new(self.connector.connect(target.ip().into(), socket).await?.into()));
                }
                Err(error) => failure = error,
            }
        }
        Err(failure)
    }

    async fn connect_to(&self, target: SocketAddr) -> io::Result<TcpStream> {
        let socket = if target.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        // On a host with several addresses, bind the socket so that firewalls see the address on which the
        // member listens.
        let kind = |ip: IpAddr| (ip.is_ipv4(), ip.is_loopback(), ip.is_unspecified());
        if kind(self.source) == kind(target.ip()) {
            socket.bind((self.source, 0).into())?;
        }
        let socket = timeout(CONNECT_TIME_MAX, socket.connect(target)).await??;
        configure(&socket)?;
        Ok(socket)
    }
}

impl PeerConnection {
    /// The connection runs on the current runtime until it fails, is dropped or `closed` is cancelled.
    pub(crate) async fn open(dial: DialOptions, closed: CancellationToken) -> Result<Self, ClusterError> {
        let (stream, start_id) = dial.establish().await?;
        let name = tls::peer_name(&stream)?;
        let frame_bytes_max = dial.hello.lane.frame_bytes_max();
        let (frames, queue) = mpsc::channel(QUEUED_FRAMES_MAX);
        let waiters = Arc::<ResponseWaiters>::default();
        let connection = Self {
            name,
            start_id,
            closed: closed.clone(),
            frames,
            frame_bytes_max,
            waiters: waiters.clone(),
            next_number: AtomicU64::new(0),
        };
        bowline_runtime::spawn(async move {
            let _closed = closed.clone().drop_guard();
            let (mut reader, writer) = tokio::io::split(stream);
            let receive = async {
                while let Ok((number, reply)) =
                    wire::read::<(u64, PeerReply)>(&mut reader, frame_bytes_max).await
                {
                    if let Some(waiter) = lock(&waiters).remove(&number) {
                        let _ = waiter.send(reply);
                    }
                }
            };
            tokio::select! {
                () = closed.cancelled() => {}
                () = receive => {}
                _ = wire::write_queued(writer, queue) => {}
            }
        });
        Ok(connection)
    }

    pub(crate) async fn request(&self, request: &ClusterRequest, time_max: Duration) -> PeerReply {
        let deadline: Instant = tokio::time::sleep(time_max).deadline();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        let frame = wire::encode_frame(&(number, request), self.frame_bytes_max)?;
        let (sender, receiver) = oneshot::channel();
        lock(&self.waiters).insert(number, sender);
        let _registration = WaiterRegistration(&self.waiters, number);
        if !matches!(timeout_at(deadline, self.frames.send(frame)).await, Ok(Ok(()))) {
            return Err(ClusterError::Unreachable(format!(
                "the connection to {} is closed or congested",
                self.name
            )));
        }
        tokio::select! {
            biased;
            Ok(reply) = receiver => reply,
            () = self.closed.cancelled() => Err(ClusterError::OutcomeUnknown(format!("the connection to {} was lost", self.name))),
            () = tokio::time::sleep_until(deadline) => Err(ClusterError::OutcomeUnknown(format!("{} did not respond in time", self.name))),
        }
    }
}

impl Drop for PeerConnection {
    fn drop(&mut self) {
        self.closed.cancel();
    }
}

impl Drop for WaiterRegistration<'_> {
    fn drop(&mut self) {
        lock(self.0).remove(&self.1);
    }
}

pub(super) fn configure(socket: &TcpStream) -> io::Result<()> {
    socket.set_nodelay(true)?;
    liveness::enable_dead_peer_detection(socket, liveness::SILENCE_MAX)
}
