//! The node's configuration tree, built from defaults, then a file, then the environment, then flags.
//!
//! Each subsystem owns its section. This module only combines them, and it is the only module that reads the
//! environment. An unknown key is an error that suggests the most similar known key.

#[cfg(feature = "chain")]
mod accumen;
mod aws;
mod backup;
#[cfg(feature = "agents")]
mod caxton;
mod environment;
mod load;
mod numbers;
mod originals;
mod removed;
mod roles;
mod shown;
#[cfg(feature = "casper")]
mod sidecar;

use std::path::PathBuf;

use bowline_types::Secret;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::subsystem_list;

#[cfg(feature = "chain")]
pub use self::accumen::{AccumenConfigLoadMetadata, AccumenOverrides};
pub use self::backup::BackupConfig;
#[cfg(feature = "agents")]
pub use self::caxton::{CaxtonOverrides, SettingDrift, expand_variables, read_tables};
pub use self::environment::{EnvironmentVariableMapping, environment, unrecognized_variables};
pub(crate) use self::environment::{sends_checksums, sequencer_key_variable};
pub use self::load::ConfigError;
pub use self::originals::{
    LegacySettingsStartupEffects, OriginalSettingsTable, original_tables, original_variables,
};
pub use self::roles::ProcessRoles;
pub(crate) use self::roles::application_names;

/// All node settings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The data folder, which contains the embedded database, keys and lock file.
    pub data: PathBuf,
    /// The roles that this process runs.
    pub roles: ProcessRoles,
    /// The database that stores the event log.
    pub store: StoreConfig,
    /// The optional Redis connection.
    #[cfg(feature = "triggers")]
    pub redis: bowline_deliveries::RedisSettings,
    /// The data folder's disk.
    pub disk: DiskConfig,
    /// The signer of receipts.
    pub sequencer: SequencerConfig,
    /// Ordering, limits, commitments.
    pub line: bowline_event_log::Config,
    /// Workflows with signed steps.
    #[cfg(feature = "approvals")]
    pub approvals: bowline_approvals::Config,
    /// Anchoring on an external chain.
    #[cfg(feature = "anchor")]
    pub anchor: bowline_anchor::Config,
    /// Chain indexing.
    #[cfg(feature = "triggers")]
    pub indexer: bowline_indexer::Config,
    /// Triggers and their actions.
    #[cfg(feature = "triggers")]
    pub triggers: bowline_triggers::Config,
    /// The sidecar of a Casper network.
    #[cfg(feature = "casper")]
    pub casper: bowline_casper::Config,
    /// A chain of WASM contracts.
    #[cfg(feature = "chain")]
    pub chain: bowline_chain::Config,
    /// WASM agents and their messages.
    #[cfg(feature = "agents")]
    pub agents: bowline_agents::Config,
    /// Several nodes that host agents together.
    #[cfg(feature = "agents")]
    pub cluster: bowline_coordinator::Config,
    /// The counts of event types.
    pub census: bowline_census::Config,
    /// Named cursors over HTTP.
    #[cfg(feature = "consumers")]
    pub consumers: bowline_consumers::Config,
    /// Payload schemas.
    pub schemas: bowline_schemas::Config,
    /// The gateway.
    pub api: bowline_gateway::Config,
    /// Logs.
    pub log: LogConfig,
    /// The archive of old events.
    pub archive: bowline_archive::Config,
    /// Erasure of payloads.
    pub erasure: bowline_erasure::Config,
    /// The log of commitments that witnesses cosign.
    pub checkpoints: bowline_checkpoints::Config,
    /// Backups of the store.
    pub backup: BackupConfig,
    /// Maximum seconds to wait for in-flight requests at shutdown.
    pub drain_secs_max: u64,
    /// What the settings of an original product mean for the start. Not a setting.
    #[serde(skip)]
    pub adoption: LegacySettingsStartupEffects,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data: PathBuf::from("data"),
            roles: ProcessRoles::default(),
            store: StoreConfig::default(),
            #[cfg(feature = "triggers")]
            redis: bowline_deliveries::RedisSettings::default(),
            disk: DiskConfig::default(),
            sequencer: SequencerConfig::default(),
            line: bowline_event_log::Config::default(),
            #[cfg(feature = "approvals")]
            approvals: bowline_approvals::Config::default(),
            #[cfg(feature = "anchor")]
            anchor: bowline_anchor::Config::default(),
            #[cfg(feature = "triggers")]
            indexer: bowline_indexer::Config::default(),
            #[cfg(feature = "triggers")]
            triggers: bowline_triggers::Config::default(),
            #[cfg(feature = "casper")]
            casper: bowline_casper::Config::default(),
            #[cfg(feature = "chain")]
            chain: bowline_chain::Config::default(),
            #[cfg(feature = "agents")]
            agents: bowline_agents::Config::default(),
            #[cfg(feature = "agents")]
            cluster: bowline_coordinator::Config::default(),
            census: bowline_census::Config::default(),
            #[cfg(feature = "consumers")]
            consumers: bowline_consumers::Config::default(),
            schemas: bowline_schemas::Config::default(),
            api: bowline_gateway::Config::default(),
            log: LogConfig::default(),
            archive: bowline_archive::Config::default(),
            erasure: bowline_erasure::Config::default(),
            checkpoints: bowline_checkpoints::Config::default(),
            backup: BackupConfig::default(),
            drain_secs_max: 25,
            adoption: LegacySettingsStartupEffects::default(),
        }
    }
}

