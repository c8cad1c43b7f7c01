//! The table that maps the keys of an Accumen settings file to Bowline's settings.
//!
//! Messages use a key's first name; its other names come from the project's older files. Case and underscores
//! are ignored. A key that has no effect here carries the reason.

use std::net::SocketAddr;
use std::path::PathBuf;

use bowline_subsystem::{ReplacedProductSetting, SettingTreatment};
use bowline_types::Secret;
use serde_json::Value;

use super::security::AccumenSecuritySettings;
use super::values::{
    InvalidValueMessage, address, deserialize_value, flag, millis, number, optional_flag, optional_number,
    optional_text, path, seconds, secret, secrets, text_list,
};
use crate::config::Config;
use crate::model::Namespace;

/// The settings read from a file so far.
#[derive(Debug, Default)]
pub(super) struct AccumenSettingsDraft {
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
    pub(super) warnings: Vec<String>,
    pub(super) log_format: Option<String>,
    pub(super) log_output: Option<String>,
    pub(super) signer_type: Option<String>,
    pub(super) profile_path: Option<PathBuf>,
    /// The endpoints to use if no list is given.
    pub(super) client_endpoints: Vec<Secret>,
    pub(super) wasm_gas_limit: Option<u64>,
    pub(super) disables_bridge: bool,
    pub(super) mocks_network: bool,
    pub(super) serves_metrics: Option<bool>,
    pub(super) security: AccumenSecuritySettings,
}

/// A key of the Accumen settings file, with all of its accepted spellings.
pub(super) struct AccumenSettingKey {
    pub(super) names: &'static [&'static str],
    /// The path of the field that it sets, with a dot after each segment.
    field: &'static str,
    /// The key's effect, if that is not obvious from the field. For a key without a field, the reason why it
    /// is ignored.
    note: &'static str,
    pub(super) read: fn(&mut AccumenSettingsDraft, &Value) -> Result<(), InvalidValueMessage>,
}

impl AccumenSettingKey {
    pub(super) fn setting(&self) -> ReplacedProductSetting {
        let note = match self.field.strip_prefix("config.") {
            Some(setting) if self.note.is_empty() => {
                format!("sets `chain.{}`", setting.trim_end_matches('.'))
            }
            _ => self.note.to_owned(),
        };
        let treatment =
            if self.field.is_empty() { SettingTreatment::Ignored } else { SettingTreatment::Honoured };
        ReplacedProductSetting { names: self.names.to_vec(), treatment, note }
    }

    /// The reason why the key has no effect; `None` if it has one.
    pub(super) fn reason_for_ignoring(&self) -> Option<&'static str> {
        self.field.is_empty().then_some(self.note)
    }

    /// Whether this key maps to the given setting of ours, such as `chain.wasm.pages_max`.
    pub(super) fn sets(&self, setting: &str) -> bool {
        let field = self.field.trim_end_matches('.');
        setting.strip_prefix("chain.") == Some(field.strip_prefix("config.").unwrap_or(field))
    }
}

/// Defines a key, the field that it sets, and the function that parses its value.
macro_rules! key {
    ($($name:literal),+ => $($field:ident).+ = $read:ident $(, $note:literal)?) => {
        AccumenSettingKey {
            names: &[$($name),+],
            note: concat!("" $(, $note)?),
            field: concat!($(stringify!($field), "."),+),
            read: |draft, value| {
                draft.$($field).+ = $read(value)?;
                Ok(())
            },
        }
    };
}

/// Defines a key that has no effect here, with the reason.
const fn ignored_key(names: &'static [&'static str], reason: &'static str) -> AccumenSettingKey {
    AccumenSettingKey { names, field: "", note: reason, read: |_, _| Ok(()) }
}

