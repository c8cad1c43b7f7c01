//! The event log operations that tool calls need. In a SQLite cluster, the event log is on one member.
//!
//! Every request is idempotent. While that member is unavailable, requests stay pending; none falls back to
//! the local database.

use std::sync::PoisonError;
use std::time::Duration;

use bowline_causation::{
    ActionError, ActionKind, ActionRequest, CausedBy, EventRef, Initiator, TIMER_INITIATOR,
};
use bowline_cluster::{CallError, EventLogLocation, PeerCallHandler};
use bowline_runtime::async_trait;
use bowline_types::{EventId, TenantId, Timestamp, parse_foreign};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::AgentToolService;
use super::dispatch::POLL_INTERVAL;
use super::named::NamedActionRequest;

pub(crate) const LOG_SERVICE: &str = "agents.log";
const CALL_TIME_MAX: Duration = Duration::from_secs(60);
const UNAVAILABLE: ActionError = ActionError::Pending(Duration::from_millis(500));

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum EventLogRequest {
    HasSigned(TenantId, EventId),
    Supports(ActionKind),
    Trace {
        tenant_id: TenantId,
        key: EventId,
        cause: Option<EventRef>,
        follows_timer: bool,
        via: Initiator,
        #[serde(default)]
        pending_since: Option<Timestamp>,
    },
    Perform(ActionKind, ActionRequest),
    #[serde(rename = "require_unretracted")]
    Admit(TenantId, CausedBy),
    Calls(NamedActionRequest),
}

impl AgentToolService {
    pub(crate) fn set_log_location(&self, location: EventLogLocation) {
        *self.0.log_location.lock().unwrap_or_else(PoisonError::into_inner) = location;
    }

    pub(crate) fn log_location(&self) -> EventLogLocation {
        self.0.log_location.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(super) async fn query_log<T: DeserializeOwned>(
        &self,
        request: EventLogRequest,
    ) -> Result<T, ActionError> {
        serde_json::from_value(self.send_log_request(request).await?).map_err(interrupted_error)
    }

    pub(super) async fn send_log_request(&self, request: EventLogRequest) -> Result<Value, ActionError> {
        let (EventLogLocation::Member(node), Some(cluster)) =
            (self.log_location(), self.0.router.store().cluster())
        else {
            return Box::pin(self.execute_on_log(request)).await;
        };
        let body = serde_json::to_vec(&request).map_err(interrupted_error)?;
        match cluster.call(&node, LOG_SERVICE, body.into(), CALL_TIME_MAX).await {
            Ok(response) => parse_foreign(&response).map_err(interrupted_error)?,
            Err(CallError::Unreachable(_) | CallError::OutcomeUnknown(_)) => Err(UNAVAILABLE),
            Err(error @ CallError::Failed(_)) => Err(interrupted_error(error)),
        }
    }

    async fn execute_on_log(&self, request: EventLogRequest) -> Result<Value, ActionError> {
        if self.log_location() != EventLogLocation::Local {
            return Err(UNAVAILABLE);
        }
        let automation = self.0.automation.get().ok_or(ActionError::Pending(POLL_INTERVAL))?;
        let journal = automation.journal();
        match request {
            EventLogRequest::HasSigned(tenant_id, key) => {
                Ok(journal.has_signed(tenant_id, key).await?.into())
            }
            EventLogRequest::Supports(kind) => Ok(automation.supports(kind).into()),
            EventLogRequest::Trace { tenant_id, key, mut cause, follows_timer, mut via, pending_since } => {
                if follows_timer && let Some(first) = cause {
                    // If each cluster member has its own event log, a periodic agent can run on a member that
                    // does not have the event that started it.
                    match journal.get(tenant_id, first.event_id).await? {
                        Some(_) => TIMER_INITIATOR.clone_into(&mut via.kind),
                        None => cause = None,
                    }
                }
                let cause = cause.map(|cause| (cause.stream(), cause.event_id));
                let (provenance, _) = automation.trace((tenant_id, key), cause, via).await?;
                if let Some(pending_since) = pending_since
                    && provenance.caused_by.event.is_none()
                {
                    Box::pin(automation.inherit_doubt(tenant_id, key, pending_since)).await?;
                }
                Ok(json!(provenance))
            }
            EventLogRequest::Calls(request) => Ok(json!(request.execute(automation).await)),
            EventLogRequest::Perform(kind, request) => {
                // A permit cannot be sent between members, so the request passes the gate on the member that
                // performs it.
                let caused_by = &request.provenance.caused_by;
                let permit =
                    automation.admit_execution(request.tenant_id, caused_by, Some(request.key)).await?;
                automation.perform(permit, kind, &request).await
            }
            EventLogRequest::Admit(tenant_id, caused_by) => {
                automation.admit_execution(tenant_id, &caused_by, None).await.map(|_| Value::Null)
            }
        }
    }
}

#[async_trait]
impl PeerCallHandler for AgentToolService {
    async fn call(&self, _: &str, request: Bytes) -> Result<Bytes, String> {
        let request = parse_foreign(&request).map_err(|error| error.to_string())?;
        let response = self.execute_on_log(request).await;
        serde_json::to_vec(&response).map(Bytes::from).map_err(|error| error.to_string())
    }
}

fn interrupted_error(error: impl ToString) -> ActionError {
    ActionError::Interrupted(error.to_string())
}
