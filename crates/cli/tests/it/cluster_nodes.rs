//! A cluster of `caxton server start` processes on private loopback ports.
//!
//! Nodes are numbered from 1 and named `node-N`. They share the runbook's settings file and the site's database, if it has one.
//! Each has its own admin key, and keeps its ports across restarts.

#[path = "../../../demo/src/subsystems/network.rs"]
mod network;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use bowline_conformance::free_port;
use serde_json::{Value, json};

use self::network::PartitionableNetwork;
use crate::agents_node::{AgentTestOrganization, increment_message};
use crate::client::TestApiClient;
use crate::node::{BINARY, FinishedCommand, Node, NodeLaunchSpec, bowline, run_program};
use crate::site::{TestEnvironment, until};

const NODES_MAX: u8 = 7;
const CONFIG: &str = "\
coordination:
  cluster:
    bind_addr: 0.0.0.0:7946
    bootstrap_expect: 3
security:
  cluster:
    mtls:
      enabled: true
      ca_cert: /etc/caxton/certs/ca.crt
";

pub(crate) struct ClusterNodeAddresses {
    pub(crate) bind: SocketAddr,
    pub(crate) cluster: SocketAddr,
    api_port: u16,
    pub(crate) metrics_port: u16,
}

pub(crate) struct TestCluster {
    pub(crate) nodes: BTreeMap<u8, Node>,
    pub(crate) addresses: BTreeMap<u8, ClusterNodeAddresses>,
    /// `KEY=VALUE` settings for nodes that are started later.
    pub(crate) overrides: Vec<String>,
    has_all_roles: bool,
    network: PartitionableNetwork,
    site: Arc<TestEnvironment>,
}

impl TestCluster {
    /// Prepares the settings and the ports, but does not create a certificate authority or start a process.
    pub(crate) async fn new(site: &Arc<TestEnvironment>) -> Self {
        for folder in ["etc", "programs"] {
            std::fs::create_dir(site.path(folder)).unwrap();
        }
        for program in ["programs/caxton", "programs/bowline"] {
            std::os::unix::fs::symlink(BINARY, site.path(program)).unwrap();
        }
        site.write("etc/config.yaml", CONFIG.replace("/etc/caxton", site.path("etc").to_str().unwrap()));
        let mut network = PartitionableNetwork::default();
        let mut addresses = BTreeMap::new();
        for node in 1..=NODES_MAX {
            let (bind, cluster) = network.attach(node, free_port()).await.unwrap();
            addresses.insert(
                node,
                ClusterNodeAddresses { bind, cluster, api_port: free_port(), metrics_port: free_port() },
            );
        }
        Self {
            nodes: BTreeMap::new(),
            addresses,
            overrides: vec!["runtime.max_agents=50".to_owned()],
            has_all_roles: false,
            network,
            site: site.clone(),
        }
    }

    /// Starts a healthy cluster of `size` nodes.
    pub(crate) async fn start_with_size(site: &Arc<TestEnvironment>, size: u8) -> Self {
        let mut cluster = Self::new(site).await;
        cluster.form(size).await;
        cluster
    }

    /// Like `of`, but runs `bowline serve`, so the nodes also match triggers and deliver their jobs.
    pub(crate) async fn with_all_roles(site: &Arc<TestEnvironment>, size: u8) -> Self {
        let mut cluster = Self { has_all_roles: true, ..Self::new(site).await };
        cluster.form(size).await;
        cluster
    }

    pub(crate) async fn form(&mut self, size: u8) {
        self.caxton(1, "security init-ca --output etc/certs").await.assert_exit_code(0);
        self.start(1, "--bootstrap").await;
        for node in 2..=size {
            self.join(node, 1).await;
        }
        self.until_healthy().await;
    }

