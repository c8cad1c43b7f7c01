//! A client of one other node of the chain.
//!
//! Each call has a limit of bytes and a timeout, or an idle timeout for an endless answer. This file does not
//! choose peers, retry, or verify answers.

use std::sync::Arc;
use std::time::Duration;

use reqwest::{Client, RequestBuilder, Response, StatusCode, Url};
use serde::de::DeserializeOwned;

use super::node_pass::{NodePass, PASS_HEADER};
use super::{FrameKind, Frames, HEADERS_MAX, Head};
use crate::failover::Acknowledgement;
use crate::line::{GENESIS_BYTES_MAX, Genesis};
use crate::model::limits::{BLOCK_BYTES_MAX, BLOCK_TRANSACTIONS_MAX};
use crate::model::{Height, Receipt, SIGNED_HEADER_BYTES, SignedHeader};
use crate::promotion::YieldRequest;
use crate::state::Manifest;
use crate::{SignedTransaction, TxId};

const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// The time of a short answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(5);

/// The time of an answer of some MiB.
const LONG_ANSWER_TIME_MAX: Duration = Duration::from_secs(60);

/// Time without a byte after which an endless answer counts as broken off. The sender has something to say each second.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// Bytes of a short answer, and of an error's text.
const SHORT_BYTES_MAX: usize = 64 << 10;

/// Bytes of a snapshot's manifest.
const MANIFEST_BYTES_MAX: usize = 16 << 20;

/// Bytes of a snapshot's chunk.
const CHUNK_BYTES_MAX: usize = 4 << 20;

/// Bytes of all receipts of a block. They only explain a difference between nodes, which is found without them.
const RECEIPTS_BYTES_MAX: usize = BLOCK_BYTES_MAX;

/// Why a peer gave no usable answer.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PeerError {
    /// It does not answer, or broke off.
    #[error("{0}")]
    Away(String),
    /// It answers that it can't or won't.
    #[error("it returned {status}: {message}")]
    Refused {
        /// The HTTP status.
        status: u16,
        /// Its words.
        message: String,
    },
    /// The answer is not what it must be.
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
        Self::Away(format!("{error}{cause}"))
    }
}

/// Another node of the chain. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Peer {
    base: String,
    /// The same without user and password.
    url: String,
    client: Client,
}

/// Frames as they arrive.
#[derive(Debug)]
pub(crate) struct FrameStream {
    response: Response,
    frames: Frames,
}

impl FrameStream {
    /// The next frame; none at the end of the answer.
    pub(crate) async fn next(&mut self) -> Result<Option<(FrameKind, Vec<u8>)>, PeerError> {
        loop {
            match self.frames.next().map_err(PeerError::Invalid)? {
                Some((FrameKind::End, _)) => return Ok(None),
                Some(frame) => return Ok(Some(frame)),
                None => {}
            }
            let silent = |_| PeerError::Away(format!("it was silent for {} s", SILENCE_MAX.as_secs()));
            let chunk = tokio::time::timeout(SILENCE_MAX, self.response.chunk()).await.map_err(silent)??;
            let chunk = chunk.ok_or_else(|| PeerError::Away("the connection was interrupted".to_owned()))?;
            self.frames.push(&chunk);
        }
    }
}

impl Peer {
    /// One client for each node in the settings.
    ///
    /// # Errors
    /// The system gives no HTTP client.
    pub(crate) fn all(urls: &[String]) -> Result<Vec<Self>, reqwest::Error> {
        // An error says that there is a provider already.
        drop(rustls::crypto::ring::default_provider().install_default());
        let redirect = reqwest::redirect::Policy::none();
        let client =
            Client::builder().connect_timeout(CONNECT_TIME_MAX).redirect(redirect).no_proxy().build()?;
        let peer = |url: &String| {
            let url = url.trim_end_matches('/');
            Self { base: url.to_owned(), url: without_account(url), client: client.clone() }
        };
        Ok(urls.iter().map(peer).collect())
    }

