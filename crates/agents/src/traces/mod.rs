//! Traces: each recent hop of each message with its outcome, in a bounded memory for operators.
//!
//! A thread that notes a hop hardly ever waits for a reader: hops are spread over many rings, and a reader copies
//! references out of one ring at a time. Traces end with the process; conversations that must be proven are on the
//! line. This module refuses to decide a delivery.

mod analysis;
mod cascades;
mod hop;
mod pattern;
mod ring;
#[cfg(test)]
pub(crate) mod tests;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bowline_types::{AgentId, TenantId, Timestamp};
use tokio::sync::broadcast;

pub(crate) use self::analysis::Analysis;
pub(crate) use self::cascades::Cascade;
pub(crate) use self::hop::{Hop, Outcome};
pub(crate) use self::pattern::{Pattern, PatternError};
use self::ring::Ring;
use crate::Config;
use crate::model::{ConversationId, MessageId, Party};

/// The approximate hops of one ring. A reader copies this many references while a thread that notes a hop may wait.
const RING_HOPS: usize = 1_024;

/// Bytes that a hop may take on average; hops with long contents leave earlier.
const HOP_BYTES: usize = 1 << 10;

/// Hops that a live reader may be behind, before it misses some.
const LIVE_HOPS_MAX: usize = 1_024;

/// Hops of one message's chain, and of one conversation, that are shown.
const SHOWN_MAX: usize = 2_000;

/// The hops of this node's messages; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Traces(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    rings: Vec<Mutex<Ring>>,
    /// Hops so far: each goes into the next ring, so that all of them reach back equally far.
    noted: AtomicUsize,
    live: broadcast::Sender<Arc<Hop>>,
}

/// A query for hops; absent fields match everything.
#[derive(Debug, Clone, Default)]
pub(crate) struct HopQuery {
    /// Of this organization.
    pub(crate) tenant: Option<TenantId>,
    /// Of this conversation.
    pub(crate) conversation: Option<ConversationId>,
    /// Sent by this one.
    pub(crate) sender: Option<Party>,
    /// Sent or received by this agent.
    pub(crate) agent: Option<AgentId>,
    /// Since that time.
    pub(crate) since: Option<Timestamp>,
    /// The largest number of hops in the answer.
    pub(crate) limit: usize,
}

impl HopQuery {
    fn finds(&self, hop: &Hop) -> bool {
        let message = &hop.message;
        let has_part =
            |agent| message.sender.agent() == Some(agent) || message.receiver.agent() == Some(agent);
        is_of(self.tenant, hop)
            && self.conversation.as_ref().is_none_or(|wanted| *wanted == message.conversation_id)
            && self.sender.as_ref().is_none_or(|wanted| *wanted == message.sender)
            && self.agent.is_none_or(has_part)
            && self.since.is_none_or(|since| hop.at >= since)
    }
}

impl Traces {
    /// Empty traces of the size in the settings.
    pub(crate) fn new(config: &Config) -> Self {
        let hops_max = config.trace_hops_max;
        let count = hops_max.div_ceil(RING_HOPS);
        let each = hops_max.div_ceil(count.max(1));
        let rings = (0..count).map(|_| Mutex::new(Ring::new(each, each.saturating_mul(HOP_BYTES)))).collect();
        let (live, _) = broadcast::channel(LIVE_HOPS_MAX);
        Self(Arc::new(Inner { rings, noted: AtomicUsize::new(0), live }))
    }

    /// Keeps a hop, and hands it to live readers.
    pub(crate) fn note(&self, hop: Hop) {
        let hop = Arc::new(hop.shortened());
        if self.0.live.receiver_count() > 0 {
            // Without a reader this fails, and has no effect.
            drop(self.0.live.send(Arc::clone(&hop)));
        }
        let turn = self.0.noted.fetch_add(1, Ordering::Relaxed);
        if let Some(ring) = turn.checked_rem(self.0.rings.len()).and_then(|index| self.0.rings.get(index)) {
            ring.lock().unwrap_or_else(PoisonError::into_inner).push(Instant::now(), hop);
        }
    }

    /// New hops as they come. A reader that is too slow learns how many it missed.
    pub(crate) fn follow(&self) -> broadcast::Receiver<Arc<Hop>> {
        self.0.live.subscribe()
    }

    /// The last hops of a conversation, by time: 2,000 at most.
    pub(crate) fn conversation(&self, tenant: Option<TenantId>, conversation: &ConversationId) -> Vec<Hop> {
        let is_part = |hop: &Hop| is_of(tenant, hop) && hop.message.conversation_id == *conversation;
        let found = self.gather(None, is_part);
        let older = found.len().saturating_sub(SHOWN_MAX);
        owned(found.into_iter().skip(older))
    }

    /// The hops of a message, of its causes and of the messages that it caused, by time: the first 2,000.
    pub(crate) fn message(&self, tenant: Option<TenantId>, message: MessageId) -> Vec<Hop> {
        let chain = cascades::chain(self.gather(None, |hop| is_of(tenant, hop)), message);
        owned(chain.into_iter().take(SHOWN_MAX))
    }

    /// The hops that a query finds, newest first.
    pub(crate) fn recent(&self, query: &HopQuery) -> Vec<Hop> {
        let found = self.gather(None, |hop| query.finds(hop));
        owned(found.into_iter().rev().take(query.limit))
    }

    /// The failures within `last`, each with the failures that it led to; the largest cascade first.
    pub(crate) fn cascades(&self, tenant: Option<TenantId>, last: Duration) -> Vec<Cascade> {
        cascades::cascades(&self.gather(Some(last), |hop| is_of(tenant, hop)))
    }

    /// Counts the hops within `last` that match a pattern.
    ///
    /// # Errors
    /// The pattern takes too long.
    pub(crate) fn matching(
        &self,
        tenant: Option<TenantId>,
        pattern: &Pattern,
        last: Duration,
    ) -> Result<Analysis, PatternError> {
        Analysis::of(&self.gather(Some(last), |hop| is_of(tenant, hop)), pattern)
    }

    /// The hops that an agent received within `last`, by time.
    pub(crate) fn received(&self, agent: AgentId, last: Duration) -> Vec<Arc<Hop>> {
        self.gather(Some(last), |hop| hop.message.receiver.agent() == Some(agent))
    }

    /// The hops that pass, by time; only those within `last` if it is given.
    fn gather(&self, last: Option<Duration>, passes: impl Fn(&Hop) -> bool) -> Vec<Arc<Hop>> {
        let since = last.and_then(|last| Instant::now().checked_sub(last));
        let mut found = Vec::new();
        for ring in &self.0.rings {
            // The hops are copied first and filtered later, since threads that handle messages may wait for the lock.
            let kept = ring.lock().unwrap_or_else(PoisonError::into_inner).since(since);
            found.extend(kept.into_iter().filter(|hop| passes(hop)));
        }
        // Within one microsecond, causes come before their effects.
        found.sort_by_key(|hop| (hop.at, hop.message.depth));
        found
    }
}

fn is_of(tenant: Option<TenantId>, hop: &Hop) -> bool {
    tenant.is_none_or(|tenant| tenant == hop.message.tenant_id)
}

fn owned(hops: impl IntoIterator<Item = Arc<Hop>>) -> Vec<Hop> {
    hops.into_iter().map(Arc::unwrap_or_clone).collect()
}
