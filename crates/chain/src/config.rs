//! The `chain` section of a node's configuration, with defaults and validation.
//!
//! Values that every node of a chain must share are in [`ChainRules`], which the chain's first event records.
//! Reading configuration files and the environment is left to the node.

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
use crate::listeners::ChainServerConfig;
use crate::model::limits::{BLOCK_GAS_MAX, BLOCK_TRANSACTIONS_MAX, NAMESPACES_MAX};
use crate::model::{Account, ChainId, Namespace};

/// Fee tokens credited to the sequencer's account at genesis to fund the faucet.
pub(crate) const FAUCET_FUND: u64 = 1_000_000_000_000_000_000;

/// Maximum number of accounts in `chain.genesis`.
pub(crate) const GENESIS_ACCOUNTS_MAX: usize = 8_192;

/// The shortest time between two blocks, in milliseconds.
const BLOCK_TIME_MS_MIN: u64 = 100;

/// Upper limit on a module's memory, in 64 KiB pages.
pub(crate) const WASM_PAGES_MAX: u32 = 256;

/// A follower that a settings file places on the sequencer's machine. If the sequencer has lost data, it uses
/// this follower as a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalFollower {
    /// The URL of its listener.
    pub url: String,
    /// Whether its data folder exists.
    pub has_data: bool,
}

/// Contract chain settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The chain ID: 1 to 64 characters from `a-z`, `0-9`, `.`, `_` and `-`. Every transaction includes it. If unset, the chain is
    /// disabled.
    pub id: Option<ChainId>,
    /// Whether this node produces blocks (`sequencer`) or replicates them (`follower`), until a promotion changes it.
    pub mode: ChainNodeMode,
    /// The `api_address` or `rpc_address` URLs of the chain's other nodes. A follower fetches blocks from them; a sequencer checks
    /// them to detect that it has been replaced.
    pub peers: Vec<String>,
    /// This is not a setting: it is set when an Accumen configuration file is imported.
    #[serde(skip)]
    pub local_follower: Option<LocalFollower>,
    /// The keys authorized to produce blocks, each 64 hex digits. A sequencer always trusts its own key.
    pub sequencers: Vec<Account>,
    /// The keys of additional nodes with reserved slots for reading blocks from this node, each 64 hex digits. Nodes in `sequencers`
    /// also have reserved slots; all other nodes share the rest.
    pub followers: Vec<Account>,
    /// How many other nodes of `sequencers` and `followers` must have a block before its receipts are served and the bridge sends
    /// its operations. Set the same value on every node. Defaults to 1 if `followers` lists a key, and otherwise to 0.
    pub min_followers: Option<usize>,
    /// The heights at which the sequencer switches to newer execution rules. If empty, a new chain starts with the latest
    /// version and an existing chain keeps its version.
    pub activations: Vec<Activation>,
    /// Protection of block time against a wrong host clock.
    pub clock: ClockConfig,
    /// The seed of the block signing key, 64 hex digits. If unset, a random key is generated and stored in the data folder.
    pub private_key: Option<Secret>,
    /// Block interval in milliseconds while transactions are pending; at least 100.
    pub block_time_ms: u64,
    /// Maximum number of transactions per block. The rest stay in the pool, in order.
    pub transactions_max: usize,
    /// Maximum total gas per block, up to 10^12. Only gas actually used counts.
    pub block_gas_max: u64,
    /// Seconds after which an idle chain produces an empty block, so that it can be distinguished from a stalled chain.
    pub heartbeat_secs: u64,
    /// Whether contract events are also appended to the event log, for triggers and exports. Receipts always include them.
    pub events_on_line: bool,
    /// Whether to accept unsigned transactions in Accumen's format. For development only; cannot be changed after the first block.
    pub unsigned: bool,
    /// Fee tokens paid per faucet request; 0 disables the faucet. It pays from the sequencer key's account, which is funded at
    /// genesis.
    pub faucet: u64,
    /// Accounts funded with fee tokens at genesis. Applied only in the first block.
    pub genesis: Vec<GenesisAccount>,
    /// Namespaces in which only one account may deploy contracts. Applied only in the first block.
    pub namespaces: Vec<ReservedNamespace>,
    /// The accounts that the node holds for organizations.
    pub accounts: crate::AccountsConfig,
    /// How transactions are executed.
    pub execution: ExecutionConfig,
    /// The transaction pool.
    pub pool: PoolConfig,
    /// Contract module settings.
    pub wasm: WasmConfig,
    /// State file settings.
    pub state: StateConfig,
    /// State snapshots, used to bootstrap new followers.
    pub snapshots: SnapshotConfig,
    /// The bridge to the external ledger.
    pub bridge: bridge::Config,
    /// Address of the JSON-RPC listener, conventionally port 8666. If unset, JSON-RPC is served only on the node's main address.
    pub rpc_address: Option<SocketAddr>,
    /// Address for statistics and node-to-node routes, conventionally port 8080. Disabled if unset.
    pub api_address: Option<SocketAddr>,
    /// Address of the metrics listener, conventionally port 8081. If unset, metrics are served only on the node's main address.
    pub metrics_address: Option<SocketAddr>,
    /// Address of the health listener, conventionally port 8082. Disabled if unset.
    pub health_address: Option<SocketAddr>,
    /// Access rules and TLS for these addresses.
    pub server: ChainServerConfig,
}

