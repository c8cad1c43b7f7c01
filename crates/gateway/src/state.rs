//! State shared by the routes: the event log, the settings and access control.
//!
//! It is immutable while the gateway runs, except for fields that have their own locks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use bowline_causation::{AutomationRegistry, CausationJournal};
use bowline_event_log::explain::{EventLogLifecycleSource, LifecycleStepSource};
use bowline_event_log::{EventLogHandle, StreamPageCacheRegistry};
use bowline_http::{
    AccessConfig, AccessControl, ClusterApiKeyRegistry, EventStreamLimits, EventStreamService,
};
use bowline_runtime::{MetricsHandle, OpaqueArc, ShutdownSignal};
use bowline_schemas::SchemaRegistry;
use bowline_subsystem::{ExternalService, FactSource, SelfDiagnostics, TraceContextRecorder};
use bowline_types::Limits;
use serde_json::{Map, Value};

use crate::backups::BackupService;
use crate::config::Config;
use crate::examination::DoctorCheckRunner;
use crate::facts::CachedFactSource;
use crate::history::MetricsHistory;
use crate::openapi::OpenApiDocumentCache;
use crate::routes::health_paths;
use crate::routes::node_keys::KeyRotator;
use crate::streamed_event::SharedStreamEvent;

/// A flag that marks the node as draining, shared with the shutdown task.
#[derive(Debug, Clone, Default)]
pub struct DrainFlag(Arc<AtomicBool>);

