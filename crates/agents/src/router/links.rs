//! Forwards the messages that bypass the log to other nodes: `at_most_once` messages, and replies to clients.
//!
//! Each peer has one queue and at most one batch in flight, which preserves ordering. A message is resent
//! only if it certainly was not delivered. A message in transit holds its slot in the local mirror of the
//! mailbox, so mailbox limits also bound the queues. A batch carries the sender's log index, and is delivered
//! only after the receiver has applied the log up to that index.

use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bowline_cluster::{CallError, PeerCallHandler};
use bowline_runtime::{Quota, async_trait};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use super::AgentMessageRouter;
use super::addressing::rejection_error;
use crate::host::MailboxSlot;
use crate::model::{FailureReason, Message, SendError};
use crate::store::{decode_message, write_message};

pub(crate) const SERVICE: &str = "agents.messages";
const BATCH_BYTES: usize = 1 << 20;
/// The maximum total size of the client replies that are queued for all peers.
const REPLIES_BYTES_MAX: u64 = 128 << 20;
/// How long a message waits for its agent to have a reachable owner. It covers a failover.
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(10);
const CATCH_UP_TIME: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(25);

pub(super) type DeliveryReceiptSender = oneshot::Sender<Result<(), SendError>>;

pub(super) struct PeerLinks {
    /// A peer has an entry exactly while a task sends to it. Messages for parked agents wait under the empty name.
    queues: Mutex<HashMap<String, VecDeque<ForwardedMessage>>>,
    reply_bytes: Quota,
    runtime: Handle,
}

struct ForwardedMessage {
    message: Arc<Message>,
    slot: Option<MailboxSlot>,
    receipt: Option<DeliveryReceiptSender>,
    since: Instant,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
enum DeliveryOutcome {
    Delivered,
    Rejected(FailureReason, String),
    /// The node did not get the message, or does not run the agent.
    Retry,
}

impl PeerLinks {
    pub(super) fn new() -> Self {
        Self {
            queues: Mutex::default(),
            reply_bytes: Quota::new(REPLIES_BYTES_MAX),
            runtime: Handle::current(),
        }
    }

    fn queues(&self) -> MutexGuard<'_, HashMap<String, VecDeque<ForwardedMessage>>> {
        self.queues.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the next batch for a peer. `None` ends the peer's task.
    fn next_batch(&self, node: &str) -> Option<Vec<ForwardedMessage>> {
        let mut queues = self.queues();
        let mut batch = Vec::new();
        let mut bytes = 0;
        let queue = queues.get_mut(node)?;
        while let Some(parcel) = queue.pop_front_if(|_| bytes < BATCH_BYTES) {
            bytes += parcel.message.bytes();
            batch.push(parcel);
        }
        if batch.is_empty() {
            queues.remove(node);
            return None;
        }
        Some(batch)
    }
}

impl AgentMessageRouter {
    /// Forwards a message from the mailbox of an agent that has moved.
    pub(crate) fn redirect(&self, message: Arc<Message>) {
        self.enqueue(
            self.owner_of(&message),
            ForwardedMessage { message, slot: None, receipt: None, since: Instant::now() },
        );
    }

    /// Waits until no message is in transit to another node.
    pub(crate) async fn links_drained(&self) {
        while !self.0.links.queues().is_empty() {
            sleep(RETRY_INTERVAL).await;
        }
    }

    /// Delivers a message that is not durable, here or on its agent's node. Without a receipt, a rejection becomes a `failure`.
    pub(super) fn deliver_direct(
        &self,
        slot: MailboxSlot,
        message: Arc<Message>,
        receipt: Option<DeliveryReceiptSender>,
    ) {
        match slot.fill_if_local(&message) {
            Ok(()) => drop(receipt.map(|receipt| receipt.send(Ok(())))),
            Err(slot) => self.enqueue(
                self.owner_of(&message),
                ForwardedMessage { message, slot: Some(slot), receipt, since: Instant::now() },
            ),
        }
    }

    /// Passes a message for a client to the other nodes, since the client may wait, or repeat its request, on any of them.
    pub(super) fn forward_reply_to_peers(&self, message: &Arc<Message>) {
        let Some(cluster) = self.0.store.cluster() else { return };
        for node in cluster.peers().into_iter().filter(|node| cluster.is_reachable(node)) {
            if self.0.links.reply_bytes.take(message.tenant_id, message.bytes() as u64) {
                self.enqueue(
                    node,
                    ForwardedMessage {
                        message: Arc::clone(message),
                        slot: None,
                        receipt: None,
                        since: Instant::now(),
                    },
                );
            } else {
                self.0.counts.record_rejection(FailureReason::QueueFull);
            }
        }
    }

    fn owner_of(&self, message: &Message) -> String {
        let agent = message.receiver.agent().and_then(|id| self.0.network.0.get(id));
        agent.as_ref().and_then(|agent| agent.owner()).unwrap_or_default().to_owned()
    }

    fn enqueue(&self, node: String, forwarded: ForwardedMessage) {
        let links = &self.0.links;
        let start = |node: &String| {
            links.runtime.spawn(self.clone().run_link(node.clone()));
            VecDeque::new()
        };
        links.queues().entry(node).or_insert_with_key(start).push_back(forwarded);
    }