/// A node's mode on its chain.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
#[schema(as = Mode)]
pub enum ChainNodeMode {
    /// Produces blocks.
    #[default]
    Sequencer,
    /// Re-executes the sequencer's blocks.
    Follower,
}

/// An account and its initial balance.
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
    /// The part of an authority after its last dot, such as `accumen` in `acc://bridge.accumen`.
    pub name: Namespace,
    /// The account, 64 hex digits. Defaults to the sequencer key's account.
    pub account: Option<Account>,
}

/// How transactions are executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ExecutionConfig {
    /// Number of threads that execute a block's transactions. It does not affect the result.
    pub workers: usize,
    /// Maximum number of queued queries and simulations. Values above 256, including the default, are treated as 256.
    /// One tenant, chain API key or anonymous address may use half of the queue. Further requests are rejected.
    pub queue_size: usize,
    /// Maximum gas limit per transaction. Transactions with a higher limit are rejected.
    pub gas_limit: u64,
    /// Execution timeout in milliseconds, after which a transaction is removed from the block being built. Gas runs out much earlier
    /// unless the host is overloaded.
    pub timeout_ms: u64,
    /// Size of the in-memory cache of compiled modules, in MiB.
    pub memory_mib: u64,
}

/// The transaction pool.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PoolConfig {
    /// Maximum number of transactions in the pool. A full pool evicts the lowest-paying transaction or rejects the new one.
    pub max_size: usize,
    /// Maximum number of pending transactions per account.
    pub account_limit: usize,
    /// The pool's memory limit in MiB.
    pub memory_mib: u64,
    /// Seconds before a pending transaction expires.
    pub ttl_secs: u64,
    /// The minimum gas price, in the smallest unit of the fee token.
    pub price_min: u64,
}

/// Contract module settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct WasmConfig {
    /// Maximum number of 64 KiB memory pages per instance, up to 256. It applies to a new chain; an existing chain keeps its own
    /// limit.
    pub pages_max: u32,
    /// Size of the on-disk cache of compiled modules, in MiB.
    pub cache_mib: u64,
}

/// State file settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StateConfig {
    /// Size of the state file's in-memory cache, in MiB.
    pub cache_mib: u64,
    /// Number of blocks whose receipts are retained; 0 retains all.
    pub receipts_keep: u64,
}

/// State snapshots, used to bootstrap new followers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SnapshotConfig {
    /// Snapshot interval in blocks; 0 disables it.
    pub every: u64,
    /// Number of most recent snapshots to retain.
    pub keep: usize,
}

/// The settings that all nodes of a chain must share; the chain's first event records them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChainRules {
    /// `chain.wasm.pages_max`.
    pub pages_max: u32,
    /// `chain.unsigned`.
    pub unsigned: bool,
}

