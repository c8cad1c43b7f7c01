//! A node that hosts agents, with an administrator and a client.
//!
//! The client uses an API key of the agents' organization, as an application would. Counters are cumulative
//! since the node started. A missing statistic aborts the benchmark.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_client::{ApiKey, Call, Client, Url};
use bowline_types::{AgentId, TenantId};
use bytes::Bytes;
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{ECHO, message_content};
use crate::bodies::RequestBodyPool;
use crate::drive::{self, LoadParameters, LoadResult, LoadTarget};
use crate::process::{API_KEY, BenchmarkedNodeProcess, free_ports};

/// Size of a broadcast group, which is the maximum number of instances in one deployment.
pub(super) const GROUP_SIZE: u64 = 100;

/// Timeout for the node to become ready, a deployment to finish, or the mailboxes to drain.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Timeout for all requests of a run.
const SEND_TIME_MAX: Duration = Duration::from_secs(7_200);

const POLL: Duration = Duration::from_millis(20);

/// A node that this process started.
pub(super) struct AgentBenchNode {
    node: BenchmarkedNodeProcess,
    administrator: Client,
    organization: TenantId,
    /// Where the client sends messages.
    messages: LoadTarget,
}

impl AgentBenchNode {
    /// Starts a node with the given `agents` settings and waits until it is ready.
    pub(super) async fn start(binary: &Path, folder: &Path, mut agents: Value) -> Result<Self> {
        let [port] = free_ports()?;
        agents["enabled"] = json!(true);
        // JSON is valid YAML.
        let mut node =
            BenchmarkedNodeProcess::start(binary, folder, port, &json!({ "agents": agents }).to_string())?;
        let url = Url::parse(&format!("http://127.0.0.1:{port}"))?;
        let administrator = Client::new(url.clone(), Some(ApiKey::new(API_KEY)))?;
        tokio::select! {
            ready = wait_until_ready(&administrator) => ready?,
            status = node.wait_for_exit() => bail!("the node ended with {}; its last words are above", status?),
        }
        let organization = TenantId::random();
        let agent = AgentId::random().to_string();
        let path = ["api", "v1", "agents", &agent, "api-keys"];
        let created: Value =
            administrator.json(&Call::post(&path, &json!({ "tenantId": organization }))?).await?;
        let key = created["apiKey"].as_str().context("the node gives no API key")?;
        let messages = LoadTarget::new(&url, "/api/v1/messages", Some(key), receiver_count)?;
        Ok(Self { node, administrator, organization, messages })
    }

    /// Deploys an agent and waits until it accepts messages.
    pub(super) async fn deploy(&self, name: &str, module: &[u8], manifest: &Value) -> Result<()> {
        let body = json!({ "name": name, "module": STANDARD.encode(module), "manifest": manifest });
        let call =
            Call::post(&["api", "v1", "agents"], &body)?.header("x-organization-id", self.organization);
        let mut deployment: Value = self.administrator.json(&call).await?;
        let id = deployment["deployment_id"].as_str().context("a deployment has no id")?.to_owned();
        let began = Instant::now();
        while matches!(deployment["state"].as_str(), Some("validating" | "running")) {
            ensure!(began.elapsed() < WAIT_MAX, "{name} is not deployed: {deployment}");
            sleep(POLL).await;
            let call = Call::get(&["api", "v1", "agent-deployments", &id]);
            deployment = self.administrator.json(&call).await?;
        }
        ensure!(deployment["state"] == "completed", "{name} is not deployed: {deployment}");
        Ok(())
    }

    /// Deploys [`GROUP_SIZE`] agents that discard their messages and have `name` as their capability.
    pub(super) async fn deploy_group(&self, name: &str, mailbox: u64) -> Result<()> {
        let manifest = json!({
            "capabilities": [name], "scaling": { "instances": GROUP_SIZE },
            "resources": { "mailbox": mailbox, "mailbox_mib": 1_024 },
        });
        self.deploy(name, ECHO, &manifest).await
    }

