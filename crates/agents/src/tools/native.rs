//! Native actions as tools.
//!
//! The call's ID is the action's idempotency key, so unlike other tools these are retried until they have a result. A durable
//! call that a shutdown interrupts keeps its record, and the next start or the agent's next owner resumes it.

use std::time::Duration;

use bowline_causation::{ActionError, ActionRequest, Automation, EventRef, Initiator};
use bowline_deliveries::{ToolError, ToolOutcome};
use bowline_types::{JSON_TREE_BYTES_MAX, json_tree_bytes, parse_foreign};
use futures_util::future::BoxFuture;
use serde_json::value::{RawValue, to_raw_value};
use serde_json::{Map, Value};

use super::{LEASE_POLL_INTERVAL, PendingToolCall, Tools, not_called};
use crate::model::{ActionGrant, Content, LogLevel};

const ARGUMENTS_BYTES_MAX: usize = 1 << 20;
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interrupted attempts, about five minutes' worth, after which the agent is told that the outcome is unknown.
const INTERRUPTIONS_MAX: u32 = 300;

impl Tools {
    pub(crate) fn connect(&self, automation: Automation) {
        self.0.automation.get_or_init(|| automation);
    }

    /// `None` if the call is left for the next start or owner.
    pub(super) fn perform<'a>(
        &'a self,
        grant: Option<&'a ActionGrant>,
        call: &'a PendingToolCall,
        arguments: &'a Content,
    ) -> BoxFuture<'a, Option<Result<Box<RawValue>, ToolError>>> {
        Box::pin(async move {
            let Some(grant) = grant else {
                return Some(Err(not_called("the agent's manifest has no such tool")));
            };
            let result = self.0.stop.run_until_cancelled(self.retry(grant, call, arguments)).await.flatten();
            if let Some(Err(error)) = &result {
                let line = format!("action `{}` failed: {}", call.tool, error.problem);
                call.agent.logs().tell(LogLevel::Warn, line, self.0.router.clock().now());
            }
            let unknown = ToolError {
                outcome: ToolOutcome::Unknown,
                problem: "the node stopped during the action".to_owned(),
            };
            result.or_else(|| (!call.cause.delivery.is_durable()).then_some(Err(unknown)))
        })
    }

    async fn retry(
        &self,
        grant: &ActionGrant,
        call: &PendingToolCall,
        arguments: &Content,
    ) -> Option<Result<Box<RawValue>, ToolError>> {
        let mut interruptions = 0;
        while self.may_call(&call.agent).await {
            let result = match self.0.automation.get() {
                Some(automation) => attempt(automation, grant, call, arguments).await,
                None => Err(ActionError::Pending(LEASE_POLL_INTERVAL)),
            };
            interruptions += u32::from(matches!(result, Err(ActionError::Interrupted(_))));
            let wait = match result {
                Ok(result) => return Some(Ok(result)),
                Err(ActionError::Pending(wait)) => wait,
                Err(ActionError::Interrupted(_)) if interruptions < INTERRUPTIONS_MAX => RETRY_INTERVAL,
                Err(ActionError::Interrupted(problem)) => {
                    return Some(Err(ToolError { outcome: ToolOutcome::Unknown, problem }));
                }
                Err(ActionError::Rejected(problem)) => {
                    return Some(Err(ToolError { outcome: ToolOutcome::Failed, problem }));
                }
                Err(ActionError::Loop(problem) | ActionError::SpendingLimit(problem)) => {
                    return Some(Err(not_called(&problem)));
                }
            };
            tokio::time::sleep(wait).await;
        }
        None
    }
}

async fn attempt(
    automation: &Automation,
    grant: &ActionGrant,
    call: &PendingToolCall,
    arguments: &Content,
) -> Result<Box<RawValue>, ActionError> {
    if !automation.supports(grant.action) {
        return Err(ActionError::Rejected(grant.action.unsupported()));
    }
    let (tenant_id, arguments) =
        (call.agent.tenant_id(), granted_arguments(grant, arguments).map_err(ActionError::Rejected)?);
    let key = call.id.parse().map_err(|_| ActionError::Rejected("the call's ID is damaged".to_owned()))?;
    let cause = EventRef::of_conversation(tenant_id, call.cause.conversation_id.as_str());
    let via = Initiator {
        kind: "agent".to_owned(),
        id: call.agent.id().uuid(),
        name: call.agent.name().to_string(),
    };
    let provenance = automation
        .journal()
        .trace(tenant_id, cause.map(|cause| (cause.stream(), cause.event_id)), via)
        .await?;
    let result =
        automation.perform(grant.action, &ActionRequest { tenant_id, key, provenance, arguments }).await?;
    to_raw_value(&result).map_err(|error| ActionError::Interrupted(error.to_string()))
}

fn granted_arguments(grant: &ActionGrant, given: &Content) -> Result<Value, String> {
    let given = given.as_str().as_bytes();
    if given.len() > ARGUMENTS_BYTES_MAX || json_tree_bytes(given) > JSON_TREE_BYTES_MAX {
        return Err("the arguments exceed 1 MiB, or 32 MiB when parsed".to_owned());
    }
    let given: Option<Map<String, Value>> =
        parse_foreign(given).map_err(|_| "the arguments must be an object")?;
    let mut arguments = given.unwrap_or_default();
    for (name, fixed) in &grant.arguments {
        if arguments.insert(name.clone(), fixed.clone()).is_some_and(|given| given != *fixed) {
            return Err(format!("the manifest fixes the argument `{name}`"));
        }
    }
    Ok(arguments.into())
}