    pub(crate) fn spec(&self, node: u8, flags: &str) -> NodeLaunchSpec {
        let ClusterNodeAddresses { bind, cluster, api_port, metrics_port } = &self.addresses[&node];
        if self.has_all_roles {
            let name = format!("node-{node}");
            let ca_cert = self.site.path("etc/certs/ca.crt");
            let settings = json!({
                "agents": { "agents_max": 50 },
                "cluster": { "node": name, "bind_address": bind, "advertise_address": cluster, "ca_cert": ca_cert },
            });
            let file = self.site.write(&format!("{name}.yaml"), settings.to_string());
            let data = self.data(node);
            let line = format!(
                "serve {flags} --port {api_port} --config {} --data {}",
                file.display(),
                data.display()
            );
            let words: Vec<_> = line.split_whitespace().collect();
            let spec = self.site.node_spec(&name).without_env("BOOTSTRAP_ADMIN_API_KEY");
            return spec.invoked_as(self.site.path("programs/bowline"), &words);
        }
        let line = format!(
            "server start {flags} --node-id node-{node} --bind-addr {bind} --advertise-addr {cluster} \
             --api-addr 127.0.0.1:{api_port} --override server.metrics_port={metrics_port}"
        );
        let words: Vec<_> = line
            .split_whitespace()
            .chain(self.overrides.iter().flat_map(|setting| ["--override", setting]))
            .collect();
        let spec = self
            .site
            .node_spec(&format!("node-{node}"))
            .without_env("BOOTSTRAP_ADMIN_API_KEY")
            .invoked_as(self.site.path("programs/caxton"), &words);
        self.environment(node).iter().fold(spec, |spec, (name, value)| spec.env(name, value))
    }

    /// Starts or restarts a node, and waits until its API listens.
    pub(crate) async fn start(&mut self, node: u8, flags: &str) {
        let started = self.spec(node, flags).start().await;
        self.nodes.insert(node, started);
    }

    pub(crate) async fn join(&mut self, node: u8, seed: u8) {
        self.start(node, &format!("--join {}", self.addresses[&seed].cluster)).await;
    }

    /// Kills a node with SIGKILL.
    pub(crate) fn kill(&mut self, node: u8) {
        self.nodes.remove(&node).unwrap().kill();
    }

    /// Stops a node with SIGTERM and asserts that it exits cleanly.
    pub(crate) async fn stop(&mut self, node: u8) {
        let mut node = self.nodes.remove(&node).unwrap();
        node.terminate();
        assert!(node.wait_for_exit().await.success());
    }

    /// Partitions these nodes from the others. An empty list heals the network.
    pub(crate) fn partition(&self, nodes: &[u8]) {
        self.network.partition(nodes);
    }

    pub(crate) fn data(&self, node: u8) -> PathBuf {
        self.site.path(&format!("node-{node}"))
    }

    /// Returns a client for a node's API that uses the node's admin key.
    pub(crate) fn api(&self, node: u8) -> TestApiClient {
        TestApiClient::new(&self.url(node))
            .with_key(std::fs::read_to_string(self.data(node).join("admin.key")).unwrap().trim())
    }

    /// Returns a client for the cluster's default organization that connects to `node`.
    pub(crate) async fn default_organization(&self, node: u8) -> AgentTestOrganization {
        AgentTestOrganization {
            api: self.api(node).with_header(
                "x-organization-id",
                self.status(node).await["default_organization"].as_str().unwrap(),
            ),
        }
    }

    /// Returns the cluster status as a node reports it, or null if the node does not respond.
    pub(crate) async fn status(&self, node: u8) -> Value {
        self.api(node)
            .try_request("GET", "/api/v1/cluster", "")
            .await
            .map_or(Value::Null, |response| response.body()["data"].take())
    }

    /// Waits until all running nodes see each other in the majority.
    pub(crate) async fn until_healthy(&self) {
        for node in self.nodes.keys() {
            until(async || {
                let status = self.status(*node).await;
                let members = status["members"].as_array().into_iter().flatten();
                let healthy = members.filter(|member| {
                    member["status"] == "alive"
                        && member["standing"] == "majority"
                        && member["cannot_reach"] == json!([])
                });
                healthy.count() == self.nodes.len()
            })
            .await;
        }
    }

