//! Runs the `bowline doctor` checks inside the node.
//!
//! Subsystem checks read the same status routes as `doctor`, in process and with the caller's credential. The checks load
//! the store, so one caller at a time runs them and the others get the cached results.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::ConnectInfo;
use axum::http::request::Parts;
use axum::http::{HeaderMap, Request, StatusCode};
use axum::routing::get;
use bowline_event_log::checks::{BackupFacts, ClockOffset, NodeFacts};
use bowline_http::with_common_middleware;
use bowline_runtime::{Fact, NamedFinding, async_trait};
use bowline_store::{DiagnosisScope, Diagnostics, StoreFacts};
use bowline_subsystem::{CheckContext, HealthResponseSource, SelfDiagnostics};
use bowline_types::parse_foreign;
use serde_json::{Value, json};
use tokio::time::timeout;
use tower::Service as _;

use crate::recent::SingleFlightCache;
use crate::routes::node_keys;
use crate::state::GatewayState;

/// The maximum age of cached results.
const AGE_MAX: Duration = Duration::from_secs(30);

/// How long a request waits for fresh results. Confirming a stalled follower takes three seconds.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Time limit of one status route, and of the backup destination.
const SOURCE_TIME_MAX: Duration = Duration::from_secs(3);

const STATUS_BYTES_MAX: usize = 8 << 20;

/// Headers that are not forwarded: the results cover all tenants and are shared between administrators.
const DROPPED_HEADERS: [&str; 3] = ["accept-encoding", "content-length", "x-organization-id"];

const UNFINISHED_REASON: &str = "the check has not finished; retry, or run `bowline doctor`";

/// The reason reported for a check that cannot run inside the node.
pub(crate) const EXTERNAL_ONLY_REASON: &str = "only `bowline doctor` runs this check, from outside the node";

/// The store's facts and the subsystems' findings.
#[derive(Debug, Clone)]
pub(crate) struct DoctorCheckResults {
    pub(crate) store: Fact<StoreFacts>,
    pub(crate) database_clock: Fact<ClockOffset>,
    pub(crate) backup: Fact<BackupFacts>,
    pub(crate) subsystem_findings: Vec<NamedFinding>,
}

impl DoctorCheckResults {
    fn missing(reason: &str) -> Self {
        let reason = reason.to_owned();
        Self {
            store: Err(reason.clone()),
            database_clock: Err(reason.clone()),
            backup: Err(reason),
            subsystem_findings: Vec::new(),
        }
    }
}

/// Runs the `bowline doctor` checks inside the node, and caches their last results.
#[derive(Debug)]
pub(crate) struct DoctorCheckRunner {
    self_diagnostics: Option<Arc<dyn SelfDiagnostics>>,
    routes: Vec<Router>,
    recent: SingleFlightCache<DoctorCheckResults>,
}

impl DoctorCheckRunner {
    /// Creates the runner with no cached results. `routes` are the subsystems' routers.
    pub(crate) fn new(self_diagnostics: Option<Arc<dyn SelfDiagnostics>>, routes: Vec<Router>) -> Self {
        Self { self_diagnostics, routes, recent: SingleFlightCache::new(AGE_MAX) }
    }

    /// The last results, or new ones if those are too old. `caller` is the request of an administrator of all tenants.
    pub(crate) async fn results(
        &self,
        api: &GatewayState,
        node: &NodeFacts,
        caller: &Parts,
    ) -> DoctorCheckResults {
        let Some(self_diagnostics) = &self.self_diagnostics else {
            return DoctorCheckResults::missing(EXTERNAL_ONLY_REASON);
        };
        let compute = || {
            let self_diagnostics = Arc::clone(self_diagnostics);
            let inside = InProcessNodeClient::new(api, node, caller);
            Box::pin(async move {
                let checks = async {
                    run_checks(self_diagnostics.as_ref(), &inside, self_diagnostics.inspector().await).await
                };
                let (examined, backup) = tokio::join!(checks, newest_backup(&inside.api));
                DoctorCheckResults { backup, ..examined }
            })
        };
        if let Some(found) = self.recent.get(WAIT_MAX, compute).await {
            return found;
        }
        // A slow store must not hide the checks that do not need it.
        let inside = InProcessNodeClient::new(api, node, caller);
        Box::pin(run_checks(self_diagnostics.as_ref(), &inside, Err(UNFINISHED_REASON.to_owned()))).await
    }
}

