//! Lets other tenants' jobs overtake claimed ones that can't begin, because their tenant or receiver has all the workers that it may.
//!
//! Such jobs keep further ones from being claimed, although workers are free. So the store is asked for the jobs of other tenants,
//! each time that new jobs are announced or the tenants in hand change.

use std::collections::{BTreeSet, HashSet};
use std::time::Duration;

use bowline_types::TenantId;

/// Time without the start of a claimed job after which others may overtake. A fast receiver never waits as long.
pub(super) const OVERTAKEN_AFTER: Duration = Duration::from_millis(5);

/// The last claim of overtaking jobs, and their tenants.
#[derive(Debug, Default)]
pub(super) struct Overtaking {
    /// The epoch of jobs and the overtaken tenants at that claim; none if it found jobs.
    asked: Option<(u64, BTreeSet<TenantId>)>,
    /// The tenants that have overtaken since the last ordinary claim.
    tenants: HashSet<TenantId>,
}

impl Overtaking {
    /// Whether a claim may find jobs that the last one did not.
    pub(super) fn is_due(&self, epoch: u64, overtaken: &BTreeSet<TenantId>) -> bool {
        self.asked.as_ref().is_none_or(|(before, tenants)| *before != epoch || tenants != overtaken)
    }

    /// Notes the beginning of a claim.
    pub(super) fn ask(&mut self, epoch: u64, overtaken: BTreeSet<TenantId>) {
        self.asked = Some((epoch, overtaken));
    }

    /// Notes a job that it found.
    pub(super) fn found(&mut self, tenant_id: TenantId) {
        self.asked = None;
        self.tenants.insert(tenant_id);
    }

    /// Whether that tenant's jobs have overtaken, so that their start says nothing about the others.
    pub(super) fn has(&self, tenant_id: TenantId) -> bool {
        self.tenants.contains(&tenant_id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_is_asked_again_only_after_a_change() {
        let (mut overtaking, slow) = (Overtaking::default(), BTreeSet::from([TenantId::random()]));
        assert!(overtaking.is_due(1, &slow));
        overtaking.ask(1, slow.clone());
        assert!(!overtaking.is_due(1, &slow));
        assert!(overtaking.is_due(2, &slow) && overtaking.is_due(1, &BTreeSet::new()));
        overtaking.found(TenantId::random());
        assert!(overtaking.is_due(1, &slow));
    }
}
