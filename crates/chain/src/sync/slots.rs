//! The slots of nodes that read blocks: each of the chain's own nodes has some, and all other nodes share a fixed
//! number.
//!
//! So no number of outside addresses can lock the chain's nodes out. The caller decides which nodes belong to
//! the chain.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::model::Account;

/// Nodes outside of the chain that read blocks at the same time, in all and from one address.
pub(super) const STRANGERS_MAX: usize = 64;
pub(super) const OF_ADDRESS_MAX: usize = 8;

/// Slots of one node of the chain. It needs one, and a broken connection may hold another one for a while.
const OF_NODE_MAX: usize = 4;

/// A reader of blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum SyncClient {
    /// A node of the chain.
    Node(Account),
    /// Anyone else, by the address or its network.
    Stranger(IpAddr),
}

/// The number of slots of each client.
#[derive(Debug, Clone, Default)]
pub(super) struct SyncSlots(Arc<Mutex<BTreeMap<SyncClient, usize>>>);

/// A reader's slot, until it is dropped.
#[derive(Debug)]
pub(super) struct SyncSlot {
    slots: SyncSlots,
    client: SyncClient,
}

impl SyncSlots {
    /// A slot for a reader; `None` if its slots are all taken.
    pub(super) fn take(&self, client: SyncClient) -> Option<SyncSlot> {
        let mut taken = self.lock();
        let own = taken.get(&client).copied().unwrap_or(0);
        let has_room = match client {
            SyncClient::Node(_) => own < OF_NODE_MAX,
            SyncClient::Stranger(_) => {
                let strangers = taken.iter().filter(|(one, _)| matches!(one, SyncClient::Stranger(_)));
                own < OF_ADDRESS_MAX && strangers.map(|(_, count)| count).sum::<usize>() < STRANGERS_MAX
            }
        };
        if !has_room {
            return None;
        }
        taken.insert(client, own + 1);
        Some(SyncSlot { slots: self.clone(), client })
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<SyncClient, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for SyncSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.lock();
        let own = taken.get(&self.client).copied().unwrap_or(0);
        if own > 1 {
            taken.insert(self.client, own - 1);
        } else {
            taken.remove(&self.client);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_all_places() {
        let slots = SyncSlots::default();
        let take = |address: &str| slots.take(SyncClient::Stranger(address.parse().unwrap()));
        let taken: Vec<SyncSlot> = (0..OF_ADDRESS_MAX).filter_map(|_| take("192.0.2.1")).collect();
        assert_eq!(taken.len(), OF_ADDRESS_MAX);
        assert!(take("192.0.2.1").is_none() && take("192.0.2.2").is_some());
        drop(taken);
        assert!(take("192.0.2.1").is_some());
        assert!(slots.lock().is_empty());
    }

    #[test]
    fn many_addresses_leave_the_places_of_the_chains_nodes() {
        let slots = SyncSlots::default();
        let take = |address: u32| slots.take(SyncClient::Stranger(IpAddr::V4(address.into())));
        let strangers: Vec<SyncSlot> = (0..1_000).filter_map(take).collect();
        assert_eq!(strangers.len(), STRANGERS_MAX);
        for node in [1, 2] {
            let take = || slots.take(SyncClient::Node(Account([node; 32])));
            let own: Vec<SyncSlot> = (0..100).filter_map(|_| take()).collect();
            assert_eq!(own.len(), OF_NODE_MAX);
        }
    }
}
