//! The cache of agent keys. A key is looked up by tenant, agent and key ID, and its validity is checked
//! against the current time.
//!
//! An entry older than the last known key change is reloaded. This process may learn of a change late, so the
//! key epoch is passed to the store with the events, and the store rejects them if keys have changed since.
//!
//! A frequently used key gets a precomputed table of about 32 KiB, and the busiest few get a large table of
//! 512 KiB. Other keys have no table. Unknown keys are not cached, because an agent may send events
//! immediately after its key is registered.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use bowline_store::policies::{self, AgentPolicy};
use bowline_store::{
    AgentKeyIdentifier, AgentKeyRecord, AgentKeyStatus, ChangeKind, EventLogStore, StoreError, key_bundles,
};
use bowline_types::{AgentId, TenantId, Timestamp};
use bowline_ves::{
    AgentPublicKey, KeyObjection, MlDsaPublicKey, PreparedKey, Signature, Verification, VerifyKey,
};
use metrics::{counter, gauge};
use quick_cache::unsync::Cache;

use crate::metrics::{CACHE_ENTRIES, CACHE_ENTRIES_MAX, CACHE_HITS, CACHE_MISSES};

/// The number of verifications after which a key gets a precomputed table. The table pays for itself within
/// sixty verifications.
const SMALL_TABLE_AFTER_USES: u32 = 64;

/// The maximum number of keys with a precomputed table. 512 tables take 16 MiB.
const SMALL_TABLES_MAX: u32 = 512;

/// The number of verifications after which a key gets the large table, which takes three milliseconds to
/// build.
const LARGE_TABLE_AFTER_USES: u32 = 1_024;

/// The maximum number of large tables. 16 take 8 MiB.
const LARGE_TABLES_MAX: u32 = 16;

/// Identifies a key by tenant, agent and key ID.
pub(crate) type AgentKeyCacheKey = (TenantId, AgentId, u32);

/// A registered key, ready to verify.
#[derive(Debug)]
pub(crate) struct CachedAgentKey {
    record: AgentKeyRecord,
    public_key: AgentPublicKey,
    /// The ML-DSA half of a hybrid key.
    pub(crate) ml_dsa: Option<MlDsaPublicKey>,
    /// The policy of the key's agent.
    pub(crate) policy: Option<AgentPolicy>,
    /// The tenant's stores that wait for the rest of an import.
    pub(crate) importing_stores: Vec<bowline_types::StoreId>,
    small_table: OnceLock<PreparedKey>,
    large_table: OnceLock<PreparedKey>,
    uses: AtomicU32,
    loaded_at: Instant,
    /// The key epoch that this process knew before it read the key.
    epoch: u64,
    table_slots: Arc<PrecomputedKeyTableCounts>,
}

/// The number of small and large precomputed tables in use.
#[derive(Debug, Default)]
struct PrecomputedKeyTableCounts {
    small: AtomicU32,
    large: AtomicU32,
}

/// Claims one of `max` slots, and returns whether one was free.
fn try_claim_slot(table_slots: &AtomicU32, max: u32) -> bool {
    table_slots.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |n| (n < max).then_some(n + 1)).is_ok()
}

impl CachedAgentKey {
    /// Returns why the key must not be used now for an event created at `created_at`, or `None` if it may be
    /// used.
    ///
    /// An event created while the key was valid may arrive up to `grace` after the key expires. A revoked key
    /// has no grace period, because whoever stole it can put any time in an event.
    pub(crate) fn rejection_reason(
        &self,
        now: Timestamp,
        grace: Duration,
        created_at: impl FnOnce() -> Option<Timestamp>,
    ) -> Option<KeyObjection> {
        let AgentKeyRecord { agent_id: agent, key_id: id, valid_from, valid_to, .. } = &self.record;
        match self.record.status {
            AgentKeyStatus::Revoked => {
                return Some(KeyObjection::Invalid(format!("key {id} of agent {agent} is revoked")));
            }
            AgentKeyStatus::Expired => {
                return Some(KeyObjection::Invalid(format!("key {id} of agent {agent} is expired")));
            }
            AgentKeyStatus::Active => {}
        }
        if let Some(from) = valid_from.filter(|from| now < *from) {
            let text = format!("key {id} of agent {agent} is not valid yet; it becomes valid at {from}");
            return Some(KeyObjection::NotValidYet(text));
        }
        let to = valid_to.filter(|to| now > *to)?;
        let grace_micros = i64::try_from(grace.as_micros()).unwrap_or(i64::MAX);
        if now.micros() > to.micros().saturating_add(grace_micros) {
            let text = format!("key {id} of agent {agent} is not valid after {to}");
            return Some(KeyObjection::Invalid(text));
        }
        let created_while_valid = created_at()
            .is_some_and(|created| created <= to && valid_from.is_none_or(|from| created >= from));
        (!created_while_valid).then(|| {
            KeyObjection::Invalid(format!(
                "key {id} of agent {agent} is not valid after {to}, and created_at is not before that"
            ))
        })
    }
}

