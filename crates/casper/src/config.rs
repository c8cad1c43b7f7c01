//! Settings of the Casper sidecar: the network, its nodes, and the addresses of its listeners.
//!
//! Without a network's name the sidecar is off. Whether a node is of that network is asked of the node, not decided here.

use std::net::SocketAddr;

use bowline_http::CrossOrigins;
use bowline_types::SourceName;
use serde::{Deserialize, Serialize};

/// The network, its nodes, and the addresses at which its events are served again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The name that the network's nodes report (`chainspec_name`), such as `casper-test`.
    pub network: Option<String>,
    /// Nodes of the network. All are followed at once, and an event is taken from the first that sends it.
    pub nodes: Vec<NodeConfig>,
    /// Where REST is served, 18888 by convention; nowhere if absent.
    pub rest_address: Option<SocketAddr>,
    /// Where the event stream is served, 19999 by convention; nowhere if absent.
    pub sse_address: Option<SocketAddr>,
    /// Where metrics and health are served, 18887 by convention; nowhere if absent.
    pub admin_address: Option<SocketAddr>,
    /// Where JSON-RPC is served, 7777 by convention; nowhere if absent. It asks the nodes' binary ports.
    pub rpc_address: Option<SocketAddr>,
    /// Where transactions are executed without a block, 7778 by convention; nowhere if absent.
    pub speculative_address: Option<SocketAddr>,
    /// JSON-RPC calls a second of one method from one address, of which one more answers 429; 0 is no limit.
    pub rpc_calls_per_sec: u32,
    /// Origins whose pages may use JSON-RPC, or `*` for all; pages of every origin may read REST and the event stream.
    pub rpc_cors_origins: CrossOrigins,
    /// Requests a second to one path of REST or of the event stream from one address, of which one more answers 429; 0 is no
    /// limit. Of the event stream it is `subscribers_max` if that is more.
    pub requests_per_sec: u32,
    /// Readers of the event stream; one more answers 503.
    pub subscribers_max: usize,
    /// MiB of one event. A larger one is counted and skipped.
    pub event_mib_max: usize,
    /// Seconds without a byte after which a node's connection is opened again. Nodes send a comment every 15 s.
    pub silence_secs_max: u64,
    /// Seconds until a block that is missing between others is asked for: a node sends what it still has first.
    pub gap_secs_min: u64,
    /// Connections to one node's binary port. The node's own limit, `max_connections`, is 5 for all of its clients.
    pub port_connections_max: usize,
    /// Requests a second to one node's binary port: the node's `qps_limit`.
    pub port_requests_per_sec: u32,
    /// MiB of one message of a binary port: the node's `max_message_size_bytes`.
    pub port_message_mib_max: usize,
    /// Days before the newest event in which events keep their payloads; those of older ones are removed while the node runs.
    /// 0 keeps all.
    pub payloads_keep_days: u64,
}

/// A node of the network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeConfig {
    /// Its address or host name.
    pub host: String,
    /// The port of its event stream.
    #[serde(default = "sse_port")]
    pub sse_port: u16,
    /// The port of its REST server, which tells version and network.
    #[serde(default = "rest_port")]
    pub rest_port: u16,
    /// The port of its binary protocol, which JSON-RPC needs.
    #[serde(default = "binary_port")]
    pub binary_port: u16,
}

const fn sse_port() -> u16 {
    18_101
}

const fn rest_port() -> u16 {
    14_101
}

const fn binary_port() -> u16 {
    28_101
}

impl NodeConfig {
    /// Host and port of its event stream, by which messages and metrics name it.
    pub(crate) fn name(&self) -> String {
        format!("{}:{}", self.host, self.sse_port)
    }

    /// Host and port of its binary protocol.
    pub(crate) fn port_name(&self) -> String {
        format!("{}:{}", self.host, self.binary_port)
    }
}

impl Default for Config {
    fn default() -> Self {
        Self {
            network: None,
            nodes: Vec::new(),
            rest_address: None,
            sse_address: None,
            admin_address: None,
            rpc_address: None,
            speculative_address: None,
            rpc_calls_per_sec: 100,
            rpc_cors_origins: CrossOrigins::default(),
            requests_per_sec: 1_000,
            subscribers_max: 1_000,
            event_mib_max: 64,
            silence_secs_max: 60,
            gap_secs_min: 30,
            port_connections_max: 4,
            port_requests_per_sec: 110,
            port_message_mib_max: 4,
            payloads_keep_days: 0,
        }
    }
}

impl Config {
    /// The network as a source of the line.
    pub(crate) fn source(&self) -> Option<SourceName> {
        format!("casper/{}", self.network.as_ref()?).parse().ok()
    }

    /// The faults of the settings, each with the name of its setting.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match &self.network {
            None if !self.nodes.is_empty() => {
                problems.push("casper.network is missing: name the network of casper.nodes".to_owned());
            }
            Some(_) if self.nodes.is_empty() => {
                problems.push("casper.nodes is empty: name a node of casper.network".to_owned());
            }
            Some(name) if self.source().is_none() => {
                problems.push(format!(
                    "casper.network is {name:?}: it takes lower-case letters, digits, `-`, `_` and `.`"
                ));
            }
            _ => {}
        }
        let least = [
            ("subscribers_max", self.subscribers_max as u64),
            ("event_mib_max", self.event_mib_max as u64),
            ("silence_secs_max", self.silence_secs_max),
            ("gap_secs_min", self.gap_secs_min),
            ("port_connections_max", self.port_connections_max as u64),
            ("port_requests_per_sec", self.port_requests_per_sec.into()),
            ("port_message_mib_max", self.port_message_mib_max as u64),
        ];
        let zeros = least.into_iter().filter(|(_, value)| *value == 0);
        problems.extend(zeros.map(|(name, _)| format!("casper.{name} is 0: it must be at least 1")));
        problems
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_network_needs_nodes_and_a_name_that_can_be_a_streams() {
        let node = NodeConfig { host: "node".to_owned(), sse_port: 1, rest_port: 2, binary_port: 3 };
        let config = |network: Option<&str>, nodes: &[NodeConfig]| Config {
            network: network.map(str::to_owned),
            nodes: nodes.to_vec(),
            ..Config::default()
        };
        assert_eq!(Config::default().problems(), Vec::<String>::new());
        assert_eq!(config(Some("casper-test"), std::slice::from_ref(&node)).problems(), Vec::<String>::new());
        for (wrong, field) in [
            (config(None, std::slice::from_ref(&node)), "casper.network"),
            (config(Some("casper"), &[]), "casper.nodes"),
            (config(Some("Casper Test"), std::slice::from_ref(&node)), "casper.network"),
            (Config { silence_secs_max: 0, ..Config::default() }, "casper.silence_secs_max"),
        ] {
            let problems = wrong.problems();
            assert!(problems.len() == 1 && problems[0].starts_with(field), "{problems:?}");
        }
    }
}
