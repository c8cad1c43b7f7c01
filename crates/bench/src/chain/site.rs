//! A node of the chain and its client: transactions go in by JSON-RPC, and receipts come back block by block.
//!
//! A transaction counts once this process has its receipt. One that is refused or fails ends the measurement, so no rate is that
//! of failures. This file refuses to judge a figure.

use std::collections::HashMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_chain::{Height, Receipt, SignedHeader, SignedTransaction, TxId};
use bowline_client::{Call, Client, Url};
use bytes::Bytes;
use hdrhistogram::Histogram;
use serde_json::{Value, json};

use super::Flow;
use crate::drive::Target;
use crate::process::{Node, free_ports};

/// Time between two looks for a new block: the error of a receipt's time.
const POLL: Duration = Duration::from_millis(5);

/// Time until all transactions of a run have receipts, or a node has the blocks of another one.
const RUN_TIME_MAX: Duration = Duration::from_secs(1_800);

/// The kinds of frame in the answer with a block's receipts.
const END: u8 = 0;
const RECEIPT: u8 = 3;

/// A node of the chain that this process started.
pub(super) struct Site {
    pub(super) node: Node,
    pub(super) peer: Peer,
    rpc: Target,
    /// The block whose receipts are read next.
    next: Height,
}

/// The routes of a node for other nodes.
#[derive(Debug, Clone)]
pub(super) struct Peer {
    url: Url,
    client: Client,
}

/// Transactions that have their receipts.
pub(super) struct Committed {
    started: Instant,
    receipts: HashMap<TxId, Instant>,
}

impl Site {
    /// Starts a node with these settings of the section `chain`, and waits for its first block.
    pub(super) async fn start(binary: &Path, folder: &Path, mut chain: Value) -> Result<Self> {
        let [main, rpc, api] = free_ports()?;
        chain["rpc_address"] = format!("127.0.0.1:{rpc}").into();
        chain["api_address"] = format!("127.0.0.1:{api}").into();
        // JSON is YAML, too.
        let mut node = Node::start(binary, folder, main, &json!({ "chain": chain }).to_string())?;
        let rpc = Target::new(&Url::parse(&format!("http://127.0.0.1:{rpc}"))?, "/", None, super::accepted)?;
        let peer = Peer::at(api)?;
        tokio::select! {
            first = peer.until(0) => {
                first?;
            }
            status = node.ended() => bail!("the node ended with {}; its last words are above", status?),
        }
        Ok(Self { node, peer, rpc, next: 1 })
    }

    /// Sends transactions, and waits until each has a receipt.
    pub(super) async fn commit(
        &mut self,
        transactions: &[SignedTransaction],
        flow: Flow,
    ) -> Result<Committed> {
        let bodies = transactions.chunks(flow.batch).map(submission).collect();
        let sent = super::send(self.rpc.clone(), bodies, flow);
        let (started, receipts) = tokio::try_join!(sent, self.receipts(transactions.len()))?;
        Ok(Committed { started, receipts })
    }

    /// The next `count` receipts, each with the time when it was here.
    async fn receipts(&mut self, count: usize) -> Result<HashMap<TxId, Instant>> {
        let (began, mut found) = (Instant::now(), HashMap::with_capacity(count));
        while found.len() < count {
            ensure!(began.elapsed() < RUN_TIME_MAX, "{} of {count} transactions are in a block", found.len());
            let Some(receipts) = self.peer.receipts(self.next).await? else {
                tokio::time::sleep(POLL).await;
                continue;
            };
            let now = Instant::now();
            for receipt in receipts {
                if let Err(failure) = receipt.outcome {
                    bail!("transaction {} failed: {failure}", receipt.id);
                }
                found.insert(receipt.id, now);
            }
            self.next += 1;
        }
        Ok(found)
    }
}

