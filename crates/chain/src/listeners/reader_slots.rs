//! The slots of the event stream's readers. There are fewer slots than connections, so that calls still get a
//! connection.
//!
//! Addresses share them: the share of one address depends on the free slots, so the next address finds one. This file
//! refuses to end a reader.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_types::share_max;

use super::network;

/// The slots of all readers; cheap to clone.
#[derive(Debug, Clone)]
pub(super) struct ReaderSlots {
    slots_max: u64,
    /// The slots that each address has, or its network.
    taken: Arc<Mutex<HashMap<IpAddr, u64>>>,
}

/// A reader's slot, until it is dropped.
#[derive(Debug)]
pub(super) struct ReaderSlot {
    slots: ReaderSlots,
    address: IpAddr,
}

impl ReaderSlots {
    pub(super) fn new(slots_max: usize) -> Self {
        Self { slots_max: slots_max as u64, taken: Arc::default() }
    }

    /// A slot for a reader at that address; `None` if the address has used up its share.
    pub(super) fn take(&self, peer: IpAddr) -> Option<ReaderSlot> {
        let address = network(peer);
        let mut taken = self.lock();
        let own = taken.get(&address).copied().unwrap_or(0);
        let free = self.slots_max.saturating_sub(taken.values().sum());
        if own >= share_max(own, free) {
            return None;
        }
        taken.insert(address, own + 1);
        Some(ReaderSlot { slots: self.clone(), address })
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, u64>> {
        self.taken.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ReaderSlot {
    fn drop(&mut self) {
        let mut taken = self.slots.lock();
        match taken.get_mut(&self.address) {
            Some(own) if *own > 1 => *own -= 1,
            _ => drop(taken.remove(&self.address)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_address_takes_the_place_of_the_next_one() {
        let slots = ReaderSlots::new(9);
        let fill = |last: u8| -> Vec<ReaderSlot> {
            std::iter::from_fn(|| slots.take([192, 0, 2, last].into())).collect()
        };
        let readers = [fill(1), fill(2), fill(3)];
        assert_eq!(readers.each_ref().map(Vec::len), [6, 2, 1]);
        drop(readers);
        assert!(slots.lock().is_empty());
    }
}
