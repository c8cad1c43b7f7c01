//! Formats a named action call for a language model.
//!
//! A plain success is the receiver's own result. Anything else is the call as JSON, with advice on what to do next.
//! Some frameworks show only the first content block, and others only the structured content, so each of them has everything.

use bowline_causation::calls::{CallState, KEY_ARGUMENT, NamedActionCall, polling_key};
use rmcp::model::{CallToolResult, ContentBlock, DetailedTask, MetaObject, Task, TaskPayload, TaskStatus};
use serde::Deserialize as _;
use serde_json::{Value, json};

const TASK_POLL_MS: u64 = 1_000;
const APPROVAL_POLL_MS: u64 = 5_000;

const CALL_ID_META: &str = "bowline/call-id";

/// Builds the MCP tool result for a call.
pub(super) fn result_of(call: &NamedActionCall) -> CallToolResult {
    let meta = [(CALL_ID_META.to_owned(), json!(call.id))];
    let result = receiver_result(call).unwrap_or_else(|| result_with_advice(call));
    result.with_meta(Some(MetaObject(meta.into_iter().collect())))
}

/// The receiver's own result, if there is nothing else that the model must know.
fn receiver_result(call: &NamedActionCall) -> Option<CallToolResult> {
    let is_plain =
        call.state == CallState::Succeeded && !(call.joined || call.replayed || call.result_truncated);
    let value = call.result.as_ref().filter(|value| is_plain && *value != "")?;
    if call.action_type == "mcp" {
        // The server's `_meta` and result type describe its session with the node, so they are not passed on.
        let received =
            CallToolResult::deserialize(value).ok().filter(|received| !received.content.is_empty())?;
        let mut result = CallToolResult::success(received.content);
        result.structured_content = received.structured_content;
        return Some(result);
    }
    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let mut result = CallToolResult::success(vec![ContentBlock::text(text)]);
    result.structured_content = value.is_object().then(|| value.clone());
    Some(result)
}

fn result_with_advice(call: &NamedActionCall) -> CallToolResult {
    let mut value = json!(call);
    let advice: Vec<String> = [deduplication_note(call), next_step(call)].into_iter().flatten().collect();
    if !advice.is_empty() {
        value["advice"] = advice.join(" ").into();
    }
    let mut content = vec![ContentBlock::text(value.to_string())];
    content.extend(media(call));
    let mut result = match call.state.is_open() || call.state == CallState::Succeeded {
        true => CallToolResult::success(content),
        false => CallToolResult::error(content),
    };
    result.structured_content = Some(value);
    result
}

/// Represents a call as an MCP task with the same ID. Calls are never deleted, so the task has no time to
/// live.
pub(super) fn task_of(call: &NamedActionCall) -> DetailedTask {
    let task = Task::new(
        call.id.to_string(),
        TaskStatus::Working,
        call.created_at.to_string(),
        call.updated_at.to_string(),
    );
    let interval_ms = if call.state == CallState::AwaitingApproval { APPROVAL_POLL_MS } else { TASK_POLL_MS };
    let payload = match call.state {
        state if state.is_open() => TaskPayload::Working,
        CallState::Cancelled => TaskPayload::Cancelled,
        // An MCP task fails only on a protocol error, so a rejected or failed call is reported as the result
        // of a completed task.
        _ => {
            TaskPayload::Completed { result: json!(result_of(call)).as_object().cloned().unwrap_or_default() }
        }
    };
    DetailedTask::new(task.with_status_message(status(call)).with_poll_interval_ms(interval_ms), payload)
}

fn deduplication_note(call: &NamedActionCall) -> Option<String> {
    let time = call.created_at;
    if call.joined {
        Some(format!("This request joined your identical call of {time}, and started nothing new."))
    } else if call.replayed {
        Some(format!(
            "This request repeats the {KEY_ARGUMENT} of your call of {time}, and started nothing new."
        ))
    } else {
        None
    }
}

fn status(call: &NamedActionCall) -> &'static str {
    match call.state {
        CallState::AwaitingApproval if call.error.is_some() => {
            "The call is waiting for a person's approval, but it may have taken effect before the node was restored."
        }
        CallState::AwaitingApproval => {
            "The call has not been executed: it is waiting for a person's approval."
        }
        CallState::Waiting | CallState::Running => "The call has not finished.",
        CallState::Succeeded => "The call has succeeded.",
        CallState::Failed => "The call failed and had no effect.",
        CallState::Rejected => "The call was not approved and had no effect.",
        CallState::Cancelled => "The call was cancelled and had no effect.",
        CallState::Unknown => "The call may have taken effect.",
    }
}

fn next_step(call: &NamedActionCall) -> Option<String> {
    let again = format!("send the request with a new {KEY_ARGUMENT}");
    let step = match call.state {
        state if state.is_open() && call.joined => {
            format!("{} For a second effect, {again}.", how_to_poll(call))
        }
        state if state.is_open() => how_to_poll(call),
        CallState::Succeeded if call.joined || call.replayed => format!("For a second effect, {again}."),
        CallState::Succeeded => return None,
        CallState::Unknown => {
            format!("Do not repeat it with a new {KEY_ARGUMENT}. An administrator must check what happened.")
        }
        CallState::Rejected => "Do not request it again unless the user asks you to.".to_owned(),
        _ => format!("To try again, {again}."),
    };
    Some(format!("{} {step}", status(call)))
}

fn how_to_poll(call: &NamedActionCall) -> String {
    let key = polling_key(call.id);
    format!(
        "To get its outcome, repeat the request later with the same arguments and {KEY_ARGUMENT} \"{key}\"."
    )
}

/// The images, audio and resources in an MCP tool's result, which a model cannot read as JSON. Its text is in `result`.
fn media(call: &NamedActionCall) -> impl Iterator<Item = ContentBlock> {
    let blocks = call.result.as_ref().and_then(|result| result.get("content")).and_then(Value::as_array);
    let blocks = blocks.into_iter().flatten().filter_map(|block| ContentBlock::deserialize(block).ok());
    blocks.filter(|block| !matches!(block, ContentBlock::Text(_)))
}
