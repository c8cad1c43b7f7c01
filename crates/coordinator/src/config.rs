//! The `cluster` section of a node's settings.
//!
//! A member remembers its name, addresses and authority, so those settings are optional after the first start.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use bowline_cluster::{ClusterSettings, ClusterStartMode, TlsFiles};
use bowline_ves::AgentPublicKey;
use serde::{Deserialize, Serialize};

/// Settings of a cluster member.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// Never start unclustered. Without `bootstrap` or `seeds`, a new node waits for `cluster add-node`.
    pub enabled: bool,
    /// Create a cluster from this node's data, unless `seeds` or the database lead to one. Ignored once the node is a member.
    pub bootstrap: bool,
    /// Members to join, as `HOST:PORT`. If all of them are new and have this list, the first founds the cluster.
    pub seeds: Vec<String>,
    /// The ID of the host of agents, or of the cluster's database, that this node replaces. Errors name the ID.
    pub replaces: Option<String>,
    /// The node's name. The default is its previous name, a custom `agents.node`, its certificate's name, or the host name.
    pub node: Option<String>,
    /// The address on which to listen for peers. The default is the previous one, or `0.0.0.0:7946`.
    pub bind_address: Option<String>,
    /// The `HOST:PORT` at which peers reach this node. By default they use the source address of its connections.
    pub advertise_address: Option<String>,
    /// `cluster status` and `doctor` warn while there are fewer members.
    pub bootstrap_expect: Option<u32>,
    /// The certificate of the cluster's authority. With `ca.key` in the same folder, the node issues its own certificate.
    pub ca_cert: Option<PathBuf>,
    /// The node's certificate. The default is `node.crt` in the folder of `ca_cert`, if it exists.
    pub node_cert: Option<PathBuf>,
    /// Its private key. The default is the certificate's path with the extension `.key`.
    pub node_key: Option<PathBuf>,
    /// The time between two exchanges of load and reachability with each peer.
    pub gossip_interval_ms: u64,
    /// The time between the leader's heartbeats.
    pub heartbeat_interval_ms: u64,
    /// The time without a heartbeat after which the leader can be replaced; at least three heartbeat intervals.
    pub election_timeout_ms: u64,
    /// How long a node runs agents without reaching the majority; at least three election timeouts.
    pub lease_ms: u64,
    /// Log entries that are kept for lagging members. A member that needs older ones gets a snapshot.
    pub log_entries_max: u64,
    /// The same limit in MiB.
    pub log_mib_max: u64,
    /// New messages are rejected below this much free disk space.
    pub free_disk_mib_min: u64,
    /// Durable messages that a node queues while it is in a minority; 0 rejects them instead.
    pub queued_writes_max: u64,
    /// A provider replicates PostgreSQL in a way that the server does not show, so `doctor` expects no standby.
    pub managed_database: bool,
    /// Rolling upgrades.
    pub upgrade: UpgradeConfig,
    /// Set by the program, not by a file.
    #[serde(skip)]
    pub process: ProcessInfo,
}

/// Where releases come from, and who may sign them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct UpgradeConfig {
    /// The folder or `s3://BUCKET/PREFIX` with the output of `cluster upgrade sign`.
    pub source: Option<String>,
    /// The address of an S3-compatible server. Credentials come from the `AWS_…` variables.
    pub endpoint: Option<String>,
    /// The bucket's region.
    pub region: Option<String>,
    /// Ed25519 public keys that may sign releases, each 64 hex digits.
    pub keys: Vec<String>,
    /// The time for a node to download a release, and to become healthy after its restart.
    pub node_secs_max: u64,
}

/// How this process was started.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ProcessInfo {
    /// The downloaded release that it runs; `None` for the installed program.
    pub release: Option<String>,
    /// The settings that came from flags or the environment.
    pub overrides: BTreeSet<String>,
}

impl Default for Config {
    fn default() -> Self {
        let defaults = default_settings();
        Self {
            enabled: false,
            bootstrap: false,
            seeds: Vec::new(),
            replaces: None,
            node: None,
            bind_address: None,
            advertise_address: None,
            bootstrap_expect: None,
            ca_cert: None,
            node_cert: None,
            node_key: None,
            gossip_interval_ms: defaults.gossip_interval.as_millis() as u64,
            heartbeat_interval_ms: defaults.heartbeat_interval.as_millis() as u64,
            election_timeout_ms: defaults.election_timeout.as_millis() as u64,
            lease_ms: defaults.lease.as_millis() as u64,
            log_entries_max: defaults.log_entries_max,
            log_mib_max: defaults.log_bytes_max >> 20,
            free_disk_mib_min: defaults.free_disk_bytes_min >> 20,
            queued_writes_max: defaults.queued_writes_max,
            managed_database: false,
            upgrade: UpgradeConfig::default(),
            process: ProcessInfo::default(),
        }
    }
}

impl Default for UpgradeConfig {
    fn default() -> Self {
        Self { source: None, endpoint: None, region: None, keys: Vec::new(), node_secs_max: 300 }
    }
}

impl Config {
    /// Describes each invalid setting.
    pub fn problems(&self) -> Vec<String> {
        let mut settings = default_settings();
        self.apply(&mut settings);
        let keys = self.upgrade.keys.iter().filter(|key| AgentPublicKey::parse_hex(key).is_err());
        let keys =
            keys.map(|key| format!("cluster.upgrade.keys: `{key}` is not a public key of 64 hex digits"));
        settings.problems().iter().map(|problem| format!("cluster: {problem}")).chain(keys).collect()
    }

    /// Overrides `settings` with everything that needs no file or name lookup.
    pub(crate) fn apply(&self, settings: &mut ClusterSettings) {
        if let Some(name) = &self.node {
            settings.name.clone_from(name);
        }
        if let Some(address) = &self.advertise_address {
            settings.advertise = Some(address.clone()).filter(|address| address != "auto");
        }
        settings.start = match (self.bootstrap, self.seeds.is_empty()) {
            (true, _) => ClusterStartMode::Bootstrap,
            (false, false) => ClusterStartMode::Join(self.seeds.clone()),
            (false, true) => ClusterStartMode::Wait,
        };
        settings.seeds.clone_from(&self.seeds);
        settings.gossip_interval = Duration::from_millis(self.gossip_interval_ms);
        settings.heartbeat_interval = Duration::from_millis(self.heartbeat_interval_ms);
        settings.election_timeout = Duration::from_millis(self.election_timeout_ms);
        settings.lease = Duration::from_millis(self.lease_ms);
        settings.log_entries_max = self.log_entries_max;
        settings.log_bytes_max = self.log_mib_max.saturating_mul(1 << 20);
        settings.free_disk_bytes_min = self.free_disk_mib_min.saturating_mul(1 << 20);
        settings.queued_writes_max = self.queued_writes_max;
        settings.version = self.process.release.as_deref().unwrap_or(crate::releases::VERSION).to_owned();
    }
}

fn default_settings() -> ClusterSettings {
    let tls = TlsFiles { ca_cert: PathBuf::new(), node_cert: PathBuf::new(), node_key: PathBuf::new() };
    ClusterSettings::new("node".to_owned(), PathBuf::new(), tls)
}
