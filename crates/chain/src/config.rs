//! The chain's settings: the `chain` section of a node's configuration, with defaults and validation.
//!
//! Values that every node of a chain must share are in [`Rules`], which the chain's first event records. This file refuses to read a
//! file or the environment: the node does.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use bowline_types::Secret;
use bowline_ves::SecretKey;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::activation::{self, Activation};
use crate::block_clock::ClockConfig;
use crate::bridge;
use crate::execution;
use crate::listeners::ServerConfig;
use crate::model::limits::{BLOCK_GAS_MAX, BLOCK_TRANSACTIONS_MAX, NAMESPACES_MAX};
use crate::model::{Account, ChainId, Namespace};

/// Fee tokens that the sequencer's account has at genesis for its faucet.
pub(crate) const FAUCET_FUND: u64 = 1_000_000_000_000_000_000;

/// Accounts of `chain.genesis`.
pub(crate) const GENESIS_ACCOUNTS_MAX: usize = 8_192;

/// The shortest time between two blocks, in milliseconds.
const BLOCK_TIME_MS_MIN: u64 = 100;

/// Pages of 64 KiB that a module may have at most.
pub(crate) const PAGES_MAX: u32 = 256;

/// Settings of the chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The chain's id, 1 to 64 of `a-z`, `0-9`, `.`, `_` and `-`; no chain if absent. Every transaction carries it.
    pub id: Option<ChainId>,
    /// Whether this node makes the blocks (`sequencer`) or follows them (`follower`), until a promotion changes it.
    pub mode: Mode,
    /// Other nodes of the chain, by the URL of their `api_address` or `rpc_address`. A follower takes blocks from them; a
    /// sequencer asks them whether another one has taken over.
    pub peers: Vec<String>,
    /// The keys that may make blocks, each 64 hex digits. A sequencer's own key always may on its own node.
    pub sequencers: Vec<Account>,
    /// The keys of further nodes with reserved slots to read blocks here, each 64 hex digits. The nodes of
    /// `sequencers` have such slots, too; all other nodes share the rest.
    pub followers: Vec<Account>,
    /// How many other nodes of `sequencers` and `followers` must have a block before its receipts are served and the bridge sends
    /// its operations. Set the same value on every node.
    pub min_followers: usize,
    /// The heights at which the sequencer switches to newer execution rules. If empty, a new chain starts with the latest
    /// version and an existing chain keeps its version.
    pub activations: Vec<Activation>,
    /// Protection of block time against a wrong host clock.
    pub clock: ClockConfig,
    /// The seed of the key that signs blocks, 64 hex digits; one that is made at random and kept in the data folder if absent.
    pub private_key: Option<Secret>,
    /// Milliseconds from one block to the next while there are transactions; at least 100.
    pub block_time_ms: u64,
    /// Transactions of one block; further ones stay in the pool in their order.
    pub transactions_max: usize,
    /// Gas that one block's transactions may use together, 10^12 at most. Unused gas of their limits does not count.
    pub block_gas_max: u64,
    /// Seconds after which an idle chain makes an empty block, so that a silent one is known to have stopped.
    pub heartbeat_secs: u64,
    /// Whether each event of a contract is an event of the line too, for triggers and exports. Its receipt has it anyway.
    pub events_on_line: bool,
    /// Whether transactions without a signature are taken, in the original's form. For development only, and fixed with the first
    /// block.
    pub unsigned: bool,
    /// Fee tokens that the faucet gives an account at a time; 0 is no faucet. It pays from the account of the sequencer's key, which
    /// gets a fund when the chain begins.
    pub faucet: u64,
    /// Accounts that have fee tokens from the beginning. They take effect with the first block and never again.
    pub genesis: Vec<GenesisAccount>,
    /// Namespaces in which only one account may deploy contracts. They take effect with the first block and never
    /// again.
    pub namespaces: Vec<ReservedNamespace>,
    /// How transactions are executed.
    pub execution: ExecutionConfig,
    /// The transactions that wait for a block.
    pub pool: PoolConfig,
    /// Contracts' modules.
    pub wasm: WasmConfig,
    /// The file of the state.
    pub state: StateConfig,
    /// Copies of the state, from which new followers start.
    pub snapshots: SnapshotConfig,
    /// The bridge to the outside ledger.
    pub bridge: bridge::Config,
    /// Where JSON-RPC is served, 8666 by convention; nowhere but on the node's own address if absent.
    pub rpc_address: Option<SocketAddr>,
    /// Where statistics and the routes between nodes are served, 8080 by convention; nowhere if absent.
    pub api_address: Option<SocketAddr>,
    /// Where metrics are served, 8081 by convention; nowhere but on the node's own address if absent.
    pub metrics_address: Option<SocketAddr>,
    /// Where health is served, 8082 by convention; nowhere if absent.
    pub health_address: Option<SocketAddr>,
    /// Access rules and TLS for these addresses.
    pub server: ServerConfig,
}

