//! The registry through which the subsystems of one process call each other.
//!
//! It holds the [`PortRegistry`], each with one provider, and the lists that any subsystem may add to: native
//! actions, erasers and work sources. Registered values often hold the registry themselves, so the node
//! breaks those reference cycles with a [`RegistryGuard`] when it stops.

use std::collections::HashMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bowline_runtime::async_trait;
use bowline_store::StoreError;
use bowline_types::{AgentId, EventId, StreamId, TenantId, Timestamp};
use serde_json::Value;
use uuid::Uuid;

use crate::calls::{ACTION_INITIATOR, ActionCallService, CallApprovalService, HostedAgentDirectory};
use crate::gate::EffectPermit;
use crate::stop_marks::StopMarkCache;
use crate::work::{StoryWorkItem, StoryWorkItemSource, WorkListPosition};
use crate::{
    ActionError, ActionHandler, ActionKind, ActionRequest, CausationJournal, ErasedPayloadCopyRemover,
    PortRegistry,
};

/// The registry of native actions, ports, erasers and work sources of one process. Cheap to clone.
#[derive(Clone)]
pub struct AutomationRegistry {
    journal: CausationJournal,
    ports: PortRegistry,
    entries: Arc<Mutex<AutomationEntries>>,
    pub(crate) stop_marks: Arc<StopMarkCache>,
}

#[derive(Default)]
struct AutomationEntries {
    handlers: HashMap<ActionKind, Arc<dyn ActionHandler>>,
    work_sources: Vec<(&'static str, Arc<dyn StoryWorkItemSource>)>,
    remote_work: Vec<String>,
    erasers: Vec<Arc<dyn ErasedPayloadCopyRemover>>,
}

/// Empties the registry when it is dropped.
#[derive(Debug)]
pub struct RegistryGuard(pub AutomationRegistry);

/// The state of a delivery job.
#[derive(Debug, Clone)]
pub struct DeliveryStatus {
    /// The job's ID.
    pub id: Uuid,
    /// Its event's stream. Event IDs are unique only within a stream.
    pub stream: StreamId,
    /// Its action's type.
    pub action_type: String,
    /// Whether the job executes a call of a named action. Such a call has a state of its own.
    pub executes_call: bool,
    /// Its state, such as `waiting`.
    pub state: &'static str,
    /// The last error, unless it has succeeded.
    pub error: Option<String>,
}

/// The inbound sources, whose event types only they may use.
#[async_trait]
pub trait InboundSigners: Send + Sync {
    /// The agent that signs for each of an organization's sources, by the source's name.
    async fn signers(&self, tenant_id: TenantId) -> Result<HashMap<String, AgentId>, StoreError>;
}

/// Finds delivery jobs, for as long as they are retained.
#[async_trait]
pub trait DeliveryIndex: fmt::Debug + Send + Sync {
    /// The organization of a job, and the event that it delivers.
    async fn event_of(&self, job_id: Uuid) -> Result<Option<(TenantId, StreamId, EventId)>, StoreError>;

    /// An organization's jobs for an event, oldest first.
    async fn jobs_for_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<DeliveryStatus>, StoreError>;

    /// Returns the same jobs as `jobs_for_event`, as [`StoryWorkItem`] items.
    async fn work_for_event(
        &self,
        tenant_id: TenantId,
        event_id: EventId,
    ) -> Result<Vec<StoryWorkItem>, StoreError>;

    /// Returns the newest dead jobs if `has_failed` is set, and otherwise the newest unfinished ones. Returns
    /// up to `limit` jobs of each state before the position `before`.
    async fn work(
        &self,
        tenant_id: Option<TenantId>,
        has_failed: bool,
        before: Option<WorkListPosition>,
        limit: usize,
    ) -> Result<Vec<StoryWorkItem>, StoreError>;

    /// Cancels a job. Returns false if it is in flight or has ended.
    async fn cancel_job(&self, job_id: Uuid, now: Timestamp) -> Result<bool, StoreError>;
}

/// Delivers an organization's events to its agents.
#[async_trait]
pub trait AgentSubscriptionService: fmt::Debug + Send + Sync {
    /// Replaces the event type patterns of the agent with this ID and name. An empty list ends the
    /// subscription. `is_node_only` excludes events appended by clients. This method MUST be idempotent.
    async fn set(
        &self,
        tenant_id: TenantId,
        agent: (AgentId, &str),
        patterns: &[String],
        is_node_only: bool,
    ) -> Result<(), String>;

    /// The subscriptions of all organizations.
    async fn list(&self) -> Result<Vec<AgentSubscription>, String>;

