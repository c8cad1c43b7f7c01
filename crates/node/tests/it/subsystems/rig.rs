//! A test harness: an [`NodeCore`] with every subsystem, served on a loopback port, and one organization that
//! uses it.
//!
//! The harness reaches subsystems only through HTTP and the store, so it does not depend on their Rust
//! interfaces. It omits what `Node` adds: rewind detection, disk monitoring, key rotation and the archive.

use std::panic::{AssertUnwindSafe, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

pub(crate) use bowline_conformance::wait_until_mut as until;
use bowline_conformance::{TestDatabase, TestEngine, events, within_deadline};
use bowline_node::{
    Config, DataFolder, NetworkOverrides, NodeCore, NodeCoreResources, subsystems_with_network,
};
use bowline_runtime::{ShutdownSignal, SystemClock};
use bowline_store::EventLogStore;
use bowline_types::{Secret, StreamId, TenantId};
use bowline_ves::{Draft, Envelope, sign_envelope};
use futures_util::FutureExt as _;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::task::JoinHandle;
use uuid::Uuid;

const OPERATOR_KEY: &str = "operator-key-for-tests";
const DRAIN_TIME_MAX: Duration = Duration::from_secs(25);
/// Shorter than the ten seconds after which the gateway closes an idle connection.
const IDLE_TIME_MAX: Duration = Duration::from_secs(5);

/// A running node.
pub(crate) struct InProcessTestNode {
    pub(crate) store: Arc<dyn EventLogStore>,
    /// The stream that [`Self::append`] writes to. Its tenant is the organization.
    pub(crate) stream: StreamId,
    /// The organization's administrator.
    pub(crate) admin: NodeTestClient,
    /// The node's administrator.
    pub(crate) operator: NodeTestClient,
    shutdown: ShutdownSignal,
    running: JoinHandle<Result<(), bowline_node::Error>>,
    _data: TempDir,
}

/// An HTTP client with one API key.
#[derive(Debug)]
pub(crate) struct NodeTestClient {
    http: reqwest::Client,
    origin: String,
    key: String,
}

/// An HTTP response.
#[derive(Debug)]
pub(crate) struct NodeTestResponse {
    pub(crate) status: u16,
    /// Null unless the body is JSON.
    pub(crate) body: Value,
    pub(crate) text: String,
}

/// Runs a test with a database of its own, which is removed even if the test fails.
pub(crate) fn run<T: Future<Output = ()>>(engine: TestEngine, test: impl FnOnce(Arc<TestDatabase>) -> T) {
    crate::database::run(async {
        let database = Arc::new(Box::pin(TestDatabase::new(engine, bowline_node::schema())).await);
        let outcome = AssertUnwindSafe(Box::pin(test(Arc::clone(&database)))).catch_unwind().await;
        database.remove().await;
        if let Err(panic) = outcome {
            resume_unwind(panic);
        }
    });
}

/// The content of a JSON string.
#[track_caller]
pub(crate) fn text(value: &Value) -> String {
    let Some(text) = value.as_str() else { panic!("{value} is not a string") };
    text.to_owned()
}

impl InProcessTestNode {
    pub(crate) async fn start(database: &TestDatabase) -> Self {
        Self::start_with(database, |_| {}).await
    }

    /// `adjust` receives settings that allow deliveries to the loopback address, poll often and retry after a second.
    pub(crate) async fn start_with(database: &TestDatabase, adjust: impl FnOnce(&mut Config)) -> Self {
        let store = Box::pin(database.open()).await;
        Box::pin(Self::start_on(store, adjust)).await
    }

    /// Like [`Self::start_with`], for an open store with the tables of [`bowline_node::schema`].
    pub(crate) async fn start_on(store: Arc<dyn EventLogStore>, adjust: impl FnOnce(&mut Config)) -> Self {
        let data = tempfile::tempdir().unwrap();
        let mut config = Box::new(test_config(&data));
        adjust(&mut config);
        let problems = config.problems();
        assert!(problems.is_empty(), "{problems:?}");

        let folder = DataFolder::open(data.path()).unwrap();
        // `Node` creates this folder, in which the checkpoint log keeps its local copy.
        std::fs::create_dir(data.path().join("continuity")).unwrap();
        let host = NodeCoreResources {
            store: Arc::clone(&store),
            clock: Arc::new(SystemClock),
            sequencer: folder.sequencer(&config.sequencer).unwrap(),
            keys: &folder,
            metrics: bowline_runtime::install_metrics(&[]).unwrap(),
            instance: format!("rig-{}", Uuid::new_v4()),
            diagnostics: None,
        };
        let parts = subsystems_with_network(&config, NetworkOverrides::default());
        let (assembly, dependencies) = Box::pin(NodeCore::build(&config, &parts, host)).await.unwrap();
        let gateway =
            Box::pin(bowline_gateway::GatewayService::build(config.api, dependencies)).await.unwrap();
        let operator = NodeTestClient::new(format!("http://{}", gateway.address()));

        let shutdown = ShutdownSignal::new();
        let signal = shutdown.clone();
        let stop = async move { signal.begun().await };
        let serve = move |closing: ShutdownSignal| gateway.run(closing, DRAIN_TIME_MAX);
        let running = tokio::spawn(Box::pin(assembly.run(serve, stop)));

        let stream = events::new_stream();
        let agent_key = json!({
            "tenantId": stream.tenant_id,
            "agentId": events::draft(stream).source_agent_id,
            "keyId": 1,
            "publicKey": events::agent_key().public(),
        });
        operator.post("/api/v1/agents/keys", agent_key).await.success();
        let admin = operator.create_key(stream.tenant_id, json!({ "admin": true })).await;
        Self { store, stream, admin, operator, shutdown, running, _data: data }
    }

    /// Drains the node and closes the store. Fails the test if a task of the node has failed.
    pub(crate) async fn stop(self) {
        self.shutdown.begin();
        within_deadline(self.running).await.unwrap().unwrap();
    }

    /// A new event for the entity of type `order` with ID `o-1`, in the test node's stream.
    pub(crate) fn draft(&self, event_type: &str, payload: Value) -> Draft {
        Draft {
            event_type: event_type.to_owned(),
            payload: payload.to_string().into(),
            ..events::draft(self.stream)
        }
    }

    /// Signs an event and sends it, optionally with the ID of its cause.
    pub(crate) async fn ingest(&self, draft: Draft, cause: Option<&str>) -> NodeTestResponse {
        let envelope = sign_envelope(draft, &events::agent_key()).unwrap();
        let event: Value = serde_json::from_str(&envelope.to_json()).unwrap();
        let body = json!({ "agentId": envelope.source_agent_id, "events": [event], "causedBy": cause });
        self.operator.post("/api/v1/ves/events/ingest", body).await
    }

    /// Appends a new event and returns its ID.
    pub(crate) async fn append(&self, event_type: &str, payload: Value) -> String {
        let draft = self.draft(event_type, payload);
        let id = draft.event_id.to_string();
        let ingested = self.ingest(draft, None).await.success();
        assert_eq!(ingested["eventsAccepted"], 1, "{ingested}");
        id
    }

    /// Creates a trigger with one action, named after the event type that it matches.
    pub(crate) async fn create_trigger(&self, event_type: &str, action_type: &str, config: Value) {
        let trigger = json!({
            "name": event_type,
            "registry": "line",
            "conditions": [{ "condition_type": "event_type_equals", "value": event_type }],
            "actions": [{ "action_type": action_type, "config": config }],
        });
        self.admin.post("/api/v1/triggers", trigger).await.success();
    }

    /// Defines a `rest` action that any client may call. The members of `overrides` replace those of the definition.
    pub(crate) async fn define_action(&self, name: &str, url: &str, overrides: Value) {
        let mut definition = json!({ "action_type": "rest", "config": { "url": url }, "secrets": {}, "callers": ["client:*"] });
        for (member, value) in overrides.as_object().unwrap() {
            definition[member] = value.clone();
        }
        self.admin.put(&format!("/api/v1/actions/{name}"), definition).await.success();
    }

    /// Requests a call without waiting for it.
    pub(crate) async fn call(&self, action: &str, request: Value) -> NodeTestResponse {
        self.admin.post(&format!("/api/v1/actions/{action}/calls"), request).await
    }

    /// Requests a call that must be accepted, and returns its ID.
    pub(crate) async fn start_call(&self, action: &str, request: Value) -> String {
        text(&self.call(action, request).await.success()["data"]["id"])
    }

    /// Waits until a call is neither queued, in flight nor awaiting approval, and returns it.
    pub(crate) async fn finished_call(&self, id: &str) -> Value {
        let path = format!("/api/v1/calls/{id}");
        let mut call = Value::Null;
        until(async || {
            call = self.admin.get(&path).await.success()["data"].take();
            !matches!(call["state"].as_str(), Some("awaiting_approval" | "waiting" | "running"))
        })
        .await;
        call
    }

    pub(crate) async fn story(&self, id: &str) -> Value {
        self.admin.get(&format!("/api/v1/stories/{id}")).await.success()
    }

    /// Waits until a story has a step of this type, and returns that step.
    pub(crate) async fn wait_for_step(&self, id: &str, event_type: &str) -> Value {
        let mut found = None;
        until(async || {
            let story = self.story(id).await;
            let steps = story["steps"].as_array().unwrap();
            found = steps.iter().find(|step| step["event_type"] == event_type).cloned();
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Reads an event of the test node's stream from the store.
    pub(crate) async fn stored_event(&self, id: &str) -> Envelope {
        let event = self.store.event(self.stream, id.parse().unwrap()).await.unwrap();
        event.expect("the stream has no such event").envelope
    }

    /// The number of events in the test node's stream.
    pub(crate) async fn event_count(&self) -> u64 {
        self.store.head(self.stream).await.unwrap().map_or(0, |stream| stream.head)
    }

    /// The query parameters that select the test node's stream.
    pub(crate) fn stream_query(&self) -> String {
        format!("tenant_id={}&store_id={}", self.stream.tenant_id, self.stream.store_id)
    }
}

impl NodeTestClient {
    fn new(origin: String) -> Self {
        drop(rustls::crypto::ring::default_provider().install_default());
        let http = reqwest::Client::builder()
            .no_proxy()
            // Loading the system's root certificates takes longer than most tests.
            .tls_certs_only([] as [reqwest::Certificate; 0])
            .pool_idle_timeout(IDLE_TIME_MAX)
            .build()
            .unwrap();
        Self { http, origin, key: OPERATOR_KEY.to_owned() }
    }

    /// Creates an API key with options such as `admin` or `readOnly`, and returns a client that uses it.
    pub(crate) async fn create_key(&self, tenant_id: TenantId, mut options: Value) -> Self {
        options["tenantId"] = json!(tenant_id);
        let created =
            self.post(&format!("/api/v1/agents/{}/api-keys", Uuid::new_v4()), options).await.success();
        self.with_key(text(&created["apiKey"]))
    }

    pub(crate) fn with_key(&self, key: String) -> Self {
        Self { http: self.http.clone(), origin: self.origin.clone(), key }
    }

    pub(crate) async fn get(&self, path: &str) -> NodeTestResponse {
        NodeTestResponse::send(self.request(Method::GET, path)).await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> NodeTestResponse {
        NodeTestResponse::send(self.request(Method::POST, path).json(&body)).await
    }

    pub(crate) async fn put(&self, path: &str, body: Value) -> NodeTestResponse {
        NodeTestResponse::send(self.request(Method::PUT, path).json(&body)).await
    }

    pub(crate) async fn delete(&self, path: &str) -> NodeTestResponse {
        NodeTestResponse::send(self.request(Method::DELETE, path)).await
    }

    /// A request with this client's key, for [`NodeTestResponse::send`].
    pub(crate) fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.anonymous(method, path).header("x-api-key", self.key.as_str())
    }

    /// A request without a credential, for [`NodeTestResponse::send`].
    pub(crate) fn anonymous(&self, method: Method, path: &str) -> RequestBuilder {
        self.http.request(method, format!("{}{path}", self.origin))
    }
}

impl NodeTestResponse {
    /// Sends a request.
    pub(crate) async fn send(request: RequestBuilder) -> Self {
        let response = request.send().await.unwrap();
        let status = response.status().as_u16();
        let text = response.text().await.unwrap();
        Self { status, body: serde_json::from_str(&text).unwrap_or_default(), text }
    }

    /// Asserts a 2xx status, and returns the body.
    #[track_caller]
    pub(crate) fn success(self) -> Value {
        assert!((200..300).contains(&self.status), "{}: {}", self.status, self.text);
        self.body
    }

    #[track_caller]
    pub(crate) fn assert_error(&self, status: u16, code: &str) {
        assert_eq!(self.status, status, "{}", self.text);
        assert_eq!(self.body["error"]["code"], code, "{}", self.text);
    }
}

fn test_config(data: &TempDir) -> Config {
    let mut config = Config { data: data.path().to_owned(), ..Config::default() };
    config.api.port = 0;
    config.api.auth.bootstrap_admin_api_key = Some(Secret::new(OPERATOR_KEY));
    config.triggers.matching.poll_ms = 100;
    config.triggers.delivery.allow = vec!["127.0.0.1".to_owned()];
    config.triggers.delivery.poll_ms = 100;
    config.triggers.delivery.retry_secs = vec![1];
    config
}
