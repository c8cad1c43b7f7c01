//! Traces record the recent hops of all messages with their outcomes, in a bounded in-memory buffer for
//! operators.
//!
//! A thread that records a hop almost never waits for a reader: hops are stored as bytes in pages, and
//! readers search a snapshot of the pages. Traces are lost when the process exits; conversations that must be
//! provable are recorded in the event log. This module has no influence on delivery.

pub(crate) mod analysis;
mod cascades;
mod hop;
mod merging;
mod page;
mod pages;
mod pattern;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId, Timestamp};
use serde::{Deserialize, Serialize};
use tokio::sync::broadcast;

pub(crate) use self::analysis::MessageMatchCounts;
pub(crate) use self::cascades::FailureCascade;
pub(crate) use self::hop::{HopOutcome, MessageHop};
pub(crate) use self::merging::HopSelection;
pub(crate) use self::page::HopCallStats;
use self::page::{HopIndexEntry, StoredHopRef, conversation_hash};
use self::pages::{HopPageBuffer, HopPageSnapshot};
pub(crate) use self::pattern::{MessageSearchPattern, PatternError};
use crate::Config;
use crate::model::{ConversationId, MessageId, MessageParty};

/// The number of hops that a live subscriber may lag behind before it misses some.
const LIVE_HOPS_MAX: usize = 1_024;

/// The maximum number of hops returned for one message's chain or one conversation.
const RETURNED_HOPS_MAX: usize = 2_000;

/// The hops of this node's messages; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct MessageTraceBuffer(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    pages: HopPageBuffer,
    /// Whether there may be a live subscriber. Asking the channel itself would take a lock that all threads
    /// share.
    has_subscribers: AtomicBool,
    /// Held while `is_followed` is updated.
    subscription_lock: Mutex<()>,
    live: broadcast::Sender<Arc<MessageHop>>,
}

/// A query for hops; absent fields match everything.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct HopQuery {
    /// Only hops of this organization.
    pub(crate) tenant: Option<TenantId>,
    /// Only hops in this conversation.
    pub(crate) conversation: Option<ConversationId>,
    /// Only hops sent by this party.
    pub(crate) sender: Option<MessageParty>,
    /// Only hops sent or received by this agent.
    pub(crate) agent: Option<AgentId>,
    /// Only hops at or after this time.
    pub(crate) since: Option<Timestamp>,
    /// The maximum number of hops to return.
    pub(crate) limit: usize,
}

impl HopQuery {
    /// Whether the hop may match the query, checked without decoding it.
    fn may_match(&self, hop: &HopIndexEntry, conversation: Option<u32>) -> bool {
        belongs_to_tenant(self.tenant, hop)
            && conversation.is_none_or(|wanted| wanted == hop.conversation)
            && self.sender.as_ref().is_none_or(|wanted| wanted.agent() == hop.sender)
            && self.agent.is_none_or(|agent| hop.sender == Some(agent) || hop.receiver == Some(agent))
            && self.since.is_none_or(|since| hop.at >= since)
    }

    /// Whether a decoded hop that passed `may_match` matches the query.
    fn matches(&self, hop: &MessageHop) -> bool {
        self.conversation.as_ref().is_none_or(|wanted| *wanted == hop.message.conversation_id)
            && self.sender.as_ref().is_none_or(|wanted| *wanted == hop.message.sender)
    }
}

impl MessageTraceBuffer {
    /// Creates empty traces with the configured capacity.
    pub(crate) fn new(config: &Config) -> Self {
        Self::with_capacity(config.trace_hops_max)
    }

    fn with_capacity(hops_max: usize) -> Self {
        let pages = HopPageBuffer::new(hops_max);
        let (live, _) = broadcast::channel(LIVE_HOPS_MAX);
        Self(Arc::new(Inner {
            pages,
            has_subscribers: AtomicBool::new(false),
            subscription_lock: Mutex::default(),
            live,
        }))
    }

    /// Records a hop that ended at `now`, and broadcasts it to live subscribers.
    pub(crate) fn record(&self, now: Instant, hop: MessageHop) {
        let Inner { pages, has_subscribers: is_followed, subscription_lock: following, live } = &*self.0;
        let hop = hop.truncated();
        pages.push(now, &hop);
        if is_followed.load(Ordering::SeqCst) && live.send(Arc::new(hop)).is_err() {
            let _following = following.lock().unwrap_or_else(PoisonError::into_inner);
            is_followed.store(live.receiver_count() > 0, Ordering::SeqCst);
        }
    }