/// The database that stores the event log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct StoreConfig {
    /// `postgres://…`; without it the event log is kept in `bowline.db` in the data folder.
    pub url: Option<Secret>,
    /// Maximum number of PostgreSQL connections.
    pub connections_max: u32,
    /// Number of read connections to the embedded database.
    pub readers: usize,
    /// Milliseconds to wait for a free connection before the database counts as unavailable.
    pub acquire_ms_max: u64,
    /// Statement timeout in milliseconds; 0 for no limit. Does not apply to migrations.
    pub statement_ms_max: u64,
    /// Lock wait timeout in milliseconds; 0 for no limit.
    pub lock_ms_max: u64,
    /// The name shown in `pg_stat_activity`; derived from the process's roles by default.
    pub application_name: Option<String>,
    /// Whether missing migrations are applied when the node starts.
    pub migrate_on_startup: bool,
    /// Number of database connection attempts at startup.
    pub startup_tries_max: u32,
    /// Seconds between connection attempts.
    pub startup_retry_secs: u64,
    /// Settings of an original product that cannot be honoured, each with the reason. While there are any, no new store is created.
    #[serde(skip)]
    pub unmet_settings: Vec<String>,
}

impl Default for StoreConfig {
    fn default() -> Self {
        Self {
            url: None,
            connections_max: 10,
            readers: 4,
            acquire_ms_max: 3_000,
            statement_ms_max: 30_000,
            lock_ms_max: 10_000,
            application_name: None,
            migrate_on_startup: true,
            startup_tries_max: 10,
            startup_retry_secs: 3,
            unmet_settings: Vec::new(),
        }
    }
}

/// Free space to keep on the data folder's disk for the embedded database.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct DiskConfig {
    /// Minimum free space in MiB; below it the node rejects events. With 0, events are rejected only when the disk is full.
    pub free_mib_min: u64,
    /// Size in MiB of a reserve file that is released when the disk is full, so that a write-ahead log checkpoint, revocation or
    /// restart can complete. 0 disables it.
    pub ballast_mib: u64,
}

impl Default for DiskConfig {
    fn default() -> Self {
        // The write-ahead log is checkpointed at 16 MiB. The minimum free space is four times that.
        Self { free_mib_min: 64, ballast_mib: 16 }
    }
}

/// The signer of receipts. Omitted values are generated on first start and stored in the data folder.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct SequencerConfig {
    /// The sequencer's id.
    pub id: Option<Uuid>,
    /// Its Ed25519 seed, 32 bytes in hex.
    pub signing_key: Option<Secret>,
}

/// The log format.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormatSetting {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// Where logs are written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogOutput {
    /// Standard error.
    Stderr,
    /// Standard output.
    Stdout,
}