    /// Sends messages over `connections` connections, either back to back or one every `pace`. The result
    /// counts the rejections.
    pub(super) async fn send(
        &self,
        bodies: Vec<Bytes>,
        connections: usize,
        pace: Option<Duration>,
    ) -> Result<LoadResult> {
        let load = LoadParameters { connections, warmup: Duration::ZERO, measure: SEND_TIME_MAX, pace };
        let target = self.messages.clone();
        let sending =
            tokio::task::spawn_blocking(move || drive::run(&target, RequestBodyPool::new(bodies), load));
        let (measured, _) = sending.await??;
        Ok(measured)
    }

    /// Returns the node's agent statistics.
    pub(super) async fn stats(&self) -> Result<Value> {
        Ok(self.administrator.json(&Call::get(&["api", "v1", "agent-node"])).await?)
    }

    /// Returns the number of messages that agents have handled.
    pub(super) async fn handled_count(&self) -> Result<u64> {
        stat_at(&self.stats().await?, "/latencies/handling/count")
    }

    /// Waits until all mailboxes are empty.
    pub(super) async fn wait_until_idle(&self) -> Result<()> {
        let began = Instant::now();
        loop {
            let waiting = stat_at(&self.stats().await?, "/mailboxes/messages")?;
            if waiting == 0 {
                return Ok(());
            }
            ensure!(began.elapsed() < WAIT_MAX, "{waiting} messages still wait");
            sleep(POLL).await;
        }
    }

    /// Returns the mailbox wait times of up to 100 recent messages, in milliseconds.
    pub(super) async fn waits_ms(&self) -> Result<Vec<f64>> {
        let call = Call::get(&["api", "v1", "messages"]).query("limit", Some(100));
        let page: Value = self.administrator.json(&call).await?;
        let hops = page["data"].as_array().context("the node tells no messages")?;
        Ok(hops.iter().filter_map(|hop| hop["queued_ms"].as_f64()).collect())
    }

    /// Returns the node's current memory usage in MiB.
    pub(super) fn memory_mib(&self) -> Result<u64> {
        self.node.memory_mib().context("this system does not tell the memory of a process")
    }
}

async fn wait_until_ready(client: &Client) -> Result<()> {
    let began = Instant::now();
    loop {
        let answer = client.answer(&Call::get(&["ready"])).await;
        if matches!(answer, Ok((200, _))) {
            return Ok(());
        }
        ensure!(began.elapsed() < WAIT_MAX, "the node is not ready: {answer:?}");
        sleep(POLL).await;
    }
}

/// Returns the number at a JSON pointer in the node's statistics.
pub(super) fn stat_at(stats: &Value, pointer: &str) -> Result<u64> {
    let found = stats.pointer(pointer).and_then(Value::as_u64);
    found.with_context(|| format!("the node tells no {pointer}"))
}

/// Returns the number of agents that received a message.
fn receiver_count(response: &[u8]) -> Result<u64, String> {
    let response: Value =
        serde_json::from_slice(response).map_err(|error| format!("the answer is no JSON: {error}"))?;
    response["delivered_to"].as_array().map(|names| names.len() as u64).ok_or_else(|| response.to_string())
}

/// Builds a message that expects no reply. `fields` selects its receivers, for example `{"to": NAME}`.
pub(super) fn message(mut fields: Value) -> Bytes {
    if fields.get("delivery").is_none() {
        fields["delivery"] = json!("at_most_once");
    }
    fields["performative"] = json!("inform");
    fields["content"] = message_content();
    fields.to_string().into()
}

/// Builds a broadcast to every agent of a group.
pub(super) fn message_to_group(name: &str, delivery: &str) -> Bytes {
    message(json!({ "capability": name, "selection": "broadcast", "delivery": delivery }))
}
