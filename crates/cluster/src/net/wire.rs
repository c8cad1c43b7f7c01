//! Frames and messages.
//!
//! A frame is a big-endian 32-bit length and a value. A connection starts with the caller's storage level, a [`HandshakeHello`] and a
//! [`HandshakeReply`]; after that, requests and responses carry a number and may overlap. The length is checked before anything is
//! allocated, and a malformed frame closes the connection.

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest,
    VoteResponse,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _, BufWriter, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::mpsc;

use super::snapshot::SnapshotFrame;
use super::tls;
use crate::codec::{decode, encode, unseal};
use crate::state::MemberHostMap;
use crate::types::{ClusterCommand, ClusterCommandOutcome, MemberId, RaftLogEntry, Types};
use crate::verify::VerificationCheckpoint;
use crate::{AdmissionRejectionReason, ClusterError, NodeGossipReport, ReplicaCheck};

pub(crate) const HELLO_BYTES_MAX: usize = 4_096;
/// The maximum number of frames queued for one socket.
pub(crate) const QUEUED_FRAMES_MAX: usize = 256;
const BUFFER_BYTES: usize = 16 << 10;

pub(crate) type PeerTlsStream = Box<tokio_rustls::TlsStream<TcpStream>>;
/// The reply to a [`HandshakeHello`]: the start ID of the accepting process, which distinguishes it from other runs of
/// the same node.
pub(crate) type HandshakeReply = Result<u64, ClusterError>;
pub(crate) type PeerReply = Result<ClusterResponse, ClusterError>;

/// The purpose of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum ConnectionLane {
    /// Votes, heartbeats, renewals and gossip.
    Consensus,
    /// Entries and proposals.
    Log,
    Calls,
    Snapshot,
    /// Joining, where one side is not a member.
    Admission,
    /// Calls that do not depend on open stores.
    Direct,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct HandshakeHello {
    pub(crate) lane: ConnectionLane,
    pub(crate) cluster_id: Option<String>,
    pub(crate) id: MemberId,
    pub(crate) start_id: u64,
    /// The name of the intended peer, if the caller knows it.
    pub(crate) to: Option<String>,
    /// The address on which the caller listens. If it is `None`, the caller listens on `port` at the
    /// connection's source address.
    pub(crate) address: Option<String>,
    pub(crate) port: u16,
}

/// The sender and receiver of a consensus message. They are named in each message because a rebuild changes a
/// member's ID while its connections stay open.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub(crate) struct RaftRoute {
    pub(crate) from: MemberId,
    pub(crate) to: MemberId,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ClusterRequest {
    Ping,
    Gossip(Box<GossipMessage>),
    Raft(RaftRoute, RaftRequest),
    Leader(LeaderRequest),
    Call { service: String, body: Bytes },
    Join { id: MemberId, is_rebuild: bool },
    Invite,
    Rebuild,
    Rejoin,
    ExpectCheckpoint(u64),
    Check { checkpoint: Option<VerificationCheckpoint>, deep: bool },
}

#[derive(Serialize, Deserialize)]
pub(crate) enum RaftRequest {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    PreVote(VoteRequest<Types>),
    Transfer(TransferLeaderRequest<Types>),
}

/// A request for the leader. Any other member responds with [`ClusterError::NoQuorum`].
#[derive(Clone, Serialize, Deserialize)]
pub(crate) enum LeaderRequest {
    /// Responds as soon as the command is queued.
    Submit(ClusterCommand),
    /// Responds when the leader has applied the command.
    Commit(ClusterCommand),
    ReadIndex,
    Admit(JoinApplicant),
    Remove(MemberId),
    Isolate(String),
    HandOver {
        from: String,
        to: Option<String>,
    },
}

#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct JoinApplicant {
    pub(crate) name: String,
    pub(crate) id: MemberId,
    pub(crate) start_id: u64,
    pub(crate) address: String,
    pub(crate) is_rebuild: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) enum ClusterResponse {
    Done,
    Gossip(Box<GossipMessage>),
    Append(StreamAppendResult<Types>),
    Vote(VoteResponse<Types>),
    Transfer(TransferLeaderResponse<Types>),
    Committed(u64, ClusterCommandOutcome),
    Index(u64),
    Body(Bytes),
    Admitted(JoinAdmission),
    Check(ReplicaCheck),
}

