//! The pipeline of blocks received from a peer. While one block is executed, the next ones are decoded and
//! their signatures verified.
//!
//! While a verified block is waiting, the next one is verified in the background, on the cores that execution
//! and disk I/O leave idle. The queue is bounded by count, and each block by the limits of its format. This
//! file executes nothing.

use std::sync::Arc;

use bowline_runtime::{background, compute};
use tokio::sync::mpsc;
use tokio_util::task::AbortOnDropHandle;

use crate::handle::SharedChainState;
use crate::model::{Block, SignedHeader, first_invalid_signature, first_invalid_signature_serial};
use crate::sync::{FrameStream, PeerError, SyncFrameKind};

/// Maximum number of verified blocks waiting for execution.
const VERIFIED_QUEUE_MAX: usize = 2;

/// A peer's message, with its signatures verified.
#[derive(Debug)]
pub(super) enum VerifiedPeerMessage {
    /// The header of the peer's last block.
    Header(Box<SignedHeader>),
    /// The next block.
    Block(Arc<Block>),
    /// The next block has rules that this build does not know, so its transactions cannot be verified.
    UnknownRules(crate::execution::ExecutionFault),
}

/// The messages from one peer. Dropping this ends the connection.
#[derive(Debug)]
pub(super) struct VerifiedPeerStream {
    verified: mpsc::Receiver<Result<VerifiedPeerMessage, PeerError>>,
    _task: AbortOnDropHandle<()>,
}

impl VerifiedPeerStream {
    pub(super) fn new(mut stream: FrameStream, shared: Arc<SharedChainState>) -> Self {
        let (sender, verified) = mpsc::channel(VERIFIED_QUEUE_MAX);
        let runtime = shared.store.background().clone();
        let task = bowline_runtime::spawn(runtime.movable(async move {
            loop {
                let arrival = read_and_verify(&mut stream, &shared, &sender).await;
                let is_last = arrival.is_err();
                if sender.send(arrival).await.is_err() || is_last {
                    return;
                }
            }
        }));
        Self { verified, _task: AbortOnDropHandle::new(task) }
    }

    /// Returns the next message. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Result<VerifiedPeerMessage, PeerError> {
        let ended = || Err(PeerError::Unreachable("it stopped sending".to_owned()));
        self.verified.recv().await.unwrap_or_else(ended)
    }
}

/// Reads and verifies the next message to put in `queue`.
async fn read_and_verify(
    stream: &mut FrameStream,
    shared: &Arc<SharedChainState>,
    queue: &mpsc::Sender<Result<VerifiedPeerMessage, PeerError>>,
) -> Result<VerifiedPeerMessage, PeerError> {
    let ended = || PeerError::Unreachable("it closed the response".to_owned());
    let (kind, bytes) = stream.next().await?.ok_or_else(ended)?;
    let is_ahead = queue.capacity() < VERIFIED_QUEUE_MAX;
    background::move_task(is_ahead).await;
    let shared = Arc::clone(shared);
    let first_forged = if is_ahead { first_invalid_signature_serial } else { first_invalid_signature };
    let verify = move || match kind {
        SyncFrameKind::Header => {
            let header = SignedHeader::decode(&bytes).map_err(PeerError::invalid)?;
            require_valid_header(&shared, &header)?;
            Ok(VerifiedPeerMessage::Header(Box::new(header)))
        }
        SyncFrameKind::Block => {
            let (header, body) = bytes.split_at(crate::model::SIGNED_HEADER_BYTES.min(bytes.len()));
            let header = SignedHeader::decode(header).map_err(PeerError::invalid)?;
            require_valid_header(&shared, &header)?;
            if let Err(fault) = crate::activation::rules(header.header.schedule, header.header.height) {
                return Ok(VerifiedPeerMessage::UnknownRules(fault));
            }
            let block = Block::from_parts(header, body).map_err(PeerError::invalid)?;
            if let Some(index) = first_forged(&block) {
                let height = block.height();
                return Err(PeerError::Invalid(format!(
                    "transaction {index} of block {height} has no valid signature"
                )));
            }
            Ok(VerifiedPeerMessage::Block(Arc::new(block)))
        }
        SyncFrameKind::End | SyncFrameKind::Receipt | SyncFrameKind::Transaction => {
            Err(PeerError::invalid("it sent data other than blocks"))
        }
    };
    compute(verify).await.map_err(PeerError::invalid)?
}

fn require_valid_header(shared: &SharedChainState, header: &SignedHeader) -> Result<(), PeerError> {
    shared.peers.header_problem(header).map_or(Ok(()), |problem| Err(PeerError::Invalid(problem)))
}
