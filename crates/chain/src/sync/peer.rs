//! An HTTP client for one other node of the chain.
//!
//! Each call has a size limit and a timeout, or an idle timeout for a streaming response. This file does not
//! choose peers, retry, or verify responses.

use std::sync::Arc;
use std::time::Duration;

use bowline_wire::http_client;
use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use serde::de::DeserializeOwned;

use super::node_pass::{PASS_HEADER, SignedNodeIdentityToken};
use super::{ChainHeadReport, HEADERS_MAX, SyncFrameDecoder, SyncFrameKind};
use crate::block_log::{GENESIS_BYTES_MAX, Genesis};
use crate::failover::BlockAcknowledgement;
use crate::model::limits::{BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX};
use crate::model::{Height, Receipt, SIGNED_HEADER_BYTES, SignedHeader};
use crate::promotion::SequencerHandoverRequest;
use crate::state::SnapshotManifest;
use crate::{SignedTransaction, TxId};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// The timeout for a small response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for a response of several MiB.
const LARGE_RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The idle timeout of a streaming response. The sender sends something every second.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum size of a small response, and of an error's text.
const SMALL_RESPONSE_BYTES_MAX: usize = 64 << 10;

/// Maximum size of a snapshot's manifest.
const MANIFEST_BYTES_MAX: usize = 16 << 20;

/// Maximum size of a snapshot's chunk.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Maximum total size of a block's receipts. They only help to explain a divergence, which is detected
/// without them.
const RECEIPTS_BYTES_MAX: usize = BLOCK_BYTES_MAX;

/// Why a peer gave no usable response.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    /// The peer is unreachable, or the connection was interrupted.
    #[error("{0}")]
    Unreachable(String),
    /// The peer responded with an error status.
    #[error("it returned {status}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// The peer's error message.
        message: String,
    },
    /// The response is invalid.
    #[error("{0}")]
    Invalid(String),
}

impl PeerError {
    pub(crate) fn invalid(problem: impl ToString) -> Self {
        Self::Invalid(problem.to_string())
    }
}

impl From<reqwest::Error> for PeerError {
    fn from(error: reqwest::Error) -> Self {
        let error = error.without_url();
        let cause = std::error::Error::source(&error).map(|cause| format!(": {cause}")).unwrap_or_default();
        Self::Unreachable(format!("{error}{cause}"))
    }
}

/// Another node of the chain. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct ChainPeerClient {
    base: String,
    /// `base` without the user name and password.
    url: String,
    client: Client,
}

/// A streaming response, read as frames.
#[derive(Debug)]
pub(crate) struct FrameStream {
    response: Response,
    frames: SyncFrameDecoder,
}

impl FrameStream {
    /// The next frame; `None` at the end of the response.
    pub(crate) async fn next(&mut self) -> Result<Option<(SyncFrameKind, Vec<u8>)>, PeerError> {
        loop {
            match self.frames.next().map_err(PeerError::Invalid)? {
                Some((SyncFrameKind::End, _)) => return Ok(None),
                Some(frame) => return Ok(Some(frame)),
                None => {}
            }
            let silent =
                |_| PeerError::Unreachable(format!("it was silent for {} s", STREAM_IDLE_TIMEOUT.as_secs()));
            let chunk =
                tokio::time::timeout(STREAM_IDLE_TIMEOUT, self.response.chunk()).await.map_err(silent)??;
            let chunk =
                chunk.ok_or_else(|| PeerError::Unreachable("the connection was interrupted".to_owned()))?;
            self.frames.push(&chunk);
        }
    }
}

impl ChainPeerClient {
    /// Creates one client for each configured node.
    ///
    /// # Errors
    /// The HTTP client can't be created.
    pub(crate) fn from_urls(urls: &[String]) -> Result<Vec<Self>, reqwest::Error> {
        let redirect = reqwest::redirect::Policy::none();
        let client =
            http_client::builder().connect_timeout(CONNECT_TIME_MAX).redirect(redirect).no_proxy().build()?;
        let peer = |url: &String| {
            let url = url.trim_end_matches('/');
            Self { base: url.to_owned(), url: without_credentials(url), client: client.clone() }
        };
        Ok(urls.iter().map(peer).collect())
    }

