//! The simulated node: the same assembly that `node::Node` runs, on a simulated clock, disk and network.
//!
//! Requests go directly to the gateway's router, bypassing sockets. The node is either shut down gracefully
//! or dropped abruptly.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use anyhow::{Result, anyhow, ensure};
use axum::Router;
use axum::body::Body;
use axum::extract::ConnectInfo;
use axum::http::{Request, header};
use bowline_event_log::AutoCommit;
use bowline_gateway::DrainFlag;
use bowline_node::{
    Config, NetworkOverrides, NodeCore, NodeCoreResources, schema_of, subsystems_with_network,
};
use bowline_runtime::ShutdownSignal;
use bowline_store::{
    DatabaseSchema, DiskSpaceState, EventLogStore, SqliteConfig, SqliteExecutionMode, SqliteStore,
};
use bowline_subsystem::{KeyFileError, KeyFiles};
use bowline_types::{Secret, TenantId};
use bowline_ves::SecretKey;
use http_body_util::BodyExt;
use tokio::task::JoinHandle;
use tower::ServiceExt;
use uuid::Uuid;

use crate::follower::FollowerSubsystem;
use crate::receivers::SimulatedReceivers;
use crate::time::{SimulatedClock, SimulatedDiskLatency};

/// The administrator's key.
const ADMIN_KEY: &str = "simulated-administrator";
/// The sequencer's id.
const SEQUENCER_ID: Uuid = Uuid::from_u128(33);
/// The instance name.
const INSTANCE: &str = "simulated";
/// The WAL size in pages that triggers a checkpoint. It is small so that runs include many checkpoints.
const CHECKPOINT_WAL_PAGES: u32 = 60;

/// Returns the sequencer's key, which the export verifier trusts.
pub(crate) fn sequencer_key() -> SecretKey {
    SecretKey::from_seed([33; 32])
}

/// The environment that outlives a node.
#[derive(Debug, Clone)]
pub(crate) struct NodeEnvironment {
    pub(crate) database: String,
    pub(crate) clock: Arc<SimulatedClock>,
    pub(crate) latency: Arc<SimulatedDiskLatency>,
    pub(crate) receivers: SimulatedReceivers,
}

/// A running node.
#[derive(Debug)]
pub(crate) struct SimulatedNode {
    router: Router,
    store: Arc<dyn EventLogStore>,
    drain: DrainFlag,
    stop: ShutdownSignal,
    running: JoinHandle<Result<(), bowline_node::Error>>,
}

/// An HTTP response.
#[derive(Debug, Clone)]
pub(crate) struct HttpResponse {
    pub(crate) status: u16,
    pub(crate) body: String,
}

/// Provides the keys of the node's components, which are the same in every run.
#[derive(Debug)]
struct FixedKeyFiles;

impl KeyFiles for FixedKeyFiles {
    fn key(&self, _: &'static str) -> Result<Secret, KeyFileError> {
        Ok(Secret::new("07".repeat(32)))
    }
}

impl SimulatedNode {
    /// Opens the store and starts everything.
    pub(crate) async fn start(environment: &NodeEnvironment) -> Result<Self> {
        let config = config();
        let problems = config.problems();
        ensure!(problems.is_empty(), "{}", problems.join("; "));
        let mut parts = subsystems_with_network(
            &config,
            NetworkOverrides { transport: Some(Arc::new(environment.receivers.clone())) },
        );
        parts.push(Box::new(FollowerSubsystem));
        let store = open(environment, schema_of(&parts)).await?;
        let host = NodeCoreResources {
            store: Arc::clone(&store),
            clock: Arc::clone(&environment.clock) as _,
            sequencer: (SEQUENCER_ID, sequencer_key()),
            keys: &FixedKeyFiles,
            metrics: bowline_runtime::install_metrics(&[])?,
            instance: INSTANCE.to_owned(),
            diagnostics: None,
        };
        let (assembly, gateway) = Box::pin(NodeCore::build(&config, &parts, host)).await?;
        let drain = gateway.drain.clone();
        let stop = ShutdownSignal::new();
        let stopping = ShutdownSignal::new();
        let (router, background) = bowline_gateway::router(config.api, gateway, stopping.clone());
        let serve = move |closing: ShutdownSignal| async move {
            let close = async {
                closing.begun().await;
                stopping.begin();
            };
            tokio::join!(close, background);
            Ok(())
        };
        let stopped = stop.clone();
        let running = tokio::spawn(Box::pin(assembly.run(serve, async move { stopped.begun().await })));
        Ok(Self { router, store, drain, stop, running })
    }

    /// Sends a request as the administrator.
    pub(crate) async fn call(router: Router, method: &str, path: &str, body: String) -> Result<HttpResponse> {
        Self::call_for(None, router, method, path, body).await
    }

    /// Sends a request as the administrator, optionally on behalf of an organization.
    pub(crate) async fn call_for(
        organization: Option<TenantId>,
        router: Router,
        method: &str,
        path: &str,
        body: String,
    ) -> Result<HttpResponse> {
        let caller = SocketAddr::from((Ipv4Addr::LOCALHOST, 40_000));
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("x-api-key", ADMIN_KEY)
            .header(header::CONTENT_TYPE, "application/json")
            .extension(ConnectInfo(caller));
        if let Some(organization) = organization {
            request = request.header("x-organization-id", organization.to_string());
        }
        let response = router.oneshot(request.body(Body::from(body))?).await?;
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.map_err(|error| anyhow!("{error}"))?.to_bytes();
        Ok(HttpResponse { status, body: String::from_utf8_lossy(&body).into_owned() })
    }

    /// Returns the node's router.
    pub(crate) fn router(&self) -> Router {
        self.router.clone()
    }

    /// Reopens the store's write gate, as the node's disk monitor does when space is available again.
    pub(crate) fn resume_writes(&self) {
        if let Some(gate) = self.store.gate() {
            gate.set(DiskSpaceState::Enough);
        }
    }

    /// Returns whether the node is shutting down on its own, which happens when a critical task ends.
    pub(crate) fn has_failed(&self) -> bool {
        self.drain.has_begun()
    }

    /// Shuts the node down gracefully.
    pub(crate) async fn stop(self) -> Result<()> {
        self.stop.begin();
        Ok(self.running.await??)
    }
}

/// Returns the node's configuration. Poll intervals, leases and delays are short so that they elapse within
/// the few seconds that a simulated node runs.
fn config() -> Config {
    let mut config = Config::default();
    config.api.auth.bootstrap_admin_api_key = Some(Secret::new(ADMIN_KEY));
    config.line.commitments.auto = AutoCommit::Unclaimed;
    config.line.commitments.events = 25;
    config.line.commitments.age_secs = 5;
    config.triggers.matching.poll_ms = 500;
    config.triggers.matching.lease_secs = 3;
    config.triggers.delivery.poll_ms = 500;
    config.triggers.delivery.retry_secs = vec![1];
    config.triggers.delivery.lease_secs = 3;
    config
}

async fn open(environment: &NodeEnvironment, schema: DatabaseSchema) -> Result<Arc<dyn EventLogStore>> {
    let config = SqliteConfig {
        schema,
        execution: SqliteExecutionMode::Tasks(Arc::clone(&environment.latency) as _),
        checkpoint_pages: CHECKPOINT_WAL_PAGES,
        ..SqliteConfig::new(&environment.database)
    };
    let (store, _) = SqliteStore::open(config).await?;
    Ok(Arc::new(store))
}
