//! An in-process node that hosts agents. The subsystem is built as in production, with the test's own event
//! log, clock and directory.
//!
//! A stopped node leaves its directory for the next one.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bowline_agents::{AgentSubsystem, Config};
use bowline_conformance::events::signer;
use bowline_conformance::within_deadline;
use bowline_event_log::{EventLogHandle, EventLogService};
use bowline_http::{
    AccessConfig, AccessControl, AuthConfig, AuthMode, HttpServer, ServerLimits, with_common_middleware,
};
use bowline_runtime::{Clock, ShutdownSignal, TaskSupervisor, install_metrics};
use bowline_store::{EventLogStore, SqliteConfig, SqliteStore};
use bowline_subsystem::{KeyFileError, KeyFiles, Subsystem as _, SubsystemDependencies, SubsystemTasks};
use bowline_types::{Limits, Secret, TenantId};
use reqwest::{Client, Method};
use serde_json::{Value, json};
use tempfile::TempDir;

/// The preamble of every test module. Each message is written to the same address, and the module uses
/// nothing else in that half of its memory.
const MODULE_PREAMBLE: &str = r#"(module
    (import "caxton" "send" (func $send (param i32 i32) (result i32)))
    (import "caxton" "timer_set" (func $timer_set (param i64) (result i64)))
    (import "caxton" "tool_call" (func $tool_call (param i32 i32 i32 i32) (result i32)))
    (memory 2)
    (func (export "caxton_alloc") (param i32) (result i32) (i32.const 65536))
"#;

/// Builds a module with `text` at address 0 and the given functions.
pub(crate) fn build_module(text: &str, functions: &str) -> Vec<u8> {
    let text = text.replace('"', "\\\"");
    wat::parse_str(format!("{MODULE_PREAMBLE} (data (i32.const 0) \"{text}\") {functions})")).unwrap()
}

/// The module of an example agent.
pub(crate) fn example_module(name: &str) -> Vec<u8> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("modules").join(name).with_extension("wasm");
    std::fs::read(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

struct FixedKeyFiles;

impl KeyFiles for FixedKeyFiles {
    fn key(&self, _: &'static str) -> Result<Secret, KeyFileError> {
        Ok(Secret::new(hex::encode([7; 32])))
    }
}

/// The directory, event log and clock shared by successive nodes.
pub(crate) struct AgentTestEnvironment {
    pub(crate) line: EventLogHandle,
    /// The organization of all agents.
    pub(crate) tenant_id: TenantId,
    folder: TempDir,
}

impl AgentTestEnvironment {
    pub(crate) async fn with_store(store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> Self {
        Self::in_folder(tempfile::tempdir().unwrap(), store, clock).await
    }

    /// Creates an environment whose event log is a SQLite database in its own directory.
    pub(crate) async fn embedded(clock: Arc<dyn Clock>) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("line.db"))).await.unwrap();
        Self::in_folder(folder, Arc::new(store), clock).await
    }

    async fn in_folder(folder: TempDir, store: Arc<dyn EventLogStore>, clock: Arc<dyn Clock>) -> Self {
        let signer = signer();
        let public_key = signer.key.public().to_bytes();
        store.register_sequencer_key(signer.sequencer_id, public_key, clock.now()).await.unwrap();
        let dependencies = bowline_event_log::EventLogDependencies { store, signer, clock, payloads: None };
        let (service, line) = EventLogService::build(&bowline_event_log::Config::default(), dependencies);
        service.spawn(&TaskSupervisor::new(ShutdownSignal::new()));
        Self { line, tenant_id: TenantId::random(), folder }
    }

    pub(crate) fn clear_compiled_modules(&self) {
        std::fs::remove_dir_all(self.folder.path().join("agents/compiled")).unwrap();
    }

    /// Starts a node on this environment's directory.
    pub(crate) async fn start(&self) -> AgentTestNode {
        let config = Config {
            enabled: true,
            agents_max: 32,
            workers: 2,
            chain_max: 100,
            tools_allow: vec!["127.0.0.0/8".to_owned()],
            ..Config::default()
        };
        let part = AgentSubsystem::new(config, self.folder.path().join("agents"));
        assert_eq!(part.problems(), Vec::<String>::new());
        let registry =
            bowline_causation::RegistryGuard(bowline_causation::AutomationRegistry::new(self.line.clone()));
        let dependencies = SubsystemDependencies {
            line: self.line.clone(),
            automation: registry.0.clone(),
            keys: &FixedKeyFiles,
            runs_here: true,
            store_is_shared: false,
            instance: "test".to_owned(),
            metrics: install_metrics(part.metrics_read()).unwrap(),
        };
        let built = part.build(&dependencies).await.unwrap();
        drop(registry);
        let tasks = SubsystemTasks {
            followers: TaskSupervisor::new(ShutdownSignal::new()),
            request_tasks: TaskSupervisor::new(ShutdownSignal::new()),
        };
        (built.start)(&tasks);
        let open = AccessConfig {
            auth: AuthConfig { mode: AuthMode::Disabled, ..AuthConfig::default() },
            ..AccessConfig::default()
        };
        let store = Arc::clone(&self.line.store);
        let clock = Arc::clone(&self.line.clock);
        let access = AccessControl::new(&open, Limits::default(), store, clock);
        let limits = ServerLimits { header_secs_max: 5, slow_reader_secs_max: 5, connections_max: 64 };
        let server = HttpServer::bind(SocketAddr::from(([127, 0, 0, 1], 0)), limits).await.unwrap();
        let address = format!("http://{}", server.address());
        let serving = server.with_router(with_common_middleware(built.routes.unwrap(), access));
        let shutdown = tasks.followers.shutdown().clone();
        tokio::spawn(async move { serving.run(shutdown, Duration::from_secs(5)).await.unwrap() });
        // Building the subsystem has already installed the TLS provider.
        AgentTestNode { client: Client::new(), address, organization: self.tenant_id.to_string(), tasks }
    }
}