    /// Runs `caxton` with the environment of a node's machine.
    pub(crate) async fn caxton(&self, node: u8, line: &str) -> FinishedCommand {
        let environment = self.environment(node);
        let environment: Vec<_> = environment.iter().map(|(name, value)| (*name, value.as_str())).collect();
        let words: Vec<_> = line.split_whitespace().collect();
        run_program(&self.site.path("programs/caxton"), &self.site.path(""), &environment, &words, "").await
    }

    /// Waits until one check of `doctor` exits with this code on a node, and returns its output.
    pub(crate) async fn until_doctor(&self, node: u8, check: &str, exit: i32) -> String {
        let url = self.url(node);
        let data = format!("node-{node}");
        let mut output = String::new();
        until(async || {
            let words = ["doctor", "--check", check, "--url", &url, "--data", &data, "--output", "json"];
            let ended = bowline(&self.site.path(""), &words).await;
            output = ended.stdout;
            ended.code == Some(exit)
        })
        .await;
        output
    }

    /// Kills a node and deletes its data folder.
    pub(crate) async fn wipe(&mut self, node: u8) {
        let mut process = self.nodes.remove(&node).unwrap();
        process.kill();
        process.wait_for_exit().await;
        std::fs::remove_dir_all(self.data(node)).unwrap();
    }

    /// Returns the environment variables of a shell on a node's machine.
    pub(crate) fn environment(&self, node: u8) -> Vec<(&'static str, String)> {
        let [data, config] =
            [self.data(node), self.site.path("etc/config.yaml")].map(|path| path.display().to_string());
        let own = [
            ("CAXTON_API", self.url(node)),
            ("BOWLINE_URL", self.url(node)),
            ("CAXTON_DATA_DIR", data.clone()),
            ("BOWLINE_DATA", data),
            ("CAXTON_CONFIG", config),
        ];
        own.into_iter().chain(self.site.database_url().map(|url| ("DATABASE_URL", url))).collect()
    }

    /// Writes a fake release: a script that runs the binary under test and is much smaller than it.
    pub(crate) fn write_release(&self, name: &str) {
        let caxton = self.site.path("programs/caxton");
        let level = format!("[ \"$1 $2\" != \"upgrade level\" ] || exec {} \"$@\"", crate::node::BINARY);
        self.site.write(name, format!("#!/bin/sh\n{level}\nexec {} \"$@\"\n", caxton.display()));
    }

    fn url(&self, node: u8) -> String {
        format!("http://127.0.0.1:{}", self.addresses[&node].api_port)
    }
}

/// Retries one `exactly_once` message through these nodes in turn, and returns the acknowledgement.
pub(crate) async fn send_exactly_once(teams: &[AgentTestOrganization], agent: &str) -> Value {
    let message = increment_message(agent, "exactly_once").to_string();
    let mut teams = teams.iter().cycle();
    let mut acknowledgement = None;
    until(async || {
        let response =
            teams.next().unwrap().api.try_request("POST", "/api/v1/messages", message.clone()).await;
        acknowledgement = response.ok().filter(|response| response.status < 300);
        acknowledgement.is_some()
    })
    .await;
    acknowledgement.unwrap().body()
}

/// Waits until a counter has counted `expected` messages, and checks that it counts no more.
pub(crate) async fn assert_total(team: &AgentTestOrganization, agent: &str, expected: u64) {
    let query = json!({ "performative": "query-ref" });
    until(async || team.invoke(agent, &query).await.body()["content"]["total"].as_u64() >= Some(expected))
        .await;
    team.until_idle(agent).await;
    assert_eq!(team.counter_values(agent).await[1], expected);
}
