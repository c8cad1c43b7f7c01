//! Organizations that are matched later than the others, because they have filled the queue of jobs.
//!
//! A chain's stream is matched for all organizations at once, by one cursor. One that is held is left behind there, at a place
//! of its own; the others go on. When it may go on too, its pages and theirs take turns until it has come to the cursor,
//! and is taken back. It misses nothing, and nothing is matched twice.

use std::collections::{BTreeMap, HashSet};

use bowline_store::StoreError;
use bowline_types::TenantId;

use super::lane::Lane;

/// The organizations that are behind a stream's cursor.
#[derive(Debug, Default)]
pub(super) struct Behind {
    places: BTreeMap<TenantId, u64>,
    /// The one that had the last turn; none if that was the others'.
    last: Option<TenantId>,
    /// The one whose turn it was before.
    before: Option<TenantId>,
}

/// The next action of a lane.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Turn {
    /// It matches events.
    Page(Pages),
    /// It takes an organization back that is no longer behind.
    TakeBack(TenantId),
}

impl Turn {
    /// Whether it is a page of one of these organizations alone.
    pub(super) fn is_of(&self, held: &HashSet<TenantId>) -> bool {
        matches!(self, Self::Page(Pages { of: Some(tenant_id), .. }) if held.contains(tenant_id))
    }
}

/// Events to match, of which a page is the beginning.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Pages {
    /// Where the cursor is, or the organization's place.
    pub(super) from: u64,
    /// The last event.
    pub(super) to: u64,
    /// The organization that is behind and for which alone they are matched.
    pub(super) of: Option<TenantId>,
}

/// The owners of the triggers that a page is matched against.
#[derive(Debug, Clone, Copy)]
pub(super) enum Audience<'b> {
    /// All but those of the organizations that are behind.
    AllBut(&'b BTreeMap<TenantId, u64>),
    /// Those of one that is.
    Only(TenantId),
}

impl Audience<'_> {
    /// Whether an organization's triggers are among them.
    pub(super) fn has(self, tenant_id: TenantId) -> bool {
        match self {
            Self::AllBut(behind) => !behind.contains_key(&tenant_id),
            Self::Only(one) => one == tenant_id,
        }
    }
}

impl Behind {
    /// These, each at its place.
    pub(super) fn of(places: Vec<(TenantId, u64)>) -> Self {
        Self { places: places.into_iter().collect(), last: None, before: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.places.is_empty()
    }

    /// The organizations.
    pub(super) fn tenants(&self) -> impl Iterator<Item = TenantId> {
        self.places.keys().copied()
    }

    /// An organization's place is there now.
    pub(super) fn moved(&mut self, tenant_id: TenantId, to: u64) {
        self.places.insert(tenant_id, to);
    }

    /// The organizations for which a page is matched: `of` alone, or all that are not behind.
    pub(super) fn audience(&self, of: Option<TenantId>) -> Audience<'_> {
        of.map_or(Audience::AllBut(&self.places), Audience::Only)
    }

    /// Whose turn it is, of the events up to `head`: after each page of the others comes one of an organization that is behind
    /// and not held, one organization after the other.
    pub(super) fn next(&mut self, cursor: u64, head: u64, held: &HashSet<TenantId>) -> Option<Turn> {
        let of_all = (head > cursor).then_some(Pages { from: cursor, to: head, of: None });
        let may = |tenant_id: &TenantId| !held.contains(tenant_id);
        let after = self.places.keys().filter(|id| self.before.is_some_and(|before| **id > before));
        let next = after.chain(self.places.keys()).copied().find(may);
        let of_next = next.filter(|_| self.last.is_none() || of_all.is_none());
        let Some((tenant_id, from)) = of_next.and_then(|id| Some((id, *self.places.get(&id)?))) else {
            self.last = None;
            return of_all.map(Turn::Page);
        };
        (self.last, self.before) = (Some(tenant_id), Some(tenant_id));
        Some(if from >= cursor {
            Turn::TakeBack(tenant_id)
        } else {
            Turn::Page(Pages { from, to: cursor, of: Some(tenant_id) })
        })
    }
}

impl Lane {
    /// Leaves the organizations behind that are held from now on; true if there was one.
    pub(super) async fn leave_held_behind(&mut self, cursor: u64) -> Result<bool, StoreError> {
        let held = self.context.pressure.held();
        let tenants: Vec<TenantId> = {
            let rules = self.context.rules.read();
            let is_new =
                |id: &&TenantId| !self.behind.places.contains_key(*id) && rules.index.follows_chains(**id);
            held.iter().filter(is_new).copied().collect()
        };
        let Some((lease, _)) = self.lease.clone().filter(|_| !tenants.is_empty()) else { return Ok(false) };
        self.context.tables.leave_behind(lease, self.stream, cursor, tenants.clone()).await?;
        self.behind.places.extend(tenants.into_iter().map(|tenant_id| (tenant_id, cursor)));
        Ok(true)
    }

    /// Matches for an organization as for the others again.
    pub(super) async fn take_back(&mut self, cursor: u64, tenant_id: TenantId) -> Result<(), StoreError> {
        let Some((lease, _)) = self.lease.clone() else { return Ok(()) };
        self.context.tables.take_back(lease, self.stream, cursor, tenant_id).await?;
        self.behind.places.remove(&tenant_id);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_behind_and_the_others_take_turns_until_they_have_caught_up() {
        let ids: Vec<TenantId> = {
            let mut ids: Vec<TenantId> = (0..3).map(|_| TenantId::random()).collect();
            ids.sort();
            ids
        };
        let mut behind = Behind::of(vec![(ids[0], 5), (ids[1], 10), (ids[2], 0)]);
        let held: HashSet<TenantId> = [ids[2]].into();
        let page = |from, to, of| Some(Turn::Page(Pages { from, to, of }));
        assert_eq!(behind.next(10, 20, &held), page(5, 10, Some(ids[0])));
        behind.moved(ids[0], 10);
        assert_eq!(behind.next(10, 20, &held), page(10, 20, None));
        assert_eq!(behind.next(10, 20, &held), Some(Turn::TakeBack(ids[1])));
        behind.places.remove(&ids[1]);
        assert_eq!(behind.next(10, 20, &held), page(10, 20, None));
        assert_eq!(behind.next(20, 20, &held), page(10, 20, Some(ids[0])));
        // Without events for the others its next page follows at once, and the held organization waits.
        assert_eq!(behind.next(20, 20, &held), page(10, 20, Some(ids[0])));
        behind.places.remove(&ids[0]);
        assert_eq!(behind.next(20, 20, &held), None);
        assert_eq!(behind.next(20, 20, &HashSet::new()), page(0, 20, Some(ids[2])));
        assert!(behind.audience(None).has(ids[0]) && !behind.audience(None).has(ids[2]));
        assert!(behind.audience(Some(ids[2])).has(ids[2]) && !behind.audience(Some(ids[2])).has(ids[0]));
    }
}
