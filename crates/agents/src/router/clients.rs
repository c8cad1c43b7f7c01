//! Sends messages from clients, and returns either an acknowledgement or the reply.
//!
//! An acknowledged message is in its receiver's mailbox and, if it is durable, was written to disk first. If
//! the client disconnects in the meantime, the message is either sent completely or not at all. This module
//! never sends a message twice.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId};
use tokio::sync::oneshot;

use super::{AgentMessageRouter, MessageOrigin, ReplyStream, RoutedMessage, resolve_ids};
use crate::model::{
    ConversationId, FailureReason, Message, MessageDraft, MessageId, MessageParty, SendError,
};
use crate::store::{StoreChange, StoreFault};

/// The result of sending a message that was accepted.
#[derive(Debug, Clone)]
pub(crate) struct SendOutcome {
    /// The draft's ID. If the message was broadcast to a capability, each agent's copy has its own ID.
    pub(crate) message_id: MessageId,

    /// The agents that the message was delivered to.
    pub(crate) receivers: Vec<AgentId>,
    /// Whether the message had already been accepted, in which case it was not delivered again.
    pub(crate) is_duplicate: bool,
}

/// A client's wait for the reply to one message.
#[derive(Debug)]
pub(crate) struct PendingReply {
    pub(crate) replies: ReplyStream,
    pub(crate) reply_key: String,
    requester: MessageParty,
}

impl PendingReply {
    /// Waits for the final reply.
    pub(crate) async fn wait(mut self, time_max: Duration) -> Result<Arc<Message>, SendError> {
        let exchange = async {
            while let Some(message) = self.replies.next().await {
                if message.in_reply_to.as_ref() == Some(&self.reply_key)
                    && message.receiver == self.requester
                    && message.performative.is_final_reply()
                {
                    return Ok(message);
                }
            }
            let problem = "stopped waiting for a reply: the node is shutting down, or the conversation has too many messages";
            Err(SendError::new(FailureReason::Unavailable, problem))
        };
        tokio::time::timeout(time_max, exchange).await.unwrap_or_else(|_| {
            let problem = format!("no reply within {} ms", time_max.as_millis());
            Err(SendError::new(FailureReason::Timeout, problem))
        })
    }
}

impl AgentMessageRouter {
    /// Sends a message, and returns once it is delivered. Client messages are rejected while the node's
    /// intake is closed.
    pub(crate) async fn send(
        &self,
        origin: MessageOrigin,
        draft: MessageDraft,
    ) -> Result<SendOutcome, SendError> {
        if matches!(origin.sender, MessageParty::Client(_)) {
            self.0.network.0.check_accepting_messages()?;
            if self.0.store.is_near_eviction(origin.tenant_id) {
                let problem = "the organization has too many dead letters; retry or delete them with `bowline agent dead-letters`";
                return Err(SendError::new(FailureReason::ResourceExhausted, problem));
            }
        }
        self.send_bypassing_intake(&origin, draft).await
    }

    /// Sends a message and returns its final reply. A `failure` from the agent also counts as a reply.
    pub(crate) async fn send_and_await_reply(
        &self,
        origin: MessageOrigin,
        mut draft: MessageDraft,
        time_max: Duration,
    ) -> Result<Arc<Message>, SendError> {
        let pending = self.expect_reply(&origin, &mut draft)?;
        self.send(origin, draft).await?;
        pending.wait(time_max).await
    }

    /// Listens for the replies to a draft. Call this before sending, because a reply may arrive immediately.
    pub(crate) fn expect_reply(
        &self,
        origin: &MessageOrigin,
        draft: &mut MessageDraft,
    ) -> Result<PendingReply, SendError> {
        if !self.0.listeners.has_capacity(origin.tenant_id) {
            let problem = "the organization has too many requests waiting for replies; try again later";
            return Err(SendError::new(FailureReason::ResourceExhausted, problem));
        }
        let (message_id, conversation_id) = resolve_ids(origin, draft);
        Ok(PendingReply {
            replies: self.subscribe_to_replies(origin.tenant_id, &conversation_id),
            reply_key: draft.reply_with.clone().unwrap_or_else(|| message_id.to_string()),
            requester: origin.sender.clone(),
        })
    }

