//! Tracks contracts created by factories. A factory's event announces each new contract, whose logs are
//! indexed from that block on.
//!
//! The set of created contracts is derived from the factories' events in the event log and is stored nowhere
//! else, so neither a reorganization nor a crash can leave it wrong. A process that fails after reading ahead
//! discards the set and loads it again. A created contract is never treated as a factory itself.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard};

use bowline_types::EvmAddress;
use serde_json::{Map, Value};

use crate::decode::WatchedContract;

/// Maximum number of factory-created contracts indexed per chain. Further ones are ignored, and the chain's
/// status reports this.
pub(crate) const CREATED_CONTRACTS_MAX: usize = 5_000;

/// A contract event that announces the creation of another contract.
#[derive(Debug)]
pub(crate) struct ContractFactory {
    address: EvmAddress,
    event: String,
    field: String,
    template: WatchedContract,
}

impl ContractFactory {
    /// Creates a factory whose `event` gives, in `field`, the address of a new contract. The new contracts
    /// have the events of the given template.
    pub(crate) fn new(
        factory_address: EvmAddress,
        event: &str,
        field: &str,
        template: WatchedContract,
    ) -> Self {
        Self { address: factory_address, event: event.to_owned(), field: field.to_owned(), template }
    }
}

/// A contract created by a factory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FactoryCreatedContract {
    pub(crate) address: EvmAddress,
    /// The first block whose logs are indexed.
    since: u64,
    /// The index of its factory.
    factory: usize,
}

/// A chain's factories and the contracts they have created.
#[derive(Debug, Default)]
pub(crate) struct FactoryTracker {
    factories: Vec<ContractFactory>,
    /// The created contracts, or `None` until they have been loaded from the event log.
    created: RwLock<Option<BTreeMap<EvmAddress, FactoryCreatedContract>>>,
    /// Whether contracts were added since loading. Their creation events may not have been written yet.
    is_ahead: AtomicBool,
}

impl FactoryTracker {
    pub(crate) fn add(&mut self, factory: ContractFactory) {
        self.factories.push(factory);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.factories.is_empty()
    }

