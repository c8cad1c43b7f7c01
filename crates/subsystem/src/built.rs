//! An assembled subsystem: its tasks, its routes, and the information that it reports about itself.
//!
//! It is a struct of plain fields, so that the node can destructure it and compose the pieces. Nothing runs
//! before [`BuiltSubsystem::start`].

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use bowline_causation::{AutomationRegistry, PortError};
use bowline_event_log::explain::LifecycleStepSource;
use bowline_http::{ApiError, ClusterApiKeyRegistry};
use bowline_runtime::{MetricsHandle, TaskSupervisor, TraceContext, async_trait};
use bowline_store::StoreError;
use bowline_store::sealed_columns::SealedColumn;
use bowline_types::{EventId, Secret, TenantId};
use serde_json::Value;

/// What the node provides to a subsystem when building it.
pub struct SubsystemDependencies<'n> {
    /// The event log, with its store, clock, signer and reader.
    pub line: bowline_event_log::EventLogHandle,
    /// The ports and native actions of this process.
    pub automation: AutomationRegistry,
    /// The keys that are stored in the data directory.
    pub keys: &'n dyn KeyFiles,
    /// Whether this process has the subsystem's role.
    pub runs_here: bool,
    /// Whether other processes are meant to work on the same store.
    pub store_is_shared: bool,
    /// This process's name, which operators see next to the work that it did.
    pub instance: String,
    /// Reads the metrics that the subsystem names in [`crate::Subsystem::metrics_read`].
    pub metrics: MetricsHandle,
}

impl fmt::Debug for SubsystemDependencies<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dependencies").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// Keys stored in files that only the node's user can read. Each is generated randomly on first use.
pub trait KeyFiles: Send + Sync {
    /// Returns the 32-byte key stored in `file`, in hex.
    ///
    /// # Errors
    /// Fails if the file cannot be read or written.
    fn key(&self, file: &'static str) -> Result<Secret, KeyFileError>;
}

/// A key file can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", .path.display())]
pub struct KeyFileError {
    /// The path of the file.
    pub path: PathBuf,
    /// A description of the error.
    pub problem: String,
}

/// A subsystem could not be built.
#[derive(Debug, thiserror::Error)]
pub enum SubsystemError {
    /// A setting is invalid.
    #[error("{0}")]
    Setting(String),
    /// A key in the data directory is unavailable.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// A listener's address can't be bound.
    #[error(transparent)]
    Listen(#[from] bowline_http::Error),
    /// The subsystem needs a port that no other subsystem provides.
    #[error(transparent)]
    Port(#[from] PortError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] bowline_store::StoreError),
}

/// The two groups in which a subsystem's tasks run. They are stopped one after the other when the node shuts
/// down.
#[derive(Debug, Clone)]
pub struct SubsystemTasks {
    /// Tasks that follow the event log or another source. They stop as soon as the node begins to shut down.
    pub followers: TaskSupervisor,
    /// Tasks that requests may wait for. They stop after the last request has finished.
    pub request_tasks: TaskSupervisor,
}

/// Starts a subsystem's tasks.
pub type SubsystemStartFn = Box<dyn FnOnce(&SubsystemTasks) + Send + Sync>;

/// A subsystem that has been assembled but is not yet running.
pub struct BuiltSubsystem {
    /// The subsystem's routes with their state, without middleware.
    pub routes: Option<Router>,
    /// The sources of the steps in an event's lifecycle, in chronological order.
    pub lifecycle_sources: Vec<Arc<dyn LifecycleStepSource>>,
    /// The subsystem's statistics for the node's health pages.
    pub facts: Vec<Arc<dyn FactSource>>,
    /// The metrics that every process exposes on `/metrics`, regardless of its role.
    pub store_metrics: Vec<Arc<dyn StoreMetricsCollector>>,
    /// The external services that the subsystem depends on, other than the store.
    pub external_services: Vec<Arc<dyn ExternalService>>,
    /// Records the trace contexts in which events arrive.
    pub traces: Option<Arc<dyn TraceContextRecorder>>,
    /// Replicates API keys to the other members of a cluster.
    pub key_registry: Option<Arc<dyn ClusterApiKeyRegistry>>,
    /// Rejects requests that another node must serve.
    pub route_guard: Option<Arc<dyn RouteGuard>>,
    /// The columns that a rotation of the secrets key must re-encrypt.
    pub sealed_columns: Vec<SealedColumn>,
    /// Reapplies the restrictions that a restore has undone.
    pub carry_over: Option<Arc<dyn crate::CarryOverHandler>>,
    /// How long in-flight work may take to finish at shutdown.
    pub grace: Duration,
    /// Starts the subsystem's tasks. The node calls this in a process that has the subsystem's role.
    pub start: SubsystemStartFn,
    /// Called instead of `start` in a process that does not have the subsystem's role.
    pub start_without_role: SubsystemStartFn,
}

impl Default for BuiltSubsystem {
    /// Creates a subsystem with no routes and no tasks.
    fn default() -> Self {
        Self {
            routes: None,
            lifecycle_sources: Vec::new(),
            facts: Vec::new(),
            store_metrics: Vec::new(),
            external_services: Vec::new(),
            traces: None,
            key_registry: None,
            route_guard: None,
            sealed_columns: Vec::new(),
            carry_over: None,
            grace: Duration::ZERO,
            start: Box::new(|_| {}),
            start_without_role: Box::new(|_| {}),
        }
    }
}

impl fmt::Debug for BuiltSubsystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Built")
            .field("facts", &self.facts)
            .field("grace", &self.grace)
            .finish_non_exhaustive()
    }
}

/// Decides which of the gateway's routes this node serves at the moment.
pub trait RouteGuard: fmt::Debug + Send + Sync {
    /// The error for a path that another node must serve. It runs for every request, and MUST NOT block.
    fn rejection(&self, path: &str) -> Option<ApiError>;
}

/// Provides a subsystem's statistics for `/health/detailed`.
#[async_trait]
pub trait FactSource: fmt::Debug + Send + Sync {
    /// The key of the statistics in the response.
    fn key(&self) -> &'static str;