    /// Ends each listed subscription that does not belong to one of `agents`.
    async fn retain(&self, listed: Vec<AgentSubscription>, agents: &[AgentId]) -> Result<(), String>;
}

/// A stored subscription.
#[derive(Debug, Clone, Copy)]
pub struct AgentSubscription {
    /// The organization.
    pub tenant_id: TenantId,
    /// The subscription's ID, which is derived from the agent's ID.
    pub id: Uuid,
}

/// Knows which blocks of the contract chain are final.
#[async_trait]
pub trait ContractChainFinality: fmt::Debug + Send + Sync {
    /// The height of the last final block.
    async fn final_height(&self) -> Result<u64, StoreError>;
}

impl AutomationRegistry {
    /// An empty registry.
    pub fn new(line: bowline_event_log::EventLogHandle) -> Self {
        Self {
            journal: CausationJournal::new(line),
            ports: PortRegistry::default(),
            entries: Arc::default(),
            stop_marks: Arc::default(),
        }
    }

    /// Registers the handler of an action.
    pub fn register(&self, kind: ActionKind, handler: Arc<dyn ActionHandler>) {
        self.entries().handlers.insert(kind, handler);
    }

    /// The ports.
    pub fn ports(&self) -> &PortRegistry {
        &self.ports
    }

    /// The contract chain's finality; `None` if every block is final.
    pub fn finality(&self) -> Option<Arc<dyn ContractChainFinality>> {
        self.ports.optional()
    }

    /// The named actions, if this build has them.
    pub fn calls(&self) -> Option<Arc<dyn ActionCallService>> {
        self.ports.optional()
    }

    /// The approval requests, if this process can start them.
    pub fn approvals(&self) -> Option<Arc<dyn CallApprovalService>> {
        self.ports.optional()
    }

    /// The agents, if this process hosts them.
    pub fn hosted_agents(&self) -> Option<Arc<dyn HostedAgentDirectory>> {
        self.ports.optional()
    }

    /// Registers a subsystem's unfinished work.
    pub fn register_work(&self, name: &'static str, source: Arc<dyn StoryWorkItemSource>) {
        self.entries().work_sources.push((name, source));
    }

    /// The sources of unfinished work, with their names.
    pub fn work_sources(&self) -> Vec<(&'static str, Arc<dyn StoryWorkItemSource>)> {
        self.entries().work_sources.clone()
    }

    /// Records that a role's work is stored in another process.
    pub fn register_remote_work(&self, role: &str) {
        self.entries().remote_work.push(role.to_owned());
    }

    /// The roles whose work this process cannot read.
    pub fn remote_work(&self) -> Vec<String> {
        self.entries().remote_work.clone()
    }

    /// Registers a subsystem that keeps copies of payloads.
    pub fn register_eraser(&self, eraser: Arc<dyn ErasedPayloadCopyRemover>) {
        self.entries().erasers.push(eraser);
    }

    /// The registered erasers.
    pub fn erasers(&self) -> Vec<Arc<dyn ErasedPayloadCopyRemover>> {
        self.entries().erasers.clone()
    }

    /// Performs an action in this process.
    ///
    /// # Errors
    /// Returns the handler's error, or [`ActionError::Interrupted`] if no handler is registered.
    pub async fn perform(
        &self,
        _: EffectPermit,
        kind: ActionKind,
        request: &ActionRequest,
    ) -> Result<Value, ActionError> {
        if kind == ActionKind::CallContract
            && request.provenance.caused_by.via.as_ref().is_none_or(|via| via.kind != ACTION_INITIATOR)
            && let Some(calls) = self.calls()
            && !calls.allows_inline_contract_calls(request.tenant_id).await?
            && !self.journal.has_signed(request.tenant_id, request.key).await?
        {
            let problem = "the organization has set `inline_contract_calls: false`; use a named action";
            return Err(ActionError::Rejected(problem.to_owned()));
        }
        let handler = self.entries().handlers.get(&kind).cloned();
        handler.ok_or_else(|| ActionError::Interrupted(kind.unsupported_message()))?.perform(request).await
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
    pub fn journal(&self) -> &CausationJournal {
        &self.journal
    }

    /// The index of deliveries, if this build has them.
    pub fn deliveries(&self) -> Option<Arc<dyn DeliveryIndex>> {
        self.ports.optional()
    }

    /// The provider of subscriptions, if this build has one.
    pub fn subscriptions(&self) -> Option<Arc<dyn AgentSubscriptionService>> {
        self.ports.optional()
    }

    fn entries(&self) -> MutexGuard<'_, AutomationEntries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for AutomationRegistry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Automation").finish_non_exhaustive()
    }
}

impl Drop for RegistryGuard {
    fn drop(&mut self) {
        *self.0.entries() = AutomationEntries::default();
        self.0.ports.clear();
    }
}