impl DrainFlag {
    /// Starts draining. From then on, `/ready` returns 503.
    pub fn begin(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Returns whether draining has started.
    pub fn has_begun(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// The subset of the API that a process serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ApiSurface {
    /// The full API.
    Everything,
    /// Only health checks and metrics.
    VitalSigns,
}

/// The dependencies of the gateway.
#[derive(Debug, Clone)]
pub struct GatewayDependencies {
    /// The event log.
    pub line: EventLogHandle,
    /// The payload schema registry.
    pub schemas: SchemaRegistry,
    /// Routes, event lifecycle steps and statistics from the node's subsystems.
    pub subsystems: SubsystemContributions,
    /// Request limits.
    pub limits: Limits,
    /// Renders the metrics for `/metrics`.
    pub metrics: MetricsHandle,
    /// Whether the node is draining.
    pub drain: DrainFlag,
    /// The names of this process's roles.
    pub roles: Vec<&'static str>,
    /// The subset of the API to serve.
    pub api_surface: ApiSurface,
}

/// What the subsystems contribute to the gateway, in the order in which the node lists them.
#[derive(Debug, Clone, Default)]
pub struct SubsystemContributions {
    /// The subsystems' routers, each with its state applied.
    pub routes: Vec<Router>,
    /// The OpenAPI document for all routes. If `None`, it covers only the gateway's own routes.
    pub openapi: Option<OpenApiDocumentCache>,
    /// Sources of the steps in an event's lifecycle, in chronological order. The event log's own steps come
    /// first.
    pub lifecycle_sources: Vec<Arc<dyn LifecycleStepSource>>,
    /// Sources of subsystem statistics.
    pub facts: Vec<Arc<dyn FactSource>>,
    /// External services that the subsystems depend on, other than the store.
    pub external_services: Vec<Arc<dyn ExternalService>>,
    /// Runs the node's self-diagnostics. If `None`, the store and subsystem checks are skipped.
    pub self_diagnostics: Option<Arc<dyn SelfDiagnostics>>,
    /// Records the trace in which each event arrived.
    pub traces: Option<Arc<dyn TraceContextRecorder>>,
    /// Replicates API keys; `None` on an unclustered node.
    pub key_registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    /// Rejects requests that another node must serve.
    pub route_guard: Option<Arc<dyn bowline_subsystem::RouteGuard>>,
    /// Rotates the node's keys; `None` without a data directory.
    pub key_rotator: Option<Arc<dyn KeyRotator>>,
    /// Manages the node's backups; `None` if no backup location is configured.
    pub backups: Option<Arc<dyn BackupService>>,
    /// The node's effective settings, with secrets and URL credentials masked.
    pub settings: Map<String, Value>,
}

/// State for the event log and health routes. It is cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct GatewayState(OpaqueArc<GatewayStateInner>);

#[derive(Debug)]
pub(crate) struct GatewayStateInner {
    pub(crate) route_guard: Option<Arc<dyn bowline_subsystem::RouteGuard>>,
    pub(crate) line: EventLogHandle,
    pub(crate) journal: CausationJournal,
    pub(crate) schemas: SchemaRegistry,
    pub(crate) limits: Limits,
    pub(crate) metrics: MetricsHandle,
    pub(crate) drain: DrainFlag,
    pub(crate) lifecycle_sources: Vec<Arc<dyn LifecycleStepSource>>,
    pub(crate) roles: Vec<&'static str>,
    pub(crate) facts: Vec<CachedFactSource>,
    pub(crate) external_services: Vec<Arc<dyn ExternalService>>,
    /// The OpenAPI document for all of the node's routes.
    pub(crate) openapi: OpenApiDocumentCache,
    pub(crate) config: Config,
    pub(crate) access: AccessControl,
    pub(crate) streams: EventStreamService,
    /// Events shared among event stream subscribers.
    pub(crate) shared_events: StreamPageCacheRegistry<SharedStreamEvent>,
    /// Rates and latencies of the last hour.
    pub(crate) history: MetricsHistory,
    pub(crate) doctor_checks: DoctorCheckRunner,
    pub(crate) traces: Option<Arc<dyn TraceContextRecorder>>,
    pub(crate) key_registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    pub(crate) key_rotator: Option<Arc<dyn KeyRotator>>,
    pub(crate) backups: Option<Arc<dyn BackupService>>,
    pub(crate) settings: Map<String, Value>,
    pub(crate) started: Instant,
}

impl std::ops::Deref for GatewayState {
    type Target = GatewayStateInner;

    fn deref(&self) -> &GatewayStateInner {
        &self.0
    }
}

impl GatewayState {
    /// Builds the state and returns it with the subsystems' routers. Event streams end when `stopping`
    /// begins, at server shutdown.
    pub(crate) fn new(
        config: Config,
        dependencies: GatewayDependencies,
        stopping: ShutdownSignal,
    ) -> (Self, Vec<Router>) {
        let GatewayDependencies {
            line,
            schemas,
            subsystems: parts,
            limits,
            metrics,
            drain,
            roles,
            api_surface: _,
        } = dependencies;
        let store = Arc::clone(&line.store);
        let clock = Arc::clone(&line.clock);
        let description = parts.openapi.unwrap_or_else(|| OpenApiDocumentCache::new(Vec::new()));
        let without_query = description.without_query.clone();
        let access =
            AccessConfig { queryless_operations: without_query, ..config.access_config(health_paths()) };
        let access = AccessControl::with_registry(
            &access,
            limits.clone(),
            Arc::clone(&store),
            clock,
            parts.key_registry.clone(),
        );
        let streams = EventStreamLimits {
            open_max: limits.stream_connections_max,
            heartbeat: Duration::from_secs(config.heartbeat_secs.max(1)),
            slow_reader_max: Duration::from_secs(limits.slow_reader_secs_max),
        };
        let own: Arc<dyn LifecycleStepSource> =
            Arc::new(EventLogLifecycleSource::new(store, line.commitments.clone()));
        let shared_events = StreamPageCacheRegistry::new(line.reader.clone(), SharedStreamEvent::new);
        let api = Self(OpaqueArc::new(GatewayStateInner {
            journal: AutomationRegistry::new(line.clone()).journal().clone(),
            line,
            schemas,
            limits,
            metrics,
            drain,
            lifecycle_sources: [own].into_iter().chain(parts.lifecycle_sources).collect(),
            roles,
            facts: parts.facts.into_iter().map(CachedFactSource::new).collect(),
            external_services: parts.external_services,
            route_guard: parts.route_guard,
            openapi: description,
            config,
            access,
            streams: EventStreamService::new(streams, stopping),
            shared_events,
            history: MetricsHistory::default(),
            doctor_checks: DoctorCheckRunner::new(parts.self_diagnostics, parts.routes.clone()),
            traces: parts.traces,
            key_registry: parts.key_registry,
            key_rotator: parts.key_rotator,
            backups: parts.backups,
            settings: parts.settings,
            started: Instant::now(),
        }));
        (api, parts.routes)
    }
}