impl ChainRules {
    /// Describes the settings that differ from the chain's, or returns `None` if the rules are equal.
    pub fn describe_difference(&self, chain: &Self) -> Option<String> {
        let mut wrong = Vec::new();
        if self.pages_max != chain.pages_max {
            wrong.push(format!(
                "chain.wasm.pages_max is {}, but the chain has used {}",
                self.pages_max, chain.pages_max
            ));
        }
        if self.unsigned != chain.unsigned {
            wrong.push(format!(
                "chain.unsigned is {}, but the chain has used {}",
                self.unsigned, chain.unsigned
            ));
        }
        (!wrong.is_empty())
            .then(|| format!("{} since its first block; change the settings to match", wrong.join("; ")))
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            id: None,
            mode: ChainNodeMode::default(),
            peers: Vec::new(),
            local_follower: None,
            sequencers: Vec::new(),
            followers: Vec::new(),
            min_followers: None,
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
            accounts: crate::AccountsConfig::default(),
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
            server: ChainServerConfig::default(),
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
    /// The effective value of `min_followers`.
    pub(crate) fn required_followers(&self) -> usize {
        self.min_followers.unwrap_or(usize::from(!self.followers.is_empty()))
    }

    /// Returns the settings that all nodes of the chain must share.
    pub fn rules(&self) -> ChainRules {
        ChainRules { pages_max: self.wasm.pages_max, unsigned: self.unsigned }
    }

    /// Validates the settings and returns one message per problem, each naming its setting.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = self.validate_peers();
        let addresses = [self.rpc_address, self.api_address, self.metrics_address, self.health_address];
        if self.id.is_none() && addresses.iter().any(Option::is_some) {
            problems.push(
                "chain.id is missing: it is required when a `chain` listener address is set".to_owned(),
            );
        }
        if self.block_time_ms < BLOCK_TIME_MS_MIN {
            let least = BLOCK_TIME_MS_MIN;
            problems
                .push(format!("chain.block_time_ms is {}: it must be at least {least}", self.block_time_ms));
        }
        if self.transactions_max == 0 || self.transactions_max > BLOCK_TRANSACTIONS_MAX {
            let found = self.transactions_max;
            problems
                .push(format!("chain.transactions_max is {found}: expected 1 to {BLOCK_TRANSACTIONS_MAX}"));
        }
        if self.block_gas_max < self.execution.gas_limit {
            problems.push(format!(
                "chain.block_gas_max is {}, below chain.execution.gas_limit ({}): some transactions would never fit in a block",
                self.block_gas_max, self.execution.gas_limit
            ));
        }
        if self.block_gas_max > BLOCK_GAS_MAX {
            let found = self.block_gas_max;
            problems.push(format!("chain.block_gas_max is {found}: it must be at most {BLOCK_GAS_MAX}"));
        }
        if self.wasm.pages_max == 0 || self.wasm.pages_max > WASM_PAGES_MAX {
            problems.push(format!(
                "chain.wasm.pages_max is {}: expected 1 to {WASM_PAGES_MAX}",
                self.wasm.pages_max
            ));
        }
        if self.snapshots.every > 0 && self.snapshots.keep == 0 {
            problems.push("chain.snapshots.keep is 0: it must be at least 1, or set `every` to 0".to_owned());
        }
        if self.private_key.as_ref().is_some_and(|key| SecretKey::parse_hex(key.reveal()).is_err()) {
            problems.push("chain.private_key is not a valid key seed: expected 64 hex digits".to_owned());
        }
        problems.extend(self.validate_genesis());
        problems.extend(activation::validate_activations(&self.activations));
        let names: BTreeSet<&Namespace> = self.namespaces.iter().map(|one| &one.name).collect();
        if names.len() < self.namespaces.len() || names.len() > NAMESPACES_MAX {
            problems
                .push(format!("chain.namespaces has a duplicate name or more than {NAMESPACES_MAX} entries"));
        }
        problems.extend(self.bridge.problems());
        problems.extend(self.server.problems());
        problems
    }

    fn validate_peers(&self) -> Vec<String> {
        let mut problems = Vec::new();
        for peer in &self.peers {
            let url = Url::parse(peer)
                .ok()
                .filter(|url| matches!(url.scheme(), "http" | "https") && url.has_host());
            if url.is_none() {
                problems.push(format!("chain.peers has {peer:?}: expected a URL such as http://host:8080"));
            }
        }
        if self.id.is_some() && self.mode == ChainNodeMode::Follower {
            if self.peers.is_empty() {
                problems
                    .push("chain.peers is empty: a follower needs the URL of a node to follow".to_owned());
            }
            if self.sequencers.is_empty() {
                problems.push(
                    "chain.sequencers is empty: a follower needs the keys authorized to produce blocks"
                        .to_owned(),
                );
            }
        }
        if self.sequencers.iter().collect::<BTreeSet<_>>().len() < self.sequencers.len() {
            problems.push("chain.sequencers has a duplicate key".to_owned());
        }
        problems
    }

    fn validate_genesis(&self) -> Option<String> {
        if self.genesis.len() > GENESIS_ACCOUNTS_MAX {
            return Some(format!(
                "chain.genesis has {} accounts: the limit is {GENESIS_ACCOUNTS_MAX}",
                self.genesis.len()
            ));
        }
        let mut balances: Vec<(Account, u64)> =
            self.genesis.iter().map(|one| (one.account, one.balance)).collect();
        if self.faucet > 0 {
            // A placeholder for the sequencer's account, whose key is not known here.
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
    fn defaults_and_complete_follower_config_are_valid() {
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        let key = "ab".repeat(32);
        let follower = config(serde_json::json!({
            "id": "local", "mode": "follower", "peers": ["http://127.0.0.1:8080"], "sequencers": [key],
            "genesis": [{"account": key, "balance": 5}],
        }));
        assert_eq!(follower.problems(), Vec::<String>::new());
    }

    #[test]
    fn each_validation_error_names_its_setting() {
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
    fn unknown_key_and_invalid_chain_id_are_rejected() {
        for value in [serde_json::json!({"block_time": 1}), serde_json::json!({"id": "My Chain"})] {
            assert!(serde_json::from_value::<Config>(value.clone()).is_err(), "{value}");
        }
    }

    #[test]
    fn rules_mismatch_reports_both_values() {
        let rules = ChainRules { pages_max: 64, unsigned: false };
        assert_eq!(rules.describe_difference(&rules), None);
        let text = ChainRules { pages_max: 8, unsigned: false }.describe_difference(&rules).unwrap();
        assert!(text.contains("chain.wasm.pages_max is 8") && text.contains("64"), "{text}");
    }
}