impl CachedAgentKey {
    /// Counts a use and returns the best available table, building a better one when a threshold is reached.
    /// Only the use that hits a threshold exactly builds a table, so no two threads build the same one.
    fn precomputed_table(&self) -> Option<&PreparedKey> {
        if let Some(wide) = self.large_table.get() {
            return Some(wide);
        }
        let uses = self.uses.fetch_add(1, Ordering::Relaxed);
        if uses == LARGE_TABLE_AFTER_USES && try_claim_slot(&self.table_slots.large, LARGE_TABLES_MAX) {
            return Some(self.large_table.get_or_init(|| PreparedKey::wide(self.public_key)));
        }
        if uses == SMALL_TABLE_AFTER_USES && try_claim_slot(&self.table_slots.small, SMALL_TABLES_MAX) {
            return Some(self.small_table.get_or_init(|| PreparedKey::new(self.public_key)));
        }
        self.small_table.get()
    }
}

impl CachedAgentKey {
    /// Whether a signature by this Ed25519 key alone would verify.
    pub(crate) fn is_plain_key(&self, public_key: [u8; 32]) -> bool {
        self.ml_dsa.is_none() && self.record.public_key == public_key
    }
}

impl VerifyKey for CachedAgentKey {
    fn is_hybrid(&self) -> bool {
        self.ml_dsa.is_some()
    }

    fn verify(&self, message: &[u8], signature: &Signature) -> bool {
        match self.precomputed_table() {
            Some(table) => table.verify(message, signature),
            None => self.public_key.verify(message, signature),
        }
    }

    fn begin(&self, message: &[u8], signature: &Signature) -> Verification {
        match self.precomputed_table() {
            Some(table) => table.begin(message, signature),
            None => self.public_key.begin(message, signature),
        }
    }
}