    /// Its address without user and password: every tenant reads the chain's status.
    pub(crate) fn url(&self) -> &str {
        &self.url
    }

    pub(crate) async fn head(&self) -> Result<Head, PeerError> {
        self.json("head", ANSWER_TIME_MAX, SHORT_BYTES_MAX).await
    }

    pub(crate) async fn genesis(&self) -> Result<Genesis, PeerError> {
        let response = self.get("genesis", LONG_ANSWER_TIME_MAX).await?;
        Genesis::decode(&body(response, GENESIS_BYTES_MAX).await?).map_err(PeerError::invalid)
    }

    /// At most `limit` headers from a height on, as far as the peer has them.
    pub(crate) async fn headers(&self, from: Height, limit: u64) -> Result<Vec<SignedHeader>, PeerError> {
        let limit = limit.min(HEADERS_MAX);
        let response = self.get(&format!("headers?from={from}&limit={limit}"), ANSWER_TIME_MAX).await?;
        let bytes =
            body(response, SIGNED_HEADER_BYTES * usize::try_from(limit).unwrap_or(usize::MAX)).await?;
        let headers = bytes.chunks(SIGNED_HEADER_BYTES).map(SignedHeader::decode);
        headers.collect::<Result<_, _>>().map_err(PeerError::invalid)
    }

    /// Its blocks from a height on, and then each new one. With a pass, the peer knows this node as one of the chain's
    /// own.
    pub(crate) async fn blocks(
        &self,
        from: Height,
        pass: Option<NodePass>,
    ) -> Result<FrameStream, PeerError> {
        frames(with_pass(self.request(&format!("blocks?from={from}")), pass)).await
    }

    /// The receipts of a block, in their order. A pass gives a slot as in [`Self::blocks`].
    pub(crate) async fn receipts(
        &self,
        height: Height,
        pass: Option<NodePass>,
    ) -> Result<Vec<Receipt>, PeerError> {
        let request = with_pass(self.request(&format!("receipts/{height}")), pass);
        let mut frames = frames(request.timeout(LONG_ANSWER_TIME_MAX)).await?;
        let mut receipts = BlockReceipts::default();
        while let Some((kind, bytes)) = frames.next().await? {
            receipts.add(kind, &bytes)?;
        }
        Ok(receipts.receipts)
    }

    pub(crate) async fn manifest(&self, height: Height) -> Result<Manifest, PeerError> {
        self.json(&format!("snapshots/{height}"), LONG_ANSWER_TIME_MAX, MANIFEST_BYTES_MAX).await
    }

    pub(crate) async fn chunk(&self, height: Height, index: usize) -> Result<Vec<u8>, PeerError> {
        let response = self.get(&format!("snapshots/{height}/{index}"), LONG_ANSWER_TIME_MAX).await?;
        body(response, CHUNK_BYTES_MAX).await
    }

    /// Asks it to leave the making of blocks to another node. The answer is the header of its last block.
    pub(crate) async fn ask_to_yield(&self, request: &YieldRequest) -> Result<SignedHeader, PeerError> {
        short_json(self.post("yield").json(request).timeout(ANSWER_TIME_MAX)).await
    }

    /// The transactions that wait at a former sequencer.
    pub(crate) async fn pending(&self) -> Result<FrameStream, PeerError> {
        frames(self.request("pending")).await
    }

    /// Submits transactions, and returns those that need not be sent again soon.
    pub(crate) async fn forward(
        &self,
        transactions: &[Arc<SignedTransaction>],
        pass: NodePass,
    ) -> Result<Vec<TxId>, PeerError> {
        let mut frames: Vec<u8> =
            transactions.iter().flat_map(|one| super::frame(FrameKind::Transaction, one.encode())).collect();
        frames.extend(super::frame(FrameKind::End, b""));
        let request = self
            .post("pending")
            .header(reqwest::header::CONTENT_TYPE, "application/octet-stream")
            .body(frames);
        short_json(with_pass(request, Some(pass)).timeout(LONG_ANSWER_TIME_MAX)).await
    }