    /// Whether `/status` also shows them without authentication, in which case they must not identify a
    /// tenant.
    fn is_public(&self) -> bool;

    /// Returns the current statistics.
    ///
    /// # Errors
    /// Fails if the store does not respond.
    async fn facts(&self) -> Result<Value, StoreError>;

    /// Describes the halted work of this process, each item with its cause and without tenant data. This
    /// returns immediately.
    fn halted_work(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether a sync of the subsystem's files has failed, which makes the node not ready. [`Self::halted_work`]
    /// reports the cause.
    fn has_failed_sync(&self) -> bool {
        false
    }
}

/// System-wide metrics that can be obtained only from the store.
#[async_trait]
pub trait StoreMetricsCollector: fmt::Debug + Send + Sync {
    /// Reads the values and updates their metrics. Every process calls this every few seconds, so it MUST be
    /// cheap even on a full store.
    ///
    /// # Errors
    /// Fails if the store does not respond, in which case the metrics keep their values.
    async fn refresh(&self) -> Result<(), StoreError>;
}

/// Records the trace context in which each event arrives, so that later work on the event continues its
/// trace.
#[async_trait]
pub trait TraceContextRecorder: fmt::Debug + Send + Sync {
    /// Records the trace context of a request. This MUST precede the append, because a follower may process
    /// the event immediately.
    ///
    /// # Errors
    /// Fails if the store does not respond. The events matter more than their trace.
    async fn record_trace_context(
        &self,
        tenant_id: TenantId,
        events: Vec<EventId>,
        context: TraceContext,
    ) -> Result<(), StoreError>;
}

/// An external service, other than the store, that a subsystem depends on.
#[async_trait]
pub trait ExternalService: fmt::Debug + Send + Sync {
    /// The service's name in health responses, such as `redis`.
    fn name(&self) -> &'static str;

    /// Checks that the service responds. The error is the service's own message.
    async fn ping(&self) -> Result<(), String>;
}