impl Peer {
    /// The node whose `chain.api_address` has that port on this machine.
    fn at(port: u16) -> Result<Self> {
        let url = Url::parse(&format!("http://127.0.0.1:{port}"))?;
        Ok(Self { client: Client::new(url.clone(), None)?, url })
    }

    pub(super) fn url(&self) -> &str {
        self.url.as_str()
    }

    /// The header of the last block; none before the first one.
    async fn head(&self) -> Result<Option<SignedHeader>> {
        let mut head: Value = self.client.json(&Call::get(&["chain", "head"])).await?;
        Ok(serde_json::from_value(head["header"].take())?)
    }

    /// Waits until the node, which may still be starting, has the block of that height.
    pub(super) async fn until(&self, height: Height) -> Result<SignedHeader> {
        let began = Instant::now();
        loop {
            let head = self.head().await;
            if let Ok(Some(last)) = &head
                && last.header.height >= height
            {
                return Ok(last.clone());
            }
            ensure!(began.elapsed() < RUN_TIME_MAX, "the node has no block {height}: {head:?}");
            tokio::time::sleep(POLL).await;
        }
    }

    /// The receipts of a block; none if there is no such block yet.
    async fn receipts(&self, height: Height) -> Result<Option<Vec<Receipt>>> {
        let call = Call::get(&["chain", "receipts", &height.to_string()]);
        let mut incoming = match self.client.open(&call).await {
            Err(error) if error.status() == Some(404) => return Ok(None),
            incoming => incoming?,
        };
        let mut body = Vec::new();
        while let Some(chunk) = incoming.chunk().await? {
            body.extend_from_slice(&chunk);
        }
        decode(&body).map(Some)
    }
}

impl Committed {
    /// From the first request to the last receipt.
    pub(super) fn seconds(&self) -> f64 {
        let last = self.receipts.values().max().copied().unwrap_or(self.started);
        (last - self.started).as_secs_f64()
    }

    pub(super) fn per_sec(&self) -> f64 {
        self.receipts.len() as f64 / self.seconds()
    }

    /// Microseconds from when a transaction was due to its receipt, for transactions that were sent evenly.
    pub(super) fn latency(&self, transactions: &[SignedTransaction], flow: Flow) -> Result<Histogram<u64>> {
        let pace = flow.pace().context("the transactions were not sent evenly")?;
        let mut latency = Histogram::new(3)?;
        for (index, transaction) in transactions.iter().enumerate() {
            let due = self.started + pace * u32::try_from(index / flow.batch)?;
            let seen = self.receipts.get(&transaction.id()).context("a transaction has no receipt")?;
            latency.record(u64::try_from((*seen - due).as_micros())?)?;
        }
        Ok(latency)
    }
}

/// A batch of JSON-RPC that submits these transactions.
fn submission(transactions: &[SignedTransaction]) -> Bytes {
    let call = |(id, signed): (usize, &SignedTransaction)| {
        let raw = STANDARD.encode(signed.encode());
        format!(r#"{{"id":{id},"method":"accumen.submitTx","params":{{"rawTx":"{raw}"}}}}"#)
    };
    let calls: Vec<String> = transactions.iter().enumerate().map(call).collect();
    format!("[{}]", calls.join(",")).into()
}

/// The receipts of an answer. Each frame is a kind, a length of four bytes and the content; the last one says that nothing is missing.
fn decode(mut frames: &[u8]) -> Result<Vec<Receipt>> {
    let mut receipts = Vec::new();
    while let Some((head, rest)) = frames.split_first_chunk::<5>() {
        let [kind, length @ ..] = *head;
        let length = u32::from_be_bytes(length) as usize;
        let (content, rest) = rest.split_at_checked(length).context("a receipt is cut off")?;
        match kind {
            END => return Ok(receipts),
            RECEIPT => receipts.push(Receipt::decode(content)?),
            other => bail!("a block's receipts have a frame of kind {other}"),
        }
        frames = rest;
    }
    bail!("the receipts of a block are cut off")
}
