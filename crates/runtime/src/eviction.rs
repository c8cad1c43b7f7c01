//! Eviction from a full cache whose entries go stale.
//!
//! Finding the stale ones takes a walk over all entries, so each walk makes room for many misses.

use std::collections::HashMap;

/// One of so many places is free after a walk, at least.
const FREED_ONE_OF: usize = 8;

/// Makes room in a cache that has `entries_max` entries: the stale ones go, and arbitrary ones if those are too few. A wrong
/// choice costs one look-up.
pub fn evict_if_full<K, V>(
    cache: &mut HashMap<K, V>,
    entries_max: usize,
    mut is_fresh: impl FnMut(&V) -> bool,
) {
    if cache.len() < entries_max {
        return;
    }
    cache.retain(|_, entry| is_fresh(entry));
    let excess = cache.len().saturating_sub(entries_max - entries_max.div_ceil(FREED_ONE_OF));
    cache.extract_if(|_, _| true).take(excess).for_each(drop);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_miss_costs_few_looks_whatever_the_size() {
        for entries_max in [1, 2, 1_000] {
            let (mut cache, mut looks) = (HashMap::new(), 0);
            for key in 0..5_000 {
                evict_if_full(&mut cache, entries_max, |_: &usize| {
                    looks += 1;
                    true
                });
                cache.insert(key, key);
                assert!(cache.len() <= entries_max);
            }
            assert!(looks <= 5_000 * FREED_ONE_OF && cache.len() > entries_max / 2, "{looks}");
        }
    }

    #[test]
    fn fresh_entries_stay_if_enough_are_stale() {
        let mut cache: HashMap<_, _> = (0..100).map(|key| (key, key >= 20)).collect();
        evict_if_full(&mut cache, 100, |is_fresh| *is_fresh);
        assert_eq!((cache.len(), cache.keys().min()), (80, Some(&20)));
    }
}
