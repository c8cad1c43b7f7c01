//! The one table that maps the keys of the original's settings file to our settings.
//!
//! Messages use a key's first name; the others come from the project's older files. Case and underscores are
//! ignored. A key that has no effect here carries the reason.

use std::net::SocketAddr;
use std::path::PathBuf;

use serde_json::Value;

use super::values::{
    Refused, address, flag, millis, number, parsed, path, seconds, secret, secrets, some_number, some_text,
    texts,
};
use crate::config::Config;
use crate::model::Namespace;

/// The settings read from a file so far.
#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) config: Config,
    pub(super) gateway: Option<SocketAddr>,
    pub(super) data: Option<PathBuf>,
    pub(super) backend: Option<String>,
    pub(super) log_level: Option<String>,
    pub(super) network: Option<String>,
    /// The older name of the network.
    pub(super) profile: Option<String>,
    pub(super) block_gas_max: Option<u64>,
    /// Whether the label is reserved for the account of the sequencer's key.
    pub(super) enforces_namespace: bool,
    pub(super) reserved_label: Option<Namespace>,
    pub(super) remarks: Vec<&'static str>,
}

/// A key with its names.
pub(super) struct Key {
    pub(super) names: &'static [&'static str],
    /// The field that it fills, with a dot after each part.
    field: &'static str,
    pub(super) read: fn(&mut Draft, &Value) -> Result<(), Refused>,
}

impl Key {
    /// Whether it is that setting of ours, such as `chain.wasm.pages_max`.
    pub(super) fn sets(&self, setting: &str) -> bool {
        let field = self.field.trim_end_matches('.');
        setting.strip_prefix("chain.") == Some(field.strip_prefix("config.").unwrap_or(field))
    }
}

/// A key for a setting, and what reads its value.
macro_rules! key {
    ($($name:literal),+ => $($field:ident).+ = $read:ident) => {
        Key {
            names: &[$($name),+],
            field: concat!($(stringify!($field), "."),+),
            read: |draft, value| {
                draft.$($field).+ = $read(value)?;
                Ok(())
            },
        }
    };
}

/// A key without an effect here, and the reason.
macro_rules! idle {
    ($name:literal, $reason:literal) => {
        Key {
            names: &[$name],
            field: "",
            read: |draft, _| {
                draft.remarks.push(concat!($name, " has no effect: ", $reason));
                Ok(())
            },
        }
    };
}