/// Logs and traces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// A filter such as `info` or `bowline_event_log=debug,info`.
    pub filter: String,
    /// The log format.
    pub format: LogFormatSetting,
    /// `stderr` or `stdout`. The container image sets `stdout`, which `docker logs` passes to a pipe.
    pub output: LogOutput,
    /// The URL of an OTLP/HTTP trace collector, such as `http://127.0.0.1:4318`. When set, requests are traced and each sampled ingest
    /// performs one extra write.
    pub otlp_endpoint: Option<String>,
    /// The complete URL for traces, including the path. Overrides `otlp_endpoint`.
    pub otlp_traces_endpoint: Option<String>,
    /// Headers for the collector, as `name=value,name=value` with percent-encoded values.
    pub otlp_headers: Option<Secret>,
    /// `http/json` (the default) or `http/protobuf`.
    pub otlp_protocol: Option<String>,
    /// Milliseconds for the export of one batch, with its retries; 10000 by default.
    #[serde(deserialize_with = "crate::traces::deserialize_scalar_as_text")]
    pub otlp_timeout_ms: Option<String>,
    /// A PEM file with the authorities to trust for the collector, in place of the system's.
    pub otlp_certificate: Option<PathBuf>,
    /// A PEM file with the certificate to present to the collector.
    pub otlp_client_certificate: Option<PathBuf>,
    /// A PEM file with that certificate's key.
    pub otlp_client_key: Option<PathBuf>,
    /// The `service.name` of traces; `bowline` by default.
    pub service_name: Option<String>,
    /// Further attributes of all traces, in the format of `otlp_headers`.
    pub resource_attributes: Option<String>,
    /// `always_on`, `always_off` or `traceidratio`, optionally prefixed with `parentbased_`; `parentbased_always_on` by default.
    pub traces_sampler: Option<String>,
    /// The fraction of traces that `traceidratio` records, from 0 to 1; 1 by default.
    #[serde(deserialize_with = "crate::traces::deserialize_scalar_as_text")]
    pub traces_sampler_arg: Option<String>,
    /// `none` turns the export of traces off.
    pub traces_exporter: Option<String>,
    /// `true`, in any letter case, turns the export of traces off.
    #[serde(deserialize_with = "crate::traces::deserialize_scalar_as_text")]
    pub otel_disabled: Option<String>,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            filter: "info".to_owned(),
            format: LogFormatSetting::Text,
            output: LogOutput::Stderr,
            otlp_endpoint: None,
            otlp_traces_endpoint: None,
            otlp_headers: None,
            otlp_protocol: None,
            otlp_timeout_ms: None,
            otlp_certificate: None,
            otlp_client_certificate: None,
            otlp_client_key: None,
            service_name: None,
            resource_attributes: None,
            traces_sampler: None,
            traces_sampler_arg: None,
            traces_exporter: None,
            otel_disabled: None,
        }
    }
}

impl Config {
    /// Returns the name that a process with these settings has in `pg_stat_activity`.
    pub fn application_name(&self) -> String {
        self.store.application_name.clone().unwrap_or_else(|| self.roles.application_name().to_owned())
    }

    /// Validates the settings and returns a message for each problem.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = self.api.problems();
        problems.extend(subsystem_list::configured_subsystems(self).iter().flat_map(|part| part.problems()));
        if let Err(problem) = crate::encryption::AgeRecipients::parse(&self.backup.recipients) {
            problems.push(format!("backup.recipients: {problem}"));
        }
        if self.backup.interval_hours > 0 && !(self.backup.destination.is_some() && self.roles.is_all()) {
            problems.push(
                "backup.interval_hours requires backup.destination and a process with all roles".to_owned(),
            );
        }
        problems.extend(crate::open_archive(&self.archive).err());
        let limits = &self.line.limits;
        if limits.batch_events_max > limits.pending_events_max {
            problems.push(
                "line.limits.batch_events_max is larger than pending_events_max: such a batch could never be \
                 committed"
                    .to_owned(),
            );
        }
        if self.line.large_request_share_percent > 100 {
            problems.push("line.large_request_share_percent must be 1 to 100".to_owned());
        }
        if self.store.url.is_none() && !self.roles.has_ingest_role() && self.roles != ProcessRoles::NONE {
            problems.push(format!(
                "roles is `{}`, but store.url (DATABASE_URL) is not set: a process with these roles must share a \
                 PostgreSQL database with the other processes",
                self.roles
            ));
        }
        if let Some(url) = &self.store.url
            && !["postgres://", "postgresql://"].iter().any(|scheme| url.reveal().starts_with(scheme))
        {
            problems
                .push("store.url (DATABASE_URL) does not begin with postgres:// or postgresql://".to_owned());
        }
        problems.extend(numbers::problems(self, &problems));
        problems
    }
}
