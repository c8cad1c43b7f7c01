//! Host functions for a module's outgoing requests: messages, timers and tool calls.
//!
//! Each request is checked against the agent's manifest and the per-call limits. Resolving the receiver is
//! left to the router. The module receives an error as a numeric code, and the explanation is written to the
//! agent's log.

use bowline_wasm::{GuestContext, GuestMemorySpan};
use serde::Deserialize;
use uuid::Uuid;

use super::guest_memory::{HostCallError, HostErrorCode, HostFunctionResult, read, write_to_buffer};
use super::{AgentHost, random_source_trap};
use crate::model::{CONTENT_BYTES_MAX, LogLevel, MessageContent, MessageDraft};
use crate::sandbox::{MessageSendEffect, TimerChange, ToolCall};

/// The maximum size of a draft or tool call as JSON text, in bytes, covering the content and the other
/// fields.
const REQUEST_BYTES_MAX: usize = CONTENT_BYTES_MAX + (64 << 10);

/// The maximum total size of the messages and tool calls of one call, in bytes.
const REQUESTS_BYTES_MAX: usize = 64 << 20;

/// The maximum number of timers that one call may set or cancel.
const TIMERS_MAX: usize = 1_000;

/// The longest delay of a timer: ten years.
const DELAY_MS_MAX: u64 = 10 * 365 * 24 * 3_600 * 1_000;

/// The maximum number of tool calls per call.
const TOOL_CALLS_MAX: usize = 100;

/// The length of a tool call's ID, in bytes.
const CALL_ID_BYTES: u32 = 36;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ToolRequest {
    tool: String,
    #[serde(default = "MessageContent::null")]
    arguments: MessageContent,
}

impl AgentHost {
    pub(super) fn send(
        &mut self,
        guest: &mut GuestContext<'_>,
        text: GuestMemorySpan,
        is_reply: bool,
    ) -> HostFunctionResult {
        if self.effects.sends.len() >= self.identity.manifest.resources.sends {
            return Err(HostErrorCode::LimitReached.into());
        }
        let text = read(guest, text, REQUEST_BYTES_MAX)?;
        // Validating the whole text as UTF-8 once is faster than validating each of its strings.
        let parsed = str::from_utf8(text).map_or_else(|_| serde_json::from_slice(text), serde_json::from_str);
        let draft: MessageDraft = match parsed {
            Ok(draft) => draft,
            Err(error) => {
                return Err(self.log_rejection(HostErrorCode::Invalid, format!("message not sent: {error}")));
            }
        };
        let receivers = usize::from(draft.to.is_some()) + usize::from(draft.capability.is_some());
        if is_reply && receivers > 0 {
            return Err(self.log_rejection(
                HostErrorCode::Invalid,
                "reply not sent: a reply cannot specify a recipient",
            ));
        }
        if !is_reply && receivers != 1 {
            return Err(self.log_rejection(
                HostErrorCode::Invalid,
                "message not sent: `to` or `capability` is required",
            ));
        }
        if draft.content.as_str().len() > CONTENT_BYTES_MAX {
            return Err(HostErrorCode::TooLarge.into());
        }
        self.reserve_request_bytes(text.len())?;
        let has_delivery = draft.delivery != crate::model::DeliveryGuarantee::default()
            || MessageDraft::names_delivery(text);
        self.effects.sends.push(MessageSendEffect { draft, is_reply, has_delivery });
        Ok(0)
    }

    pub(super) fn set_timer(&mut self, delay_ms: i64) -> HostFunctionResult {
        if !self.has_timers {
            let problem = "timer not set: the module exports no function `handle_timer`";
            return Err(self.log_rejection(HostErrorCode::NotAllowed, problem));
        }
        let delay_ms = u64::try_from(delay_ms).map_err(|_| HostErrorCode::Invalid)?;
        if delay_ms > DELAY_MS_MAX {
            return Err(HostErrorCode::TooLarge.into());
        }
        // The ID must be unique, because timers outlive the instance that set them, and positive, because
        // modules see errors as negative numbers.
        let bits = match self.seed {
            Some(seed) => {
                let name = format!("timer/{}", self.effects.timers.len());
                let (high, low) = Uuid::new_v5(&seed.uuid(), name.as_bytes()).as_u64_pair();
                high ^ low
            }
            None => getrandom::u64().map_err(random_source_trap)?,
        };
        let position =
            self.effects.timers.iter().filter(|change| matches!(change, TimerChange::Set { .. })).count();
        let id = u16::try_from(position)
            .ok()
            .and_then(|position| self.timer_ids.remove(&position))
            .unwrap_or((bits >> 1).max(1));
        self.change_timer(TimerChange::Set { id, delay_ms })?;
        Ok(id.cast_signed())
    }

    pub(super) fn cancel_timer(&mut self, id: i64) -> HostFunctionResult {
        let id = u64::try_from(id).map_err(|_| HostErrorCode::NotFound)?;
        self.change_timer(TimerChange::Cancel { id })?;
        Ok(0)
    }

    pub(super) fn call_tool(
        &mut self,
        guest: &mut GuestContext<'_>,
        text: GuestMemorySpan,
        id_buffer: GuestMemorySpan,
    ) -> HostFunctionResult {
        if id_buffer.length < CALL_ID_BYTES {
            return Err(HostErrorCode::Invalid.into());
        }
        if self.effects.tool_calls.len() >= TOOL_CALLS_MAX {
            return Err(HostErrorCode::LimitReached.into());
        }
        let text = read(guest, text, REQUEST_BYTES_MAX)?;
        let ToolRequest { tool, arguments } = match serde_json::from_slice(text) {
            Ok(request) => request,
            Err(error) => {
                return Err(self.log_rejection(HostErrorCode::Invalid, format!("tool not called: {error}")));
            }
        };
        let manifest = &self.identity.manifest;
        if !manifest.tools.contains_key(&tool) && !manifest.actions.contains_key(&tool) {
            let problem = format!("tool not called: `{tool:.64}` is not declared in the manifest");
            return Err(self.log_rejection(HostErrorCode::NotAllowed, problem));
        }
        self.reserve_request_bytes(text.len())?;
        let position = self.effects.tool_calls.iter().filter(|call| call.tool == tool).count();
        let derived =
            self.seed.map(|seed| Uuid::new_v5(&seed.uuid(), format!("call/{tool}/{position}").as_bytes()));
        let id = derived.unwrap_or_else(Uuid::new_v4).to_string();
        let written = write_to_buffer(guest, id.as_bytes(), id_buffer)?;
        self.effects.tool_calls.push(ToolCall { id, tool, arguments, module_hash: None });
        Ok(written)
    }

    fn change_timer(&mut self, change: TimerChange) -> Result<(), HostErrorCode> {
        if self.effects.timers.len() >= TIMERS_MAX {
            return Err(HostErrorCode::LimitReached);
        }
        self.effects.timers.push(change);
        Ok(())
    }

    fn reserve_request_bytes(&mut self, bytes: usize) -> Result<(), HostErrorCode> {
        if self.request_bytes + bytes > REQUESTS_BYTES_MAX {
            return Err(HostErrorCode::LimitReached);
        }
        self.request_bytes += bytes;
        Ok(())
    }

    /// Writes the reason for a rejection to the agent's log, because the module receives only an error code.
    fn log_rejection(&mut self, code: HostErrorCode, problem: impl Into<String>) -> HostCallError {
        self.log(LogLevel::Warn, problem);
        code.into()
    }
}
