//! Caches the upper tree levels of recently proven commitments, so that later proofs need not read them
//! again.
//!
//! A commitment's levels never change, so no entry goes stale. The cache is not trusted: every proof is
//! verified against the stored root.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_types::BatchId;

/// The cache's capacity, enough for the levels of about 65 million events. A full cache is cleared, and an
/// entry larger than this is not cached.
const CACHE_BYTES_MAX: usize = 4 << 20;

/// The overhead of an entry, in addition to its levels.
const ENTRY_BYTES: usize = 128;

/// Upper levels by commitment.
#[derive(Debug, Default)]
pub(crate) struct MerkleUpperLevelsCache(Mutex<MerkleUpperLevelsCacheEntries>);

#[derive(Debug, Default)]
struct MerkleUpperLevelsCacheEntries {
    levels: HashMap<BatchId, Arc<[u8]>>,
    bytes: usize,
}

impl MerkleUpperLevelsCache {
    pub(crate) fn insert(&self, batch_id: BatchId, levels: &Arc<[u8]>) {
        let bytes = ENTRY_BYTES + levels.len();
        let mut entries = self.entries();
        if bytes > CACHE_BYTES_MAX || entries.levels.contains_key(&batch_id) {
            return;
        }
        if entries.bytes + bytes > CACHE_BYTES_MAX {
            *entries = MerkleUpperLevelsCacheEntries::default();
        }
        entries.levels.insert(batch_id, Arc::clone(levels));
        entries.bytes += bytes;
    }

    pub(crate) fn remove(&self, batch_id: BatchId) {
        let mut entries = self.entries();
        if let Some(levels) = entries.levels.remove(&batch_id) {
            entries.bytes -= ENTRY_BYTES + levels.len();
        }
    }

    pub(crate) fn get(&self, batch_id: BatchId) -> Option<Arc<[u8]>> {
        self.entries().levels.get(&batch_id).cloned()
    }

    fn entries(&self) -> MutexGuard<'_, MerkleUpperLevelsCacheEntries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cache_stays_within_its_byte_limit() {
        let cache = MerkleUpperLevelsCache::default();
        let ids = [1, 2, 3, 4].map(|n| BatchId::from_bytes([n; 16]));
        let kept = || ids.map(|id| cache.get(id).is_some());
        let half: Arc<[u8]> = vec![0; CACHE_BYTES_MAX / 2 - ENTRY_BYTES].into();
        for id in [ids[0], ids[0], ids[1]] {
            cache.insert(id, &half);
        }
        cache.insert(ids[2], &Arc::from(vec![0; CACHE_BYTES_MAX]));
        assert_eq!(kept(), [true, true, false, false]);
        cache.remove(ids[0]);
        cache.insert(ids[2], &half);
        assert_eq!(kept(), [false, true, true, false]);
        cache.insert(ids[3], &half);
        assert_eq!(kept(), [false, false, false, true]);
    }
}
