//! The clients of a fault test, which use all nodes, including the faulty ones.
//!
//! They increment and read counters, deploy, read and remove agents, and send `exactly_once` messages to
//! ledgers. A ledger message is retried with the same ID until it is acknowledged, so the final totals are
//! known exactly.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::history::{HistoryCheckResult, HistoryOperation, MESSAGE_WEIGHT, OperationHistory, TAGS};
use super::nodes::{FaultTestCluster, parse_node_index};
use super::random;
use crate::agents_node::{AgentTestOrganization, increment_message};
use crate::client::TestApiClient;
use crate::site::{until, within_deadline};

const COUNTER_MODULE: &[u8] = include_bytes!("../../../../agents/modules/counter.wasm");
const REQUEST_TIME_MAX: Duration = Duration::from_secs(3);
/// The delay between a client's requests. It is multiplied by the number of nodes, so that the load does not
/// grow with the cluster.
const REQUEST_INTERVAL: Duration = Duration::from_millis(40);

pub(super) struct FaultTestWorkload {
    apis: Vec<TestApiClient>,
    start: Instant,
    history: Mutex<OperationHistory>,
    /// The acknowledged total of each ledger.
    ledgers: Vec<AtomicU64>,
    is_stopped: AtomicBool,
}

impl FaultTestWorkload {
    /// Deploys a counter and a ledger on each node.
    pub(super) async fn deploy(nodes: &FaultTestCluster) -> Arc<Self> {
        let apis = nodes.apis.clone();
        let ledgers = nodes.apis.iter().map(|_| AtomicU64::new(0)).collect();
        let workload = Self {
            apis,
            start: Instant::now(),
            history: Mutex::default(),
            ledgers,
            is_stopped: AtomicBool::new(false),
        };
        for (node, api) in workload.apis.iter().enumerate() {
            for name in [format!("counter-{node}"), format!("ledger-{node}")] {
                until(async || {
                    api.post(&format!("/api/v1/agents?node=node-{node}"), deployment(&name).to_string())
                        .await
                        .status
                        == 201
                })
                .await;
                until(async || workload.total(node, &name).await.is_some()).await;
            }
        }
        Arc::new(workload)
    }

    pub(super) fn start_clients(self: &Arc<Self>) -> JoinSet<()> {
        let mut clients = JoinSet::new();
        for node in 0..self.apis.len() {
            clients.spawn(self.clone().run_counter_client(node));
            clients.spawn(self.clone().run_ledger_client(node));
        }
        clients.spawn(self.clone().run_registry_client());
        clients
    }

    pub(super) async fn stop_clients(&self, clients: JoinSet<()>) {
        self.is_stopped.store(true, SeqCst);
        within_deadline(clients.join_all()).await;
        assert!(self.ledgers.iter().all(|total| total.load(SeqCst) > 0));
    }

    /// Kills and restarts all nodes, so that the final values come from their disks, and then checks the
    /// history and the ledgers.
    pub(super) async fn finish(&self, nodes: &mut FaultTestCluster) -> HistoryCheckResult {
        nodes.until_healthy().await;
        nodes.kill(&nodes.nodes_except(&[]));
        nodes.restart(&nodes.nodes_except(&[])).await;
        nodes.until_healthy().await;
        for index in 0..self.apis.len() {
            until(async || self.read(0, &format!("counter-{index}")).await).await;
        }
        let team = AgentTestOrganization { api: self.apis[0].clone() };
        let mut verdict = self.history.lock().unwrap().check();
        for (index, acknowledged) in self.ledgers.iter().enumerate() {
            let ledger = format!("ledger-{index}");
            let acknowledged = acknowledged.load(SeqCst);
            until(async || self.total(0, &ledger).await.is_some()).await;
            team.until_idle(&ledger).await;
            // A message that was in flight during two crashes becomes a dead letter, which an operator must
            // replay.
            for letter in
                team.api.get(&format!("/api/v1/agent-dead-letters?agent={ledger}")).await.json()["data"]
                    .as_array()
                    .unwrap()
            {
                assert_eq!(
                    letter["problem"], "the process terminated twice while handling this message",
                    "{letter}"
                );
                team.post_change(
                    "agent-dead-letters/retry",
                    json!({ "message_ids": [letter["message_id"]] }),
                )
                .await;
                team.until_idle(&ledger).await;
            }
            println!("{ledger}: {} messages acknowledged", acknowledged / MESSAGE_WEIGHT);
            verdict.count_ledger(acknowledged, team.counter_values(&ledger).await[1]);
        }
        verdict
    }

    /// Waits until every counter has been incremented through each of these nodes.
    pub(super) async fn until_progress(&self, nodes: &[usize]) {
        for node in nodes {
            let add =
                async |index| until(async || self.increment(*node, &format!("counter-{index}")).await).await;
            futures_util::future::join_all((0..self.apis.len()).map(add)).await;
        }
    }

    /// Returns a counter that runs on a node other than `node`, and the counter's owner.
    pub(super) async fn counter_away_from(&self, node: usize) -> (String, usize) {
        for name in (0..self.apis.len()).map(|index| format!("counter-{index}")) {
            let agent = self.apis[node].get(&format!("/api/v1/agents/{name}")).await.json();
            if let Some(owner) = parse_node_index(&agent["node"]).filter(|owner| *owner != node) {
                return (name, owner);
            }
        }
        panic!("all counters run on node-{node}");
    }