async fn newest_backup(api: &GatewayState) -> Fact<BackupFacts> {
    let Some(backups) = &api.backups else {
        return Err("no backup destination specified: set backup.destination".to_owned());
    };
    let facts = timeout(SOURCE_TIME_MAX, backups.facts()).await;
    facts.map_err(|_| "the backup destination did not respond in time".to_owned())?
}

/// Runs every check except the one for backups.
async fn run_checks(
    self_diagnostics: &dyn SelfDiagnostics,
    answers: &InProcessNodeClient,
    inspector: Fact<Arc<dyn Diagnostics>>,
) -> DoctorCheckResults {
    let clock = &answers.api.line.clock;
    let (store, database_clock) = match &inspector {
        Ok(inspector) => {
            let sent_at = clock.now();
            let database_time = inspector.database_time().await;
            let offset = database_time
                .map(|database_time| ClockOffset::from_round_trip(database_time, sent_at, clock.now()));
            let facts = inspector.diagnose(DiagnosisScope::default()).await;
            (facts.map_err(|error| error.to_string()), offset.map_err(|error| error.to_string()))
        }
        Err(reason) => (Err(reason.clone()), Err(reason.clone())),
    };
    let context = CheckContext {
        responses: answers,
        store: &store,
        inspector: &inspector,
        external_services: BTreeMap::new(),
        selected_checks: &[],
        now: clock.now(),
    };
    let of_parts = self_diagnostics.run_checks(&context).await;
    DoctorCheckResults {
        store,
        database_clock,
        backup: Err(UNFINISHED_REASON.to_owned()),
        subsystem_findings: of_parts,
    }
}

/// Serves the checks' requests to the node in process, without a network connection.
struct InProcessNodeClient {
    api: GatewayState,
    node: NodeFacts,
    router: Router,
    headers: HeaderMap,
    peer: Option<ConnectInfo<SocketAddr>>,
}

impl InProcessNodeClient {
    fn new(api: &GatewayState, node: &NodeFacts, caller: &Parts) -> Self {
        let own = Router::new()
            .route("/api/v1/node-keys", get(node_keys::states))
            .route("/api/v1/rewinds", get(crate::routes::rewinds::status))
            .with_state(api.clone());
        let routes = api.doctor_checks.routes.iter().cloned().fold(own, Router::merge);
        let mut headers = caller.headers.clone();
        for name in DROPPED_HEADERS {
            headers.remove(name);
        }
        let peer = caller.extensions.get::<ConnectInfo<SocketAddr>>().copied();
        Self {
            api: api.clone(),
            node: node.clone(),
            router: with_common_middleware(routes, api.access.clone()),
            headers,
            peer,
        }
    }

    async fn get(&self, path: &str) -> Fact<Value> {
        let mut request = Request::get(path).body(Body::empty()).map_err(|error| error.to_string())?;
        request.headers_mut().clone_from(&self.headers);
        if let Some(peer) = self.peer {
            request.extensions_mut().insert(peer);
        }
        // A router is always ready, so `poll_ready` is not needed.
        let responding = self.router.clone().call(request);
        let Ok(response) = timeout(SOURCE_TIME_MAX, responding)
            .await
            .map_err(|_| format!("{path} did not respond in time"))?;
        if response.status() != StatusCode::OK {
            return Err(format!("{path} returned {}", response.status().as_u16()));
        }
        let body =
            to_bytes(response.into_body(), STATUS_BYTES_MAX).await.map_err(|error| error.to_string())?;
        parse_foreign(&body).map_err(|error| format!("cannot parse the response: {error}"))
    }
}

#[async_trait]
impl HealthResponseSource for InProcessNodeClient {
    async fn node(&self, path: &[&str]) -> Fact<Value> {
        match path {
            ["health", "detailed"] => serde_json::to_value(&self.node).map_err(|error| error.to_string()),
            ["health", "settings"] => Ok(json!({ "settings": self.api.settings })),
            ["status"] => Ok(json!({ "roles": self.api.roles })),
            _ => self.get(&format!("/{}", path.join("/"))).await,
        }
    }

    async fn listener(&self, _: &str, _: &[&str]) -> Option<Fact<Value>> {
        None
    }
}
