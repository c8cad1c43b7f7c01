//! The `send_to_agent` action.
//!
//! The message is journaled before it is sent, because the agent's own actions reference that event as their
//! cause. Retries send the journaled message. The agent store deduplicates only for a limited time, so a
//! journal pointer permanently marks the message as accepted.

use std::time::Duration;

use bowline_causation::{
    ActionError, ActionHandler, ActionRequest, CausationJournal, CausedBy, EventRef, NewJournalEvent, names,
    parse_arguments,
};
use bowline_cluster::NodeClusterStatus;
use bowline_runtime::async_trait;
use bowline_store::{StoreError, StoredEvent};
use bowline_types::TenantId;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::host::{AgentHostHandle, MessageOrigin};
use crate::model::{
    AUTOMATION_SENDER, AgentState, DeliveryGuarantee, FailureReason, MessageContent, MessageDraft, MessageId,
    MessageParty, Performative,
};
use crate::router::AgentMessageRouter;

const FULL_MAILBOX_WAIT: Duration = Duration::from_secs(1);
const NO_QUORUM_WAIT: Duration = Duration::from_millis(250);
const STOPPED_WAIT: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct SendToAgentAction {
    pub(crate) host: AgentHostHandle,
    pub(crate) router: AgentMessageRouter,
    pub(crate) journal: CausationJournal,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct SendToAgentArguments {
    agent: String,
    #[serde(default)]
    content: Value,
}

#[derive(Deserialize)]
struct IssuedMessagePayload {
    agent: String,
    content: MessageContent,
    /// Absent in events from earlier releases, which used the action's key as the message ID.
    message_id: Option<MessageId>,
}

#[async_trait]
impl ActionHandler for SendToAgentAction {
    fn is_ready(&self) -> bool {
        self.host.store().cluster().is_none_or(|cluster| cluster.standing() == NodeClusterStatus::Majority)
    }

    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        // A stale replica would reject a message to an agent that it does not know yet.
        if let Some(cluster) = self.host.store().cluster() {
            cluster.barrier().await.map_err(|_| ActionError::Pending(NO_QUORUM_WAIT))?;
        }
        let ActionRequest { tenant_id, key, .. } = *request;
        let event = match self.journal.get(tenant_id, key).await? {
            Some(event) => event,
            None if self.is_feedback_loop(request).await? => {
                return Ok(
                    json!({ "skipped": "a wildcard does not select agents' messages or the agent's own events" }),
                );
            }
            None => self.journal_message(request).await?,
        };
        let conversation_id = EventRef::of(&event).conversation_id();
        let accepted = format!("accepted/{key}");
        let issued: Option<IssuedMessagePayload> =
            (!event.envelope.payload.is_removed()).then(|| CausationJournal::payload(&event)).transpose()?;
        let message_id = issued
            .as_ref()
            .map_or(Some(MessageId::of_action(key.uuid())), |issued| issued.message_id)
            .unwrap_or(MessageId::new(key.uuid()));
        if self.journal.get(tenant_id, CausationJournal::pointer_id(&accepted)).await?.is_none() {
            let IssuedMessagePayload { agent, content, .. } =
                issued.ok_or_else(|| ActionError::Rejected("the message has been erased".to_owned()))?;
            self.require_receiver(tenant_id, &agent)?;
            let draft = MessageDraft {
                message_id: Some(message_id),
                conversation_id: Some(conversation_id.parse().map_err(StoreError::damaged)?),
                delivery: DeliveryGuarantee::ExactlyOnce,
                ..MessageDraft::to(agent, Performative::Request, content)
            };
            let origin = MessageOrigin {
                tenant_id,
                sender: MessageParty::Client(AUTOMATION_SENDER.into()),
                cause: None,
            };
            self.router.send(origin, draft).await.map_err(|error| match error.reason {
                FailureReason::Timeout | FailureReason::Unavailable if !self.is_ready() => {
                    ActionError::Pending(NO_QUORUM_WAIT)
                }
                FailureReason::QueueFull => ActionError::Pending(FULL_MAILBOX_WAIT),
                FailureReason::AgentNotFound
                | FailureReason::MessageTooLarge
                | FailureReason::InvalidMessage
                | FailureReason::NotAllowed => ActionError::Rejected(error.to_string()),
                FailureReason::AgentNotRunning
                | FailureReason::HandlerFailed
                | FailureReason::ResourceExhausted
                | FailureReason::CircuitBreakerOpen
                | FailureReason::Timeout
                | FailureReason::Unavailable => ActionError::Interrupted(error.to_string()),
            })?;
            // A backup in progress may have captured the agents without this message, so wait for it: its
            // copy of the database must not show the message as accepted.
            self.host.wait_for_backup_pauses().await;
            self.journal.append_pointer(accepted, event.envelope.stream, key).await?;
        }
        Ok(json!({ "message_id": message_id, "conversation_id": conversation_id }))
    }
}

