//! The state that the routes share: the line, the settings, and access control.
//!
//! It does not change while the gateway runs, except for parts with locks of their own.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Router;
use bowline_causation::{Automation, Journal};
use bowline_http::{Access, AccessConfig, EventStreamLimits, EventStreams, KeyRegistry};
use bowline_line::explain::{ChapterSource, LineChapters};
use bowline_line::{Handle, SharedStreams};
use bowline_part::{Examiner, FactSource, Neighbour, TraceKeeper};
use bowline_runtime::{MetricsHandle, Shutdown};
use bowline_schemas::Registry;
use bowline_types::Limits;
use serde_json::{Map, Value};

use crate::backups::BackupKeeper;
use crate::config::Config;
use crate::examination::Examination;
use crate::facts::PartFacts;
use crate::history::History;
use crate::openapi::Description;
use crate::routes::node_keys::KeyRotator;
use crate::routes::vital_paths;
use crate::told::Told;

/// Whether the node is draining; shared with the task that stops it.
#[derive(Debug, Clone, Default)]
pub struct Drain(Arc<AtomicBool>);

impl Drain {
    /// From now on `/ready` answers 503.
    pub fn begin(&self) {
        self.0.store(true, Ordering::SeqCst);
    }

    /// Whether it has begun.
    pub fn has_begun(&self) -> bool {
        self.0.load(Ordering::SeqCst)
    }
}

/// How much of the API a process serves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Serves {
    /// All of it.
    Everything,
    /// Whether the process is well, and its metrics.
    VitalSigns,
}

/// The dependencies of the gateway.
#[derive(Debug, Clone)]
pub struct Dependencies {
    /// The line.
    pub line: Handle,
    /// The payloads' schemas.
    pub schemas: Registry,
    /// Routes, chapters and figures of the node's parts.
    pub parts: Parts,
    /// Bounds of requests.
    pub limits: Limits,
    /// The metrics, as `/metrics` renders them.
    pub metrics: MetricsHandle,
    /// Whether the node is on its way out.
    pub drain: Drain,
    /// The roles of this process, in words.
    pub roles: Vec<&'static str>,
    /// How much of the API is served.
    pub serves: Serves,
}

/// The parts' contributions to the gateway, in the order of the node's list.
#[derive(Debug, Clone, Default)]
pub struct Parts {
    /// Their routes, each with its state.
    pub routes: Vec<Router>,
    /// The description of their routes and the gateway's own; made of the latter alone if absent.
    pub description: Option<Description>,
    /// Sources of chapters in an event's life, in the order of time; the line's own chapters come before.
    pub chapters: Vec<Arc<dyn ChapterSource>>,
    /// Their figures.
    pub facts: Vec<Arc<dyn FactSource>>,
    /// Their neighbours, beside the store.
    pub neighbours: Vec<Arc<dyn Neighbour>>,
    /// The node's examination of itself; without one, checks of the store and of the parts are skipped.
    pub examiner: Option<Arc<dyn Examiner>>,
    /// Notes of the traces in which events come.
    pub traces: Option<Arc<dyn TraceKeeper>>,
    /// Replicates API keys; `None` on an unclustered node.
    pub key_registry: Option<Arc<dyn KeyRegistry>>,
    /// Rejects requests that another node must serve.
    pub route_guard: Option<Arc<dyn bowline_part::RouteGuard>>,
    /// Rotates the node's keys; none without a data folder.
    pub key_rotator: Option<Arc<dyn KeyRotator>>,
    /// The node's backups; none if its settings name no place for them.
    pub backups: Option<Arc<dyn BackupKeeper>>,
    /// The node's settings in force, with secrets and the credentials of addresses masked.
    pub settings: Map<String, Value>,
}

/// The state of the line's routes and the health pages; cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Api(Arc<Inner>);

#[derive(Debug)]
pub(crate) struct Inner {
    pub(crate) route_guard: Option<Arc<dyn bowline_part::RouteGuard>>,
    pub(crate) line: Handle,
    pub(crate) journal: Journal,
    pub(crate) schemas: Registry,
    pub(crate) limits: Limits,
    pub(crate) metrics: MetricsHandle,
    pub(crate) drain: Drain,
    pub(crate) chapters: Vec<Arc<dyn ChapterSource>>,
    pub(crate) roles: Vec<&'static str>,
    pub(crate) facts: Vec<PartFacts>,
    pub(crate) neighbours: Vec<Arc<dyn Neighbour>>,
    /// The description of everything that the node serves.
    pub(crate) description: Description,
    pub(crate) config: Config,
    pub(crate) access: Access,
    pub(crate) streams: EventStreams,
    /// The events that the readers of streams hold.
    pub(crate) told: SharedStreams<Told>,
    /// Rates and latencies of the last hour.
    pub(crate) history: History,
    pub(crate) examination: Examination,
    pub(crate) traces: Option<Arc<dyn TraceKeeper>>,
    pub(crate) key_registry: Option<Arc<dyn KeyRegistry>>,
    pub(crate) key_rotator: Option<Arc<dyn KeyRotator>>,
    pub(crate) backups: Option<Arc<dyn BackupKeeper>>,
    pub(crate) settings: Map<String, Value>,
    pub(crate) started: Instant,
}

impl std::ops::Deref for Api {
    type Target = Inner;

    fn deref(&self) -> &Inner {
        &self.0
    }
}

impl Api {
    /// Event streams end when `stopping` begins, which is when the server stops.
    pub(crate) fn new(config: Config, dependencies: Dependencies, stopping: Shutdown) -> (Self, Vec<Router>) {
        let Dependencies { line, schemas, parts, limits, metrics, drain, roles, serves: _ } = dependencies;
        let (store, clock) = (Arc::clone(&line.store), Arc::clone(&line.clock));
        let description = parts.description.unwrap_or_else(|| Description::of(Vec::new()));
        let without_query = description.without_query.clone();
        let access = AccessConfig { without_query, ..config.access(vital_paths()) };
        let access = Access::with_registry(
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
        let own: Arc<dyn ChapterSource> = Arc::new(LineChapters::new(store, line.commitments.clone()));
        let told = SharedStreams::new(line.reader.clone(), Told::new);
        let api = Self(Arc::new(Inner {
            journal: Automation::new(line.clone()).journal().clone(),
            line,
            schemas,
            limits,
            metrics,
            drain,
            chapters: [own].into_iter().chain(parts.chapters).collect(),
            roles,
            facts: parts.facts.into_iter().map(PartFacts::of).collect(),
            neighbours: parts.neighbours,
            route_guard: parts.route_guard,
            description,
            config,
            access,
            streams: EventStreams::new(streams, stopping),
            told,
            history: History::default(),
            examination: Examination::new(parts.examiner, parts.routes.clone()),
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
