//! Calls from MCP clients, which may send no idempotency key and cannot wait long.
//!
//! One credential serves many conversations, and a model knows only its own. A request without a key is
//! therefore compared with all of its caller's identical calls. It joins one (is treated as its retry), is
//! rejected as ambiguous, or gets a key derived from the previous identical keyless call. Concurrent identical
//! requests so become one call on any number of nodes. After a restore, a retry gets the ID of the lost call,
//! regardless of which other calls were lost with it.

use std::time::Duration;

use bowline_causation::calls::{
    CallError, CallRequest, CallState, KEY_ARGUMENT, NamedActionCall, POLLING_KEY_PREFIX, ToolOptions,
    UNBOUND_CLIENT, call_id, polling_key,
};
use bowline_store::StoreError;
use bowline_store::continuity::await_standby;
use bowline_types::Timestamp;
use serde_json::json;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use crate::admission::AdmittedCall;
use crate::lifecycle::{CallOutcomeDetails, CallRecord};
use crate::service::{NamedActionService, no_such_action, summary};
use crate::tables::actions::{self, StoredAction};
use crate::tables::lost_calls;
use crate::tables::repetitions::{self, CallReport};

/// The prefix of each idempotency key that the node derives for a request without one.
pub(crate) const DERIVED_KEY_PREFIX: &str = "bowline-keyless/";

/// The maximum number of consecutive identical calls to search for in the evidence after a restore.
const LOST_REPETITIONS_MAX: usize = 32;
/// The number of a caller's identical calls that a request is compared with.
const COMPARED_CALLS_MAX: usize = 20;
/// How long a success is recent, from the later of that success and its first report.
const RECENT_MICROS_MAX: i64 = 5 * 60 * 1_000_000;
/// The time allowed for reading an open call after the wait ends. After that, the response uses what is
/// already known.
const READ_TIME_MAX: Duration = Duration::from_millis(300);

/// What an earlier identical call means for a request without a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Precedent {
    /// The caller does not know its outcome, so the request asks for it.
    Unsettled,
    /// The request may be a repetition, or may ask for a second effect.
    RecentSuccess,
    /// It had no effect, or is too old to be repeated by mistake.
    Irrelevant,
}

impl NamedActionService {
    pub(crate) async fn call_tool(
        &self,
        mut new: CallRequest,
        options: ToolOptions,
    ) -> Result<NamedActionCall, CallError> {
        let deadline = Instant::now() + options.wait;
        let action = actions::get(&self.engine, new.tenant_id, &new.action).await?;
        let action =
            action.filter(|action| action.definition.permits(&new.caller)).ok_or_else(no_such_action)?;
        let session_id = self.session_id(&action, &new)?;
        let may_join = new.key.is_empty() && !action.definition.read_only;
        let AdmittedCall { call, is_retry: is_repetition } = if let Some(id) =
            new.key.strip_prefix(POLLING_KEY_PREFIX)
        {
            Box::pin(self.poll(&new, id)).await?
        } else {
            if new.key.is_empty() && action.definition.read_only {
                new.key = Uuid::new_v4().to_string();
            } else if !new.key.is_empty() && has_key_argument(&action) {
                new.arguments.insert(KEY_ARGUMENT.to_owned(), new.key.clone().into());
            }
            match session_id {
                Some(session_id) if may_join => Box::pin(self.join(action, new.clone(), session_id)).await?,
                _ => Box::pin(self.admit_with_definition(Some(action), new.clone())).await?,
            }
        };
        let mut response = Box::pin(self.respond(call, new, deadline)).await?;
        response.joined = is_repetition && may_join;
        response.replayed = is_repetition && !may_join;
        if session_id.is_some() && !response.read_only {
            if response.state.is_open() && !options.is_task {
                repetitions::mark_awaited(&self.engine, response.id).await?;
            } else if !response.state.is_open() && is_repetition {
                repetitions::mark_reported(&self.engine, response.id, self.now()).await?;
            }
        }
        Ok(response)
    }

    /// Identifies a client's credential together with the server that it calls. `None` for other callers.
    pub(crate) fn session_id(
        &self,
        action: &StoredAction,
        new: &CallRequest,
    ) -> Result<Option<Uuid>, StoreError> {
        let Some(via) = &new.provenance.caused_by.via else { return Ok(None) };
        if !new.caller.starts_with("client:") {
            return Ok(None);
        }
        let server = match &action.definition.mcp_server {
            Some(server) => ["server", server.as_str()],
            None => ["action", action.name.as_str()],
        };
        self.hasher.hash("session", &json!([new.tenant_id, new.caller, via.name, server])).map(Some)
    }

    async fn join(
        &self,
        action: StoredAction,
        mut new: CallRequest,
        session_id: Uuid,
    ) -> Result<AdmittedCall, CallError> {
        let digest = self.arguments_digest(new.tenant_id, &new.action, &new.arguments)?;
        // This is read first. If a concurrent identical request commits in between, the second read finds and joins it.
        let previous = repetitions::latest_keyless(&self.engine, session_id, digest).await?;
        let mut ids =
            repetitions::identical_calls_of(&self.engine, digest, &new.caller, COMPARED_CALLS_MAX).await?;
        ids.extend(previous.filter(|previous| !ids.contains(previous)));
        if let Some(call) = self.call_to_join(&new, session_id, &ids).await? {
            // The digest shows that the arguments are the same, even if they were erased since.
            await_standby(&self.engine).await?;
            return Ok(AdmittedCall { call, is_retry: true });
        }
        let series = format!("{DERIVED_KEY_PREFIX}{session_id}/{digest}");
        new.key = self.derived_key(&new, &series, previous.unwrap_or_default()).await?;
        Box::pin(self.admit_with_definition(Some(action), new)).await
    }

