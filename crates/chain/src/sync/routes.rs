//! The routes for the chain's other nodes. They need no credential: their data is public, and a takeover
//! request is signed.
//!
//! Blocks are sent as they are stored in the event log, without being decoded. Each reader has its own slot,
//! so a slow one delays no other. Nodes whose keys are configured present a pass and have reserved slots; all
//! others share the rest. A block that is not durable, or that the chain has abandoned, is never served.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;

use axum::body::{Body, Bytes};
use axum::extract::{ConnectInfo, Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use bowline_runtime::{ShutdownSignal, compute};
use bowline_ves::Hash;
use futures_util::future::BoxFuture;
use futures_util::stream;
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::{Duration, timeout};

use super::node_pass::{PASS_HEADER, SignedNodeIdentityToken};
use super::slots::{EXTERNAL_READERS_MAX, READERS_PER_ADDRESS_MAX, SyncClient, SyncSlot, SyncSlots};
use super::{ChainHeadReport, HEADERS_MAX, SyncFrameKind, encode_frame};
use crate::block_log::ChainOrigin;
use crate::failover::{BlockAcknowledgement, FORWARD_BATCH_MAX};
use crate::handle::{ChainHandle, ChainNodeRole, SharedChainState};
use crate::listeners::client_network;
use crate::model::{Account, Height, TxId};
use crate::promotion::{SequencerHandoverError, SequencerHandoverRequest};
use crate::state::SnapshotError;

/// The interval between header frames while there are no new blocks.
const HEADER_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum bytes of a frame passed to the connection at once.
const WRITE_CHUNK_BYTES: usize = 64 << 10;

#[derive(Debug, Clone)]
struct SyncRouteState {
    handle: ChainHandle,
    slots: SyncSlots,
    stopping: ShutdownSignal,
}

/// The routes under `/chain` for the chain's other nodes. `stopping` ends the streaming responses.
pub fn routes(handle: ChainHandle, stopping: ShutdownSignal) -> Router {
    Router::new()
        .route("/chain/head", get(head))
        .route("/chain/genesis", get(genesis))
        .route("/chain/headers", get(headers))
        .route("/chain/blocks", get(blocks))
        .route("/chain/receipts/{height}", get(receipts))
        .route("/chain/snapshots/{height}", get(manifest))
        .route("/chain/snapshots/{height}/{index}", get(chunk))
        .route("/chain/yield", post(yield_to))
        .route("/chain/pending", get(pending).post(receive_forwarded_transactions))
        .route("/chain/acknowledgements", post(acknowledge))
        .with_state(SyncRouteState { handle, slots: SyncSlots::default(), stopping })
}

/// An error response: a status and a plain-text message.
type SyncErrorResponse = (StatusCode, String);

fn failure_response(problem: impl ToString) -> SyncErrorResponse {
    (StatusCode::SERVICE_UNAVAILABLE, problem.to_string())
}

fn not_found(what: &str) -> SyncErrorResponse {
    (StatusCode::NOT_FOUND, what.to_owned())
}

fn binary_response(body: impl Into<Body>) -> Response {
    ([(header::CONTENT_TYPE, "application/octet-stream")], body.into()).into_response()
}

async fn head(State(nodes): State<SyncRouteState>) -> Result<Json<ChainHeadReport>, SyncErrorResponse> {
    let shared = nodes.handle.shared();
    let snapshots = shared.ledger.snapshots.clone();
    let snapshots = compute(move || snapshots.list()).await.map_err(failure_response)?.unwrap_or_default();
    let beginning = shared.ledger.line.origin().await.map_err(failure_response)?;
    // This is read before the header, which may advance meanwhile.
    let is_replaying = shared.progress.catch_up_target().is_some();
    Ok(Json(ChainHeadReport {
        chain_id: shared.chain.clone(),
        rules: shared.rules,
        mode: shared.mode(),
        header: shared.state().view().header(),
        first: beginning.map_or(0, |beginning| beginning.first_block_height()),
        snapshots,
        time: Some(shared.clock.now()),
        is_replaying,
    }))
}

async fn genesis(State(nodes): State<SyncRouteState>) -> Result<Response, SyncErrorResponse> {
    match nodes.handle.shared().ledger.line.origin().await.map_err(failure_response)? {
        Some(ChainOrigin::Genesis(genesis)) => Ok(binary_response(genesis.encode())),
        Some(ChainOrigin::Snapshot { .. }) => Err(not_found("this node started from a snapshot")),
        None => Err(not_found("the chain has not started")),
    }
}

#[derive(Debug, Deserialize)]
struct BlockRangeParams {
    from: Height,
    limit: Option<u64>,
}

async fn headers(
    State(nodes): State<SyncRouteState>,
    Query(range): Query<BlockRangeParams>,
) -> Result<Response, SyncErrorResponse> {
    let state = nodes.handle.state().clone();
    let limit = range.limit.unwrap_or(HEADERS_MAX).min(HEADERS_MAX);
    let read = move || -> Vec<u8> {
        let heights = range.from..range.from.saturating_add(limit);
        heights.map_while(|height| state.header_at(height)).flat_map(|header| header.encode()).collect()
    };
    Ok(binary_response(compute(read).await.map_err(failure_response)?))
}

async fn blocks(
    State(nodes): State<SyncRouteState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Query(range): Query<BlockRangeParams>,
) -> Result<Response, SyncErrorResponse> {
    let slot = nodes.acquire_slot(peer, &headers)?;
    let shared = Arc::clone(nodes.handle.shared());
    let first = shared
        .ledger
        .line
        .origin()
        .await
        .map_err(failure_response)?
        .map_or(0, |beginning| beginning.first_block_height());
    if range.from < first.max(1) {
        return Err(not_found(&format!("this node's earliest block is {}", first.max(1))));
    }
    // Only followers present a pass, so record that the chain has a follower. A failure to record it, such as
    // a full disk, must not keep the follower from the blocks; the next connection tries again.
    let pass =
        headers.get(PASS_HEADER).and_then(|value| SignedNodeIdentityToken::parse(value.to_str().ok()?));
    if pass.is_some_and(|pass| pass.is_valid(&shared.chain, shared.clock.now()))
        && let Err(error) = shared.record_followed().await
    {
        tracing::warn!(component = "chain", %error, "Cannot record that the chain has a follower");
    }
    let reader = BlockStreamReader {
        heights: shared.progress.heights(),
        shared,
        next: range.from,
        remaining: range.limit.unwrap_or(u64::MAX),
        last: None,
        has_started: false,
        is_finished: false,
        stopping: nodes.stopping,
        _slot: slot,
    };
    Ok(streaming_response(reader, |reader| Box::pin(reader.next())))
}

impl SyncRouteState {
    /// A slot for a node that reads blocks: a reserved one if it presents a pass, otherwise a shared one.
    fn acquire_slot(&self, peer: SocketAddr, headers: &HeaderMap) -> Result<SyncSlot, SyncErrorResponse> {
        let own = authenticated_node(self.handle.shared(), headers);
        let own = own.and_then(|account| self.slots.try_acquire(SyncClient::Node(account)));
        own.or_else(|| self.slots.try_acquire(SyncClient::Anonymous(client_network(peer.ip())))).ok_or_else(|| {
            failure_response(format!(
                "the limit of {EXTERNAL_READERS_MAX} block readers, or {READERS_PER_ADDRESS_MAX} per address, has been reached; follow \
                 another node, or have your node's key added to this node's chain.followers"
            ))
        })
    }
}

/// The account of a configured node, if the request carries its valid pass.
fn authenticated_node(shared: &SharedChainState, headers: &HeaderMap) -> Option<Account> {
    let pass = SignedNodeIdentityToken::parse(headers.get(PASS_HEADER)?.to_str().ok()?)?;
    let account = pass.account();
    (shared.is_listed(&account) && pass.is_valid(&shared.chain, shared.clock.now())).then_some(account)
}

/// A node that reads blocks.
struct BlockStreamReader {
    shared: Arc<SharedChainState>,
    heights: watch::Receiver<Height>,
    next: Height,
    remaining: u64,
    /// The last block sent; the next one must link to it.
    last: Option<Hash>,
    has_started: bool,
    is_finished: bool,
    stopping: ShutdownSignal,
    _slot: SyncSlot,
}

impl BlockStreamReader {
    /// The next frame; `None` at the end, or if the chain has abandoned a block that was already sent. The
    /// reader's next request detects the fork.
    async fn next(&mut self) -> Option<Vec<u8>> {
        if self.is_finished {
            return None;
        }
        if !std::mem::replace(&mut self.has_started, true) {
            return self.header_frame();
        }
        loop {
            if self.remaining == 0 {
                self.is_finished = true;
                return Some(encode_frame(SyncFrameKind::End, b""));
            }
            self.heights.mark_unchanged();
            if self.shared.state().view().height() >= self.next {
                return self.block_frame().await;
            }
            tokio::select! {
                () = self.stopping.begun() => return None,
                changed = timeout(HEADER_HEARTBEAT_INTERVAL, self.heights.changed()) => match changed {
                    Ok(Ok(())) => {}
                    Ok(Err(_)) => return None,
                    Err(_) => return self.header_frame(),
                },
            }
        }
    }

    async fn block_frame(&mut self) -> Option<Vec<u8>> {
        let place = self.shared.state().block_log_position(self.next);
        let stored = match self.shared.ledger.line.read(self.next, place).await {
            Ok(stored) => stored?,
            Err(error) => {
                tracing::warn!(component = "chain", height = self.next, %error, "Failed to serve a block to a peer");
                return None;
            }
        };
        if self.last.is_some_and(|last| last != stored.header.header.previous) {
            return None;
        }
        self.last = Some(stored.header.header.hash());
        self.next += 1;
        self.remaining -= 1;
        Some(encode_frame(SyncFrameKind::Block, &stored.encode()))
    }

    fn header_frame(&self) -> Option<Vec<u8>> {
        let header = self.shared.state().view().header()?;
        Some(encode_frame(SyncFrameKind::Header, &header.encode()))
    }
}

async fn receipts(
    State(nodes): State<SyncRouteState>,
    ConnectInfo(peer): ConnectInfo<SocketAddr>,
    headers: HeaderMap,
    Path(height): Path<Height>,
) -> Result<Response, SyncErrorResponse> {
    let slot = nodes.acquire_slot(peer, &headers)?;
    let state = nodes.handle.state().clone();
    let count = move || -> Option<u32> {
        let count = state.header_at(height)?.header.transactions;
        // The receipts of a block are deleted together.
        (count == 0 || state.receipt(height, 0).is_some()).then_some(count)
    };
    let count = compute(count).await.map_err(failure_response)?;
    let count = count.ok_or_else(|| not_found("this node has no receipts for that block"))?;
    let receipts =
        ReceiptStreamReader { handle: nodes.handle, height, remaining: Some(0..count), _slot: slot };
    Ok(streaming_response(receipts, |receipts| Box::pin(receipts.next())))
}

/// Streams a block's receipts to a node. Only one batch of them is in memory at a time.
struct ReceiptStreamReader {
    handle: ChainHandle,
    height: Height,
    /// The indexes that remain to be sent; `None` after the end of the response.
    remaining: Option<std::ops::Range<u32>>,
    _slot: SyncSlot,
}

impl ReceiptStreamReader {
    /// The next frames; `None` at the end, or if the receipts are deleted meanwhile.
    async fn next(&mut self) -> Option<Vec<u8>> {
        let state = self.handle.state().clone();
        let height = self.height;
        let mut left = self.remaining.take()?;
        let read = move || {
            let mut frames = Vec::new();
            while frames.len() < WRITE_CHUNK_BYTES {
                let Some(index) = left.next() else {
                    frames.extend(encode_frame(SyncFrameKind::End, b""));
                    return Some((frames, None));
                };
                frames.extend(encode_frame(SyncFrameKind::Receipt, &state.receipt(height, index)?.encode()));
            }
            Some((frames, Some(left)))
        };
        let (frames, left) = compute(read).await.ok()??;
        self.remaining = left;
        Some(frames)
    }
}

async fn manifest(
    State(nodes): State<SyncRouteState>,
    Path(height): Path<Height>,
) -> Result<Response, SyncErrorResponse> {
    let snapshots = nodes.handle.shared().ledger.snapshots.clone();
    let read = move || snapshots.manifest_file(height);
    let manifest = compute(read).await.map_err(failure_response)?.map_err(snapshot_error_response)?;
    Ok(([(header::CONTENT_TYPE, "application/json")], manifest).into_response())
}

async fn chunk(
    State(nodes): State<SyncRouteState>,
    Path((height, index)): Path<(Height, usize)>,
) -> Result<Response, SyncErrorResponse> {
    let snapshots = nodes.handle.shared().ledger.snapshots.clone();
    let read = move || snapshots.chunk_file(height, index);
    Ok(binary_response(compute(read).await.map_err(failure_response)?.map_err(snapshot_error_response)?))
}

fn snapshot_error_response(error: SnapshotError) -> SyncErrorResponse {
    match error {
        SnapshotError::Missing(_) => not_found(&error.to_string()),
        other => failure_response(other),
    }
}

async fn yield_to(
    State(nodes): State<SyncRouteState>,
    Json(request): Json<SequencerHandoverRequest>,
) -> Result<Response, SyncErrorResponse> {
    match nodes.handle.shared().yield_to(&request).await {
        Ok(last) => Ok(Json(last).into_response()),
        Err(error @ SequencerHandoverError::NotSequencer) => Err((StatusCode::CONFLICT, error.to_string())),
        Err(error @ SequencerHandoverError::Refused(_)) => Err((StatusCode::FORBIDDEN, error.to_string())),
        Err(error @ SequencerHandoverError::Ledger(_)) => Err(failure_response(error)),
    }
}

/// Streams the pool's transactions, on a node that no longer produces blocks.
async fn pending(State(nodes): State<SyncRouteState>) -> Result<Response, SyncErrorResponse> {
    let shared = Arc::clone(nodes.handle.shared());
    if matches!(shared.progress.role(), ChainNodeRole::Sequencer { .. }) {
        return Err((
            StatusCode::CONFLICT,
            "this node is the sequencer and does not hand over its transactions".to_owned(),
        ));
    }
    // A slow reader holds only the IDs in memory, and misses transactions that leave the pool before they are
    // sent.
    let waiting: Vec<TxId> = shared.pool.all().iter().map(|one| one.id()).collect();
    let waiting = waiting.into_iter().filter_map(move |id| shared.pool.get(&id));
    let frames = waiting.map(|one| encode_frame(SyncFrameKind::Transaction, one.encode()));
    let frames = frames.chain(std::iter::once(encode_frame(SyncFrameKind::End, b"")));
    Ok(binary_response(Body::from_stream(stream::iter(frames.map(Ok::<_, Infallible>)))))
}

/// Receives the transactions of a demoted node, and responds with those that need not be sent again soon.
async fn receive_forwarded_transactions(
    State(nodes): State<SyncRouteState>,
    headers: HeaderMap,
    body: Bytes,
) -> Result<Json<Vec<TxId>>, SyncErrorResponse> {
    if authenticated_node(nodes.handle.shared(), &headers).is_none() {
        let message =
            "the sender's key is not in chain.sequencers or chain.followers here, or the two clocks differ";
        return Err((StatusCode::FORBIDDEN, message.to_owned()));
    }
    let invalid = |problem: String| (StatusCode::BAD_REQUEST, problem);
    let mut frames = super::SyncFrameDecoder::default();
    let mut transactions = Vec::new();
    frames.push(&body);
    loop {
        match frames.next().map_err(invalid)? {
            Some((SyncFrameKind::Transaction, bytes)) if transactions.len() < FORWARD_BATCH_MAX => {
                transactions.push(Arc::new(
                    crate::SignedTransaction::decode(&bytes).map_err(|error| invalid(error.to_string()))?,
                ));
            }
            Some((SyncFrameKind::End, _)) => {
                return nodes
                    .handle
                    .receive_forwarded(&transactions)
                    .await
                    .map(Json)
                    .map_err(failure_response);
            }
            _ => {
                return Err(invalid(format!(
                    "expected at most {FORWARD_BATCH_MAX} transactions and an end frame"
                )));
            }
        }
    }
}

/// Receives a follower's acknowledgement, and responds with all acknowledgements that this node has accepted.
async fn acknowledge(
    State(nodes): State<SyncRouteState>,
    Json(received): Json<BlockAcknowledgement>,
) -> Json<Vec<BlockAcknowledgement>> {
    let shared = nodes.handle.shared();
    shared.catch_up_with_leader().await;
    shared.receive_acknowledgement(received);
    Json(shared.finality.acknowledgements())
}

/// A streaming response whose frames are produced on demand. `next` returns the next frames, and `None` at
/// the end.
fn streaming_response<R: Send + 'static>(
    reader: R,
    next: fn(&mut R) -> BoxFuture<'_, Option<Vec<u8>>>,
) -> Response {
    let pieces = stream::unfold((reader, Bytes::new()), move |(mut reader, mut rest)| async move {
        if rest.is_empty() {
            rest = next(&mut reader).await?.into();
        }
        let piece = rest.split_to(rest.len().min(WRITE_CHUNK_BYTES));
        Some((Ok::<_, Infallible>(piece), (reader, rest)))
    });
    binary_response(Body::from_stream(pieces))
}