    pub(super) async fn increment(&self, node: usize, counter: &str) -> bool {
        let start = self.now();
        let request = json!({ "delivery": "exactly_once", "content": {} });
        let total = self.invoke(node, counter, request).await;
        self.record(counter, start, total.map_or(HistoryOperation::OpenRaise, HistoryOperation::Raised));
        total.is_some()
    }

    pub(super) async fn read(&self, node: usize, counter: &str) -> bool {
        let start = self.now();
        self.total(node, counter)
            .await
            .inspect(|total| self.record(counter, start, HistoryOperation::Read(*total)))
            .is_some()
    }

    async fn run_counter_client(self: Arc<Self>, node: usize) {
        while self.pace().await {
            let counter = format!("counter-{}", self.random_node());
            if random(2) == 0 {
                self.increment(node, &counter).await
            } else {
                self.read(node, &counter).await
            };
        }
    }

    async fn run_ledger_client(self: Arc<Self>, home: usize) {
        while self.pace().await {
            let ledger = self.random_node();
            let weight = MESSAGE_WEIGHT + random(TAGS) as u64;
            let mut node = home;
            let mut message = increment_message(&format!("ledger-{ledger}"), "exactly_once");
            message["content"] = json!({ "add": weight });
            while !matches!(self.request(node, "POST messages", &message).await, Some((202, _))) {
                self.pace().await;
                node = self.random_node();
            }
            self.ledgers[ledger].fetch_add(weight, SeqCst);
        }
    }

    /// Deploys, looks up and removes agents. Each name is used only once, so that open writes cannot mask
    /// later anomalies.
    async fn run_registry_client(self: Arc<Self>) {
        while self.pace().await {
            let name = format!("entry-{}", self.now());
            tokio::join!(self.register(&name), self.look_up(&name));
            self.look_up(&name).await;
            while !tokio::join!(self.remove(&name), self.look_up(&name)).0 {}
            self.look_up(&name).await;
        }
    }

    async fn register(&self, name: &str) {
        let start = self.now();
        match self.request(self.random_node(), "POST agents", &deployment(name)).await {
            Some((201, body)) if body["state"] == "completed" => {
                self.record(name, start, HistoryOperation::Raised(1))
            }
            _ => self.record(name, start, HistoryOperation::OpenRaise),
        }
    }

    async fn remove(&self, name: &str) -> bool {
        let start = self.now();
        let step = match self
            .request(self.random_node(), &format!("DELETE agents/{name}?force=true"), &Value::Null)
            .await
        {
            Some((204, _)) => HistoryOperation::Removed,
            Some((404, _)) => HistoryOperation::Read(0),
            _ => HistoryOperation::OpenRemoval,
        };
        self.record(name, start, step);
        !matches!(step, HistoryOperation::OpenRemoval)
    }

    async fn look_up(&self, name: &str) {
        let first = self.random_node();
        for node in (first..first + 3).map(|node| node % self.apis.len()) {
            let start = self.now();
            if let Some((status @ (200 | 404), _)) =
                self.request(node, &format!("GET agents/{name}"), &Value::Null).await
            {
                self.record(name, start, HistoryOperation::Read(u64::from(status == 200)));
            }
        }
        tokio::time::sleep(REQUEST_INTERVAL).await;
    }

    async fn total(&self, node: usize, agent: &str) -> Option<u64> {
        self.invoke(node, agent, json!({ "performative": "query-ref", "delivery": "at_most_once" })).await
    }

    async fn invoke(&self, node: usize, agent: &str, request: Value) -> Option<u64> {
        self.request(node, &format!("POST agents/{agent}/invoke"), &request).await?.1["content"]["total"]
            .as_u64()
    }

    /// Sends a request. Returns `None` if there is no response, or if a read is marked as stale.
    async fn request(&self, node: usize, line: &str, body: &Value) -> Option<(u16, Value)> {
        let (method, path) = line.split_once(' ').unwrap();
        let path = format!("/api/v1/{path}");
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let response =
            tokio::time::timeout(REQUEST_TIME_MAX, self.apis[node].try_request(method, &path, body))
                .await
                .ok()?
                .ok()?;
        assert!(![400, 401, 403].contains(&response.status), "{line}: {}", response.text);
        let is_current = method != "GET" || response.header("bowline-stale").is_empty();
        is_current.then(|| (response.status, serde_json::from_str(&response.text).unwrap_or_default()))
    }

    /// Limits a client's rate, and returns whether it should continue.
    async fn pace(&self) -> bool {
        tokio::time::sleep(REQUEST_INTERVAL * self.apis.len() as u32).await;
        !self.is_stopped.load(SeqCst)
    }

    fn record(&self, object: &str, start: i64, step: HistoryOperation) {
        self.history.lock().unwrap().record(object, [start, self.now()], step);
    }

    fn random_node(&self) -> usize {
        random(self.apis.len())
    }

    fn now(&self) -> i64 {
        self.start.elapsed().as_micros() as i64
    }
}

fn deployment(name: &str) -> Value {
    json!({ "name": name, "module": STANDARD.encode(COUNTER_MODULE) })
}