    /// The peer's URL without the user name and password, because every tenant can read the chain's status.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) async fn head(&self) -> Result<ChainHeadReport, PeerError> {
        self.json("head", RESPONSE_TIMEOUT, SMALL_RESPONSE_BYTES_MAX).await
    }

    pub(crate) async fn genesis(&self) -> Result<Genesis, PeerError> {
        let response = self.get("genesis", LARGE_RESPONSE_TIMEOUT).await?;
        Genesis::decode(&read_body(response, GENESIS_BYTES_MAX).await?).map_err(PeerError::invalid)
    }

    /// Fetches up to `limit` headers, starting at `from`.
    pub(crate) async fn headers(&self, from: Height, limit: u64) -> Result<Vec<SignedHeader>, PeerError> {
        let limit = limit.min(HEADERS_MAX);
        let response = self.get(&format!("headers?from={from}&limit={limit}"), RESPONSE_TIMEOUT).await?;
        let bytes =
            read_body(response, SIGNED_HEADER_BYTES * usize::try_from(limit).unwrap_or(usize::MAX)).await?;
        let headers = bytes.chunks(SIGNED_HEADER_BYTES).map(SignedHeader::decode);
        headers.collect::<Result<_, _>>().map_err(PeerError::invalid)
    }

    /// Streams the peer's blocks starting at `from`, and then each new one. A pass identifies this node as a
    /// member of the chain.
    pub(crate) async fn blocks(
        &self,
        from: Height,
        pass: Option<SignedNodeIdentityToken>,
    ) -> Result<FrameStream, PeerError> {
        open_frame_stream(with_pass(self.request(&format!("blocks?from={from}")), pass)).await
    }

    /// Fetches the receipts of a block, in order. A pass grants a reserved slot, as in [`Self::blocks`].
    pub(crate) async fn receipts(
        &self,
        height: Height,
        pass: Option<SignedNodeIdentityToken>,
    ) -> Result<Vec<Receipt>, PeerError> {
        let request = with_pass(self.request(&format!("receipts/{height}")), pass);
        let mut frames = open_frame_stream(request.timeout(LARGE_RESPONSE_TIMEOUT)).await?;
        let mut receipts = BlockReceipts::default();
        while let Some((kind, bytes)) = frames.next().await? {
            receipts.add(kind, &bytes)?;
        }
        Ok(receipts.receipts)
    }

    pub(crate) async fn manifest(&self, height: Height) -> Result<SnapshotManifest, PeerError> {
        self.json(&format!("snapshots/{height}"), LARGE_RESPONSE_TIMEOUT, MANIFEST_BYTES_MAX).await
    }

    pub(crate) async fn chunk(&self, height: Height, index: usize) -> Result<Vec<u8>, PeerError> {
        let response = self.get(&format!("snapshots/{height}/{index}"), LARGE_RESPONSE_TIMEOUT).await?;
        read_body(response, CHUNK_BYTES_MAX).await
    }

    /// Asks the peer to hand block production over to another node. Returns the header of its last block.
    pub(crate) async fn request_yield(
        &self,
        request: &SequencerHandoverRequest,
    ) -> Result<SignedHeader, PeerError> {
        fetch_small_json(self.post("yield").json(request).timeout(RESPONSE_TIMEOUT)).await
    }

    /// Streams the pending transactions of a previous sequencer.
    pub(crate) async fn pending(&self) -> Result<FrameStream, PeerError> {
        open_frame_stream(self.request("pending")).await
    }

    /// Submits transactions, and returns those that need not be sent again soon.
    pub(crate) async fn forward(
        &self,
        transactions: &[Arc<SignedTransaction>],
        pass: SignedNodeIdentityToken,
    ) -> Result<Vec<TxId>, PeerError> {
        let mut frames: Vec<u8> = transactions
            .iter()
            .flat_map(|one| super::encode_frame(SyncFrameKind::Transaction, one.encode()))
            .collect();
        frames.extend(super::encode_frame(SyncFrameKind::End, b""));
        let request = self
            .post("pending")
            .header(reqwest::header::CONTENT_TYPE, "application/octet-stream")
            .body(frames);
        fetch_small_json(with_pass(request, Some(pass)).timeout(LARGE_RESPONSE_TIMEOUT)).await
    }

    /// Sends an acknowledgement, and returns all that the peer has.
    pub(crate) async fn acknowledge(
        &self,
        own: &BlockAcknowledgement,
    ) -> Result<Vec<BlockAcknowledgement>, PeerError> {
        fetch_small_json(self.post("acknowledgements").json(own).timeout(RESPONSE_TIMEOUT)).await
    }

    fn post(&self, path: &str) -> RequestBuilder {
        self.client.post(format!("{}/chain/{path}", self.base))
    }

    async fn json<T: DeserializeOwned>(
        &self,
        path: &str,
        time_max: Duration,
        bytes_max: usize,
    ) -> Result<T, PeerError> {
        let response = self.get(path, time_max).await?;
        serde_json::from_slice(&read_body(response, bytes_max).await?).map_err(PeerError::invalid)
    }

    /// Sends a GET request. The timeout `time_max` applies to the whole response.
    async fn get(&self, path: &str, time_max: Duration) -> Result<Response, PeerError> {
        error_for_status(self.request(path).timeout(time_max).send().await?).await
    }

    fn request(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("{}/chain/{path}", self.base))
    }
}

