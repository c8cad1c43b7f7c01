//! Runs an agent's module without a node, for tests of agents and of the ABI.
//!
//! A call has the limits of the manifest, as on a node. Its messages are returned to the caller and not delivered;
//! timers and tools need a node. A failed call has sent nothing.

use std::sync::Arc;

use bowline_runtime::SystemClock;
use bowline_types::{AgentId, TenantId};

use crate::config::Config;
use crate::model::{AgentName, ConversationId, Draft, Manifest, Message, MessageId, Party};
use crate::sandbox::{AgentKeys, AgentModule, CallReport, Event, Identity, Resident, Sandbox};

/// The sender as the module sees it.
const SENDER: &str = "client:workbench";

/// One agent on its own.
#[derive(Debug)]
pub struct Workbench {
    module: AgentModule,
    identity: Identity,
    keys: AgentKeys,
    resident: Option<Resident>,
}

/// The effects of a call for a message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Handled {
    /// The messages that it sent. A reply names no receiver.
    pub sent: Vec<Draft>,
    /// The lines of its log, including those of a failed call.
    pub log: Vec<String>,
    /// The gas that it used.
    pub gas_used: u64,
    /// Why the call failed; none if it succeeded.
    pub problem: Option<String>,
}

/// The module or the manifest is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WorkbenchError(String);

impl Workbench {
    /// An agent of this module. It starts with its first message.
    ///
    /// # Errors
    /// A node would refuse the module or the manifest, or this machine can't run modules.
    pub fn new(name: AgentName, code: &[u8], manifest: Manifest) -> Result<Self, WorkbenchError> {
        if let Some(problem) = manifest.problems().first() {
            return Err(WorkbenchError(problem.to_string()));
        }
        let config = Config { agents_max: 1, ..Config::default() };
        let sandbox = Sandbox::new(&config, None).map_err(|error| WorkbenchError(error.to_string()))?;
        let module = sandbox.module(code).map_err(|error| WorkbenchError(error.to_string()))?;
        let identity = Identity {
            id: AgentId::random(),
            name,
            tenant_id: TenantId::random(),
            manifest: Arc::new(manifest),
            clock: Arc::new(SystemClock),
        };
        Ok(Self { module, identity, keys: AgentKeys::default(), resident: None })
    }

    /// Lets the agent handle a message; its receiver does not matter. After a trap the agent begins anew, with its
    /// keys.
    pub fn handle(&mut self, draft: Draft) -> Handled {
        let Self { module, identity, keys, resident } = self;
        let mut handled = Handled::default();
        if resident.as_ref().is_none_or(Resident::is_broken) {
            let (report, started) = Resident::start(module, identity, keys, None);
            handled.add(report);
            *resident = started;
        }
        if let Some(resident) = resident {
            let message = &received(draft, identity);
            let event = Event::Message { message, sender: SENDER, deployment_version: 1 };
            handled.add(resident.call(event, keys));
        }
        handled
    }

    /// Drops the agent's memory and keys: the next message starts it anew.
    pub fn forget(&mut self) {
        (self.resident, self.keys) = (None, AgentKeys::default());
    }
}

impl Handled {
    fn add(&mut self, report: CallReport) {
        let CallReport { result, effects, gas_used, .. } = report;
        self.sent.extend(effects.sends.into_iter().map(|send| send.draft));
        self.log.extend(effects.logs.into_iter().map(|line| line.text));
        self.gas_used = self.gas_used.saturating_add(gas_used);
        self.problem = result.err().map(|failure| failure.to_string());
    }
}

/// The message that a client's draft becomes.
fn received(draft: Draft, identity: &Identity) -> Message {
    Message {
        id: draft.message_id.unwrap_or_else(MessageId::random),
        tenant_id: identity.tenant_id,
        conversation_id: draft.conversation_id.unwrap_or_else(ConversationId::random),
        performative: draft.performative,
        sender: Party::Client("workbench".into()),
        receiver: Party::Agent(identity.id),
        content: draft.content,
        reply_with: draft.reply_with,
        in_reply_to: draft.in_reply_to,
        reply_by: draft.reply_by,
        protocol: draft.protocol,
        language: draft.language,
        ontology: draft.ontology,
        delivery: draft.delivery,
        priority: draft.priority,
        created_at: identity.clock.now(),
        cause: None,
        depth: 0,
        is_audited: false,
    }
}
