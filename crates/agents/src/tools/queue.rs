//! Limits concurrent tool calls per agent, per organization and per node. Further calls wait.
//!
//! A call takes its permits from the narrowest scope to the widest, so an agent's backlog never queues ahead of other agents. Only
//! an organization's quota of pending calls can reject one.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use bowline_types::{AgentId, TenantId};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

const AGENT_CALLS_MAX: usize = 10;
const TENANT_CALLS_MAX: usize = 100;
const NODE_CALLS_MAX: usize = 200;

/// The memory of one organization's pending calls, in KiB.
const PENDING_KIB_MAX: usize = 128 << 10;
/// What a pending call costs in addition to its arguments.
const OVERHEAD_KIB: usize = 4;

#[derive(Debug)]
pub(super) struct CallQueue {
    agents: KeyedSemaphores<AgentId>,
    tenants: KeyedSemaphores<TenantId>,
    pending_kib: KeyedSemaphores<TenantId>,
    node: Arc<Semaphore>,
}

/// A pending call. Dropping it releases its quota and its permits.
#[derive(Debug)]
pub(super) struct Ticket {
    scopes: [Arc<Semaphore>; 3],
    permits: Vec<OwnedSemaphorePermit>,
}

#[derive(Debug)]
struct KeyedSemaphores<K> {
    permits: usize,
    in_use: Mutex<HashMap<K, Weak<Semaphore>>>,
}

impl CallQueue {
    pub(super) fn new() -> Self {
        Self {
            agents: KeyedSemaphores::new(AGENT_CALLS_MAX),
            tenants: KeyedSemaphores::new(TENANT_CALLS_MAX),
            pending_kib: KeyedSemaphores::new(PENDING_KIB_MAX),
            node: Arc::new(Semaphore::new(NODE_CALLS_MAX)),
        }
    }

    pub(super) fn has_calls_of(&self, agent: AgentId) -> bool {
        let in_use = self.agents.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        in_use.get(&agent).is_some_and(|semaphore| semaphore.strong_count() > 0)
    }

    pub(super) fn enqueue(
        &self,
        tenant_id: TenantId,
        agent: AgentId,
        bytes: usize,
    ) -> Result<Ticket, String> {
        let kib = u32::try_from(bytes / 1_024 + OVERHEAD_KIB).unwrap_or(u32::MAX);
        let quota = self.pending_kib.get(tenant_id).try_acquire_many_owned(kib);
        let quota = quota.map_err(|_| {
            format!("the organization's pending tool calls exceed {} MiB", PENDING_KIB_MAX >> 10)
        })?;
        Ok(Ticket {
            scopes: [self.agents.get(agent), self.tenants.get(tenant_id), Arc::clone(&self.node)],
            permits: vec![quota],
        })
    }
}

impl Ticket {
    /// Waits until the call may start.
    pub(super) async fn ready(&mut self) {
        for scope in &self.scopes {
            // The semaphores are never closed.
            self.permits.extend(Arc::clone(scope).acquire_owned().await);
        }
    }
}

impl<K: Eq + Hash> KeyedSemaphores<K> {
    fn new(permits: usize) -> Self {
        Self { permits, in_use: Mutex::default() }
    }

    fn get(&self, key: K) -> Arc<Semaphore> {
        let mut in_use = self.in_use.lock().unwrap_or_else(PoisonError::into_inner);
        in_use.get(&key).and_then(Weak::upgrade).unwrap_or_else(|| {
            in_use.retain(|_, semaphore| semaphore.strong_count() > 0);
            let semaphore = Arc::new(Semaphore::new(self.permits));
            in_use.insert(key, Arc::downgrade(&semaphore));
            semaphore
        })
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_busy_agent_or_organization_delays_only_itself() {
        let (queue, tenant, agent) = (CallQueue::new(), TenantId::random(), AgentId::random());
        let start = |tenant, agent| {
            let mut ticket = queue.enqueue(tenant, agent, 0).unwrap();
            ticket.ready().now_or_never().map(|()| ticket)
        };
        let own: Vec<_> = (0..30).filter_map(|_| start(tenant, agent)).collect();
        let others: Vec<_> = (0..300).filter_map(|_| start(tenant, AgentId::random())).collect();
        assert_eq!((own.len(), others.len()), (10, 90));
        assert!(start(TenantId::random(), AgentId::random()).is_some());
        let whole_quota = (PENDING_KIB_MAX - OVERHEAD_KIB) << 10;
        assert!(queue.enqueue(tenant, agent, whole_quota).unwrap_err().contains("128 MiB"));
        drop((own, others));
        assert!(queue.enqueue(tenant, agent, whole_quota).is_ok());
    }
}
