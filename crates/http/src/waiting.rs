//! Requests that wait for an event: tenants share the limit on them, as they share the limit on event streams.

use bowline_types::TenantId;
use metrics::counter;

use crate::metrics::SHARE_REFUSALS;
use crate::shares::{Account, Share, Shares};

/// A limit on requests that wait; cheap to clone.
#[derive(Debug, Clone)]
pub struct WaitingRequests(Shares);

/// The right of one request to wait, until it is dropped.
#[derive(Debug)]
pub struct Waiting {
    _share: Share,
}

impl WaitingRequests {
    /// A limit of so many requests.
    pub fn new(waiting_max: usize) -> Self {
        Self(Shares::new(waiting_max as u64))
    }

    /// Lets a request of a tenant wait; none if the tenant's other requests have its share.
    pub fn admit(&self, tenant_id: TenantId) -> Option<Waiting> {
        let share = self.0.take(Account::of_tenant(tenant_id), 1);
        if share.is_none() {
            counter!(SHARE_REFUSALS, "of" => "waiting").increment(1);
        }
        share.map(|share| Waiting { _share: share })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tenant_leaves_room_for_the_next_one_and_gets_back_what_it_frees() {
        let waiting = WaitingRequests::new(8);
        let (greedy, other) = (TenantId::random(), TenantId::random());
        let held: Vec<_> = std::iter::from_fn(|| waiting.admit(greedy)).collect();
        assert!(held.len() < 8 && waiting.admit(other).is_some(), "{}", held.len());
        drop(held);
        assert!(waiting.admit(greedy).is_some());
    }
}
