//! The indexer's settings: chains, endpoints and contracts. The indexer does not run unless a chain is
//! configured. Validation errors name the setting and never include an endpoint's URL.

mod followed;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use alloy_json_abi::JsonAbi;
use bowline_evm::{EndpointTimeouts, endpoint_addresses};
use bowline_types::{EvmAddress, Secret, json_value};
use serde::{Deserialize, Deserializer, Serialize, de::Error as _};
use serde_json::Value;

pub use self::followed::{
    BlockIntervalConfig, ContractReadConfig, FactoryContractConfig, NativeTransferConfig,
};
use crate::decode::LogDecoder;
use crate::followed::NonLogSources;
use crate::networks::network;

/// The chain ID appears as a number in payloads, so it must fit the integer range of canonical JSON.
const CHAIN_ID_MAX: u64 = 1 << 53;
/// Maximum length of a `registry` name, in bytes.
const NAME_BYTES_MAX: usize = 64;
/// Names that triggers already use for events of other streams.
const RESERVED_NAMES: [&str; 3] = ["line", "casper", "chain"];

/// Settings of the indexer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The chains that are indexed.
    pub chains: Vec<IndexedChainConfig>,
    /// The IDs of chains that are no longer indexed. Their events are kept, and health checks ignore them.
    #[serde(deserialize_with = "chain_ids")]
    pub retired_chains: Vec<u64>,
    /// Seconds after which a chain is taken over from a process that died.
    pub lease_secs: u64,
    /// RPC timeout in seconds.
    pub call_secs_max: u64,
    /// Initial backoff for a failed endpoint, in seconds; it grows to at most five times this value.
    pub breaker_open_secs: u64,
    /// The address of the indexer's unauthenticated status listener, such as 127.0.0.1:42069; disabled if omitted.
    pub status_address: Option<SocketAddr>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            chains: Vec::new(),
            retired_chains: Vec::new(),
            lease_secs: 15,
            call_secs_max: 30,
            // Blocks arrive every few seconds. With this value, indexing resumes within half a minute of the
            // end of any outage.
            breaker_open_secs: 5,
            status_address: None,
        }
    }
}

/// Accepts a list, or comma-separated text from the environment.
fn chain_ids<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u64>, D::Error> {
    match Value::deserialize(deserializer)? {
        Value::String(text) => {
            let words = text.split(',').map(str::trim).filter(|word| !word.is_empty());
            let invalid = |word| D::Error::custom(format!("`{word}` is not a chain ID, such as 84532"));
            words.map(|word| word.parse().map_err(|_| invalid(word))).collect()
        }
        list => serde_json::from_value(list).map_err(D::Error::custom),
    }
}

/// Settings of one chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct IndexedChainConfig {
    /// The EIP-155 chain ID.
    pub chain_id: u64,
    /// The display name; known chains have a default.
    pub name: Option<String>,
    /// Comma-separated URLs of its JSON-RPC endpoints. They may contain keys, so they are never shown.
    pub rpc_urls: Secret,
    /// The first block, if the chain has not been indexed before; triggers fire for all events from there on. 0 means the
    /// registries' first block, where known, and then the events of existing blocks that are older than an hour fire no trigger.
    pub start_block: u64,
    /// Confirmations required before a block is indexed. Defaults to the finality depth for known chains, and to 0 for the
    /// development chains 1337 and 31337. Any other chain needs this setting or `finalized`.
    pub confirmations: Option<u64>,
    /// Whether to index only blocks that the chain reports as finalized.
    pub finalized: bool,
    /// Overrides for the chain's ERC-8004 registry addresses.
    pub registries: RegistryAddresses,
    /// Whether to also index the 2025 registries, on known chains that have them.
    pub legacy: bool,
    /// Other contracts.
    pub contracts: Vec<ContractConfig>,
    /// Factory contracts. The logs of up to 5,000 contracts that they create are indexed from creation onward.
    pub factories: Vec<FactoryContractConfig>,
    /// Up to 64 filters for native currency transfers. The first that matches a transaction names its event.
    pub transfers: Vec<NativeTransferConfig>,
    /// Up to 64 block intervals that emit periodic events.
    pub intervals: Vec<BlockIntervalConfig>,
    /// Up to 64 contract functions to poll while the chain is live.
    pub reads: Vec<ContractReadConfig>,
    /// The first block in which calls, transfers and intervals are indexed. Each block with calls or transfers costs a request, so a
    /// later start reduces backfill.
    pub follow_start_block: u64,
    /// Maximum blocks per request; reduced if an endpoint cannot return that many.
    pub range_max: u64,
    /// Maximum requests per second to each endpoint; 0 for no limit.
    pub requests_per_sec: u32,
    /// Milliseconds between polls of the chain's head.
    pub poll_ms: u64,
}

