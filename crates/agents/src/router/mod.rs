//! Routes messages: resolves their receivers, reserves mailbox slots, and delivers them.
//!
//! Routing has two steps, `route` and `release`, so that the sender can write the message to disk in between.
//! A message that has a slot is never rejected afterwards, and dropping it releases the slot. The directory
//! and transport in `network` find and reach receivers, and `links` reaches those on other nodes of a
//! cluster. The router does not retry: when a message fails, its sender gets a `failure` or the message
//! becomes a dead letter.

mod addressing;
mod clients;
mod contract_net;
mod conversations;
mod counters;
mod dead_letters;
mod dispatch;
mod expected;
mod failures;
mod ids;
mod links;
mod listeners;
mod network;
mod port;
mod queued;
mod replies;
mod reservation;
mod rules;
mod selection;
mod shards;
pub(crate) mod task;
mod tender;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bowline_runtime::{Clock, RateLimit, ShutdownSignal};
use bowline_store::Engine;
use bowline_types::{TenantId, Timestamp};
use tokio::time::MissedTickBehavior;

use self::addressing::RecipientResolver;
pub(crate) use self::clients::{PendingReply, SendOutcome};
pub(crate) use self::contract_net::ContractNetService;
pub(crate) use self::conversations::Conversation;
use self::conversations::ConversationTable;
use self::counters::{RouterCounters, RouterMetricsSnapshot};
use self::expected::ReplyDeadlines;
use self::links::PeerLinks;
pub(crate) use self::links::SERVICE as LINK_SERVICE;
use self::listeners::ConversationListeners;
pub(crate) use self::listeners::ReplyStream;
use self::network::{LocalAgentNetwork, MailboxTransport as _};
pub(crate) use self::replies::IdempotentSendError;
use self::replies::ReplyCache;
use self::reservation::UndeliveredBroadcastCopies;
pub(crate) use self::task::{ContractNetTask, ContractNetTaskRequest};
use crate::config::Config;
use crate::host::{AgentRegistry, MessageOrigin, RoutedMessage};
use crate::model::{
    ConversationId, FailureReason, Message, MessageDraft, MessageId, MessageParty, SendError,
};
use crate::store::AgentStore;
use crate::traces::{HopOutcome, MessageHop, MessageTraceBuffer};

/// The interval at which deadlines and idle conversations are checked.
const TICK_INTERVAL: Duration = Duration::from_millis(100);

/// The maximum time to wait for a reply.
const REPLY_WAIT_MICROS_MAX: i64 = 366 * 86_400 * 1_000_000;

/// The maximum number of log lines per second about endless message chains.
const CHAIN_LIMIT_LOGS_PER_SEC: u32 = 1;

/// Routes messages between agents, and between agents and clients. It is cheap to clone.
#[derive(Clone)]
pub(crate) struct AgentMessageRouter(Arc<Inner>);

struct Inner {
    network: LocalAgentNetwork,
    store: AgentStore,
    traces: MessageTraceBuffer,
    clock: Arc<dyn Clock>,
    /// Provides the time of the latest restore.
    engine: Engine,
    chain_max: u32,
    addressing: RecipientResolver,
    conversations: ConversationTable,
    reply_deadlines: ReplyDeadlines,
    listeners: ConversationListeners,
    links: PeerLinks,
    replies: ReplyCache,
    counts: RouterCounters,
    chain_limit_log_rate: RateLimit,
}

impl Inner {
    /// Returns the creation time for a new message. A message caused by one that was restored from a backup
    /// inherits that message's time, because it may also have been sent before the restore. A call of a named
    /// action at the end of such a chain is then recognized as a possible duplicate.
    fn creation_time(&self, origin: &MessageOrigin) -> Timestamp {
        if let Some(cause) = &origin.cause
            && self.engine.continuity().unaccounted_until().is_some_and(|until| cause.created_at < until)
        {
            return cause.created_at;
        }
        self.clock.now()
    }
}

impl AgentMessageRouter {
    /// Creates a router for the agents in a registry.
    pub(crate) fn new(
        registry: AgentRegistry,
        store: AgentStore,
        traces: MessageTraceBuffer,
        line: &bowline_event_log::EventLogHandle,
        config: &Config,
    ) -> Self {
        Self(Arc::new(Inner {
            network: LocalAgentNetwork(registry),
            store,
            traces,
            clock: Arc::clone(&line.clock),
            engine: line.store.engine(),
            chain_max: config.chain_max,
            addressing: RecipientResolver::new(),
            conversations: ConversationTable::new(Duration::from_secs(config.conversation_secs)),
            reply_deadlines: ReplyDeadlines::new(),
            listeners: ConversationListeners::new(),
            links: PeerLinks::new(),
            replies: ReplyCache::new(),
            counts: RouterCounters::default(),
            chain_limit_log_rate: RateLimit::per_second(CHAIN_LIMIT_LOGS_PER_SEC),
        }))
    }

