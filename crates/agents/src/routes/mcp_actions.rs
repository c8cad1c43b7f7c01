//! Named actions as tools of the node's MCP server.
//!
//! A tool takes the action's arguments and an optional `idempotency_key`, and returns the call within three seconds, because
//! frameworks give up after five. Repeating the request polls the call. The actions subsystem authorizes the caller.

use std::time::Duration;

use bowline_causation::calls::{
    CallError, CallRequest, CallableAction, KEY_ARGUMENT, NamedActionCall, ToolOptions,
};
use bowline_causation::{AutomationRegistry, CausedBy, Initiator, Provenance};
use bowline_http::LongPollLimit;
use bowline_types::TenantId;
use rmcp::ErrorData;
use rmcp::model::{CallToolResponse, CallToolResult, ContentBlock, CreateTaskResult, JsonObject, Tool};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::time::{Instant, timeout, timeout_at};

use super::mcp_results::{result_of, task_of};
use crate::tools::AgentToolService;
use crate::tools::named::NamedActionRequest;

const KEY_DESCRIPTION: &str = "Optional. Without it, repeating a recent request returns the status of that call. A new key, \
    such as refund-order-17, performs the operation again, and repeating a key returns its call.";
/// How long after a request arrives the server stops waiting for the action's receiver.
const WAIT_TIME: Duration = Duration::from_millis(2_300);
/// The longest time from the arrival of a request to its response, even if the database is slow.
const RESPONSE_TIME_MAX: Duration = Duration::from_millis(2_900);
const LIST_TIME_MAX: Duration = Duration::from_secs(5);

/// The state that the MCP server has in every process, whether or not the process hosts agents.
#[derive(Clone)]
pub(super) struct ActionAccess {
    pub(super) automation: AutomationRegistry,
    pub(super) waiting: LongPollLimit,
}

/// The named actions available to one client with permission to call, for the duration of one request.
#[derive(Clone)]
pub(super) struct ActionTools {
    pub(super) access: ActionAccess,
    /// Reaches the event log from any member of a cluster.
    pub(super) tools: Option<AgentToolService>,
    pub(super) tenant_id: TenantId,
    pub(super) caller: String,
    pub(super) via: Initiator,
    pub(super) arrived_at: Instant,
}

impl ActionTools {
    pub(super) async fn list(&self) -> Result<Vec<CallableAction>, CallError> {
        let request = NamedActionRequest::Callable(self.tenant_id, self.caller.clone());
        match timeout(LIST_TIME_MAX, self.query(request)).await {
            Ok(Err(CallError::NotFound(_))) => Ok(Vec::new()),
            Ok(listed) => listed,
            Err(_) => Err(CallError::Interrupted("listing the actions timed out".to_owned())),
        }
    }

    /// Calls an action. If the call is still open and the client supports MCP tasks, the response is a task.
    pub(super) async fn call(
        &self,
        name: &str,
        arguments: JsonObject,
        supports_tasks: bool,
    ) -> Result<CallToolResponse, ErrorData> {
        let problem = match self.submit(name, arguments, supports_tasks).await {
            Ok(call) if supports_tasks && call.state.is_open() => {
                return Ok(CallToolResponse::Task(CreateTaskResult::new(task_of(&call).task)));
            }
            Ok(call) => return Ok(result_of(&call).into()),
            Err(CallError::NotFound(_)) => {
                return Err(ErrorData::invalid_params(format!("unknown tool `{name:.64}`"), None));
            }
            Err(CallError::Interrupted(problem)) => {
                format!("{problem}; the call may have been accepted, so repeat exactly the same request")
            }
            Err(error) => error.to_string(),
        };
        Ok(CallToolResult::error(vec![ContentBlock::text(problem)]).into())
    }

    /// Returns the call whose ID is `task_id`, provided that it belongs to this caller.
    pub(super) async fn call_of_task(&self, task_id: &str) -> Result<NamedActionCall, ErrorData> {
        let unknown = || ErrorData::invalid_params(format!("unknown task `{task_id:.64}`"), None);
        let id = task_id.parse().map_err(|_| unknown())?;
        match self.query::<NamedActionCall>(NamedActionRequest::Get(self.tenant_id, id, Duration::ZERO)).await
        {
            Ok(call) if call.caller == self.caller => Ok(call),
            Ok(_) | Err(CallError::NotFound(_)) => Err(unknown()),
            Err(error) => Err(ErrorData::internal_error(error.to_string(), None)),
        }
    }

    pub(super) async fn cancel_task(&self, task_id: &str) -> Result<(), ErrorData> {
        let call = self.call_of_task(task_id).await?;
        if !call.state.is_open() {
            return Ok(());
        }
        let reason = format!("cancelled by {}: its MCP task was cancelled", self.via.name);
        let cancelled =
            self.query::<NamedActionCall>(NamedActionRequest::Cancel(self.tenant_id, call.id, reason)).await;
        cancelled.map(drop).map_err(|error| ErrorData::internal_error(error.to_string(), None))
    }

    async fn submit(
        &self,
        name: &str,
        mut arguments: JsonObject,
        is_task: bool,
    ) -> Result<NamedActionCall, CallError> {
        let key = match arguments.remove(KEY_ARGUMENT) {
            // A model with a strict schema must send every property, and sends null or "" for those that it
            // does not need.
            None | Some(Value::Null) => String::new(),
            Some(Value::String(key)) => key,
            Some(_) => return Err(CallError::invalid(KEY_ARGUMENT, "must be a string")),
        };
        let waiting = self.access.waiting.admit(self.tenant_id);
        let wait = if waiting.is_some() {
            WAIT_TIME.saturating_sub(self.arrived_at.elapsed())
        } else {
            Duration::ZERO
        };
        let caused_by = CausedBy { event: None, via: Some(self.via.clone()) };
        let request = CallRequest {
            tenant_id: self.tenant_id,
            action: name.to_owned(),
            caller: self.caller.clone(),
            key,
            arguments,
            provenance: Provenance { caused_by, origin: None },
            pending_since: None,
            tool: Some(ToolOptions { wait, is_task }),
        };
        // The submission continues after a timeout. Otherwise a database that is consistently this slow would
        // never accept a call.
        let tools = self.clone();
        let submitted = bowline_runtime::spawn(async move {
            let _waiting = waiting;
            Box::pin(tools.query::<NamedActionCall>(NamedActionRequest::Call(Box::new(request)))).await
        });
        match timeout_at(self.arrived_at + RESPONSE_TIME_MAX, submitted).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) => Err(CallError::Interrupted("the operation was interrupted".to_owned())),
            Err(_) => Err(CallError::Interrupted("the node's database is slow".to_owned())),
        }
    }

    async fn query<T: DeserializeOwned>(&self, request: NamedActionRequest) -> Result<T, CallError> {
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
        properties
            .insert(KEY_ARGUMENT.to_owned(), json!({ "type": "string", "description": KEY_DESCRIPTION }));
    }
    schema.entry("required").or_insert_with(|| json!([]));
    let description = action.description.unwrap_or_else(|| format!("Calls the action `{}`.", action.name));
    remove_header_annotations(&mut schema);
    Tool::new(action.name, description, schema)
}

/// This server reads arguments only from the body, so it must not ask clients to repeat them in `Mcp-Param-*` headers.
pub(super) fn remove_header_annotations(schema: &mut JsonObject) {
    schema.remove("x-mcp-header");
    let properties = schema.get_mut("properties").and_then(Value::as_object_mut);
    for property in properties.into_iter().flat_map(JsonObject::values_mut).filter_map(Value::as_object_mut) {
        remove_header_annotations(property);
    }
}