#[derive(Serialize, Deserialize)]
pub(crate) struct JoinAdmission {
    pub(crate) cluster_id: String,
    pub(crate) hosts: MemberHostMap,
    pub(crate) addresses: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct GossipMessage {
    pub(crate) id: MemberId,
    pub(crate) clock_micros: i64,
    pub(crate) report: NodeGossipReport,
    /// The addresses at which the sender reaches its peers.
    pub(crate) addresses: BTreeMap<String, String>,
}

impl HandshakeHello {
    /// The greeting of a caller that is not a running member.
    pub(crate) fn anonymous(lane: ConnectionLane) -> Self {
        Self { lane, cluster_id: None, id: 0, start_id: crate::random_id(), to: None, address: None, port: 0 }
    }
}

impl ConnectionLane {
    pub(crate) fn frame_bytes_max(self) -> usize {
        match self {
            Self::Consensus | Self::Admission | Self::Snapshot => 1 << 20,
            Self::Log => 8 << 20,
            Self::Calls | Self::Direct => (100 << 20) + HELLO_BYTES_MAX,
        }
    }
}

impl ClusterRequest {
    pub(crate) fn lane(&self) -> ConnectionLane {
        match self {
            Self::Raft(_, RaftRequest::Append(append)) if !append.entries.is_empty() => ConnectionLane::Log,
            Self::Leader(LeaderRequest::Submit(command) | LeaderRequest::Commit(command))
                if command.size() > 0 =>
            {
                ConnectionLane::Log
            }
            Self::Ping | Self::Gossip(_) | Self::Raft(..) | Self::Leader(_) => ConnectionLane::Consensus,
            Self::Join { .. } | Self::Invite => ConnectionLane::Admission,
            Self::Call { .. }
            | Self::Rebuild
            | Self::Rejoin
            | Self::ExpectCheckpoint(_)
            | Self::Check { .. } => ConnectionLane::Calls,
        }
    }
}

impl ClusterResponse {
    pub(crate) fn into_body(self) -> Result<Bytes, ClusterError> {
        if let Self::Body(body) = self { Ok(body) } else { Err(ClusterError::unexpected_response()) }
    }
}

pub(crate) fn encode_frame(value: &impl Serialize, bytes_max: usize) -> Result<Vec<u8>, ClusterError> {
    let mut frame = encode(vec![0; 4], value).map_err(ClusterError::failed)?;
    let size = frame.len() - 4;
    let length = if size <= bytes_max { u32::try_from(size).ok() } else { None };
    let length = length.ok_or_else(|| ClusterError::Invalid(oversized_frame_message(size, bytes_max)))?;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

pub(crate) async fn read<T: DeserializeOwned>(
    stream: &mut (dyn AsyncRead + Send + Unpin),
    bytes_max: usize,
) -> Result<T, ClusterError> {
    let size = stream.read_u32().await.map_err(tls::classify_tls_error)? as usize;
    if size > bytes_max {
        return Err(
            AdmissionRejectionReason::MalformedFrame.into_error(oversized_frame_message(size, bytes_max))
        );
    }
    // Zeroed pages take no memory until the peer fills them.
    let mut bytes = vec![0; size];
    stream.read_exact(&mut bytes).await.map_err(tls::classify_tls_error)?;
    decode(&bytes).map_err(|_| AdmissionRejectionReason::MalformedFrame.into_error("a frame is malformed"))
}

pub(crate) async fn write(stream: &mut PeerTlsStream, frame: Vec<u8>) -> Result<(), ClusterError> {
    stream.write_all(&frame).await.map_err(tls::classify_tls_error)?;
    stream.flush().await.map_err(tls::classify_tls_error)
}

/// Writes frames until the queue closes, and flushes whenever it is empty.
pub(crate) async fn write_queued(
    stream: WriteHalf<PeerTlsStream>,
    mut queue: mpsc::Receiver<Vec<u8>>,
) -> io::Result<()> {
    let mut stream = BufWriter::with_capacity(BUFFER_BYTES, stream);
    while let Some(frame) = queue.recv().await {
        stream.write_all(&frame).await?;
        if queue.is_empty() {
            stream.flush().await?;
        }
    }
    Ok(())
}

fn oversized_frame_message(size: usize, bytes_max: usize) -> String {
    format!("a frame of {size} bytes exceeds the limit of {bytes_max}")
}

/// For fuzzing: runs every decoder, and returns whether each accepted value survives another round trip.
pub fn check_decoders(bytes: &[u8]) -> bool {
    fn is_stable<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> bool {
        let normalize = |bytes: &[u8]| encode(Vec::new(), &decode::<T>(bytes)?);
        normalize(bytes).ok().is_none_or(|first| normalize(&first).is_ok_and(|second| first == second))
    }
    let _ = unseal::<(u32, RaftLogEntry)>(bytes);
    is_stable::<HandshakeHello>(bytes)
        && is_stable::<(u64, ClusterRequest)>(bytes)
        && is_stable::<(u64, PeerReply)>(bytes)
        && is_stable::<SnapshotFrame>(bytes)
}