impl Default for IndexedChainConfig {
    fn default() -> Self {
        Self {
            chain_id: 0,
            name: None,
            rpc_urls: Secret::new(""),
            start_block: 0,
            confirmations: None,
            finalized: false,
            registries: RegistryAddresses::default(),
            legacy: true,
            contracts: Vec::new(),
            factories: Vec::new(),
            transfers: Vec::new(),
            intervals: Vec::new(),
            reads: Vec::new(),
            follow_start_block: 0,
            range_max: 10_000,
            requests_per_sec: 25,
            poll_ms: 2_000,
        }
    }
}

/// Registry addresses. Omitted ones use a known chain's defaults; the zero address disables a registry.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RegistryAddresses {
    /// The identity registry.
    pub identity: Option<String>,
    /// The reputation registry.
    pub reputation: Option<String>,
    /// The validation registry.
    pub validation: Option<String>,
}

/// A contract other than an ERC-8004 registry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ContractConfig {
    /// The value of `registry` in its events.
    pub name: String,
    /// The contract's address.
    pub address: String,
    /// The ABI: a JSON array, a compiler artifact with an `abi` field, or the path to a file containing either.
    pub abi: Value,
    /// Whether transactions sent to the contract also produce events, decoded with its ABI.
    #[serde(default)]
    pub calls: bool,
}

impl Config {
    /// Whether any chain is indexed.
    pub fn is_enabled(&self) -> bool {
        !self.chains.is_empty()
    }

    /// Validates the settings and returns one message per problem.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        let max = u64::from(u32::MAX);
        let seconds = [
            ("lease_secs", self.lease_secs),
            ("call_secs_max", self.call_secs_max),
            ("breaker_open_secs", self.breaker_open_secs),
        ];
        for (name, value) in seconds {
            if value == 0 || value > max {
                problems.push(format!("indexer.{name} is {value}; it must be 1 to {max}"));
            }
        }
        let mut seen = BTreeSet::new();
        for (index, chain) in self.chains.iter().enumerate() {
            if !seen.insert(chain.chain_id) {
                problems
                    .push(format!("indexer.chains[{index}]: the chain {} is listed twice", chain.chain_id));
            }
            if self.retired_chains.contains(&chain.chain_id) {
                problems.push(format!(
                    "indexer.retired_chains (INDEXER_RETIRED_CHAINS) lists the chain {}, which is still configured: \
                     remove its endpoints, or remove it from this list",
                    chain.chain_id
                ));
            }
            let of_chain = chain.problems();
            problems.extend(of_chain.into_iter().map(|problem| format!("indexer.chains[{index}].{problem}")));
        }
        problems
    }

    pub(crate) fn time_limits(&self) -> EndpointTimeouts {
        EndpointTimeouts { call_secs_max: self.call_secs_max, breaker_open_secs: self.breaker_open_secs }
    }
}

impl IndexedChainConfig {
    /// Returns the display name.
    pub fn display_name(&self) -> String {
        let known = || network(self.chain_id).map(|network| network.name.to_owned());
        self.name.clone().or_else(known).unwrap_or_else(|| format!("chain {}", self.chain_id))
    }

    /// Returns the first block to read. The built-in registries have a known first block, but other contracts
    /// may be older.
    pub(crate) fn first_block(&self) -> u64 {
        if self.start_block != 0 || !self.contracts.is_empty() {
            return self.start_block;
        }
        let Some(known) = network(self.chain_id) else { return self.start_block };
        let RegistryAddresses { identity, reputation, validation } = &self.registries;
        let is_left_out =
            |address: &str| address.parse::<EvmAddress>().is_ok_and(|at| at == EvmAddress::default());
        let mut given =
            [identity, reputation, validation].into_iter().flatten().map(|address| address.trim());
        if !given.all(|address| known.has_registry(address) || is_left_out(address)) {
            return 0;
        }
        let legacy = if self.legacy { known.legacy } else { None };
        legacy.map_or(known.first_block, |legacy| legacy.first_block)
    }

    /// Returns the number of confirmations required before a block is read. Defaults to 0 if the chain's own
    /// finality is used.
    pub(crate) fn confirmation_depth(&self) -> u64 {
        let known = if self.finalized { None } else { network(self.chain_id) };
        self.confirmations.or(known.map(|known| known.confirmations)).unwrap_or(0)
    }

    /// Whether nothing says how deep its reorgs can be.
    pub(crate) fn lacks_confirmations(&self) -> bool {
        const DEVELOPMENT_CHAINS: [u64; 2] = [1_337, 31_337];
        let is_known = network(self.chain_id).is_some() || DEVELOPMENT_CHAINS.contains(&self.chain_id);
        !is_known && !self.finalized && self.confirmations.is_none()
    }

    fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.chain_id == 0 || self.chain_id > CHAIN_ID_MAX {
            problems.push(format!("chain_id: {} is not a valid chain ID", self.chain_id));
        }
        if let Err(problem) = endpoint_addresses(&self.rpc_urls) {
            problems.push(format!("rpc_urls: {problem}"));
        }
        for (name, value) in [("range_max", self.range_max), ("poll_ms", self.poll_ms)] {
            if value == 0 || value > u64::from(u32::MAX) {
                problems.push(format!("{name} is {value}; it must be 1 to {}", u32::MAX));
            }
        }
        match (self.decoder(), NonLogSources::new(self)) {
            (Ok(decoder), Ok(followed)) if decoder.addresses().is_empty() && followed.is_empty() => {
                let problem = "registries: nothing to watch on this chain; give an address or a contract";
                problems.push(problem.to_owned());
            }
            (decoder, followed) => problems.extend(decoder.err().into_iter().chain(followed.err())),
        }
        // `decoder` and `NonLogSources::new` both read the contracts' ABIs, so they can report the same problem.
        problems.dedup();
        problems
    }

    /// The watched contracts, and their decoders.
    pub(crate) fn decoder(&self) -> Result<LogDecoder, String> {
        let mut decoder = LogDecoder::default();
        let known = network(self.chain_id);
        let given = &self.registries;
        let current = known.map(|known| known.addresses);
        let legacy = if self.legacy { known.and_then(|known| known.legacy) } else { None };
        let legacy = legacy.map(|legacy| legacy.addresses);
        for (name, given, current, legacy) in [
            ("identity", &given.identity, current.and_then(|a| a.identity), legacy.and_then(|a| a.identity)),
            (
                "reputation",
                &given.reputation,
                current.and_then(|a| a.reputation),
                legacy.and_then(|a| a.reputation),
            ),
            (
                "validation",
                &given.validation,
                current.and_then(|a| a.validation),
                legacy.and_then(|a| a.validation),
            ),
        ] {
            // Settings written before a registry was built in may list it as a custom contract.
            let is_contract =
                |text: &str| self.contracts.iter().any(|own| own.address.trim().eq_ignore_ascii_case(text));
            let current = current.filter(|text| !is_contract(text));
            let first = given.as_deref().or(current).map(|text| address(text, &format!("registries.{name}")));
            let first = first.transpose()?;
            if first == Some(EvmAddress::default()) {
                continue;
            }
            let legacy = legacy.map(|text| address(text, "registries")).transpose()?;
            for address in first.into_iter().chain(legacy.filter(|legacy| Some(*legacy) != first)) {
                decoder.add_registry(name, address).map_err(|e| format!("registries.{name}: {e}"))?;
            }
        }
        for (index, contract) in self.contracts.iter().enumerate() {
            let place = format!("contracts[{index}]");
            check_name(&contract.name, &place)?;
            let at = address(&contract.address, &format!("{place}.address"))?;
            let abi = read_abi(&contract.abi).map_err(|e| format!("{place}.abi: {e}"))?;
            // A contract without events is allowed if its calls are indexed.
            if !contract.calls || abi.events().next().is_some() {
                decoder.add_contract(&contract.name, at, &abi).map_err(|e| format!("{place}: {e}"))?;
            }
        }
        for (index, FactoryContractConfig { name, contract, event, field, abi }) in
            self.factories.iter().enumerate()
        {
            let place = format!("factories[{index}]");
            check_name(name, &place)?;
            let abi = read_abi(abi).map_err(|e| format!("{place}.abi: {e}"))?;
            decoder.add_factory(name, contract, event, field, &abi).map_err(|e| format!("{place}: {e}"))?;
        }
        Ok(decoder)
    }
}

/// Checks that `name` is a valid value for the `registry` field of events.
///
/// # Errors
/// Fails if the name is empty, too long or reserved. The message refers to the setting `place`.
pub(crate) fn check_name(name: &str, place: &str) -> Result<(), String> {
    let is_taken = LogDecoder::is_registry(name) || RESERVED_NAMES.contains(&name);
    if name.is_empty() || name.len() > NAME_BYTES_MAX || is_taken {
        return Err(format!(
            "{place}.name must be 1 to {NAME_BYTES_MAX} bytes and must not be a registry name"
        ));
    }
    Ok(())
}

pub(crate) fn address(text: &str, name: &str) -> Result<EvmAddress, String> {
    text.trim().parse().map_err(|e| format!("{name}: {e}"))
}