    /// Chooses among the caller's identical calls. Returns `None` if the request makes a call.
    async fn call_to_join(
        &self,
        new: &CallRequest,
        session_id: Uuid,
        ids: &[Uuid],
    ) -> Result<Option<CallRecord>, CallError> {
        let mut success = None;
        for id in ids {
            let call = self.load_for_update(new.tenant_id, *id).await?;
            // Credentials without an agent share one identity, but belong to unrelated programs.
            if new.caller == UNBOUND_CLIENT && call.session_id != Some(session_id) {
                continue;
            }
            let report = repetitions::report(&self.engine, call.id).await?;
            match precedent(call.state, call.updated_at, report, self.now()) {
                Precedent::Unsettled => return Ok(Some(call)),
                Precedent::RecentSuccess => success = success.or(Some(call)),
                Precedent::Irrelevant => {}
            }
        }
        let Some(call) = success else { return Ok(None) };
        if repetitions::latest(&self.engine, session_id).await? == Some(call.id) {
            return Ok(Some(call));
        }
        // After setting A, B and A again, joining would skip an effect and sending could double one.
        Err(CallError::KeyReused(format!(
            "Nothing was sent: your identical call of {} succeeded, and other calls followed it. To read its result, repeat \
             the request with {KEY_ARGUMENT} \"{}\". To perform the operation again, repeat it with {KEY_ARGUMENT} \"after-{}\".",
            call.created_at,
            polling_key(call.id),
            call.id
        )))
    }

    /// The key of the call that follows `previous` in a series of identical calls.
    ///
    /// If a restore has lost several of them, it is the key of the last one, which the request would have joined. An earlier
    /// one may have been rejected, and would hide a later success.
    async fn derived_key(
        &self,
        new: &CallRequest,
        series: &str,
        previous: Uuid,
    ) -> Result<String, StoreError> {
        let key_after = |id: Uuid| format!("{series}/{id}");
        let mut key = key_after(previous);
        if self.engine.continuity().restored_at().is_none() {
            return Ok(key);
        }
        let mut ids = vec![previous];
        for index in 0..LOST_REPETITIONS_MAX {
            ids.push(call_id(new.tenant_id, &new.action, &new.caller, &key_after(ids[index])));
        }
        let lost = lost_calls::calls_with_evidence(&self.engine, &ids[1..]).await?;
        if let Some(pair) = ids.windows(2).rfind(|pair| lost.contains(&pair[1])) {
            key = key_after(pair[0]);
        }
        Ok(key)
    }

    /// Looks up the call that a polling key refers to. A polling key never creates a call, so a key that a
    /// language model has copied incorrectly has no effect.
    async fn poll(&self, new: &CallRequest, id: &str) -> Result<AdmittedCall, CallError> {
        let unknown =
            || CallError::invalid(KEY_ARGUMENT, "names none of your calls of this tool; nothing was done");
        let call = match self.load_for_update(new.tenant_id, id.parse().map_err(|_| unknown())?).await {
            Err(CallError::NotFound(_)) => {
                let Some(caveat) = self.lost_call_caveat() else { return Err(unknown()) };
                let problem = format!("names no call that the node has. {caveat}");
                return Err(CallError::invalid(KEY_ARGUMENT, problem));
            }
            loaded => loaded?,
        };
        if call.caller != new.caller || call.action != new.action {
            return Err(unknown());
        }
        self.admit_retry(call, new).await
    }

    /// Builds the response. Waits for the call's receiver to respond, but never for an approver.
    async fn respond(
        &self,
        call: CallRecord,
        new: CallRequest,
        deadline: Instant,
    ) -> Result<NamedActionCall, CallError> {
        if !call.state.is_open() {
            return self.describe(call).await;
        }
        let wait = if call.is_queued() {
            deadline.saturating_duration_since(Instant::now())
        } else {
            Duration::ZERO
        };
        match timeout_at(deadline + READ_TIME_MAX, self.await_end(call.clone(), wait)).await {
            Ok(Ok(current)) => Ok(current),
            // The call has been accepted, which matters more to the client than its latest state.
            _ => Ok(NamedActionCall {
                arguments: Some(new.arguments),
                ..summary(call, CallOutcomeDetails::default())
            }),
        }
    }
}

/// A client that was told to poll gets the outcome, regardless of what it is and how old it is. Otherwise a poll
/// after a rejection would request approval again, and a late poll after a success would repeat the effect.
fn precedent(state: CallState, ended_at: Timestamp, report: CallReport, now: Timestamp) -> Precedent {
    let known_since = match report {
        CallReport::Awaited => return Precedent::Unsettled,
        CallReport::ReportedAt(reported_at) => reported_at.max(ended_at),
        CallReport::Immediate => ended_at,
    };
    match state {
        CallState::AwaitingApproval | CallState::Waiting | CallState::Running | CallState::Unknown => {
            Precedent::Unsettled
        }
        CallState::Succeeded if now.micros() - known_since.micros() < RECENT_MICROS_MAX => {
            Precedent::RecentSuccess
        }
        CallState::Succeeded | CallState::Failed | CallState::Rejected | CallState::Cancelled => {
            Precedent::Irrelevant
        }
    }
}

/// Whether the idempotency key is also one of the action's own arguments.
fn has_key_argument(action: &StoredAction) -> bool {
    let schema = action.definition.input_schema.as_ref();
    schema.and_then(|schema| schema.get("properties")?.get(KEY_ARGUMENT)).is_some()
}
