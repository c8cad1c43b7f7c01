//! A test gateway on a free port, with a real embedded store and no event log background tasks. Tests supply
//! fake subsystems, since each real one has its own suite.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bowline_event_log::checks::METRICS_READ;
use bowline_gateway::{
    ApiSurface, Config, DrainFlag, GatewayDependencies, GatewayService, SubsystemContributions,
};
use bowline_http::Error;
use bowline_runtime::{Clock, ShutdownSignal, SystemClock};
use bowline_schemas::SchemaRegistry;
use bowline_store::{EventLogStore, SqliteConfig, SqliteStore};
use bowline_types::{Limits, Secret};
use bowline_ves::{SecretKey, SequencerSigner};
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::JoinHandle;
use uuid::Uuid;

/// The administrator API key.
pub(crate) const ADMIN_KEY: &str = "admin-key-of-tests";

/// A timeout longer than any response should take.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// A running gateway.
pub(crate) struct TestGateway {
    pub(crate) address: SocketAddr,
    pub(crate) drain: DrainFlag,
    shutdown: ShutdownSignal,
    running: JoinHandle<Result<(), Error>>,
    _folder: TempDir,
}

/// A fully read response.
#[derive(Debug)]
pub(crate) struct TestResponse {
    pub(crate) status: u16,
    pub(crate) text: String,
}

impl TestResponse {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }
}

impl TestGateway {
    /// Starts a gateway without subsystems.
    pub(crate) async fn start(serves: ApiSurface) -> Self {
        Self::start_with(serves, SubsystemContributions::default()).await
    }

    /// Starts a gateway with the given subsystems.
    pub(crate) async fn start_with(serves: ApiSurface, parts: SubsystemContributions) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (store, _) = SqliteStore::open(SqliteConfig::new(folder.path().join("line.db"))).await.unwrap();
        let drain = DrainFlag::default();
        let mut config = Config { port: 0, ..Config::default() };
        config.auth.bootstrap_admin_api_key = Some(Secret::new(ADMIN_KEY));
        let dependencies = dependencies(Arc::new(store), drain.clone(), serves, parts);
        let service = GatewayService::build(config, dependencies).await.unwrap();
        let address = service.address();
        let shutdown = ShutdownSignal::new();
        let running = tokio::spawn(service.run(shutdown.clone(), RESPONSE_TIMEOUT));
        Self { address, drain, shutdown, running, _folder: folder }
    }

    pub(crate) async fn request(&self, method: &str, path: &str, key: Option<&str>) -> TestResponse {
        // This fails harmlessly if the provider is already installed.
        drop(rustls::crypto::ring::default_provider().install_default());
        let client = reqwest::Client::builder().timeout(RESPONSE_TIMEOUT).build().unwrap();
        let request = client.request(method.parse().unwrap(), format!("http://{}{path}", self.address));
        let request = key.into_iter().fold(request, |request, key| request.header("x-api-key", key));
        let response = request.body("{}").send().await.unwrap();
        TestResponse { status: response.status().as_u16(), text: response.text().await.unwrap() }
    }

    /// Sends a GET request with the administrator key.
    pub(crate) async fn get(&self, path: &str) -> TestResponse {
        self.request("GET", path, Some(ADMIN_KEY)).await
    }

    /// Stops the gateway and returns its result.
    pub(crate) async fn stop(self) -> Result<(), Error> {
        self.shutdown.begin();
        tokio::time::timeout(RESPONSE_TIMEOUT, self.running).await.unwrap().unwrap()
    }
}

fn dependencies(
    store: Arc<dyn EventLogStore>,
    drain: DrainFlag,
    serves: ApiSurface,
    parts: SubsystemContributions,
) -> GatewayDependencies {
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let key = SecretKey::from_seed([1; 32]);
    let signer = Arc::new(SequencerSigner { sequencer_id: Uuid::from_u128(33), key_version: 1, key });
    let (_, line) = bowline_event_log::EventLogService::build(
        &bowline_event_log::Config::default(),
        bowline_event_log::EventLogDependencies {
            store: Arc::clone(&store),
            signer,
            clock: Arc::clone(&clock),
            payloads: None,
        },
    );
    let read_back = [bowline_gateway::METRICS_READ, &METRICS_READ].concat();
    GatewayDependencies {
        schemas: SchemaRegistry::new(bowline_schemas::Config::default(), store, clock),
        line,
        subsystems: parts,
        limits: Limits::default(),
        metrics: bowline_runtime::install_metrics(&read_back).unwrap(),
        drain,
        roles: vec!["gateway"],
        api_surface: serves,
    }
}