/// A running node.
pub(crate) struct AgentTestNode {
    client: Client,
    address: String,
    organization: String,
    tasks: SubsystemTasks,
}

impl AgentTestNode {
    /// Sends `Prefer: respond-async` with every request.
    pub(crate) fn preferring_async(self) -> Self {
        let prefer = [("prefer".parse().unwrap(), "respond-async".parse().unwrap())].into_iter().collect();
        Self { client: Client::builder().default_headers(prefer).build().unwrap(), ..self }
    }

    /// Sends a request and returns the response's status and body. An empty body is returned as null.
    pub(crate) async fn request(&self, method: Method, path: &str, body: &Value) -> (u16, Value) {
        let request = self.client.request(method, format!("{}/api/v1/{path}", self.address));
        let request = request.header("x-organization-id", &self.organization).json(body);
        let answer = within_deadline(request.send()).await.unwrap();
        let status = answer.status().as_u16();
        let body = within_deadline(answer.bytes()).await.unwrap();
        (status, serde_json::from_slice(&body).unwrap_or_default())
    }

    /// Sends a POST request that must succeed and returns the response body.
    pub(crate) async fn post(&self, path: &str, body: &Value) -> Value {
        let (status, answer) = self.request(Method::POST, path, body).await;
        assert!((200..300).contains(&status), "{path}: {status} {answer}");
        answer
    }

    pub(crate) async fn dead_letters(&self) -> Value {
        self.request(Method::GET, "agent-dead-letters", &json!({})).await.1["data"].take()
    }

    /// Fetches an agent's current state.
    pub(crate) async fn agent(&self, name: &str) -> Value {
        let (status, agent) = self.request(Method::GET, &format!("agents/{name}"), &json!({})).await;
        assert_eq!(status, 200, "{agent}");
        agent
    }

    /// Deploys an agent or a new version of one, and returns the deployment.
    pub(crate) async fn deploy(&self, name: &str, module: &[u8], manifest: Value) -> Value {
        let (status, deployment) = self.try_deploy(name, module, manifest).await;
        assert_eq!(status, 201, "{deployment}");
        deployment
    }

    pub(crate) async fn try_deploy(&self, name: &str, module: &[u8], manifest: Value) -> (u16, Value) {
        let request = json!({ "name": name, "module": STANDARD.encode(module), "manifest": manifest });
        self.request(Method::POST, "agents", &request).await
    }

    /// Sends a message to an agent and returns the content of its reply.
    pub(crate) async fn invoke(&self, name: &str, performative: &str, content: Value) -> Value {
        let message = json!({ "performative": performative, "content": content });
        self.post(&format!("agents/{name}/invoke"), &message).await["content"].take()
    }

    pub(crate) async fn stop(self) {
        self.tasks.followers.shutdown().begin();
        self.tasks.followers.join(Duration::from_secs(30)).await.unwrap();
    }
}