    pub(crate) fn store(&self) -> &AgentStore {
        &self.0.store
    }

    pub(crate) fn clock(&self) -> &Arc<dyn Clock> {
        &self.0.clock
    }

    /// Creates the messages for a draft and reserves a slot for each. Nothing is delivered or written yet.
    fn route(
        &self,
        origin: &MessageOrigin,
        draft: MessageDraft,
        missed: &mut UndeliveredBroadcastCopies,
    ) -> Result<Vec<RoutedMessage>, SendError> {
        let routed = self.resolve_and_reserve(origin, draft, missed);
        match &routed {
            Ok(routed) => self.0.counts.record_routed(routed.len()),
            Err(error) => self.0.counts.record_rejection(error.reason),
        }
        routed
    }

    /// Delivers messages in order, without blocking.
    pub(crate) fn release(&self, routed: Vec<RoutedMessage>) {
        let inner = &*self.0;
        let is_replicated = inner.store.is_replicated();
        for RoutedMessage { message, slot } in routed {
            // The owner delivers a replicated message when it applies the log.
            if is_replicated && message.delivery.is_durable() {
                continue;
            }
            self.track(&message, true);
            match slot {
                Some(slot) if is_replicated => self.deliver_direct(slot, message, None),
                Some(slot) => inner.network.deliver(slot, message),
                None => self.deliver_to_clients(message),
            }
        }
    }

    /// Updates conversations and expected replies. This must precede delivery, because the reply may arrive
    /// immediately.
    pub(crate) fn track(&self, message: &Message, is_sent_here: bool) {
        self.0.reply_deadlines.record_reply(message);
        if is_sent_here {
            self.0.conversations.record_message(message);
            if let Some(reply_by) = message.reply_by {
                self.0.reply_deadlines.expect(message, self.monotonic_deadline(reply_by));
            }
        } else {
            self.0.replies.track_remote_request(message);
        }
    }

    /// Lists the most recently active conversations of one organization, or of all organizations, newest
    /// first.
    pub(crate) fn conversations(&self, tenant_id: Option<TenantId>, limit: usize) -> Vec<Conversation> {
        self.0.conversations.latest(tenant_id, limit)
    }

    /// Returns a conversation if it was recently active, restricted to `tenant_id` if one is given.
    pub(crate) fn conversation(
        &self,
        tenant_id: Option<TenantId>,
        id: &ConversationId,
    ) -> Option<Conversation> {
        self.0.conversations.get(tenant_id, id)
    }

    /// Returns the counters since the process started.
    pub(crate) fn metrics(&self) -> RouterMetricsSnapshot {
        self.0.counts.snapshot(self.0.conversations.count())
    }