    /// Sends an acknowledgement, and returns all that the peer has.
    pub(crate) async fn acknowledge(&self, own: &Acknowledgement) -> Result<Vec<Acknowledgement>, PeerError> {
        short_json(self.post("acknowledgements").json(own).timeout(ANSWER_TIME_MAX)).await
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
        serde_json::from_slice(&body(response, bytes_max).await?).map_err(PeerError::invalid)
    }

    /// `time_max` is for the whole answer.
    async fn get(&self, path: &str, time_max: Duration) -> Result<Response, PeerError> {
        accepted(self.request(path).timeout(time_max).send().await?).await
    }

    fn request(&self, path: &str) -> RequestBuilder {
        self.client.get(format!("{}/chain/{path}", self.base))
    }
}

/// The receipts of a block that have arrived.
#[derive(Debug, Default)]
struct BlockReceipts {
    receipts: Vec<Receipt>,
    /// Bytes that they had in their frames.
    bytes: usize,
}

impl BlockReceipts {
    fn add(&mut self, kind: FrameKind, bytes: &[u8]) -> Result<(), PeerError> {
        if kind != FrameKind::Receipt || self.receipts.len() == BLOCK_TRANSACTIONS_MAX {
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

async fn short_json<T: DeserializeOwned>(request: RequestBuilder) -> Result<T, PeerError> {
    let response = accepted(request.send().await?).await?;
    serde_json::from_slice(&body(response, SHORT_BYTES_MAX).await?).map_err(PeerError::invalid)
}

fn with_pass(request: RequestBuilder, pass: Option<NodePass>) -> RequestBuilder {
    match pass {
        Some(pass) => request.header(PASS_HEADER, pass.to_string()),
        None => request,
    }
}

/// The frames of an answer that may have no end.
async fn frames(request: RequestBuilder) -> Result<FrameStream, PeerError> {
    let answer = async { accepted(request.send().await?).await };
    let answered = tokio::time::timeout(SILENCE_MAX, answer).await;
    let response = answered.map_err(|_| PeerError::Away("it is not responding".to_owned()))??;
    Ok(FrameStream { response, frames: Frames::default() })
}

async fn accepted(response: Response) -> Result<Response, PeerError> {
    if response.status() == StatusCode::OK {
        return Ok(response);
    }
    let status = response.status().as_u16();
    let text = body(response, SHORT_BYTES_MAX).await.unwrap_or_default();
    let message = String::from_utf8_lossy(&text).trim().chars().take(300).collect();
    Err(PeerError::Refused { status, message })
}

/// The whole answer, if it is not too long.
async fn body(mut response: Response, bytes_max: usize) -> Result<Vec<u8>, PeerError> {
    let mut bytes = Vec::new();
    while let Some(chunk) = response.chunk().await? {
        if bytes.len() + chunk.len() > bytes_max {
            return Err(PeerError::Invalid(format!("its response exceeds {bytes_max} bytes")));
        }
        bytes.extend_from_slice(&chunk);
    }
    Ok(bytes)
}

/// An address without its user and password; as it is written if it has neither.
fn without_account(address: &str) -> String {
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
    fn an_address_is_shown_without_its_password() {
        let peers = Peer::all(&["https://ann:hunter2@a:8443/node/".to_owned()]).unwrap();
        assert_eq!(peers[0].url(), "https://a:8443/node");
    }

    #[test]
    fn a_blocks_receipts_have_a_limit_in_sum() {
        let receipt = Receipt {
            id: TxId(Hash::ZERO),
            index: 0,
            gas_used: 0,
            fee: 0,
            outcome: Ok(vec![0; 1 << 20]),
            events: Vec::new(),
            operations: Vec::new(),
        };
        let (receipt, mut receipts) = (receipt.encode(), BlockReceipts::default());
        let taken = (0..100).take_while(|_| receipts.add(FrameKind::Receipt, &receipt).is_ok()).count();
        assert_eq!(taken, RECEIPTS_BYTES_MAX / receipt.len());
    }
}