    async fn run_link(self, node: String) {
        while let Some(batch) = self.0.links.next_batch(&node) {
            let outcomes = self.transmit(&node, &batch).await;
            let again: Vec<_> = batch
                .into_iter()
                .zip(outcomes)
                .filter_map(|(parcel, outcome)| self.handle_delivery_outcome(&node, parcel, outcome))
                .collect();
            if !again.is_empty() {
                if let Some(queue) = self.0.links.queues().get_mut(&node) {
                    again.into_iter().rev().for_each(|parcel| queue.push_front(parcel));
                }
                sleep(RETRY_INTERVAL).await;
            }
        }
    }

    async fn transmit(&self, node: &str, batch: &[ForwardedMessage]) -> Vec<DeliveryOutcome> {
        let encode = |parcel: &ForwardedMessage| {
            let mut bytes = Vec::with_capacity(parcel.message.bytes());
            write_message(&mut bytes, &parcel.message);
            Bytes::from(bytes)
        };
        let call = async {
            let cluster = if node.is_empty() { None } else { self.0.store.cluster() };
            let cluster =
                cluster.ok_or_else(|| CallError::Unreachable("the agent has no owner".to_owned()))?;
            let malformed = |error: bincode::Error| CallError::Failed(error.to_string());
            let request = (self.0.store.applied_index(), batch.iter().map(encode).collect::<Vec<_>>());
            let response = cluster
                .call(
                    node,
                    SERVICE,
                    bincode::serialize(&request).map_err(malformed)?.into(),
                    DELIVERY_TIMEOUT,
                )
                .await?;
            bincode::deserialize::<Vec<DeliveryOutcome>>(&response).map_err(malformed)
        };
        let outcome = match call.await {
            Ok(outcomes) if outcomes.len() == batch.len() => return outcomes,
            Err(CallError::Unreachable(_)) => DeliveryOutcome::Retry,
            Ok(_) | Err(_) => DeliveryOutcome::Rejected(
                FailureReason::Timeout,
                format!("{node} did not confirm the message; it may have been delivered"),
            ),
        };
        vec![outcome; batch.len()]
    }

    /// Handles the outcome of a delivery. Returns the message if it must be sent to the same node again.
    fn handle_delivery_outcome(
        &self,
        node: &str,
        parcel: ForwardedMessage,
        outcome: DeliveryOutcome,
    ) -> Option<ForwardedMessage> {
        let is_reply = parcel.message.receiver.agent().is_none();
        let result = match outcome {
            DeliveryOutcome::Delivered => Ok(()),
            DeliveryOutcome::Rejected(reason, problem) => Err(SendError::new(reason, problem)),
            DeliveryOutcome::Retry if is_reply || parcel.since.elapsed() > DELIVERY_TIMEOUT => {
                Err(SendError::new(FailureReason::Unavailable, "the agent's node is unreachable"))
            }
            DeliveryOutcome::Retry => {
                let owner = self.owner_of(&parcel.message);
                if owner == node {
                    return Some(parcel);
                }
                self.enqueue(owner, parcel);
                return None;
            }
        };
        let ForwardedMessage { message, slot, receipt, .. } = parcel;
        drop(slot);
        match (result.inspect_err(|error| self.0.counts.record_rejection(error.reason)), receipt) {
            _ if is_reply => self.0.links.reply_bytes.release(message.tenant_id, message.bytes() as u64),
            (result, Some(receipt)) => drop(receipt.send(result)),
            (Ok(()), None) => {}
            (Err(error), None) => {
                let mut changes = Vec::new();
                let failures = self.route_failure(&message, error.reason, &error.problem, &mut changes);
                self.commit(failures, changes, || {});
            }
        }
        None
    }

    fn receive(&self, message: &Arc<Message>) -> DeliveryOutcome {
        let Some(id) = message.receiver.agent() else {
            self.track(message, false);
            self.0.replies.record(message);
            self.0.listeners.notify(message);
            return DeliveryOutcome::Delivered;
        };
        let registry = &self.0.network.0;
        let Some(agent) = registry.get(id).filter(|agent| agent.is_local() && !registry.is_shutting_down())
        else {
            return DeliveryOutcome::Retry;
        };
        match agent.reserve(message.bytes()).map(|slot| slot.fill_if_local(message)) {
            Ok(Ok(())) => {
                self.track(message, false);
                DeliveryOutcome::Delivered
            }
            Ok(Err(_)) => DeliveryOutcome::Retry,
            Err(reason) => DeliveryOutcome::Rejected(reason, rejection_error(&agent, reason).problem),
        }
    }
}

#[async_trait]
impl PeerCallHandler for AgentMessageRouter {
    async fn call(&self, _from: &str, request: Bytes) -> Result<Bytes, String> {
        let (index, messages): (u64, Vec<Bytes>) =
            bincode::deserialize(&request).map_err(|error| error.to_string())?;
        let messages: Option<Vec<_>> =
            messages.iter().map(|bytes| decode_message(bytes).map(Arc::new)).collect();
        let messages = messages.ok_or("a message is malformed")?;
        let cluster = self.0.store.cluster().ok_or("this node is not a member")?;
        let outcomes = match timeout(CATCH_UP_TIME, cluster.wait_applied(index)).await {
            Ok(()) => messages.iter().map(|message| self.receive(message)).collect(),
            Err(_) => vec![DeliveryOutcome::Retry; messages.len()],
        };
        bincode::serialize(&outcomes).map(Bytes::from).map_err(|error| error.to_string())
    }
}