impl Drop for CachedAgentKey {
    fn drop(&mut self) {
        if self.small_table.get().is_some() {
            self.table_slots.small.fetch_sub(1, Ordering::Relaxed);
        }
        if self.large_table.get().is_some() {
            self.table_slots.large.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// The cache of agent keys; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct AgentKeyCache {
    pub(crate) store: Arc<dyn EventLogStore>,
    keys: Arc<Mutex<Cache<AgentKeyCacheKey, Arc<CachedAgentKey>>>>,
    table_slots: Arc<PrecomputedKeyTableCounts>,
    ttl: Duration,
}

impl AgentKeyCache {
    pub(crate) fn new(store: Arc<dyn EventLogStore>, ttl: Duration, entries_max: usize) -> Self {
        gauge!(CACHE_ENTRIES_MAX, "cache" => "agent_keys").set(entries_max as f64);
        Self { store, keys: Arc::new(Mutex::new(Cache::new(entries_max))), table_slots: Arc::default(), ttl }
    }

    /// Looks up a key, and returns `None` if it is not registered.
    pub(crate) async fn find(
        &self,
        name: AgentKeyCacheKey,
    ) -> Result<Option<Arc<CachedAgentKey>>, StoreError> {
        if let Some(key) = self.cached(name) {
            counter!(CACHE_HITS, "cache" => "agent_keys").increment(1);
            return Ok(Some(key));
        }
        counter!(CACHE_MISSES, "cache" => "agent_keys").increment(1);
        Box::pin(self.load(name)).await
    }

    async fn load(&self, name: AgentKeyCacheKey) -> Result<Option<Arc<CachedAgentKey>>, StoreError> {
        // Read the epoch before the key, so that a concurrent key change marks this entry as stale.
        let epoch = self.epoch();
        let Some(record) = self.store.agent_key(name.0, name.1, name.2).await? else { return Ok(None) };
        let public_key = AgentPublicKey::from_bytes(&record.public_key).map_err(|e| {
            StoreError::Internal(format!("the stored key {} of agent {}: {e}", name.2, name.1))
        })?;
        let engine = self.store.engine();
        let (tenant_id, agent_id, key_id) = name;
        let ml_dsa =
            key_bundles::ml_dsa_key(&engine, AgentKeyIdentifier { tenant_id, agent_id, key_id }).await?;
        let policy = policies::get(&engine, tenant_id, agent_id).await?;
        let key = Arc::new(CachedAgentKey {
            ml_dsa,
            policy,
            importing_stores: bowline_store::imported_streams::behind(&engine, tenant_id).await?,
            record,
            public_key,
            small_table: OnceLock::new(),
            large_table: OnceLock::new(),
            uses: AtomicU32::new(0),
            loaded_at: Instant::now(),
            epoch,
            table_slots: Arc::clone(&self.table_slots),
        });
        self.insert(name, &key);
        Ok(Some(key))
    }

    /// The key epoch as this process knows it. Keys returned from now on are at least this recent.
    pub(crate) fn epoch(&self) -> u64 {
        self.store.changes().epoch(ChangeKind::AGENT_KEYS)
    }

    fn cached(&self, name: AgentKeyCacheKey) -> Option<Arc<CachedAgentKey>> {
        self.lock().get(&name).filter(|key| self.is_fresh(key)).cloned()
    }

    fn is_fresh(&self, key: &CachedAgentKey) -> bool {
        key.loaded_at.elapsed() < self.ttl && key.epoch >= self.epoch()
    }

    fn insert(&self, name: AgentKeyCacheKey, key: &Arc<CachedAgentKey>) {
        let mut keys = self.lock();
        keys.insert(name, Arc::clone(key));
        gauge!(CACHE_ENTRIES, "cache" => "agent_keys").set(keys.len() as f64);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Cache<AgentKeyCacheKey, Arc<CachedAgentKey>>> {
        self.keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bowline_ves::SecretKey;

    fn key(table_slots: &Arc<PrecomputedKeyTableCounts>) -> CachedAgentKey {
        let public_key = SecretKey::from_seed([9; 32]).public();
        let record = AgentKeyRecord {
            tenant_id: TenantId::NIL,
            agent_id: AgentId::from_bytes([1; 16]),
            key_id: 1,
            public_key: public_key.to_bytes(),
            status: AgentKeyStatus::Active,
            valid_from: None,
            valid_to: None,
            revoked_at: None,
            revoked_reason: None,
            created_at: Timestamp::from_micros(0),
        };
        CachedAgentKey {
            record,
            public_key,
            small_table: OnceLock::new(),
            large_table: OnceLock::new(),
            uses: AtomicU32::new(0),
            loaded_at: Instant::now(),
            epoch: 0,
            ml_dsa: None,
            policy: None,
            importing_stores: Vec::new(),
            table_slots: Arc::clone(table_slots),
        }
    }

    fn after_uses(key: CachedAgentKey, uses: u32) -> CachedAgentKey {
        let signature = SecretKey::from_seed([9; 32]).sign(b"m");
        assert!((0..=uses).all(|_| key.verify(b"m", &signature)));
        assert!(Verification::settle(&[key.begin(b"m", &signature)])[0]);
        assert!(!Verification::settle(&[key.begin(b"n", &signature)])[0]);
        key
    }

    #[test]
    fn precomputed_table_slots_are_released_and_never_leak() {
        let table_slots = Arc::new(PrecomputedKeyTableCounts::default());
        table_slots.small.store(SMALL_TABLES_MAX - 1, Ordering::Relaxed);
        let last = after_uses(key(&table_slots), SMALL_TABLE_AFTER_USES);
        assert!(last.small_table.get().is_some());
        // A key that finds no free slot must not increment the count, or all slots would leak over time.
        assert!(
            (0..10)
                .all(|_| after_uses(key(&table_slots), SMALL_TABLE_AFTER_USES).small_table.get().is_none())
        );
        assert_eq!(table_slots.small.load(Ordering::Relaxed), SMALL_TABLES_MAX);
        drop(last);
        assert!(after_uses(key(&table_slots), SMALL_TABLE_AFTER_USES).small_table.get().is_some());
        assert_eq!(table_slots.small.load(Ordering::Relaxed), SMALL_TABLES_MAX - 1);

        table_slots.large.store(LARGE_TABLES_MAX - 1, Ordering::Relaxed);
        let last = after_uses(key(&table_slots), LARGE_TABLE_AFTER_USES);
        assert!(last.large_table.get().is_some());
        assert!(after_uses(key(&table_slots), LARGE_TABLE_AFTER_USES).large_table.get().is_none());
        drop(last);
        assert_eq!(table_slots.large.load(Ordering::Relaxed), LARGE_TABLES_MAX - 1);
    }
}
