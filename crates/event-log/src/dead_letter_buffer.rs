//! An in-memory buffer that holds rejected events until a task writes them as dead letters.
//!
//! Adding an event never waits. The buffer is bounded in entries and bytes. When it is full, entries are
//! evicted from the tenant that uses the most space, so a tenant that floods it with rejections loses only
//! its own dead letters.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use bowline_store::{LetterReason, NewDeadLetter};
use bowline_types::TenantId;
use bowline_ves::{Envelope, MlDsaSignature};
use metrics::{counter, gauge};
use tokio::sync::Notify;

use crate::metrics::{DEAD_LETTERS_BUFFERED, DLQ_DROPPED};

/// A rejected event that is waiting to be stored as a dead letter.
#[derive(Debug)]
pub(crate) struct PendingDeadLetter {
    pub(crate) envelope: Envelope,
    pub(crate) ml_dsa: Option<MlDsaSignature>,
    pub(crate) reason: LetterReason,
    pub(crate) problem: String,
}

impl PendingDeadLetter {
    pub(crate) fn into_dead_letter(self) -> NewDeadLetter {
        let mut letter = NewDeadLetter::new(&self.envelope, self.reason, &self.problem);
        if let Some(signature) = &self.ml_dsa {
            signature.attach(&mut letter.payload, &self.envelope);
        }
        letter
    }

    fn bytes(&self) -> usize {
        // The fixed fields take about 1 KiB.
        self.envelope.payload.text().len()
            + 1024
            + self.ml_dsa.as_ref().map_or(0, |half| half.as_bytes().len())
    }
}

#[derive(Debug, Default)]
struct BufferedDeadLetters {
    /// The entries of each tenant. No list is ever empty.
    tenants: HashMap<TenantId, TenantDeadLetterQueue>,
    count: usize,
    bytes: usize,
}

#[derive(Debug, Default)]
struct TenantDeadLetterQueue {
    entries: Vec<PendingDeadLetter>,
    bytes: usize,
}

/// The dead letter buffer. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct DeadLetterBuffer {
    waiting: Arc<Mutex<BufferedDeadLetters>>,
    entry_added: Arc<Notify>,
    entries_max: usize,
    bytes_max: usize,
}

impl DeadLetterBuffer {
    pub(crate) fn new(entries_max: usize, bytes_max: usize) -> Self {
        Self { waiting: Arc::default(), entry_added: Arc::default(), entries_max, bytes_max }
    }

    /// Adds an event without waiting. If the buffer is full, either this event or another tenant's entries
    /// are dropped.
    pub(crate) fn put(&self, pending: PendingDeadLetter) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let tenant_id = pending.envelope.stream.tenant_id;
        let bytes = pending.bytes();
        while waiting.count >= self.entries_max || waiting.bytes + bytes > self.bytes_max {
            counter!(DLQ_DROPPED, "cause" => "box_full").increment(1);
            if !waiting.evict_for(tenant_id, bytes) {
                return;
            }
        }
        waiting.add(tenant_id, pending);
        gauge!(DEAD_LETTERS_BUFFERED).set(waiting.count as f64);
        drop(waiting);
        self.entry_added.notify_one();
    }

    /// Removes and returns all buffered events.
    pub(crate) fn take(&self) -> Vec<PendingDeadLetter> {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        gauge!(DEAD_LETTERS_BUFFERED).set(0.0);
        let tenants = std::mem::take(&mut *waiting).tenants;
        tenants.into_values().flat_map(|of_tenant| of_tenant.entries).collect()
    }

    /// Waits until an event has been added.
    pub(crate) async fn wait_for_entries(&self) {
        self.entry_added.notified().await;
    }
}

impl BufferedDeadLetters {
    fn add(&mut self, tenant_id: TenantId, pending: PendingDeadLetter) {
        let of_tenant = self.tenants.entry(tenant_id).or_default();
        let bytes = pending.bytes();
        self.count += 1;
        self.bytes += bytes;
        of_tenant.bytes += bytes;
        of_tenant.entries.push(pending);
    }

    /// Evicts the newest entry of the tenant that holds the most bytes, to make space for another tenant's
    /// entry of `bytes`. Returns false, without evicting, unless the former tenant holds more than the latter
    /// would hold with its new entry.
    fn evict_for(&mut self, for_tenant: TenantId, bytes: usize) -> bool {
        let own = self.tenants.get(&for_tenant).map_or(0, |of_tenant| of_tenant.bytes);
        let largest = self.tenants.iter_mut().max_by_key(|(_, of_tenant)| of_tenant.bytes);
        let Some((tenant_id, largest)) = largest.filter(|(_, largest)| largest.bytes > own + bytes) else {
            return false;
        };
        let tenant_id = *tenant_id;
        let dropped = largest.entries.pop().map_or(0, |pending| pending.bytes());
        largest.bytes -= dropped;
        let is_empty = largest.entries.is_empty();
        self.count -= 1;
        self.bytes -= dropped;
        if is_empty {
            self.tenants.remove(&tenant_id);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use bowline_types::{AgentId, EventId, StoreId, StreamId};
    use bowline_ves::{Draft, SecretKey, sign_envelope};

    use super::*;

    fn pending_dead_letter(tenant_id: TenantId, text: usize) -> PendingDeadLetter {
        let draft = Draft {
            stream: StreamId::new(tenant_id, StoreId::random()),
            event_id: EventId::random(),
            source_agent_id: AgentId::random(),
            agent_key_id: 1,
            entity_type: "order".to_owned(),
            entity_id: "1".to_owned(),
            event_type: "order.placed".to_owned(),
            created_at: "2025-06-01T12:00:00Z".to_owned(),
            payload: format!("\"{}\"", "x".repeat(text)).into(),
            command_id: None,
            base_version: None,
        };
        let envelope = sign_envelope(draft, &SecretKey::from_seed([7; 32])).unwrap();
        PendingDeadLetter {
            envelope,
            ml_dsa: None,
            reason: LetterReason::SchemaValidation,
            problem: String::new(),
        }
    }

    fn counts(buffer: &DeadLetterBuffer, tenants: [TenantId; 2]) -> [usize; 2] {
        let taken = buffer.take();
        tenants.map(|id| taken.iter().filter(|pending| pending.envelope.stream.tenant_id == id).count())
    }

    #[test]
    fn flooding_tenant_loses_only_its_own_dead_letters() {
        let greedy = TenantId::random();
        let modest = TenantId::random();
        let buffer = DeadLetterBuffer::new(10, 1 << 20);
        (0..50).for_each(|_| buffer.put(pending_dead_letter(greedy, 10)));
        (0..3).for_each(|_| buffer.put(pending_dead_letter(modest, 10)));
        assert_eq!(counts(&buffer, [greedy, modest]), [7, 3]);
        // A tenant that arrives later gets an equal share and no more.
        (0..10).for_each(|_| buffer.put(pending_dead_letter(greedy, 10)));
        (0..50).for_each(|_| buffer.put(pending_dead_letter(modest, 10)));
        assert_eq!(counts(&buffer, [greedy, modest]), [5, 5]);
        // The byte limit works the same way: one large entry evicts several small ones.
        let buffer = DeadLetterBuffer::new(100, 10_000);
        (0..50).for_each(|_| buffer.put(pending_dead_letter(greedy, 10)));
        buffer.put(pending_dead_letter(modest, 2_000));
        assert_eq!(counts(&buffer, [greedy, modest]), [6, 1]);
        buffer.put(pending_dead_letter(modest, 20_000));
        assert_eq!(counts(&buffer, [greedy, modest]), [0, 0]);
    }
}