/// The receipts of a block that have been received so far.
#[derive(Debug, Default)]
struct BlockReceipts {
    receipts: Vec<Receipt>,
    /// Their total encoded size.
    bytes: usize,
}

impl BlockReceipts {
    fn add(&mut self, kind: SyncFrameKind, bytes: &[u8]) -> Result<(), PeerError> {
        if kind != SyncFrameKind::Receipt || self.receipts.len() == BLOCK_TRANSACTIONS_MAX {
            return Err(PeerError::invalid("it returned malformed receipts"));
        }
        self.bytes += bytes.len();
        if self.bytes > RECEIPTS_BYTES_MAX {
            let problem = format!("the block's receipts exceed {RECEIPTS_BYTES_MAX} bytes");
            return Err(PeerError::Invalid(problem));
        }
        self.receipts.push(Receipt::decode(bytes).map_err(PeerError::invalid)?);
        Ok(())
    }
}

async fn fetch_small_json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, PeerError> {
    let response = error_for_status(request.send().await?).await?;
    serde_json::from_slice(&read_body(response, SMALL_RESPONSE_BYTES_MAX).await?).map_err(PeerError::invalid)
}

fn with_pass(request: RequestBuilder, pass: Option<SignedNodeIdentityToken>) -> RequestBuilder {
    match pass {
        Some(pass) => request.header(PASS_HEADER, pass.to_string()),
        None => request,
    }
}

/// Sends a request and returns its streaming response as frames.
async fn open_frame_stream(request: RequestBuilder) -> Result<FrameStream, PeerError> {
    let reply = async { error_for_status(request.send().await?).await };
    let timed_response = tokio::time::timeout(STREAM_IDLE_TIMEOUT, reply).await;
    let response =
        timed_response.map_err(|_| PeerError::Unreachable("it is not responding".to_owned()))??;
    Ok(FrameStream { response, frames: SyncFrameDecoder::default() })
}

async fn error_for_status(response: Response) -> Result<Response, PeerError> {
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    let status = response.status().as_u16();
    let text = read_body(response, SMALL_RESPONSE_BYTES_MAX).await.unwrap_or_default();
    let message = String::from_utf8_lossy(&text).trim().chars().take(300).collect();
    Err(PeerError::Refused { status, message })
}

/// Reads the whole response body, up to `bytes_max`.
async fn read_body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, PeerError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(PeerError::Invalid(format!("its response exceeds {bytes_max} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// Removes the user name and password from a URL. A URL without them is returned unchanged.
fn without_credentials(address: &str) -> String {
    match Url::parse(address) {
        Ok(url) if !url.username().is_empty() || url.password().is_some() => {
            format!("{}{}", url.origin().ascii_serialization(), url.path().trim_end_matches('/'))
        }
        _ => address.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use bowline_ves::Hash;

    use super::*;
    use crate::model::TxId;

    #[test]
    fn peer_url_omits_credentials() {
        let peers = ChainPeerClient::from_urls(&["https://ann:hunter2@a:8443/node/".to_owned()]).unwrap();
        assert_eq!(peers[0].url(), "https://a:8443/node");
    }

    #[test]
    fn total_size_of_block_receipts_is_limited() {
        let receipt = Receipt {
            id: TxId(Hash::ZERO),
            index: 0,
            gas_used: 0,
            fee: 0,
            outcome: Ok(vec![0; 1 << 20]),
            events: Vec::new(),
            operations: Vec::new(),
        };
        let receipt = receipt.encode();
        let mut receipts = BlockReceipts::default();
        let taken = (0..100).take_while(|_| receipts.add(SyncFrameKind::Receipt, &receipt).is_ok()).count();
        assert_eq!(taken, RECEIPTS_BYTES_MAX / receipt.len());
    }
}
