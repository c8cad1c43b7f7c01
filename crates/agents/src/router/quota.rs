//! Room that organizations share: one of them may hold at most twice as much as is free, so the next one always finds
//! some.
//!
//! The owner of a quota chooses its units: slots or bytes. A caller MUST give back exactly what it took. This file
//! refuses to wait for room.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bowline_types::{TenantId, share_max};

/// A limit that all organizations have together.
#[derive(Debug)]
pub(crate) struct Quota {
    total: u64,
    held: Mutex<QuotaUsage>,
}

#[derive(Debug, Default)]
struct QuotaUsage {
    units: u64,
    tenants: HashMap<TenantId, u64>,
}

/// Whether an organization with `held` units may have `units` more while `free` are free. The rule must hold for each
/// single unit.
pub(super) fn is_admitted(held: u64, free: u64, units: u64) -> bool {
    let Some(before_last) = units.checked_sub(1) else { return true };
    let held = held.saturating_add(before_last);
    before_last < free && held < share_max(held, free - before_last)
}

impl Quota {
    /// A quota of this many units for all organizations together.
    pub(crate) fn new(total: u64) -> Self {
        Self { total, held: Mutex::default() }
    }

    /// Whether the organization may have this many units now.
    pub(crate) fn has_room(&self, tenant_id: TenantId, units: u64) -> bool {
        self.admits(&self.lock(), tenant_id, units)
    }

    /// Takes units, if the organization may have them.
    pub(crate) fn take(&self, tenant_id: TenantId, units: u64) -> bool {
        let mut held = self.lock();
        let is_admitted = self.admits(&held, tenant_id, units);
        if is_admitted {
            held.add(tenant_id, units);
        }
        is_admitted
    }

    /// Takes units even beyond the share, for something that exists already. The organization gets no more until it is
    /// below its share again.
    pub(crate) fn charge(&self, tenant_id: TenantId, units: u64) {
        self.lock().add(tenant_id, units);
    }

    /// Gives units back.
    pub(crate) fn give_back(&self, tenant_id: TenantId, units: u64) {
        let mut held = self.lock();
        held.units = held.units.saturating_sub(units);
        if let Entry::Occupied(mut own) = held.tenants.entry(tenant_id) {
            match own.get().saturating_sub(units) {
                0 => drop(own.remove()),
                left => *own.get_mut() = left,
            }
        }
    }

    fn admits(&self, held: &QuotaUsage, tenant_id: TenantId, units: u64) -> bool {
        let own = held.tenants.get(&tenant_id).copied().unwrap_or(0);
        is_admitted(own, self.total.saturating_sub(held.units), units)
    }

    fn lock(&self) -> MutexGuard<'_, QuotaUsage> {
        self.held.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl QuotaUsage {
    fn add(&mut self, tenant_id: TenantId, units: u64) {
        // An organization without units has no entry.
        if units > 0 {
            self.units = self.units.saturating_add(units);
            let own = self.tenants.entry(tenant_id).or_default();
            *own = own.saturating_add(units);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_organization_leaves_room_to_the_next_one_in_steps_of_any_size() {
        for step in [1, 7, 100] {
            let (quota, [greedy, next]) = (Quota::new(900), [(); 2].map(|()| TenantId::random()));
            let taken = (0..900).take_while(|_| quota.take(greedy, step)).count() as u64 * step;
            assert!((500..=600).contains(&taken), "{step}: {taken}");
            assert!(!quota.has_room(greedy, step) && quota.take(next, step));
            quota.give_back(greedy, taken);
            quota.give_back(next, step);
            assert!(quota.lock().tenants.is_empty() && quota.lock().units == 0);
        }
    }

    #[test]
    fn what_is_there_already_keeps_further_units_out() {
        let (quota, tenant_id) = (Quota::new(10), TenantId::random());
        quota.charge(tenant_id, 50);
        assert!(!quota.take(tenant_id, 1) && !quota.take(TenantId::random(), 1));
        quota.give_back(tenant_id, 50);
        assert!(quota.take(tenant_id, 1) && !quota.take(tenant_id, 11));
    }
}