/// The work of a node on its chain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Mode {
    /// It makes blocks.
    #[default]
    Sequencer,
    /// It executes the blocks of others.
    Follower,
}

/// An account with its first balance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct GenesisAccount {
    /// The public key, 64 hex digits.
    pub account: Account,
    /// Fee tokens, in their smallest unit.
    pub balance: u64,
}

/// A namespace with the account that may deploy contracts in it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ReservedNamespace {
    /// The last part of an authority, after its last dot: `accumen` of `acc://bridge.accumen`.
    pub name: Namespace,
    /// The account, 64 hex digits; that of the sequencer's key if absent.
    pub account: Option<Account>,
}

/// How transactions are executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExecutionConfig {
    /// Threads that execute the transactions of one block. The result is the same for any number.
    pub workers: usize,
    /// Queries and simulations that wait for a thread, 256 at most, and half of them for one account; one more is refused.
    pub queue_size: usize,
    /// Gas limit of one transaction; a higher one is refused.
    pub gas_limit: u64,
    /// Milliseconds after which a transaction is taken out of the block that is being made. Gas ends it long before, unless the
    /// machine is overloaded.
    pub timeout_ms: u64,
    /// MiB of compiled modules that stay in memory.
    pub memory_mib: u64,
}

/// The transactions that wait for a block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PoolConfig {
    /// Transactions in the pool. A full one gives up what pays least, or refuses.
    pub max_size: usize,
    /// Transactions of one account.
    pub account_limit: usize,
    /// MiB of memory for all of them.
    pub memory_mib: u64,
    /// Seconds that a transaction may wait.
    pub ttl_secs: u64,
    /// The lowest gas price, in the smallest unit of the fee token.
    pub price_min: u64,
}

/// Contracts' modules.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WasmConfig {
    /// Pages of 64 KiB that one instance may have, 256 at most. It applies to a new chain; an existing chain keeps its own limit.
    pub pages_max: u32,
    /// MiB of compiled modules on the disk.
    pub cache_mib: u64,
}

/// The file of the state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StateConfig {
    /// MiB of the file that stay in memory.
    pub cache_mib: u64,
    /// Blocks whose receipts are kept; 0 for all.
    pub receipts_keep: u64,
}

/// Copies of the state, from which new followers start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotConfig {
    /// Blocks from one snapshot to the next; 0 for none.
    pub every: u64,
    /// Snapshots that are kept, the newest ones.
    pub keep: usize,
}

/// The settings that all nodes of a chain must share; the chain's first event records them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Rules {
    /// `chain.wasm.pages_max`.
    pub pages_max: u32,
    /// `chain.unsigned`.
    pub unsigned: bool,
}

impl Rules {
    /// The settings that differ, in words; none if the rules are equal.
    pub fn difference(&self, chain: &Self) -> Option<String> {
        let mut wrong = Vec::new();
        if self.pages_max != chain.pages_max {
            wrong.push(format!(
                "chain.wasm.pages_max is {}, and the chain has {}",
                self.pages_max, chain.pages_max
            ));
        }
        if self.unsigned != chain.unsigned {
            wrong.push(format!("chain.unsigned is {}, and the chain has {}", self.unsigned, chain.unsigned));
        }
        (!wrong.is_empty()).then(|| format!("{} since its first block: set the same", wrong.join("; ")))
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: None,
            mode: Mode::default(),
            peers: Vec::new(),
            sequencers: Vec::new(),
            followers: Vec::new(),
            min_followers: 0,
            activations: Vec::new(),
            clock: ClockConfig::default(),
            private_key: None,
            block_time_ms: 1_000,
            transactions_max: 1_000,
            block_gas_max: 2_000_000_000,
            heartbeat_secs: 30,
            events_on_line: true,
            unsigned: false,
            faucet: 0,
            genesis: Vec::new(),
            namespaces: Vec::new(),
            execution: ExecutionConfig::default(),
            pool: PoolConfig::default(),
            wasm: WasmConfig::default(),
            state: StateConfig::default(),
            snapshots: SnapshotConfig::default(),
            bridge: bridge::Config::default(),
            rpc_address: None,
            api_address: None,
            metrics_address: None,
            health_address: None,
            server: ServerConfig::default(),
        }
    }
}