impl SendToAgentAction {
    async fn journal_message(&self, request: &ActionRequest) -> Result<StoredEvent, ActionError> {
        let arguments: SendToAgentArguments = parse_arguments(&request.arguments)?;
        self.require_receiver(request.tenant_id, &arguments.agent)?;
        let id = (request.tenant_id, request.key);
        let caused_by = &request.provenance.caused_by;
        let message_id = MessageId::of_action(request.key.uuid());
        let mut payload = json!(arguments);
        payload["message_id"] = json!(message_id);
        // The pointer lets `explain` find the causal history by the message's ID. Both writes usually share
        // one commit.
        let pointer = self.journal.append_pointer(
            message_id.to_string(),
            CausationJournal::stream(request.tenant_id),
            request.key,
        );
        let event =
            self.journal.append(NewJournalEvent::entry(id, names::MESSAGE_ISSUED, caused_by, payload));
        let (pointed, event) = tokio::join!(Box::pin(pointer), Box::pin(event));
        pointed.and(event)
    }

    /// Checks that the receiver accepts messages. A stop by an operator does not count as a failed attempt.
    /// Nothing is journaled while the agent is stopped, so an edit or a skip still applies.
    fn require_receiver(&self, tenant_id: TenantId, name: &str) -> Result<(), ActionError> {
        let agents = self.host.agents();
        match agents.find(tenant_id, name).map(|agent| agent.state()) {
            None => Err(ActionError::Rejected(format!("the organization has no agent `{name:.100}`"))),
            Some(AgentState::Failed) => Err(ActionError::Interrupted(format!(
                "the agent has failed; run `bowline agent restart {name}`"
            ))),
            Some(state) if state.accepts_messages() && agents.check_accepting_messages().is_ok() => Ok(()),
            Some(_) => Err(ActionError::Pending(STOPPED_WAIT)),
        }
    }

    /// Whether a wildcard in the receiver's `events` has matched an event that would put the subscription in
    /// a feedback loop.
    async fn is_feedback_loop(&self, request: &ActionRequest) -> Result<bool, ActionError> {
        let agent = request.arguments["agent"]
            .as_str()
            .and_then(|name| self.host.agents().find(request.tenant_id, name));
        let (Some(agent), CausedBy { event: Some(cause), via: Some(via) }) =
            (agent, &request.provenance.caused_by)
        else {
            return Ok(false);
        };
        let manifest = agent.manifest();
        if via.name != format!("agent {}: events", agent.name())
            || !manifest.events.iter().any(|pattern| pattern.contains('*'))
        {
            return Ok(false);
        }
        let Some(StoredEvent { envelope, .. }) =
            self.journal.line().store.event(cause.stream(), cause.event_id).await?
        else {
            return Ok(false);
        };
        let is_message = matches!(
            (cause.store_id, envelope.event_type.as_str()),
            (names::JOURNAL_STORE, names::MESSAGE_ISSUED) | (names::AGENTS_STORE, "agent.message")
        );
        let is_own = manifest.events.iter().any(|pattern| pattern == "*")
            && CausedBy::of(&envelope)
                .and_then(|cause| cause.via)
                .is_some_and(|via| via.id == agent.id().uuid());
        Ok((is_message || is_own) && !manifest.events.contains(&envelope.event_type))
    }
}