/// Every key that is known.
pub(super) const KEYS: &[Key] = &[
    key!("chain_id", "sequencer_id" => config.id = parsed),
    key!("network.name" => network = some_text),
    key!("profiles.name" => profile = some_text),
    key!("block_time" => config.block_time_ms = millis),
    key!("max_transactions" => config.transactions_max = number),
    key!("block_gas_limit" => block_gas_max = some_number),
    key!("heartbeat" => config.heartbeat_secs = seconds),
    key!("peers" => config.peers = texts),
    key!("sequencers" => config.sequencers = parsed),
    key!("followers" => config.followers = parsed),
    key!("min_followers" => config.min_followers = number),
    key!("activations" => config.activations = parsed),
    key!("clock.step_secs_max" => config.clock.step_secs_max = number),
    key!("clock.downtime_secs_max" => config.clock.downtime_secs_max = number),
    key!("genesis" => config.genesis = parsed),
    key!("namespaces" => config.namespaces = parsed),
    key!("namespace.enforce" => enforces_namespace = flag),
    key!("namespace.reserved_label" => reserved_label = parsed),
    key!("unsigned" => config.unsigned = flag),
    key!("faucet" => config.faucet = number),
    key!("events_on_line" => config.events_on_line = flag),
    key!("signer.key", "sequencer_key" => config.private_key = secret),
    key!("storage.path" => data = path),
    key!("logging.level" => log_level = some_text),
    key!("execution.workers", "execution.worker_count" => config.execution.workers = number),
    key!("execution.queue_size" => config.execution.queue_size = number),
    key!("execution.timeout" => config.execution.timeout_ms = millis),
    key!("execution.gas_limit" => config.execution.gas_limit = number),
    key!("execution.memory_limit" => config.execution.memory_mib = number),
    key!("wasm.max_memory_pages" => config.wasm.pages_max = number),
    key!("mempool.max_size" => config.pool.max_size = number),
    key!("mempool.account_limit" => config.pool.account_limit = number),
    key!("mempool.ttl", "mempool.max_age" => config.pool.ttl_secs = seconds),
    key!("mempool.price_limit" => config.pool.price_min = number),
    key!("mempool.memory_limit" => config.pool.memory_mib = number),
    key!("snapshots.every", "snapshots.every_n" => config.snapshots.every = number),
    key!("snapshots.keep", "snapshots.retain" => config.snapshots.keep = number),
    key!("bridge.enable_bridge" => config.bridge.enable_bridge = flag),
    key!("bridge.endpoints", "l0.api_v3_endpoints", "l0.static.endpoints", "api_v3_endpoints"
        => config.bridge.endpoints = secrets),
    key!("bridge.key_page" => config.bridge.key_page = parsed),
    key!("bridge.private_key" => config.bridge.private_key = secret),
    key!("bridge.anchors_account" => config.bridge.anchors_account = parsed),
    key!("bridge.metadata_account" => config.bridge.metadata_account = parsed),
    key!("bridge.reconcile_from" => config.bridge.reconcile_from = number),
    key!("bridge.write_metadata" => config.bridge.write_metadata = flag),
    key!("bridge.anchor_every_blocks", "anchor_every_blocks"
        => config.bridge.anchor_every_blocks = number),
    key!("bridge.stager.batch_size", "submitter.batch_size"
        => config.bridge.stager.batch_size = number),
    key!("bridge.stager.flush_interval" => config.bridge.stager.flush_interval_ms = millis),
    key!("bridge.submitter.workers" => config.bridge.submitter.workers = number),
    key!("bridge.submitter.backoff_min", "submitter.backoff_min"
        => config.bridge.submitter.backoff_min_ms = millis),
    key!("bridge.submitter.backoff_max", "submitter.backoff_max"
        => config.bridge.submitter.backoff_max_ms = millis),
    key!("bridge.submitter.confirm_timeout", "confirm.timeout"
        => config.bridge.submitter.confirm_secs_max = seconds),
    key!("credits.min_buffer", "bridge.credits.min_buffer" => config.bridge.credits.min_buffer = number),
    key!("credits.daily_budget", "bridge.credits.daily_budget" => config.bridge.credits.daily_budget = number),
    key!("credits.target", "bridge.credits.target" => config.bridge.credits.target = number),
    key!("credits.funding_account", "credits.funding_token", "bridge.credits.funding_account"
        => config.bridge.credits.funding_account = parsed),
    key!("rpc_addr", "server.addr" => config.rpc_address = address),
    key!("api_addr", "listen_addr" => config.api_address = address),
    key!("metrics_addr" => config.metrics_address = address),
    key!("health_addr" => config.health_address = address),
    key!("gateway_addr" => gateway = address),
    key!("server.tls.cert" => config.server.tls.certificate_file = path),
    key!("server.tls.key" => config.server.tls.key_file = path),
    key!("server.api_keys" => config.server.api_keys = secrets),
    key!("server.cors.origins" => config.server.cors_origins = parsed),
    key!("server.rate.rps" => config.server.calls_per_sec = number),
    key!("server.rate.burst" => config.server.calls_burst = number),
    key!("storage.backend" => backend = some_text),
    idle!("anchor_every", "headers are anchored by block count; see bridge.anchor_every_blocks"),
    idle!("gas_schedule_id", "each block records its gas schedule version"),
    idle!("pricing.gas_schedule_id", "each block records its gas schedule version"),
    idle!("pricing.refresh_interval", "gas prices change only with a new release"),
    idle!("l0.source", "endpoints are set in bridge.endpoints"),
    idle!("l0.proxy", "endpoints are set in bridge.endpoints"),
    idle!("l0.ws_path", "outcomes are polled"),
    idle!("dn_paths.anchors_base", "entries are written to your own account, bridge.anchors_account"),
    idle!("dn_paths.tx_base", "entries are written to your own account, bridge.metadata_account"),
    idle!("confirm.wait_for_execution", "every write is tracked until it is executed"),
    idle!("signer.type", "a key that is not in signer.key is kept in the data folder"),
    idle!("keystore.path", "a key that is not in signer.key is kept in the data folder"),
    idle!("events.enable", "outcomes are polled"),
    idle!("events.reconnect_min", "outcomes are polled"),
    idle!("events.reconnect_max", "outcomes are polled"),
    idle!("profiles.path", "the network endpoints are built in"),
    idle!("max_block_size", "blocks are limited to 32 MiB"),
    idle!("profile_addr", "there is no such listener"),
];