    /// Subscribes to new hops. A subscriber that lags too far is told how many it missed.
    pub(crate) fn subscribe(&self) -> broadcast::Receiver<Arc<MessageHop>> {
        let _following = self.0.subscription_lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.has_subscribers.store(true, Ordering::SeqCst);
        self.0.live.subscribe()
    }

    /// Returns up to the last 2,000 hops of a conversation, in chronological order.
    pub(crate) fn conversation(
        &self,
        tenant: Option<TenantId>,
        conversation: &ConversationId,
    ) -> Vec<MessageHop> {
        let conversation = Some(conversation.clone());
        let mut hops =
            self.recent(&HopQuery { tenant, conversation, limit: RETURNED_HOPS_MAX, ..HopQuery::default() });
        hops.reverse();
        hops
    }

    /// Returns up to the first 2,000 hops of a message, its causes and its effects, in chronological order.
    pub(crate) fn message_chain(&self, tenant: Option<TenantId>, message: MessageId) -> Vec<MessageHop> {
        let pages = self.0.pages.snapshot();
        let chain =
            cascades::causal_chain(collect_hops(&pages, None, |hop| belongs_to_tenant(tenant, hop)), message);
        chain.into_iter().take(RETURNED_HOPS_MAX).filter_map(StoredHopRef::decode).collect()
    }

    /// Returns the hops that match a query, newest first.
    pub(crate) fn recent(&self, query: &HopQuery) -> Vec<MessageHop> {
        let pages = self.0.pages.snapshot();
        let conversation = query.conversation.as_ref().map(conversation_hash);
        let newest = collect_hops(&pages, None, |hop| query.may_match(hop, conversation)).into_iter().rev();
        newest.filter_map(StoredHopRef::decode).filter(|hop| query.matches(hop)).take(query.limit).collect()
    }

    /// Returns the failures within the window `last`, each with the failures that it caused, largest cascade
    /// first.
    pub(crate) fn cascades(&self, tenant: Option<TenantId>, last: Duration) -> Vec<FailureCascade> {
        cascades::cascades(&collect_hops(&self.0.pages.snapshot(), Some(last), |hop| {
            belongs_to_tenant(tenant, hop)
        }))
    }

    /// Counts the hops within the window `last` that match a pattern.
    ///
    /// # Errors
    /// Fails if matching takes too long.
    pub(crate) fn count_matching(
        &self,
        tenant: Option<TenantId>,
        pattern: &MessageSearchPattern,
        last: Duration,
    ) -> Result<MessageMatchCounts, PatternError> {
        let pages = self.0.pages.snapshot();
        let hops = collect_hops(&pages, Some(last), |hop| belongs_to_tenant(tenant, hop));
        let counts =
            MessageMatchCounts::count_matches(hops.into_iter().filter_map(StoredHopRef::decode), pattern)?;
        let has_older_hops = pages.hops(None).count() > pages.hops(Instant::now().checked_sub(last)).count();
        let covered_since = if has_older_hops { None } else { pages.hops(None).map(|hop| hop.at).min() };
        Ok(MessageMatchCounts { covered_since, ..counts })
    }

    /// Returns an agent's calls within the window `last`, in chronological order.
    pub(crate) fn agent_calls(&self, agent: AgentId, last: Duration) -> Vec<HopCallStats> {
        let pages = self.0.pages.snapshot();
        collect_hops(&pages, Some(last), |hop| hop.receiver == Some(agent))
            .iter()
            .map(|hop| hop.call)
            .collect()
    }
}

/// Returns the hops that satisfy `passes` in chronological order, limited to the window `last` if it is
/// given.
fn collect_hops(
    pages: &HopPageSnapshot,
    last: Option<Duration>,
    passes: impl Fn(&HopIndexEntry) -> bool,
) -> Vec<StoredHopRef<'_>> {
    let since = last.and_then(|last| Instant::now().checked_sub(last));
    let mut found: Vec<_> = pages.hops(since).filter(|hop| passes(hop)).collect();
    // Within one microsecond, causes come before their effects.
    found.sort_by_key(|hop| (hop.at, hop.depth));
    found
}

fn belongs_to_tenant(tenant: Option<TenantId>, hop: &HopIndexEntry) -> bool {
    tenant.is_none_or(|tenant| tenant == hop.tenant_id)
}
