//! The `send_to_agent` action.
//!
//! The message is journaled before it is sent, because the agent's own actions name that event as their cause. Retries send
//! what the journal has. The agents' store deduplicates for a limited time, so a pointer marks the message as accepted for good.

use std::time::Duration;

use async_trait::async_trait;
use bowline_causation::{
    ActionError, ActionHandler, ActionRequest, EventRef, Journal, NewEvent, names, parse_arguments,
};
use bowline_store::{StoreError, StoredEvent};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::host::{Host, Origin};
use crate::model::{
    AUTOMATION_SENDER, Content, Delivery, Draft, FailureReason, MessageId, Party, Performative,
};
use crate::router::Router;

const FULL_MAILBOX_WAIT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) struct SendToAgent {
    pub(crate) host: Host,
    pub(crate) router: Router,
    pub(crate) journal: Journal,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Arguments {
    agent: String,
    #[serde(default)]
    content: Value,
}

#[derive(Deserialize)]
struct Issued {
    agent: String,
    content: Content,
}

#[async_trait]
impl ActionHandler for SendToAgent {
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        let ActionRequest { tenant_id, key, .. } = *request;
        let event = match self.journal.get(tenant_id, key).await? {
            Some(event) => event,
            None => self.issue(request).await?,
        };
        let (conversation_id, accepted) = (EventRef::of(&event).conversation_id(), format!("accepted/{key}"));
        if self.journal.get(tenant_id, Journal::pointer_id(&accepted)).await?.is_none() {
            if event.envelope.payload.is_removed() {
                return Err(ActionError::Rejected("the message has been erased".to_owned()));
            }
            let Issued { agent, content } = Journal::payload(&event)?;
            let draft = Draft {
                message_id: Some(MessageId::new(key.uuid())),
                conversation_id: Some(conversation_id.parse().map_err(StoreError::damaged)?),
                delivery: Delivery::ExactlyOnce,
                ..Draft::to(agent, Performative::Request, content)
            };
            let origin = Origin { tenant_id, sender: Party::Client(AUTOMATION_SENDER.into()), cause: None };
            self.router.send(origin, draft).await.map_err(|error| match error.reason {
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
            self.journal.point(accepted, event.envelope.stream, key).await?;
        }
        Ok(json!({ "message_id": key, "conversation_id": conversation_id }))
    }
}

impl SendToAgent {
    async fn issue(&self, request: &ActionRequest) -> Result<StoredEvent, ActionError> {
        let arguments: Arguments = parse_arguments(&request.arguments)?;
        if self.host.agents().find(request.tenant_id, &arguments.agent).is_none() {
            return Err(ActionError::Rejected(format!(
                "the organization has no agent `{:.100}`",
                arguments.agent
            )));
        }
        let (id, caused_by) = ((request.tenant_id, request.key), &request.provenance.caused_by);
        self.journal.append(NewEvent::entry(id, names::MESSAGE_ISSUED, caused_by, json!(arguments))).await
    }
}
