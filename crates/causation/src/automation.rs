//! The registry through which the subsystems of one process act on each other.
//!
//! Parts register while they are built and look things up once they run, so their order does not matter. Registered values
//! often hold the registry in turn, so the node breaks those cycles with a [`RegistryGuard`] when it stops.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use async_trait::async_trait;
use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, StreamId, TenantId};
use serde_json::Value;
use uuid::Uuid;

use crate::{ActionError, ActionHandler, ActionKind, ActionRequest, CopyEraser, Journal};

/// The registry; cheap to clone.
#[derive(Clone)]
pub struct Automation {
    journal: Journal,
    entries: Arc<Mutex<Entries>>,
}

#[derive(Default)]
struct Entries {
    handlers: HashMap<ActionKind, Arc<dyn ActionHandler>>,
    deliveries: Option<Arc<dyn DeliveryIndex>>,
    subscriptions: Option<Arc<dyn Subscriptions>>,
    finality: Option<Arc<dyn Finality>>,
    erasers: Vec<Arc<dyn CopyEraser>>,
}

/// Empties the registry when it is dropped.
#[derive(Debug)]
pub struct RegistryGuard(pub Automation);

/// The state of a delivery job.
#[derive(Debug, Clone)]
pub struct DeliveryStatus {
    /// The job's ID.
    pub id: Uuid,
    /// Its event's stream. Event IDs are unique only within a stream.
    pub stream: StreamId,
    /// Its action's type.
    pub action_type: String,
    /// Its state, such as `waiting`.
    pub state: &'static str,
    /// The last error, unless it has succeeded.
    pub error: Option<String>,
}

/// Finds delivery jobs, for as long as they are retained.
#[async_trait]
pub trait DeliveryIndex: fmt::Debug + Send + Sync {
    /// The organization of a job, and the event that it delivers.
    async fn event_of(&self, job_id: Uuid) -> Result<Option<(TenantId, StreamId, EventId)>, StoreError>;

    /// An organization's jobs for an event, oldest first.
    async fn of_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<DeliveryStatus>, StoreError>;
}

/// Delivers an organization's events to its agents.
#[async_trait]
pub trait Subscriptions: fmt::Debug + Send + Sync {
    /// Replaces the event type patterns of the agent with this ID and name; none ends the subscription. It MUST be idempotent.
    /// `is_node_only` excludes the events of clients.
    async fn set(
        &self,
        tenant_id: TenantId,
        agent: (AgentId, &str),
        patterns: &[String],
        is_node_only: bool,
    ) -> Result<(), String>;
}

/// Knows which blocks of the contract chain are final.
#[async_trait]
pub trait Finality: fmt::Debug + Send + Sync {
    /// The height of the last final block.
    async fn final_height(&self) -> Result<u64, StoreError>;
}

impl Automation {
    /// An empty registry.
    pub fn new(line: bowline_line::Handle) -> Self {
        Self { journal: Journal::new(line), entries: Arc::default() }
    }

    /// Registers the handler of an action.
    pub fn register(&self, kind: ActionKind, handler: Arc<dyn ActionHandler>) {
        self.entries().handlers.insert(kind, handler);
    }

    /// Registers the provider of subscriptions.
    pub fn register_subscriptions(&self, provider: Arc<dyn Subscriptions>) {
        self.entries().subscriptions = Some(provider);
    }

    /// Registers the finality of a chain whose blocks are not final at once.
    pub fn register_finality(&self, finality: Arc<dyn Finality>) {
        self.entries().finality = Some(finality);
    }

    /// The contract chain's finality; `None` if every block is final.
    pub fn finality(&self) -> Option<Arc<dyn Finality>> {
        self.entries().finality.clone()
    }

    /// Registers the index of deliveries.
    pub fn register_deliveries(&self, index: Arc<dyn DeliveryIndex>) {
        self.entries().deliveries = Some(index);
    }

    /// Registers a subsystem that keeps copies of payloads.
    pub fn register_eraser(&self, eraser: Arc<dyn CopyEraser>) {
        self.entries().erasers.push(eraser);
    }

    /// The registered erasers.
    pub fn erasers(&self) -> Vec<Arc<dyn CopyEraser>> {
        self.entries().erasers.clone()
    }

    /// Performs an action in this process.
    ///
    /// # Errors
    /// The handler's, or [`ActionError::Interrupted`] if there is none.
    pub async fn perform(&self, kind: ActionKind, request: &ActionRequest) -> Result<Value, ActionError> {
        let handler = self.entries().handlers.get(&kind).cloned();
        handler.ok_or_else(|| ActionError::Interrupted(kind.unsupported()))?.perform(request).await
    }

    /// Whether this process can perform an action.
    pub fn supports(&self, kind: ActionKind) -> bool {
        self.entries().handlers.contains_key(&kind)
    }

    /// Whether this process supports an action, but cannot perform it at the moment.
    pub fn is_paused(&self, kind: ActionKind) -> bool {
        self.entries().handlers.get(&kind).is_some_and(|handler| !handler.is_ready())
    }

    /// The journal.
    pub fn journal(&self) -> &Journal {
        &self.journal
    }

    /// The index of deliveries, if this build has them.
    pub fn deliveries(&self) -> Option<Arc<dyn DeliveryIndex>> {
        self.entries().deliveries.clone()
    }

    /// The provider of subscriptions, if this build has one.
    pub fn subscriptions(&self) -> Option<Arc<dyn Subscriptions>> {
        self.entries().subscriptions.clone()
    }

    fn entries(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Automation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Automation").finish_non_exhaustive()
    }
}

impl Drop for RegistryGuard {
    fn drop(&mut self) {
        *self.0.entries() = Entries::default();
    }
}