    /// Sends a `failure` for each overdue reply and evicts idle conversations, until the node shuts down. It
    /// then releases all clients that are waiting for replies.
    pub(crate) async fn run(self, shutdown: ShutdownSignal) {
        let began = Instant::now();
        let mut ticks = tokio::time::interval(TICK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = shutdown.begun() => break,
                _ = ticks.tick() => {}
            }
            self.0.conversations.sweep(began.elapsed());
            while self.fail_overdue_messages() {
                tokio::task::yield_now().await;
            }
        }
        self.0.listeners.close();
    }

    fn resolve_and_reserve(
        &self,
        origin: &MessageOrigin,
        draft: MessageDraft,
        missed: &mut UndeliveredBroadcastCopies,
    ) -> Result<Vec<RoutedMessage>, SendError> {
        let inner = &*self.0;
        rules::check(&draft)?;
        rules::check_conversation(origin, &draft)?;
        let depth = rules::depth(origin.cause.as_deref(), inner.chain_max)
            .ok_or_else(|| self.chain_limit_error(origin))?;
        let receivers = inner.addressing.receivers(&inner.network, origin, &draft)?;
        let message = compose(origin, draft, depth, inner.creation_time(origin));
        let routed = reservation::reserve(&inner.network, receivers, message, missed)?;
        // A broadcast that is rejected as a whole leaves a single dead letter.
        self.admit(origin, &routed).inspect_err(|_| missed.clear())?;
        Ok(routed)
    }

    /// Checks the limits on conversation participants and on outstanding replies.
    fn admit(&self, origin: &MessageOrigin, routed: &[RoutedMessage]) -> Result<(), SendError> {
        let Some(RoutedMessage { message, .. }) = routed.first() else { return Ok(()) };
        let tenant_id = message.tenant_id;
        let id = &message.conversation_id;
        let receivers = routed.iter().map(|routed| &routed.message.receiver);
        // A periodic agent stays in the conversation of the event that started it, and may reach any number
        // of agents over time.
        let is_periodic = message.id.is_caused_by_timer() && message.causal_root().is_some();
        if !is_periodic && !self.0.conversations.can_join(tenant_id, id, &message.sender, receivers) {
            let problem = format!(
                "conversation `{id}` already has {} participants; start a new one",
                conversations::PARTICIPANTS_MAX
            );
            return Err(SendError::new(FailureReason::NotAllowed, problem));
        }
        if message.reply_by.is_some() && !self.0.reply_deadlines.has_capacity(tenant_id, routed.len()) {
            let problem =
                "too many of the organization's messages have a `reply_by`; send this message without it";
            return Err(SendError::new(FailureReason::ResourceExhausted, problem));
        }
        // A cause that comes from the router, such as a timer, belongs to no conversation.
        if let Some(cause) = &origin.cause
            && cause.conversation_id != *id
            && cause.sender != MessageParty::Router
        {
            self.0.conversations.branch(tenant_id, id, &cause.conversation_id, message.created_at);
        }
        Ok(())
    }

    /// Builds the error for a message chain that appears to be endless.
    fn chain_limit_error(&self, origin: &MessageOrigin) -> SendError {
        let chain_max = self.0.chain_max;
        if self.0.chain_limit_log_rate.try_acquire() {
            let sender = self.0.network.0.party_name(&origin.sender);
            let conversation = origin.cause.as_ref().map(|cause| cause.conversation_id.as_str());
            tracing::warn!(
                component = "agents",
                tenant_id = %origin.tenant_id,
                sender,
                conversation,
                chain_max,
                "A message chain exceeded the maximum length and was stopped"
            );
        }
        let problem =
            format!("the chain reached {chain_max} consecutive messages and was stopped as an infinite loop");
        SendError::new(FailureReason::NotAllowed, problem)
    }

    /// Converts a reply deadline to the monotonic clock.
    fn monotonic_deadline(&self, reply_by: Timestamp) -> Instant {
        let left = reply_by.micros().saturating_sub(self.0.clock.now().micros());
        Instant::now() + Duration::from_micros(left.clamp(0, REPLY_WAIT_MICROS_MAX).unsigned_abs())
    }

    /// Delivers a message to the clients that are waiting for it.
    fn deliver_to_clients(&self, message: Arc<Message>) {
        // The trace is recorded first, so that a client that has received its reply can find it in the
        // traces.
        self.0.traces.record(
            Instant::now(),
            MessageHop {
                message: Arc::clone(&message),
                receiver_name: None,
                queued: Duration::ZERO,
                handled: Duration::ZERO,
                gas_used: 0,
                host_calls: 0,
                outcome: HopOutcome::Answered,
                at: self.0.clock.now(),
            },
        );
        self.0.replies.record(&message);
        self.0.listeners.notify(&message);
        self.forward_reply_to_peers(&message);
    }
}

impl fmt::Debug for AgentMessageRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").field("figures", &self.metrics()).finish_non_exhaustive()
    }
}

/// Returns the message ID and conversation ID of a draft. Generated IDs are stored in the draft, so a second
/// call returns the same ones.
fn resolve_ids(origin: &MessageOrigin, draft: &mut MessageDraft) -> (MessageId, ConversationId) {
    let id = *draft.message_id.get_or_insert_with(ids::message_id);
    let conversation = || match &origin.cause {
        Some(cause) => cause.conversation_id.clone(),
        None => ids::conversation_id(id),
    };
    (id, draft.conversation_id.get_or_insert_with(conversation).clone())
}

/// Builds the message for a draft. Its receiver is filled in later.
fn compose(origin: &MessageOrigin, mut draft: MessageDraft, depth: u32, created_at: Timestamp) -> Message {
    let (id, conversation_id) = resolve_ids(origin, &mut draft);
    let is_reply = draft.to.is_none() && draft.capability.is_none();
    let replied_to = if is_reply { origin.cause.as_ref() } else { None };
    let is_audited = |cause: &Arc<Message>| cause.is_audited && cause.conversation_id == conversation_id;
    let is_audited = draft.audit || origin.cause.as_ref().is_some_and(is_audited);
    Message {
        id,
        tenant_id: origin.tenant_id,
        conversation_id,
        performative: draft.performative,
        sender: origin.sender.clone(),
        receiver: MessageParty::Router,
        content: draft.content,
        reply_with: draft.reply_with,
        in_reply_to: draft.in_reply_to.or_else(|| replied_to.map(|cause| cause.reply_key())),
        reply_by: draft.reply_by,
        protocol: draft.protocol,
        language: draft.language,
        ontology: draft.ontology,
        delivery: draft.delivery,
        priority: draft.priority,
        created_at,
        cause: origin.cause.as_ref().map(|cause| cause.id),
        depth,
        is_audited,
    }
}