    /// Returns the factories' addresses, without duplicates.
    pub(crate) fn factory_addresses(&self) -> Vec<EvmAddress> {
        let mut addresses: Vec<EvmAddress> = self.factories.iter().map(|factory| factory.address).collect();
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    pub(crate) fn is_factory(&self, contract: EvmAddress) -> bool {
        self.factories.iter().any(|factory| factory.address == contract)
    }

    /// Returns each factory's template, which defines the events of the contracts it creates.
    pub(crate) fn templates(&self) -> impl Iterator<Item = &WatchedContract> {
        self.factories.iter().map(|factory| &factory.template)
    }

    /// Returns the contracts announced by an event of the given factory contract.
    pub(crate) fn announced_contracts(
        &self,
        factory_address: EvmAddress,
        event_type: &str,
        values: &Map<String, Value>,
        block: u64,
    ) -> Vec<FactoryCreatedContract> {
        let announced = |(index, factory): (usize, &ContractFactory)| {
            let is_its = factory.address == factory_address && factory.event == event_type;
            if !is_its {
                return None;
            }
            let named = values.get(&factory.field)?.as_str()?;
            let address =
                named.parse::<EvmAddress>().ok().filter(|address| *address != EvmAddress::default())?;
            Some(FactoryCreatedContract { address, since: block, factory: index })
        };
        self.factories.iter().enumerate().filter_map(announced).collect()
    }

    /// Returns the template of a created contract, if its logs in `block` are indexed.
    pub(crate) fn template_of(&self, contract: EvmAddress, block: u64) -> Option<&WatchedContract> {
        if self.is_empty() {
            return None;
        }
        let created = self.read().as_ref()?.get(&contract).copied()?;
        if created.since <= block {
            self.factories.get(created.factory).map(|factory| &factory.template)
        } else {
            None
        }
    }

    /// Returns the addresses of the created contracts that are indexed.
    pub(crate) fn addresses(&self) -> Vec<EvmAddress> {
        self.read().as_ref().map(|created| created.keys().copied().collect()).unwrap_or_default()
    }

    /// Returns the number of created contracts that are indexed.
    pub(crate) fn count(&self) -> usize {
        self.read().as_ref().map_or(0, BTreeMap::len)
    }

    /// Whether the created contracts have been loaded.
    pub(crate) fn is_loaded(&self) -> bool {
        self.read().is_some()
    }

    /// Discards the created contracts if some of their creation events may never be written. Otherwise keeps
    /// them, to avoid a reload.
    pub(crate) fn discard_if_unwritten(&self) {
        if self.is_ahead.load(Ordering::Relaxed) {
            self.discard();
        }
    }

    pub(crate) fn discard(&self) {
        *self.created.write().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// Replaces the set of created contracts.
    pub(crate) fn set_created(&self, created: impl IntoIterator<Item = FactoryCreatedContract>) {
        *self.created.write().unwrap_or_else(PoisonError::into_inner) = Some(BTreeMap::new());
        self.add_created(created);
        self.is_ahead.store(false, Ordering::Relaxed);
    }

    /// Adds contracts to the loaded set. If two events announce the same contract, the older one wins.
    pub(crate) fn add_created(&self, created: impl IntoIterator<Item = FactoryCreatedContract>) {
        let mut known = self.created.write().unwrap_or_else(PoisonError::into_inner);
        let Some(known) = known.as_mut() else { return };
        for created in created {
            let there = known.get(&created.address);
            if there.map_or(known.len() < CREATED_CONTRACTS_MAX, |there| created.since < there.since) {
                known.insert(created.address, created);
                self.is_ahead.store(true, Ordering::Relaxed);
            }
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, Option<BTreeMap<EvmAddress, FactoryCreatedContract>>> {
        self.created.read().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use alloy_json_abi::JsonAbi;
    use serde_json::json;

    use super::*;

    fn address(byte: u8) -> EvmAddress {
        EvmAddress::new([byte; 20])
    }

    fn factories() -> FactoryTracker {
        let abi: JsonAbi = serde_json::from_value(
            json!([{"type": "event", "name": "Sold", "anonymous": false, "inputs": []}]),
        )
        .unwrap();
        let mut factories = FactoryTracker::default();
        factories.add(ContractFactory::new(
            address(1),
            "Opened",
            "shop",
            WatchedContract::from_abi("shop", &abi).unwrap(),
        ));
        factories
    }

    fn announce(factories: &FactoryTracker, shop: u8, block: u64) -> Vec<FactoryCreatedContract> {
        let values = json!({"shop": address(shop)}).as_object().unwrap().clone();
        factories.announced_contracts(address(1), "Opened", &values, block)
    }

    #[test]
    fn contract_is_indexed_from_its_creation_block() {
        let factories = factories();
        let follows = |block| factories.template_of(address(7), block).is_some();
        factories.add_created(announce(&factories, 7, 10));
        assert!(!follows(10), "nothing is learnt before the event log is read");
        factories.set_created([]);
        factories.discard_if_unwritten();
        assert!(factories.is_loaded(), "the event log has all of it");
        factories.add_created(announce(&factories, 7, 10));
        factories.add_created(announce(&factories, 7, 12));
        assert!(follows(10) && follows(11) && !follows(9));
        factories.add_created(announce(&factories, 7, 8));
        assert!(follows(9) && factories.template_of(address(8), 9).is_none());
        factories.discard_if_unwritten();
        assert!(!follows(11) && !factories.is_loaded());
    }

    #[test]
    fn unrelated_events_are_not_treated_as_factory_contract_creations() {
        let factories = factories();
        let values = json!({"shop": address(7), "other": address(8)}).as_object().unwrap().clone();
        assert!(factories.announced_contracts(address(2), "Opened", &values, 1).is_empty());
        assert!(factories.announced_contracts(address(1), "Closed", &values, 1).is_empty());
        assert!(announce(&factories, 0, 1).is_empty(), "the zero address is none");
    }

    #[test]
    fn created_contracts_are_capped_at_the_limit() {
        let factories = factories();
        let many = (0..=CREATED_CONTRACTS_MAX as u64).map(|number| {
            let mut bytes = [0; 20];
            bytes[..8].copy_from_slice(&(number + 1).to_be_bytes());
            FactoryCreatedContract { address: EvmAddress::new(bytes), since: number, factory: 0 }
        });
        factories.set_created(many);
        assert_eq!(
            (factories.count(), factories.addresses().len()),
            (CREATED_CONTRACTS_MAX, CREATED_CONTRACTS_MAX)
        );
    }
}