pub(crate) fn read_abi(abi: &Value) -> Result<JsonAbi, String> {
    let parse = |abi: &Value| {
        serde_json::from_value::<JsonAbi>(abi.get("abi").unwrap_or(abi).clone()).map_err(|e| e.to_string())
    };
    let Some(text) = abi.as_str() else { return parse(abi) };
    let read = if text.trim_start().starts_with(['[', '{']) {
        text.to_owned()
    } else {
        bowline_files::read_text(text.as_ref()).map_err(|e| format!("{text} can't be read: {e}"))?
    };
    parse(&json_value(&read).map_err(|e| e.to_string())?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn chain_config(chain_id: u64) -> IndexedChainConfig {
        IndexedChainConfig {
            chain_id,
            rpc_urls: Secret::new("http://127.0.0.1:8545/secret"),
            ..IndexedChainConfig::default()
        }
    }

    fn config(chain: IndexedChainConfig) -> Config {
        Config { chains: vec![chain], ..Config::default() }
    }

    #[test]
    fn indexer_is_disabled_without_a_configured_chain() {
        assert!(!Config::default().is_enabled() && Config::default().problems().is_empty());
        let config = config(chain_config(84_532));
        assert!(config.is_enabled() && config.problems().is_empty(), "{:?}", config.problems());
        assert_eq!(config.chains[0].display_name(), "Base Sepolia");
    }

    #[test]
    fn known_chain_includes_current_and_legacy_registries() {
        assert_eq!(chain_config(84_532).decoder().unwrap().addresses().len(), 6);
        assert_eq!(chain_config(8_453).decoder().unwrap().addresses().len(), 3);
        let zero = Some(format!("0x{}", "0".repeat(40)));
        let some =
            RegistryAddresses { identity: zero.clone(), validation: zero, ..RegistryAddresses::default() };
        let chain = IndexedChainConfig { registries: some, ..chain_config(84_532) };
        assert_eq!(chain.decoder().unwrap().addresses().len(), 2);
        assert_eq!(
            IndexedChainConfig { legacy: false, ..chain_config(84_532) }.decoder().unwrap().addresses().len(),
            3
        );
    }

    #[test]
    fn a_configured_contract_takes_precedence_over_a_built_in_registry() {
        let contract = ContractConfig {
            name: "audits".to_owned(),
            address: "0x8004cc8439f36fd5f9f049d9ff86523df6daab58".to_owned(),
            abi: json!([{"type": "event", "name": "Audited", "inputs": [], "anonymous": false}]),
            calls: false,
        };
        let names =
            IndexedChainConfig { contracts: vec![contract], ..chain_config(1) }.decoder().unwrap().names();
        assert_eq!(names.join(" "), "audits identity reputation");
    }

    #[test]
    fn confirmations_default_to_finality_depth_on_known_chains() {
        let finalized = IndexedChainConfig { finalized: true, ..chain_config(1) };
        let given = IndexedChainConfig { confirmations: Some(3), ..chain_config(1) };
        let depths = [chain_config(1), chain_config(8_453), chain_config(31_337), finalized, given]
            .map(|chain| chain.confirmation_depth());
        assert_eq!(depths, [64, 30, 0, 0, 3]);
    }

    #[test]
    fn problems_name_the_setting_without_revealing_urls() {
        let contract = |abi: Value| ContractConfig {
            name: "t".to_owned(),
            address: format!("0x{:040x}", 9),
            abi,
            calls: false,
        };
        let bad_address =
            RegistryAddresses { identity: Some("0x12".to_owned()), ..RegistryAddresses::default() };
        let cases = [
            (chain_config(0), "chain_id"),
            (chain_config(31_337), "nothing to watch"),
            (IndexedChainConfig { rpc_urls: Secret::new("ws://h/secret"), ..chain_config(1) }, "rpc_urls"),
            (IndexedChainConfig { poll_ms: 0, ..chain_config(1) }, "poll_ms"),
            (IndexedChainConfig { registries: bad_address, ..chain_config(1) }, "registries.identity"),
            (
                IndexedChainConfig { contracts: vec![contract(json!("/no/such/file"))], ..chain_config(1) },
                "contracts[0].abi",
            ),
            (IndexedChainConfig { contracts: vec![contract(json!([]))], ..chain_config(1) }, "contracts[0]"),
        ];
        for (chain, named) in cases {
            let problems = config(chain).problems().join("; ");
            assert!(problems.contains(named) && !problems.contains("secret"), "{named}: {problems}");
        }
        let twice = Config { chains: vec![chain_config(1), chain_config(1)], ..Config::default() };
        assert!(twice.problems()[0].contains("twice"));
    }
}
