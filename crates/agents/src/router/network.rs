//! The contracts between the router and its agents: a directory that finds them, and a transport that hands a message
//! over.
//!
//! In a cluster, the registry also mirrors the agents of other nodes, which `links` and the log reach. The node's registry
//! is the directory, and its mailboxes are the transport. This file refuses to choose a receiver and to write to the
//! disk.
//!
//! A directory MUST answer without waiting. Its answer may be outdated: the transport refuses an agent that is gone. A
//! directory MUST NOT find an agent of another organization.
//!
//! A transport MUST keep a slot until it is used or dropped, so that an accepted message is never refused afterwards.
//! After `deliver`, the message is in the receiver's mailbox before any later one of the same sender, conversation and
//! priority; it may not be handled yet. Each `deliver` delivers once. A node that dies loses messages that are not
//! durable; a durable one stays in the store until its receiver has handled it. A transport MUST NOT wait.

use std::collections::BTreeSet;
use std::sync::Arc;

use bowline_types::{AgentId, TenantId};

use crate::host::{Agent, MailboxSlot, Registry};
use crate::model::{AgentName, AgentState, Capability, FailureReason, Message, Priority};

/// Capabilities among which similar ones are searched.
const CAPABILITIES_MAX: usize = 1_000;

/// Finds agents by name, id or capability.
pub(super) trait Directory {
    /// An agent, as the transport can reach it.
    type Agent: Receiver;

    /// The agent with this id, if it is of this organization.
    fn agent(&self, tenant_id: TenantId, id: AgentId) -> Option<Self::Agent>;

    /// The agent with this name or id.
    fn find(&self, tenant_id: TenantId, address: &str) -> Option<Self::Agent>;

    /// All agents that serve a capability, in an order that does not change.
    fn offering(&self, tenant_id: TenantId, capability: &Capability) -> Vec<Self::Agent>;

    /// All agents that have subscribed to a topic.
    fn subscribed(&self, tenant_id: TenantId, topic: &Capability) -> Vec<Self::Agent>;

    /// The capabilities of the organization's agents, up to a limit. It may take long.
    fn capabilities(&self, tenant_id: TenantId) -> BTreeSet<Capability>;
}

/// The properties that decide between several agents, and those that a refusal names.
pub(super) trait Receiver {
    /// Its id.
    fn id(&self) -> AgentId;

    /// Its name.
    fn name(&self) -> &AgentName;

    /// Its importance.
    fn priority(&self) -> Priority;

    /// The approximate number of messages that wait for it.
    fn waiting(&self) -> usize;

    /// Its state now.
    fn state(&self) -> AgentState;
}

/// Hands messages to agents of a directory.
pub(super) trait Transport<A> {
    /// A slot in a mailbox. Dropping it gives the room back.
    type Slot;

    /// Reserves a slot for a message of this many bytes.
    fn reserve(&self, agent: &A, bytes: usize) -> Result<Self::Slot, FailureReason>;

    /// Reserves a slot beyond the limits of a full mailbox, within the tenant's quota.
    fn overflow(&self, agent: &A, bytes: usize) -> Option<Self::Slot>;

    /// Puts the message into its slot.
    fn deliver(&self, slot: Self::Slot, message: Arc<Message>);
}

/// The agents of this node, and their mailboxes.
#[derive(Debug, Clone)]
pub(super) struct ThisNode(pub(super) Registry);

impl Directory for ThisNode {
    type Agent = Arc<Agent>;

    fn agent(&self, tenant_id: TenantId, id: AgentId) -> Option<Arc<Agent>> {
        self.0.get(id).filter(|agent| agent.tenant_id() == tenant_id)
    }

    fn find(&self, tenant_id: TenantId, address: &str) -> Option<Arc<Agent>> {
        self.0.find(tenant_id, address)
    }

    fn offering(&self, tenant_id: TenantId, capability: &Capability) -> Vec<Arc<Agent>> {
        self.0.offering(tenant_id, capability)
    }

    fn subscribed(&self, tenant_id: TenantId, topic: &Capability) -> Vec<Arc<Agent>> {
        self.0.subscribed(tenant_id, topic)
    }

    fn capabilities(&self, tenant_id: TenantId) -> BTreeSet<Capability> {
        let mut found = BTreeSet::new();
        for agent in self.0.of_tenant(Some(tenant_id)) {
            found.extend(agent.manifest().capabilities.iter().cloned());
            if found.len() >= CAPABILITIES_MAX {
                break;
            }
        }
        found
    }
}

impl Receiver for Arc<Agent> {
    fn id(&self) -> AgentId {
        Agent::id(self)
    }

    fn name(&self) -> &AgentName {
        Agent::name(self)
    }

    fn priority(&self) -> Priority {
        self.manifest().priority
    }

    fn waiting(&self) -> usize {
        self.depth()
    }

    fn state(&self) -> AgentState {
        Agent::state(self)
    }
}

impl Transport<Arc<Agent>> for ThisNode {
    type Slot = MailboxSlot;

    fn reserve(&self, agent: &Arc<Agent>, bytes: usize) -> Result<MailboxSlot, FailureReason> {
        agent.reserve(bytes)
    }

    fn overflow(&self, agent: &Arc<Agent>, bytes: usize) -> Option<MailboxSlot> {
        agent.reserve_overflow(bytes)
    }

    fn deliver(&self, slot: MailboxSlot, message: Arc<Message>) {
        slot.fill(message);
    }
}
