//! The settings file of the original sidecar, read as ours.
//!
//! Every key is optional, and every value may be a text, since environment variables are texts. A key that the original
//! does not know has no effect, and gets a remark. This file refuses to find the settings file and to read the
//! environment; the node does.

mod keys;

use std::fmt::Display;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::str::FromStr;

use bowline_http::CrossOrigins;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use self::keys::unknown_keys;
use crate::config::{Config, NodeConfig};

/// The keys of such a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Original {
    /// The sidecar's settings. Without a network's name in the file, that has to be asked of the nodes.
    pub config: Config,
    /// The folder of the stored events.
    pub storage_folder: Option<PathBuf>,
    /// The database, if it is PostgreSQL.
    pub postgres: Option<Postgres>,
    /// Settings of the file that have no effect here, or a different one.
    pub remarks: Vec<String>,
}

/// The parts of a database's address, each of which a variable `SIDECAR_POSTGRES_…` may set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[expect(missing_docs, reason = "the names say it")]
pub struct Postgres {
    #[serde(deserialize_with = "switch")]
    enabled: bool,
    pub host: Option<String>,
    #[serde(deserialize_with = "number")]
    pub port: Option<u16>,
    pub database_name: Option<String>,
    pub database_username: Option<String>,
    pub database_password: Option<String>,
    #[serde(deserialize_with = "number")]
    pub max_connections_in_pool: Option<u32>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
    network_name: Option<String>,
    rpc_server: Option<RpcServer>,
    sse_server: Option<SseServer>,
    storage: Storage,
    rest_api_server: Option<Listener>,
    admin_api_server: Option<Listener>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RpcServer {
    main_server: Option<Listener>,
    speculative_exec_server: Option<Listener>,
    node_client: NodeClient,
}

/// Any of the servers.
#[derive(Debug, Deserialize)]
#[serde(default)]
struct Listener {
    #[serde(deserialize_with = "switch")]
    enable_server: bool,
    ip_address: IpAddr,
    #[serde(deserialize_with = "number")]
    port: Option<u16>,
    /// Of the servers of JSON-RPC.
    #[serde(deserialize_with = "number")]
    qps_limit: Option<u32>,
    /// Whose pages may use JSON-RPC: `*`, an origin, or none.
    cors_origin: CrossOrigins,
    /// Of the other servers.
    #[serde(deserialize_with = "number")]
    max_requests_per_second: Option<u32>,
}

impl Default for Listener {
    fn default() -> Self {
        Self {
            enable_server: true,
            ip_address: Ipv4Addr::UNSPECIFIED.into(),
            port: None,
            qps_limit: None,
            cors_origin: CrossOrigins::default(),
            max_requests_per_second: None,
        }
    }
}

impl Listener {
    fn address(&self, usual_port: u16) -> Option<SocketAddr> {
        self.enable_server.then(|| SocketAddr::new(self.ip_address, self.port.unwrap_or(usual_port)))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeClient {
    ip_address: Option<String>,
    #[serde(deserialize_with = "number")]
    port: Option<u16>,
    #[serde(deserialize_with = "number")]
    max_message_size_bytes: Option<usize>,
}

#[derive(Debug, Deserialize)]
#[serde(default)]
struct SseServer {
    #[serde(deserialize_with = "switch")]
    enable_server: bool,
    #[serde(deserialize_with = "switch")]
    disable_event_persistence: bool,
    connections: Vec<Connection>,
    event_stream_server: EventStreamServer,
}

impl Default for SseServer {
    fn default() -> Self {
        Self {
            enable_server: true,
            disable_event_persistence: false,
            connections: Vec::new(),
            event_stream_server: EventStreamServer::default(),
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Connection {
    ip_address: Option<String>,
    #[serde(deserialize_with = "number")]
    sse_port: Option<u16>,
    #[serde(deserialize_with = "number")]
    rest_port: Option<u16>,
    #[serde(deserialize_with = "number")]
    no_message_timeout_in_seconds: Option<u64>,
}

impl Connection {
    fn host(&self) -> &str {
        self.ip_address.as_deref().unwrap_or(LOCAL)
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct EventStreamServer {
    #[serde(deserialize_with = "number")]
    port: Option<u16>,
    #[serde(deserialize_with = "number")]
    max_concurrent_subscribers: Option<usize>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Storage {
    storage_folder: Option<PathBuf>,
    postgresql_config: Option<Postgres>,
}

const LOCAL: &str = "127.0.0.1";

impl Original {
    /// Reads the file's tables.
    ///
    /// # Errors
    /// A value has another type; the error names its key.
    pub fn read(tables: Value) -> Result<Self, serde_path_to_error::Error<serde_json::Error>> {
        let unknown = unknown_keys(&tables);
        let File { network_name, rpc_server, sse_server, storage, rest_api_server, admin_api_server } =
            serde_path_to_error::deserialize(tables)?;
        let rpc = rpc_server.unwrap_or(RpcServer { main_server: None, ..RpcServer::default() });
        let sse = sse_server.unwrap_or(SseServer { enable_server: false, ..SseServer::default() });
        let defaults = Config::default();
        let remarks = [
            (
                sse.disable_event_persistence,
                "events are stored regardless, because everything is served from the store",
            ),
            (
                !sse.enable_server,
                "node events are followed regardless, for /block and the features that depend on it",
            ),
        ];
        let requests_per_sec = rest_api_server.as_ref().and_then(|server| server.max_requests_per_second);
        let silence = sse.connections.iter().filter_map(|node| node.no_message_timeout_in_seconds).max();
        let config = Config {
            network: network_name,
            nodes: nodes(&rpc.node_client, sse.connections),
            rest_address: rest_api_server.and_then(|server| server.address(18_888)),
            admin_address: admin_api_server.and_then(|server| server.address(18_887)),
            sse_address: sse.enable_server.then(|| {
                SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), sse.event_stream_server.port.unwrap_or(19_999))
            }),
            rpc_address: rpc.main_server.as_ref().and_then(|server| server.address(7_777)),
            speculative_address: rpc.speculative_exec_server.and_then(|server| server.address(7_778)),
            rpc_calls_per_sec: rpc
                .main_server
                .as_ref()
                .and_then(|server| server.qps_limit)
                .unwrap_or(defaults.rpc_calls_per_sec),
            rpc_cors_origins: rpc.main_server.map(|server| server.cors_origin).unwrap_or_default(),
            requests_per_sec: requests_per_sec.unwrap_or(defaults.requests_per_sec),
            subscribers_max: sse
                .event_stream_server
                .max_concurrent_subscribers
                .unwrap_or(defaults.subscribers_max),
            silence_secs_max: silence.unwrap_or(defaults.silence_secs_max),
            port_message_mib_max: rpc
                .node_client
                .max_message_size_bytes
                .map_or(defaults.port_message_mib_max, |bytes| bytes.div_ceil(1 << 20)),
            ..defaults
        };
        let stores_events = !config.is_rpc_only();
        Ok(Self {
            config,
            storage_folder: storage.storage_folder,
            postgres: storage.postgresql_config.filter(|postgres| postgres.enabled),
            remarks: remarks
                .into_iter()
                .filter(|(applies, _)| *applies && stores_events)
                .map(|(_, remark)| remark.to_owned())
                .chain(unknown.into_iter().map(|key| format!("{key} is an unknown key and has no effect")))
                .collect(),
        })
    }
}

/// The nodes whose events are followed. The first one also answers JSON-RPC. The file names the binary port of that one
/// only; for the others it is derived from the port of their event stream.
fn nodes(client: &NodeClient, connections: Vec<Connection>) -> Vec<NodeConfig> {
    let is_named = client.ip_address.is_some() || connections.is_empty();
    // The original's examples have a listener's address there.
    let client_host = client.ip_address.as_deref().filter(|host| *host != "0.0.0.0").unwrap_or(LOCAL);
    let client_port = client.port.unwrap_or(28_101);
    let is_alone = connections.iter().filter(|node| node.host() == client_host).count() == 1;
    let node = |node: Connection| {
        let sse_port = node.sse_port.unwrap_or(18_101);
        let [_, rest_port, usual_port] = usual_ports(sse_port).unwrap_or([sse_port, 14_101, client_port]);
        let is_client = is_named && is_alone && node.host() == client_host;
        NodeConfig {
            host: node.host().to_owned(),
            sse_port,
            rest_port: node.rest_port.unwrap_or(rest_port),
            binary_port: if is_client { client_port } else { usual_port },
        }
    };
    let mut nodes: Vec<NodeConfig> = connections.into_iter().map(node).collect();
    let is_client = |node: &NodeConfig| node.host == client_host && node.binary_port == client_port;
    if is_named && !nodes.iter().any(is_client) {
        let [sse_port, rest_port, _] = usual_ports(client_port).unwrap_or([18_101, 14_101, client_port]);
        nodes.push(NodeConfig {
            host: client_host.to_owned(),
            sse_port,
            rest_port,
            binary_port: client_port,
        });
    }
    nodes.sort_by_key(|node| !is_client(node));
    nodes
}

/// The event stream's, REST and binary port of a node, derived from one of them. It knows the ports of an installed
/// node, and of each node of a test network on one machine.
const fn usual_ports(port: u16) -> Option<[u16; 3]> {
    match port {
        9_999 | 7_779 => Some([9_999, 8_888, 7_779]),
        18_101..=18_199 => Some([port, port - 4_000, port + 10_000]),
        28_101..=28_199 => Some([port - 10_000, port - 14_000, port]),
        _ => None,
    }
}

/// A number, or a text that is one.
fn number<'de, D, N>(deserializer: D) -> Result<Option<N>, D::Error>
where
    D: Deserializer<'de>,
    N: FromStr<Err: Display>,
{
    let text = match Value::deserialize(deserializer)? {
        Value::Null => return Ok(None),
        Value::String(text) => text,
        value => value.to_string(),
    };
    let read = text.parse::<N>();
    read.map(Some).map_err(|error| serde::de::Error::custom(format!("`{text}`: {error}")))
}

/// `true` or `false`, or a text that is one of the two.
fn switch<'de, D: Deserializer<'de>>(deserializer: D) -> Result<bool, D::Error> {
    number(deserializer).map(Option::unwrap_or_default)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_file_with_host_names_and_few_keys_is_enough() {
        let read = Original::read(json!({
            "rpc_server": {
                "main_server": { "enable_server": true, "ip_address": "0.0.0.0", "port": 7777, "enable_block_prefetch": true },
                "node_client": { "ip_address": "casper-node", "port": 28101 },
            },
            "sse_server": { "connections": [{ "ip_address": "casper-node", "sse_port": 18101, "rest_port": 14101 }] },
            "storage": { "storage_folder": "/data/sidecar", "sqlite_config": { "file_name": "x.db3" } },
            "rest_api_server": { "enable_server": true, "port": 18888 },
            "admin_api_server": { "enable_server": false },
        }));
        let Original { config, storage_folder, postgres, remarks } = read.unwrap();
        assert_eq!((config.nodes.len(), config.nodes[0].host.as_str()), (1, "casper-node"));
        assert_eq!(config.rpc_address, Some("0.0.0.0:7777".parse().unwrap()));
        assert_eq!(config.sse_address, Some("0.0.0.0:19999".parse().unwrap()));
        assert_eq!((config.admin_address, config.speculative_address, config.network), (None, None, None));
        assert_eq!((storage_folder, postgres), (Some("/data/sidecar".into()), None));
        let [unknown] = &remarks[..] else { panic!("{remarks:?}") };
        assert!(
            unknown.starts_with("rpc_server.main_server.enable_block_prefetch is an unknown key"),
            "{unknown}"
        );
    }

    /// Host and ports of the nodes in such a file.
    fn nodes_of(tables: Value) -> Vec<(String, [u16; 3])> {
        let Original { config, remarks, .. } = Original::read(tables).unwrap();
        assert!(remarks.iter().all(|remark| !remark.contains("unknown key")), "{remarks:?}");
        let ports = |node: &NodeConfig| [node.sse_port, node.rest_port, node.binary_port];
        config.nodes.iter().map(|node| (node.host.clone(), ports(node))).collect()
    }

    #[test]
    fn the_originals_own_files_name_the_nodes_that_are_there() {
        let local = |ports: [u16; 3]| (LOCAL.to_owned(), ports);
        // Of an installed node that only serves JSON-RPC.
        let installed = json!({
            "rpc_server": {
                "main_server": { "enable_server": true, "ip_address": "0.0.0.0", "port": 7777 },
                "node_client": {
                    "ip_address": "127.0.0.1", "port": 7779, "request_limit": 3,
                    "exponential_backoff": { "initial_delay_ms": 1000, "coefficient": 2 },
                },
            },
        });
        assert_eq!(nodes_of(installed), [local([9_999, 8_888, 7_779])]);
        // Of a test network on one machine.
        let connection =
            |port: u16| json!({ "ip_address": "127.0.0.1", "sse_port": port, "rest_port": port - 4_000 });
        let network = json!({
            "rpc_server": { "node_client": { "ip_address": "0.0.0.0", "port": 28_102 } },
            "sse_server": { "connections": [connection(18_101), connection(18_102)] },
        });
        let nodes = [local([18_102, 14_102, 28_102]), local([18_101, 14_101, 28_101])];
        assert_eq!(nodes_of(network), nodes);
        // Without JSON-RPC no other node is followed than those that are named.
        let events =
            json!({ "sse_server": { "connections": [{ "ip_address": "168.254.51.1", "sse_port": 9999 }] } });
        assert_eq!(nodes_of(events), [("168.254.51.1".to_owned(), [9_999, 8_888, 7_779])]);
    }

    #[test]
    fn a_variables_text_may_be_a_number_or_a_switch() {
        let read = Original::read(json!({
            "rest_api_server": { "enable_server": "true", "port": "18000", "max_requests_per_second": "7" },
            "admin_api_server": { "enable_server": "false" },
            "storage": { "postgresql_config": { "enabled": "true", "port": "5433", "database_password": "12345" } },
        }));
        let Original { config, postgres, .. } = read.unwrap();
        assert_eq!(config.rest_address, Some("0.0.0.0:18000".parse().unwrap()));
        assert_eq!((config.requests_per_sec, config.admin_address), (7, None));
        assert_eq!(postgres.and_then(|postgres| postgres.port), Some(5_433));
        assert!(Original::read(json!({ "rest_api_server": { "enable_server": "yes" } })).is_err());
    }

    #[test]
    fn the_limits_of_the_file_are_ours() {
        let read = Original::read(json!({
            "rpc_server": {
                "main_server": { "qps_limit": 7, "cors_origin": "https://app.example" },
                "node_client": { "max_message_size_bytes": 8_388_608 },
            },
            "sse_server": {
                "connections": [{ "no_message_timeout_in_seconds": 90 }],
                "event_stream_server": { "max_concurrent_subscribers": 30 },
            },
            "rest_api_server": { "max_concurrent_requests": 50, "max_requests_per_second": 40 },
            // Of one reader of metrics.
            "admin_api_server": { "max_concurrent_requests": 1, "max_requests_per_second": 1 },
        }));
        let config = read.unwrap().config;
        assert_eq!((config.rpc_calls_per_sec, config.requests_per_sec, config.subscribers_max), (7, 40, 30));
        assert_eq!((config.port_message_mib_max, config.silence_secs_max), (8, 90));
        assert_eq!(json!(config.rpc_cors_origins), json!(["https://app.example"]));
        // An empty text is the original's word for no origin.
        let closed = Original::read(json!({ "rpc_server": { "main_server": { "cors_origin": "" } } }));
        assert_eq!(closed.unwrap().config.rpc_cors_origins, CrossOrigins::default());
    }

    #[test]
    fn a_value_of_another_type_is_named_by_its_place() {
        let error = Original::read(json!({ "rest_api_server": { "port": "many" } })).unwrap_err();
        assert_eq!(error.path().to_string(), "rest_api_server.port");
    }
}
