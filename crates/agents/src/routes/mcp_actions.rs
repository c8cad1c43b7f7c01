//! Named actions as tools of the node's MCP server.
//!
//! A tool takes the action's arguments and `idempotency_key`, and returns the call. It never waits for a person: repeating the
//! request polls the call. The actions subsystem authorizes the caller.

use std::time::Duration;

use bowline_causation::calls::{Call, CallError, CallRequest, CallState, CallableAction};
use bowline_causation::{Automation, CausedBy, Initiator, Provenance};
use bowline_http::WaitingRequests;
use bowline_types::TenantId;
use rmcp::model::{CallToolResult, ContentBlock, JsonObject, Tool};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::tools::Tools;
use crate::tools::named::CallsRequest;

const KEY: &str = "idempotency_key";
const KEY_DESCRIPTION: &str = "A unique name for this operation, such as refund-order-17. Repeat the request with the same key and \
    arguments to get its status. A new key performs the operation again.";
const WAIT_TIME: Duration = Duration::from_secs(10);
const LIST_TIME_MAX: Duration = Duration::from_secs(5);

/// What the server has in every process, whether or not it hosts agents.
#[derive(Clone)]
pub(super) struct ActionAccess {
    pub(super) automation: Automation,
    pub(super) waiting: WaitingRequests,
}

/// The actions of one client that may call.
#[derive(Clone)]
pub(super) struct ActionTools {
    pub(super) access: ActionAccess,
    /// Reaches the event log from any member of a cluster.
    pub(super) tools: Option<Tools>,
    pub(super) tenant_id: TenantId,
    pub(super) caller: String,
    pub(super) via: Initiator,
}

impl ActionTools {
    pub(super) async fn list(&self) -> Result<Vec<CallableAction>, CallError> {
        let request = CallsRequest::Callable(self.tenant_id, self.caller.clone());
        match tokio::time::timeout(LIST_TIME_MAX, self.query(request)).await {
            Ok(Err(CallError::NotFound(_))) => Ok(Vec::new()),
            Ok(listed) => listed,
            Err(_) => Err(CallError::Interrupted("listing the actions timed out".to_owned())),
        }
    }

    pub(super) async fn call(&self, action: CallableAction, arguments: JsonObject) -> CallToolResult {
        let problem = match self.submit(action, arguments).await {
            Ok(call) => return result_of(&call),
            Err(CallError::Interrupted(problem)) => {
                format!("{problem}; the call may have been accepted, so repeat it with the same {KEY}")
            }
            Err(error) => error.to_string(),
        };
        CallToolResult::error(vec![ContentBlock::text(problem)])
    }

    async fn submit(&self, action: CallableAction, mut arguments: JsonObject) -> Result<Call, CallError> {
        let key = arguments.get(KEY).and_then(Value::as_str).map(str::to_owned);
        let key = key.ok_or_else(|| CallError::invalid(KEY, "is required, and must be a string"))?;
        if action.input_schema.as_ref().and_then(|schema| schema.get("properties")?.get(KEY)).is_none() {
            arguments.remove(KEY);
        }
        let (tenant_id, caller) = (self.tenant_id, self.caller.clone());
        let provenance =
            Provenance { caused_by: CausedBy { event: None, via: Some(self.via.clone()) }, origin: None };
        let request = CallRequest {
            tenant_id,
            action: action.name,
            caller,
            key,
            arguments,
            provenance,
            pending_since: None,
        };
        let call: Call = self.query(CallsRequest::Call(Box::new(request))).await?;
        if matches!(call.state, CallState::Waiting | CallState::Running)
            && let Some(_permit) = self.access.waiting.admit(tenant_id)
        {
            return Ok(self.query(CallsRequest::Get(tenant_id, call.id, WAIT_TIME)).await.unwrap_or(call));
        }
        Ok(call)
    }

    async fn query<T: DeserializeOwned>(&self, request: CallsRequest) -> Result<T, CallError> {
        match &self.tools {
            Some(tools) => tools.query_calls(request).await,
            None => serde_json::from_value(request.execute(&self.access.automation).await?)
                .map_err(|error| CallError::Interrupted(error.to_string())),
        }
    }
}

pub(super) fn tool_of(action: CallableAction) -> Tool {
    let mut schema = action.input_schema.unwrap_or_default();
    schema.insert("type".to_owned(), "object".into());
    if let Value::Object(properties) = schema.entry("properties").or_insert_with(|| json!({})) {
        // Clients reject their whole list of tools if a property's schema is `true` or `false`.
        for property in properties.values_mut() {
            if let Some(is_allowed) = property.as_bool() {
                *property = if is_allowed { json!({}) } else { json!({ "not": {} }) };
            }
        }
        properties.insert(KEY.to_owned(), json!({ "type": "string", "description": KEY_DESCRIPTION }));
    }
    if let Value::Array(required) = schema.entry("required").or_insert_with(|| json!([])) {
        required.retain(|name| name != KEY);
        required.push(KEY.into());
    }
    let description = action.description.unwrap_or_else(|| format!("Calls the action `{}`.", action.name));
    Tool::new(action.name, description, schema)
}

fn result_of(call: &Call) -> CallToolResult {
    let value = json!(call);
    let mut content = vec![ContentBlock::text(value.to_string())];
    if call.state.is_open() {
        content.push(ContentBlock::text(format!(
            "The call has not finished. Repeat it later with the same {KEY} and arguments."
        )));
    } else if call.state == CallState::Unknown {
        content.push(ContentBlock::text(format!(
            "The call may have taken effect. Do not repeat it with a new {KEY}."
        )));
    }
    let mut result = match call.state.is_open() || call.state == CallState::Succeeded {
        true => CallToolResult::success(content),
        false => CallToolResult::error(content),
    };
    result.structured_content = Some(value);
    result
}
