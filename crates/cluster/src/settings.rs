//! The settings of one member.
//!
//! All members should use the same timing. The lease is recorded with each session, so differing values stay safe.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bowline_runtime::{Clock, SystemClock};
use serde::{Deserialize, Serialize};

/// The default port of the cluster protocol.
pub const DEFAULT_PORT: u16 = 7946;
/// The largest number of members.
pub const MEMBERS_MAX: usize = 64;
const NAME_BYTES_MAX: usize = 253;

/// How a member is configured.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct ClusterSettings {
    /// The node's name, which is also the common name of its certificate.
    pub name: String,
    /// The folder for the identity, the log and snapshots in transit.
    pub dir: PathBuf,
    /// The address to listen on. With port 0, a restart prefers the previous port.
    pub bind: SocketAddr,
    /// `HOST:PORT` at which peers reach this node, if its connections do not reveal that.
    pub advertise: Option<String>,
    /// What to do with a folder that has no identity.
    pub start: ClusterStartMode,
    /// Addresses at which to look for an existing cluster before bootstrapping, and for members that have moved.
    pub seeds: Vec<String>,
    /// Whether a joining node that is the first of its own seeds bootstraps the cluster once all other seeds
    /// are also waiting to join.
    pub may_bootstrap: bool,
    /// Identifies the database of the event log. The leader admits only nodes with the same value.
    pub database: String,
    /// Files that a node with a certificate and the same database may fetch before it joins.
    pub shared_files: Vec<PathBuf>,
    /// The number of members that the operator expects.
    pub bootstrap_expect: u32,
    /// The time between two exchanges with each peer.
    pub gossip_interval: Duration,
    /// The certificates and the key.
    pub tls: TlsFiles,
    /// The program's version, as reported to peers.
    pub version: String,
    /// The program's storage level.
    pub storage_level: u32,
    /// The capacity of the queue for writes accepted while this node is in a minority; 0 disables the queue.
    pub queued_writes_max: u64,
    /// The time between the leader's heartbeats.
    pub heartbeat_interval: Duration,
    /// The leader's lease. A follower campaigns after 1.4 to 2 times this much silence.
    pub election_timeout: Duration,
    /// How long a renewal allows this node to run agents. The leader expires the session after an additional
    /// third of this time.
    pub lease: Duration,
    /// The number of applied entries that the log keeps for members that fall behind.
    pub log_entries_max: u64,
    /// The same limit in bytes.
    pub log_bytes_max: u64,
    /// New data is rejected below this much free space, and replication pauses below an eighth of it.
    pub free_disk_bytes_min: u64,
    /// How long a join retries unreachable seeds, or waits without progress.
    pub join_timeout: Duration,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
}

/// How a node first becomes a member. It is ignored once the folder has an identity.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ClusterStartMode {
    /// Bootstrap a new cluster with the existing data.
    Bootstrap,
    /// Join through any of these addresses.
    Join(Vec<String>),
    /// Listen until a member adds this node.
    Wait,
}

/// The PEM files for mutual TLS.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsFiles {
    /// One or more trusted authorities.
    pub ca_cert: PathBuf,
    /// This node's certificate chain.
    pub node_cert: PathBuf,
    /// This node's private key.
    pub node_key: PathBuf,
}

impl ClusterSettings {
    /// Returns the default settings, with [`ClusterStartMode::Wait`].
    pub fn new(name: String, dir: PathBuf, tls: TlsFiles) -> Self {
        Self {
            name,
            dir,
            bind: (Ipv4Addr::UNSPECIFIED, DEFAULT_PORT).into(),
            advertise: None,
            start: ClusterStartMode::Wait,
            seeds: Vec::new(),
            may_bootstrap: false,
            database: String::new(),
            shared_files: Vec::new(),
            bootstrap_expect: 1,
            gossip_interval: Duration::from_millis(200),
            tls,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            storage_level: bowline_runtime::STORAGE_LEVEL,
            queued_writes_max: 100_000,
            heartbeat_interval: Duration::from_millis(100),
            election_timeout: Duration::from_millis(750),
            lease: Duration::from_secs(3),
            log_entries_max: 100_000,
            log_bytes_max: 128 << 20,
            free_disk_bytes_min: 128 << 20,
            join_timeout: Duration::from_secs(60),
            clock: Arc::new(SystemClock),
        }
    }

    /// Whether the seeds list all expected members, and the first is this node by its address or its name.
    pub fn is_first_seed(&self) -> bool {
        let [first, _, ..] = self.seeds.as_slice() else { return false };
        let own = self.advertise.clone().unwrap_or_else(|| self.bind.to_string());
        let is_own = with_port(first, DEFAULT_PORT) == with_port(&own, self.bind.port())
            || first.split(['.', ':']).next() == Some(self.name.as_str());
        is_own && self.seeds.len() >= self.bootstrap_expect as usize
    }

    /// Describes each invalid setting.
    pub fn problems(&self) -> Vec<String> {
        let is_interval = |time: Duration| (10..=60_000).contains(&time.as_millis());
        let rules = [
            (
                is_name(&self.name),
                "the node name must have 1 to 253 letters, digits, dots, hyphens or underscores",
            ),
            (self.bootstrap_expect as usize <= MEMBERS_MAX, "bootstrap_expect must be at most 64"),
            (is_interval(self.gossip_interval), "the gossip interval must be between 10 ms and 60 s"),
            (is_interval(self.heartbeat_interval), "the heartbeat interval must be between 10 ms and 60 s"),
            (
                self.election_timeout / 3 >= self.heartbeat_interval,
                "the election timeout must be at least three heartbeat intervals",
            ),
            (self.lease / 3 >= self.election_timeout, "the lease must be at least three election timeouts"),
            (self.lease <= Duration::from_secs(3_600), "the lease must be at most one hour"),
            (self.log_entries_max > 0 && self.log_bytes_max > 0, "the log limits must be greater than 0"),
            (self.start != ClusterStartMode::Join(Vec::new()), "joining needs at least one address"),
        ];
        let seeds = if let ClusterStartMode::Join(seeds) = &self.start { seeds.as_slice() } else { &[] };
        let addresses = seeds.iter().chain(&self.advertise);
        let addresses = addresses.filter_map(|address| with_port(address, DEFAULT_PORT).err());
        rules.into_iter().filter(|rule| !rule.0).map(|rule| rule.1.to_owned()).chain(addresses).collect()
    }
}

pub(crate) fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
}

/// Validates `HOST[:PORT]`, and uses `default` for a port that is missing or 0.
pub(crate) fn with_port(address: &str, default: u16) -> Result<String, String> {
    let (host, port) = match address.rsplit_once(':') {
        Some((host, port)) if !address.ends_with(']') => (host, port.parse::<u16>().ok()),
        _ => (address, Some(0)),
    };
    match port {
        Some(port) if is_name(host) || format!("{host}:0").parse::<SocketAddr>().is_ok() => {
            Ok(format!("{host}:{}", if port == 0 { default } else { port }))
        }
        _ => Err(format!("`{}` is not a valid address; expected HOST:PORT", address.escape_debug())),
    }
}
