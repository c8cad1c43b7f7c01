//! A part that was put together: what may run, what it serves, and what it tells of itself.
//!
//! It is a value of plain fields, so that the node takes apart what it composes. Nothing of it runs before [`Built::start`].

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use axum::Router;
use bowline_causation::{Automation, PortError};
use bowline_http::{ApiError, KeyRegistry};
use bowline_line::explain::ChapterSource;
use bowline_runtime::{MetricsHandle, Tasks, TraceContext};
use bowline_store::StoreError;
use bowline_store::sealed_columns::SealedColumn;
use bowline_types::{EventId, Secret, TenantId};
use serde_json::Value;

/// The dependencies of a part.
pub struct Dependencies<'n> {
    /// The line: store, clock, signer, reader.
    pub line: bowline_line::Handle,
    /// The ports and native actions of this process.
    pub automation: Automation,
    /// Keys that are kept in the data folder.
    pub keys: &'n dyn KeyFiles,
    /// Whether the part's role is one of this process.
    pub runs_here: bool,
    /// Whether other processes are meant to work on the same store.
    pub store_is_shared: bool,
    /// This process's name, as operators see it beside what it did.
    pub instance: String,
    /// Reads back the metrics that the part names in [`crate::Part::metrics_read`].
    pub metrics: MetricsHandle,
}

impl fmt::Debug for Dependencies<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Dependencies").field("instance", &self.instance).finish_non_exhaustive()
    }
}

/// Keys in files that only the node's user reads, each made at random when it is asked for first.
pub trait KeyFiles: Send + Sync {
    /// The 32 bytes of that file, in hex.
    ///
    /// # Errors
    /// The file can't be read or written.
    fn key(&self, file: &'static str) -> Result<Secret, KeyFileError>;
}

/// A key file can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}: {problem}", .path.display())]
pub struct KeyFileError {
    /// The file.
    pub path: PathBuf,
    /// The problem.
    pub problem: String,
}

/// A part can't be built.
#[derive(Debug, thiserror::Error)]
pub enum PartError {
    /// A setting can't be taken.
    #[error("{0}")]
    Setting(String),
    /// A key of the data folder can't be had.
    #[error(transparent)]
    Key(#[from] KeyFileError),
    /// A listener's address can't be bound.
    #[error(transparent)]
    Listen(#[from] bowline_http::Error),
    /// It needs a port that no part provides.
    #[error(transparent)]
    Port(#[from] PortError),
}

/// Where a part's tasks run: the two groups end one after the other when the node stops.
#[derive(Debug, Clone)]
pub struct PartTasks {
    /// Ends as soon as the node stops: what follows the line or another source.
    pub followers: Tasks,
    /// Ends after the last request: what requests may wait for.
    pub servants: Tasks,
}

/// Starts a part's tasks.
pub type Start = Box<dyn FnOnce(&PartTasks) + Send + Sync>;

/// A part, put together and not yet running.
pub struct Built {
    /// Its routes with their state, without the frame.
    pub routes: Option<Router>,
    /// Sources of chapters in an event's life, in the order of time.
    pub chapters: Vec<Arc<dyn ChapterSource>>,
    /// Its figures for the node's health pages.
    pub facts: Vec<Arc<dyn FactSource>>,
    /// The figures that every process shows on `/metrics`, with any role.
    pub store_figures: Vec<Arc<dyn StoreFigures>>,
    /// Its neighbours, beside the store.
    pub neighbours: Vec<Arc<dyn Neighbour>>,
    /// Its notes of the traces in which events come.
    pub traces: Option<Arc<dyn TraceKeeper>>,
    /// Replicates API keys to the other members of a cluster.
    pub key_registry: Option<Arc<dyn KeyRegistry>>,
    /// Rejects requests that another node must serve.
    pub route_guard: Option<Arc<dyn RouteGuard>>,
    /// The columns that a rotation of the secrets key must re-encrypt.
    pub sealed_columns: Vec<SealedColumn>,
    /// Applies the restrictions that a restore has undone.
    pub carry_over: Option<Arc<dyn crate::CarryOver>>,
    /// How long what is under way may take to end.
    pub grace: Duration,
    /// Starts its tasks; the node calls it in a process of the part's role.
    pub start: Start,
    /// Called instead of `start` in a process without the part's role.
    pub start_without_role: Start,
}

impl Default for Built {
    /// Serves nothing and runs nothing.
    fn default() -> Self {
        Self {
            routes: None,
            chapters: Vec::new(),
            facts: Vec::new(),
            store_figures: Vec::new(),
            neighbours: Vec::new(),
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

impl fmt::Debug for Built {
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

/// Figures of a part, for `/health/detailed`.
#[async_trait]
pub trait FactSource: fmt::Debug + Send + Sync {
    /// Their key in the answer.
    fn key(&self) -> &'static str;

    /// Whether `/status` shows them without a credential, too: then they must not name a tenant.
    fn is_public(&self) -> bool;

    /// The figures, as they are now.
    ///
    /// # Errors
    /// The store does not answer.
    async fn facts(&self) -> Result<Value, StoreError>;

    /// The halted work of this process, each with its cause, in words without tenants' data. It answers at once.
    fn stopped(&self) -> Vec<String> {
        Vec::new()
    }

    /// Whether a sync of the part's files has failed, which makes the node not ready. [`Self::stopped`] has the cause.
    fn has_failed_sync(&self) -> bool {
        false
    }
}

/// Figures of the whole system that only the store knows, as metrics.
#[async_trait]
pub trait StoreFigures: fmt::Debug + Send + Sync {
    /// Reads them and sets their metrics. Every process calls it each few seconds, so it MUST be cheap on a full store.
    ///
    /// # Errors
    /// The store does not answer: the metrics stay as they are.
    async fn refresh(&self) -> Result<(), StoreError>;
}

/// Notes the traces in which events come, so that later work on an event goes on in its trace.
#[async_trait]
pub trait TraceKeeper: fmt::Debug + Send + Sync {
    /// Notes the context of a request. It MUST come before the append: a follower may be fast.
    ///
    /// # Errors
    /// The store does not answer; the events are worth more than their trace.
    async fn keep(
        &self,
        tenant_id: TenantId,
        events: Vec<EventId>,
        context: TraceContext,
    ) -> Result<(), StoreError>;
}

/// A server beside the store that a part works with.
#[async_trait]
pub trait Neighbour: fmt::Debug + Send + Sync {
    /// Its name in health answers, such as `redis`.
    fn name(&self) -> &'static str;

    /// Whether it answers; else its own words.
    async fn ping(&self) -> Result<(), String>;
}