    /// Subscribes to the messages that clients receive in a conversation from now on.
    pub(crate) fn subscribe_to_replies(&self, tenant_id: TenantId, id: &ConversationId) -> ReplyStream {
        self.0.listeners.listen(tenant_id, id)
    }

    /// Sends a message, even while the node is not accepting new messages from clients.
    pub(super) async fn send_bypassing_intake(
        &self,
        origin: &MessageOrigin,
        mut draft: MessageDraft,
    ) -> Result<SendOutcome, SendError> {
        let began = Instant::now();
        let (message_id, _) = resolve_ids(origin, &mut draft);
        let routed = self.route(origin, draft, &mut Vec::new())?;
        self.0.network.0.record_routing_time(began.elapsed());
        let is_durable = routed.iter().any(|one| one.message.delivery.is_durable());
        let receivers = if is_durable {
            let router = self.clone();
            // This runs in a separate task, because a stored message must reach its mailbox even if the
            // client disconnects.
            let kept =
                bowline_runtime::spawn(async move { router.persist_and_deliver(routed, Vec::new()).await });
            let kept = self.0.store.await_with_quorum(kept).await.map_err(store_fault_to_send_error)?;
            kept.map_err(|_| SendError::new(FailureReason::Unavailable, "the node is shutting down"))??
        } else if self.0.store.is_replicated() {
            self.deliver_confirmed(routed).await?
        } else {
            let receivers = receiver_agent_ids(&routed);
            self.release(routed);
            receivers
        };
        let is_duplicate = is_durable && receivers.is_empty();
        Ok(SendOutcome { message_id, receivers, is_duplicate })
    }

    /// Delivers messages that are not durable, and returns the agents whose nodes accepted them. It fails if none did.
    async fn deliver_confirmed(&self, routed: Vec<RoutedMessage>) -> Result<Vec<AgentId>, SendError> {
        let mut receipts = Vec::new();
        for RoutedMessage { message, slot } in routed {
            self.track(&message, true);
            let Some(slot) = slot else {
                self.deliver_to_clients(message);
                continue;
            };
            let (receipt, confirmation) = oneshot::channel();
            receipts.push((message.receiver.agent(), confirmation));
            self.deliver_direct(slot, message, Some(receipt));
        }
        let mut receivers = Vec::new();
        let mut rejection = None;
        for (agent, confirmation) in receipts {
            match confirmation
                .await
                .unwrap_or_else(|_| Err(store_fault_to_send_error(StoreFault::OutcomeUnknown)))
            {
                Ok(()) => receivers.extend(agent),
                Err(error) => rejection = Some(error),
            }
        }
        if receivers.is_empty()
            && let Some(error) = rejection
        {
            return Err(error);
        }
        Ok(receivers)
    }

    /// Writes durable messages together with `also`, delivers those that are not duplicates, and returns the
    /// agents that received one.
    pub(super) async fn persist_and_deliver(
        &self,
        mut routed: Vec<RoutedMessage>,
        also: Vec<StoreChange>,
    ) -> Result<Vec<AgentId>, SendError> {
        let durable = routed.iter().filter(|one| one.message.delivery.is_durable());
        let mut changes: Vec<StoreChange> =
            durable.map(|one| StoreChange::Message(Arc::clone(&one.message))).collect();
        changes.extend(also);
        self.0.store.check_capacity().map_err(store_fault_to_send_error)?;
        let written = self.0.store.write(changes).await.map_err(store_fault_to_send_error)?;
        routed.retain(|one| !written.duplicates.contains(&one.message.id));
        let receivers = receiver_agent_ids(&routed);
        self.release(routed);
        Ok(receivers)
    }
}

fn store_fault_to_send_error(fault: StoreFault) -> SendError {
    match fault {
        StoreFault::OutcomeUnknown => SendError::new(
            FailureReason::Timeout,
            format!("{fault}; resending it with the same message_id is safe"),
        ),
        fault => SendError::new(FailureReason::Unavailable, format!("cannot store the message: {fault}")),
    }
}

/// The agents among the receivers.
fn receiver_agent_ids(routed: &[RoutedMessage]) -> Vec<AgentId> {
    routed.iter().filter_map(|one| one.message.receiver.agent()).collect()
}