/// All known keys.
pub(super) const KEYS: &[AccumenSettingKey] = &[
    key!("chain_id", "sequencer_id" => config.id = deserialize_value),
    key!("network.name" => network = optional_text, "selects the network and its profile"),
    key!("profiles.name" => profile = optional_text, "the same as `network.name`, which has precedence"),
    key!("block_time" => config.block_time_ms = millis),
    key!("max_transactions" => config.transactions_max = number),
    key!("block_gas_limit" => block_gas_max = optional_number, "sets `chain.block_gas_max`"),
    key!("heartbeat" => config.heartbeat_secs = seconds),
    key!("peers" => config.peers = text_list),
    key!("sequencers" => config.sequencers = deserialize_value),
    key!("followers" => config.followers = deserialize_value),
    key!("min_followers" => config.min_followers = deserialize_value),
    key!("activations" => config.activations = deserialize_value),
    key!("clock.step_secs_max" => config.clock.step_secs_max = number),
    key!("clock.downtime_secs_max" => config.clock.downtime_secs_max = number),
    key!("genesis" => config.genesis = deserialize_value),
    key!("namespaces" => config.namespaces = deserialize_value),
    key!("namespace.enforce" => enforces_namespace = flag, "reserves the label in `chain.namespaces`"),
    key!("namespace.reserved_label" => reserved_label = deserialize_value, "the label to reserve; `accumen` by default"),
    key!("unsigned" => config.unsigned = flag),
    key!("faucet" => config.faucet = number),
    key!("events_on_line" => config.events_on_line = flag),
    key!("signer.key", "sequencer_key" => config.private_key = secret, "sets `chain.private_key`: a 32-byte seed or a 64-byte key, in hex or base64"),
    key!("storage.path" => data = path, "sets `data`"),
    key!("logging.level" => log_level = optional_text, "sets `log.filter`, unless `RUST_LOG` does"),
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
    key!("bridge.key_page" => config.bridge.key_page = deserialize_value),
    key!("bridge.private_key" => config.bridge.private_key = secret),
    key!("bridge.anchors_account" => config.bridge.anchors_account = deserialize_value),
    key!("bridge.metadata_account" => config.bridge.metadata_account = deserialize_value),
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
        => config.bridge.credits.funding_account = deserialize_value),
    key!("rpc_addr", "server.addr" => config.rpc_address = address),
    key!("api_addr", "listen_addr" => config.api_address = address),
    key!("metrics_addr", "metrics.addr" => config.metrics_address = address),
    key!("health_addr" => config.health_address = address),
    key!("gateway_addr" => gateway = address, "sets the main address; by default 127.0.0.1:8083, or a free port if that is taken"),
    key!("server.tls.cert" => config.server.tls.certificate_file = path),
    key!("server.tls.key" => config.server.tls.key_file = path),
    key!("server.api_keys" => config.server.api_keys = secrets),
    key!("server.cors.origins" => config.server.cors_origins = deserialize_value),
    key!("server.rate.rps" => config.server.calls_per_sec = number),
    key!("server.rate.burst" => config.server.calls_burst = number),
    key!("storage.backend" => backend = optional_text, "`memory` discards the data at exit, but only in a file named `local.yaml`"),
    key!("signer.type" => signer_type = optional_text,
        "`file` and `env` read the key from the file or variable that `signer.key` names; `dev` without a key generates one"),
    key!("profiles.path" => profile_path = path, "replaces `networks/NETWORK.yaml` as the network's profile"),
    key!("logging.format" => log_format = optional_text, "sets `log.format`, unless `LOG_FORMAT` does"),
    key!("logging.output" => log_output = optional_text, "`stdout` or `stderr` sets `log.output`"),
    key!("bridge.client.endpoint", "bridge.client.server_url" => client_endpoints = secrets,
        "sets `chain.bridge.endpoints`, unless a list of endpoints does"),
    key!("bridge.client.timeout" => config.bridge.call_secs_max = seconds),
    key!("bridge.stager.max_outputs" => config.bridge.outbox_max = number),
    key!("wasm.gas_limit" => wasm_gas_limit = optional_number, "lowers `chain.execution.gas_limit`"),
    key!("test.disable_bridge" => disables_bridge = flag, "turns the bridge off"),
    key!("test.mock_l0" => mocks_network = flag, "turns the bridge off"),
    key!("monitoring.enable_metrics" => serves_metrics = optional_flag, "`false` turns the metrics listener off"),
    key!("security.enable_tls" => security.requires_tls = flag,
        "`true` without a certificate is rejected, unless every listener has a loopback address"),
    key!("security.cert_file" => security.certificate_file = path, "with `security.enable_tls`, the same as `server.tls.cert`"),
    key!("security.key_file" => security.key_file = path, "with `security.enable_tls`, the same as `server.tls.key`"),
    key!("security.require_auth" => security.requires_api_key = flag, "`true` is rejected without `server.api_keys`"),
    key!("security.allowed_origins" => security.origins = deserialize_value, "sets `chain.server.cors_origins`, unless `server.cors.origins` does"),
    key!("api.rate_limit.enabled" => security.limits_rate = flag, "enables the next two keys, unless `server.rate.rps` is set"),
    key!("api.rate_limit.requests_per_second" => security.calls_per_sec = optional_number, "sets `chain.server.calls_per_sec`"),
    key!("api.rate_limit.burst" => security.calls_burst = optional_number, "sets `chain.server.calls_burst`"),
    ignored_key(&["anchor_every"], "headers are anchored by block count; see `bridge.anchor_every_blocks`"),
    ignored_key(
        &["gas_schedule_id", "pricing.gas_schedule_id"],
        "each block records its gas schedule version",
    ),
    ignored_key(&["pricing.refresh_interval"], "gas prices change only with a new release"),
    ignored_key(&["l0.source", "l0.proxy"], "endpoints are set in `bridge.endpoints`"),
    ignored_key(
        &["l0.ws_path", "events.enable", "events.reconnect_min", "events.reconnect_max"],
        "outcomes are polled",
    ),
    ignored_key(
        &["dn_paths.anchors_base", "dn_paths.anchors"],
        "entries are written to your own account, `bridge.anchors_account`",
    ),
    ignored_key(
        &["dn_paths.tx_base", "dn_paths.metadata"],
        "entries are written to your own account, `bridge.metadata_account`",
    ),
    ignored_key(&["confirm.wait_for_execution"], "every write is tracked until it is executed"),
    ignored_key(&["keystore.path"], "a key that `signer` does not supply is kept in the data folder"),
    ignored_key(&["max_block_size"], "blocks are limited to 32 MiB"),
    ignored_key(
        &["profile_addr", "development.enable_pprof", "development.pprof_addr"],
        "there is no profiler listener",
    ),
    ignored_key(
        &["development.enable_cors", "development.cors_origins"],
        "origins are set in `security.allowed_origins`",
    ),
    ignored_key(
        &["mempool.priority_enabled", "mempool.cleanup_interval"],
        "the pool's order and cleanup are fixed",
    ),
    ignored_key(&["wasm.enable_validation"], "modules are always validated"),
    ignored_key(
        &["wasm.debug", "logging.structured", "test.log_level"],
        "see `logging.level` and `logging.format`",
    ),
    ignored_key(&["test.fast_blocks"], "see `block_time`"),
    ignored_key(
        &[
            "bridge.client.retry_count",
            "bridge.client.retry_delay",
            "bridge.submitter.retry_count",
            "bridge.submitter.retry_delay",
            "bridge.submitter.timeout",
        ],
        "see `submitter.backoff_min`, `submitter.backoff_max` and `confirm.timeout`",
    ),
    ignored_key(
        &["bridge.submitter.queue_size", "bridge.submitter.batch_size"],
        "the outbox is the queue; see `bridge.stager`",
    ),
    ignored_key(
        &[
            "bridge.pricing.base_price",
            "bridge.pricing.gas_price",
            "bridge.pricing.size_price",
            "bridge.pricing.priority_rate",
        ],
        "Accumulate sets the fees; `credits.daily_budget` limits spending",
    ),
    ignored_key(
        &["registry.endpoint", "registry.timeout", "registry.cache_ttl", "registry.max_retries"],
        "no registry is read from Accumulate",
    ),
    ignored_key(
        &["database.type", "database.path", "database.max_connections", "database.connection_timeout"],
        "the store is set in `storage`",
    ),
    ignored_key(
        &["api.enable_rest", "api.rest_addr", "api.enable_grpc", "api.grpc_addr"],
        "there is no gRPC, and REST is served at `gateway_addr`",
    ),
    ignored_key(&["monitoring.metrics_path"], "metrics are served at `/metrics`"),
    ignored_key(
        &["monitoring.enable_tracing", "monitoring.jaeger_endpoint"],
        "traces are sent to `OTEL_EXPORTER_OTLP_ENDPOINT`",
    ),
    ignored_key(
        &["features.enable_experimental", "features.enable_debug_endpoints", "features.enable_admin_api"],
        "there are no optional routes, and administration always requires an administrator's key",
    ),
    ignored_key(
        &["performance.gc_target_percentage", "performance.max_procs", "performance.memory_limit"],
        "it tunes Go's runtime; see `execution.workers` and `execution.memory_limit`",
    ),
];