impl Default for ExecutionConfig {
    fn default() -> Self {
        Self { workers: 4, queue_size: 10_000, gas_limit: 50_000_000, timeout_ms: 30_000, memory_mib: 128 }
    }
}

impl Default for PoolConfig {
    fn default() -> Self {
        Self { max_size: 50_000, account_limit: 1_000, memory_mib: 256, ttl_secs: 3_600, price_min: 1 }
    }
}

impl Default for WasmConfig {
    fn default() -> Self {
        Self { pages_max: 64, cache_mib: 512 }
    }
}

impl Default for StateConfig {
    fn default() -> Self {
        Self { cache_mib: 256, receipts_keep: 0 }
    }
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self { every: 10_000, keep: 3 }
    }
}

impl Config {
    /// The settings that all nodes of the chain must share.
    pub fn rules(&self) -> Rules {
        Rules { pages_max: self.wasm.pages_max, unsigned: self.unsigned }
    }

    /// The faults of the settings, each with the name of its setting.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = self.problems_of_peers();
        let addresses = [self.rpc_address, self.api_address, self.metrics_address, self.health_address];
        if self.id.is_none() && addresses.iter().any(Option::is_some) {
            problems
                .push("chain.id is missing: name the chain that the addresses of `chain` serve".to_owned());
        }
        if self.block_time_ms < BLOCK_TIME_MS_MIN {
            let least = BLOCK_TIME_MS_MIN;
            problems
                .push(format!("chain.block_time_ms is {}: it must be at least {least}", self.block_time_ms));
        }
        if self.transactions_max == 0 || self.transactions_max > BLOCK_TRANSACTIONS_MAX {
            let found = self.transactions_max;
            problems.push(format!("chain.transactions_max is {found}: take 1 to {BLOCK_TRANSACTIONS_MAX}"));
        }
        if self.block_gas_max < self.execution.gas_limit {
            problems.push(format!(
                "chain.block_gas_max is {}, below chain.execution.gas_limit ({}): some transactions would fit into no block",
                self.block_gas_max, self.execution.gas_limit
            ));
        }
        if self.block_gas_max > BLOCK_GAS_MAX {
            let found = self.block_gas_max;
            problems.push(format!("chain.block_gas_max is {found}: take {BLOCK_GAS_MAX} at most"));
        }
        if self.wasm.pages_max == 0 || self.wasm.pages_max > PAGES_MAX {
            problems.push(format!("chain.wasm.pages_max is {}: take 1 to {PAGES_MAX}", self.wasm.pages_max));
        }
        if self.snapshots.every > 0 && self.snapshots.keep == 0 {
            problems.push("chain.snapshots.keep is 0: it must be at least 1, or set `every` to 0".to_owned());
        }
        if self.private_key.as_ref().is_some_and(|key| SecretKey::parse_hex(key.reveal()).is_err()) {
            problems.push("chain.private_key is no seed of a key: it has 64 hex digits".to_owned());
        }
        problems.extend(self.problem_of_genesis());
        problems.extend(activation::problem(&self.activations));
        let names: BTreeSet<&Namespace> = self.namespaces.iter().map(|one| &one.name).collect();
        if names.len() < self.namespaces.len() || names.len() > NAMESPACES_MAX {
            problems.push(format!("chain.namespaces has a name twice, or more than {NAMESPACES_MAX}"));
        }
        problems.extend(self.bridge.problems());
        problems.extend(self.server.problems());
        problems
    }

    fn problems_of_peers(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for peer in &self.peers {
            let url = Url::parse(peer)
                .ok()
                .filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
            if url.is_none() {
                problems.push(format!("chain.peers has {peer:?}, which is no URL such as http://host:8080"));
            }
        }
        if self.id.is_some() && self.mode == Mode::Follower {
            if self.peers.is_empty() {
                problems
                    .push("chain.peers is empty: a follower needs the URL of a node to follow".to_owned());
            }
            if self.sequencers.is_empty() {
                problems.push(
                    "chain.sequencers is empty: a follower needs the keys that may make blocks".to_owned(),
                );
            }
        }
        if self.sequencers.iter().collect::<BTreeSet<_>>().len() < self.sequencers.len() {
            problems.push("chain.sequencers has a key twice".to_owned());
        }
        problems
    }

    fn problem_of_genesis(&self) -> Option<String> {
        if self.genesis.len() > GENESIS_ACCOUNTS_MAX {
            return Some(format!(
                "chain.genesis has {} accounts: take {GENESIS_ACCOUNTS_MAX} at most",
                self.genesis.len()
            ));
        }
        let mut balances: Vec<(Account, u64)> =
            self.genesis.iter().map(|one| (one.account, one.balance)).collect();
        if self.faucet > 0 {
            // Stands for the sequencer's account, whose key is not known here.
            balances.push((Account::DEVELOPMENT, FAUCET_FUND));
        }
        execution::genesis(&balances, &[]).err().map(|problem| format!("chain.genesis: {problem}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(value: serde_json::Value) -> Config {
        serde_json::from_value(value).unwrap()
    }

    #[test]
    fn the_defaults_and_a_whole_follower_have_no_fault() {
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        let key = "ab".repeat(32);
        let follower = config(serde_json::json!({
            "id": "local", "mode": "follower", "peers": ["http://127.0.0.1:8080"], "sequencers": [key],
            "genesis": [{"account": key, "balance": 5}],
        }));
        assert_eq!(follower.problems(), Vec::<String>::new());
    }

    #[test]
    fn each_fault_names_its_setting() {
        let key = "ab".repeat(32);
        let account = serde_json::json!({"account": key, "balance": u64::MAX});
        for (value, setting) in [
            (serde_json::json!({"rpc_address": "127.0.0.1:8666"}), "chain.id"),
            (serde_json::json!({"block_time_ms": 99}), "chain.block_time_ms"),
            (serde_json::json!({"transactions_max": 0}), "chain.transactions_max"),
            (serde_json::json!({"block_gas_max": 49_999_999}), "chain.block_gas_max"),
            (serde_json::json!({"block_gas_max": BLOCK_GAS_MAX + 1}), "chain.block_gas_max"),
            (serde_json::json!({"namespaces": [{"name": "a"}, {"name": "A"}]}), "chain.namespaces"),
            (serde_json::json!({"wasm": {"pages_max": 257}}), "chain.wasm.pages_max"),
            (serde_json::json!({"snapshots": {"keep": 0}}), "chain.snapshots.keep"),
            (serde_json::json!({"id": "a", "mode": "follower", "sequencers": [key]}), "chain.peers"),
            (serde_json::json!({"id": "a", "mode": "follower", "peers": ["http://a"]}), "chain.sequencers"),
            (serde_json::json!({"sequencers": [key, key]}), "chain.sequencers"),
            (serde_json::json!({"private_key": "ab"}), "chain.private_key"),
            (serde_json::json!({"peers": ["host:8080"]}), "chain.peers"),
            (serde_json::json!({"faucet": 1, "genesis": [account]}), "chain.genesis"),
        ] {
            let problems = config(value.clone()).problems();
            assert!(problems.len() == 1 && problems[0].starts_with(setting), "{value}: {problems:?}");
        }
    }

    #[test]
    fn an_unknown_key_and_a_text_that_is_no_id_are_refused() {
        for value in [serde_json::json!({"block_time": 1}), serde_json::json!({"id": "My Chain"})] {
            assert!(serde_json::from_value::<Config>(value.clone()).is_err(), "{value}");
        }
    }

    #[test]
    fn a_difference_of_rules_names_both_values() {
        let rules = Rules { pages_max: 64, unsigned: false };
        assert_eq!(rules.difference(&rules), None);
        let text = Rules { pages_max: 8, unsigned: false }.difference(&rules).unwrap();
        assert!(text.contains("chain.wasm.pages_max is 8") && text.contains("64"), "{text}");
    }
}
