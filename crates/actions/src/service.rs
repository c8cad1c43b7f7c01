//! The service through which the routes and other subsystems define and call named actions.
//!
//! A call that is waiting for approval has no job or task, and uses no memory.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use bowline_causation::call::{approval_id, request_id};
use bowline_causation::calls::{
    ActionCallService, CallError, CallFilter, CallProblem, CallRequest, CallState, CallableAction,
    NamedActionCall,
};
use bowline_causation::{
    ActionError, ActionHandler, ActionRequest, AutomationRegistry, CausationJournal,
    ErasedPayloadCopyRemover, names, parse_arguments,
};
use bowline_deliveries::NamedActionSettingsProcessor;
use bowline_deliveries::tables::{JobFilter, JobRecord, JobStore};
use bowline_runtime::async_trait;
use bowline_store::{Engine, StoreError, StoredEvent};
use bowline_types::{StreamId, TenantId, Timestamp, parse_foreign};
use serde::Deserialize;
use serde_json::{Map, Value, json};
use tokio::sync::broadcast;
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use crate::admission::CallAdmissionState;
use crate::definition_events::RecordedDefinitions;
use crate::keyed_hash::KeyedHasher;
use crate::lifecycle::{CallOutcomeDetails, CallRecord, PendingCallEvent};
use crate::responses::ActionSettings;
use crate::send_log::SendLog;
use crate::tables::calls::CallRow;
use crate::tables::groups::SharedCallWriteQueues;
use crate::tables::{actions, calls, documents, lost_calls};
use crate::totals::UncountedCallCache;
use crate::transitions::CallRequestedEvent;

/// A waiting request polls for changes made by other processes, with backoff between this minimum and
/// `POLL_MAX`.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// How long a reader waits for the event that a change of the call is still appending.
const PENDING_WAIT_MAX: Duration = Duration::from_secs(2);
const PENDING_POLL: Duration = Duration::from_millis(10);

#[derive(Debug)]
pub(crate) struct NamedActionService {
    pub(crate) automation: AutomationRegistry,
    pub(crate) engine: Engine,
    pub(crate) rules: NamedActionSettingsProcessor,
    pub(crate) admission: CallAdmissionState,
    pub(crate) recorded_definitions: RecordedDefinitions,
    pub(crate) hasher: KeyedHasher,
    pub(crate) known_omissions: UncountedCallCache,
    pub(crate) write_groups: SharedCallWriteQueues,
    pub(crate) send_log: SendLog,
    /// Broadcasts the ID of each call that this process ends.
    pub(crate) ended_calls: broadcast::Sender<Uuid>,
    jobs: Arc<dyn JobStore>,
}

impl NamedActionService {
    pub(crate) fn new(
        automation: AutomationRegistry,
        rules: NamedActionSettingsProcessor,
        hasher: KeyedHasher,
        send_log: SendLog,
    ) -> Self {
        let engine = automation.journal().line().store.engine();
        let jobs = bowline_deliveries::tables::open(&engine);
        Self {
            automation,
            engine,
            rules,
            admission: CallAdmissionState::default(),
            recorded_definitions: RecordedDefinitions::default(),
            hasher,
            known_omissions: UncountedCallCache::default(),
            write_groups: SharedCallWriteQueues::default(),
            send_log,
            ended_calls: broadcast::Sender::new(256),
            jobs,
        }
    }

    pub(crate) fn journal(&self) -> &CausationJournal {
        self.automation.journal()
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.journal().line().clock.now()
    }

    pub(crate) async fn job(&self, call: &CallRecord) -> Result<Option<JobRecord>, StoreError> {
        Ok(self.jobs.jobs(JobFilter { job_id: Some(call.id), limit: 1, ..JobFilter::default() }).await?.pop())
    }

    /// A call with its arguments and result.
    pub(crate) async fn describe(&self, mut call: CallRecord) -> Result<NamedActionCall, CallError> {
        if call.is_failure_contradicted() {
            // The row is updated in the background, but no reader may see `failed` in the meantime.
            call.end(CallState::Unknown, call.unknown_outcome());
        }
        let request = self.load_request_event(&call).await?;
        let outcome = self.outcome(&call).await?;
        let result_truncated = outcome.response.result_truncated;
        // A truncated response can still be valid JSON, with a different meaning.
        let result = outcome.response.result.clone().map(|text| match parse_foreign(text.as_bytes()) {
            Ok(value) if !result_truncated => value,
            _ => Value::String(text),
        });
        Ok(NamedActionCall {
            arguments: request.payload.map(|request| request.arguments),
            result,
            result_truncated,
            ..summary(call, outcome)
        })
    }

    /// Waits until a call has ended or `wait` has passed, and describes it.
    pub(crate) async fn await_end(
        &self,
        mut call: CallRecord,
        wait: Duration,
    ) -> Result<NamedActionCall, CallError> {
        let deadline = Instant::now() + wait;
        let mut ended = self.ended_calls.subscribe();
        let mut poll = POLL_MIN;
        while call.state.is_open() && Instant::now() < deadline {
            let has_ended = async { while ended.recv().await.is_ok_and(|other| other != call.id) {} };
            timeout_at(deadline.min(Instant::now() + poll), has_ended).await.ok();
            poll = POLL_MAX.min(poll * 2);
            call = self.load(call.tenant_id, call.id).await?;
        }
        // A client that sees a state expects its event, for example to ask for a proof.
        let deadline = Instant::now() + PENDING_WAIT_MAX;
        let mut poll = PENDING_POLL;
        while call.pending.is_some() && Instant::now() < deadline {
            tokio::time::sleep(poll).await;
            poll = POLL_MIN.min(poll * 2);
            call = self.load(call.tenant_id, call.id).await?;
        }
        self.describe(call).await
    }

    /// Finds the calls that await approval and have evidence from a lost history. Nothing writes that evidence
    /// to their rows until a person decides, so a list must apply it itself.
    async fn awaiting_calls_with_evidence(&self, rows: &[CallRow]) -> Result<HashSet<Uuid>, StoreError> {
        let awaiting = rows.iter().filter(|row| row.state == CallState::AwaitingApproval);
        let ids: Vec<Uuid> = awaiting.map(|row| row.id).collect();
        if ids.is_empty() {
            return Ok(HashSet::new());
        }
        lost_calls::calls_with_evidence(&self.engine, &ids).await
    }

    async fn listed_outcome(&self, call: &CallRecord) -> Result<CallOutcomeDetails, StoreError> {
        match call.state {
            CallState::Succeeded => Ok(CallOutcomeDetails::default()),
            // The action's definition has changed, so the call can no longer be retried.
            CallState::Failed if actions::get_by_version(&self.engine, call.version_id).await?.is_none() => {
                Ok(CallOutcomeDetails { error: Some(outdated_problem()), ..CallOutcomeDetails::default() })
            }
            _ => self.outcome(call).await,
        }
    }

    /// The list entry for a damaged call, of which only the indexed columns can be read.
    async fn describe_damaged(
        &self,
        tenant_id: TenantId,
        row: CallRow,
    ) -> Result<NamedActionCall, StoreError> {
        let mut names = actions::list(&self.engine, tenant_id).await?.into_iter().map(|action| action.name);
        Ok(NamedActionCall {
            id: row.id,
            action: names
                .find(|name| actions::action_id(tenant_id, name) == row.action_id)
                .unwrap_or_default(),
            action_type: String::new(),
            caller: row.caller,
            caller_name: None,
            state: row.state,
            event_id: request_id(row.id),
            story_id: row.story_id,
            approval_id: None,
            arguments: None,
            result: None,
            result_truncated: false,
            http_status: None,
            error: Some(damaged_problem()),
            attempts: 0,
            created_at: row.created_at,
            updated_at: row.created_at,
            replayed: false,
            joined: false,
            read_only: false,
        })
    }

    async fn outcome(&self, call: &CallRecord) -> Result<CallOutcomeDetails, StoreError> {
        if let Some(PendingCallEvent::Outcome(outcome)) = &call.pending {
            return Ok(outcome.clone());
        }
        let event = match call.outcome_id {
            Some(id) => self.journal().get(call.tenant_id, id).await?,
            None if call.state == CallState::Waiting => {
                let mut error = call.last_problem.clone();
                // The error of a requeued call's job belongs to the previous round.
                if error.is_none() && !call.is_requeued {
                    error = self.job(call).await?.and_then(|job| job.queue_problem());
                }
                return Ok(CallOutcomeDetails { error, ..CallOutcomeDetails::default() });
            }
            None if call.state == CallState::AwaitingApproval && call.was_sent_in_lost_history() => {
                let error = CallProblem::new("OUTCOME_UNKNOWN", call.uncertainty_message());
                return Ok(CallOutcomeDetails { error: Some(error), ..CallOutcomeDetails::default() });
            }
            None => None,
        };
        match event {
            Some(event) if event.envelope.payload.is_removed() => {
                Ok(CallOutcomeDetails { error: Some(erased_problem()), ..CallOutcomeDetails::default() })
            }
            Some(event) => CausationJournal::payload(&event),
            None => Ok(CallOutcomeDetails::default()),
        }
    }
}

#[async_trait]
impl ActionCallService for NamedActionService {
    async fn call(&self, request: CallRequest) -> Result<NamedActionCall, CallError> {
        if let Some(options) = request.tool {
            return Box::pin(self.call_tool(request, options)).await;
        }
        let admitted = Box::pin(self.admit(request)).await?;
        Ok(NamedActionCall { replayed: admitted.is_retry, ..self.describe(admitted.call).await? })
    }

    async fn get(&self, tenant_id: TenantId, id: Uuid, wait: Duration) -> Result<NamedActionCall, CallError> {
        match (self.load(tenant_id, id).await, self.lost_call_caveat()) {
            (Err(CallError::NotFound(problem)), Some(caveat)) => {
                Err(CallError::NotFound(format!("{problem}. {caveat}")))
            }
            (loaded, _) => self.await_end(loaded?, wait).await,
        }
    }

    async fn state(&self, tenant_id: TenantId, id: Uuid) -> Result<Option<CallState>, StoreError> {
        calls::state(&self.engine, tenant_id, id).await
    }

    async fn list(&self, tenant_id: TenantId, filter: CallFilter) -> Result<Vec<NamedActionCall>, CallError> {
        let rows = calls::list(&self.engine, tenant_id, filter).await?;
        let with_evidence = self.awaiting_calls_with_evidence(&rows).await?;
        let mut listed = Vec::new();
        for mut row in rows {
            if with_evidence.contains(&row.id) {
                row.record = match self.load(tenant_id, row.id).await {
                    Err(CallError::Damaged(_)) => None,
                    loaded => Some(loaded?),
                };
            }
            let Some(call) = row.record.take() else {
                listed.push(self.describe_damaged(tenant_id, row).await?);
                continue;
            };
            let outcome = match self.listed_outcome(&call).await {
                Err(StoreError::Internal(_)) => {
                    CallOutcomeDetails { error: Some(damaged_problem()), ..CallOutcomeDetails::default() }
                }
                outcome => outcome?,
            };
            listed.push(summary(call, outcome));
        }
        Ok(listed)
    }

    async fn cancel(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        reason: &str,
    ) -> Result<NamedActionCall, CallError> {
        self.describe(self.cancel_call(tenant_id, id, CallProblem::new("CANCELLED", reason)).await?).await
    }

    async fn retry(&self, tenant_id: TenantId, id: Uuid) -> Result<NamedActionCall, CallError> {
        let call = self.load(tenant_id, id).await?;
        if call.state == CallState::AwaitingApproval && self.approval_outcome(&call).await?.is_some() {
            self.approval_ended(tenant_id, id).await?;
            return self.get(tenant_id, id, Duration::ZERO).await;
        }
        if call.is_failure_contradicted() {
            let unknown = self.load_for_update(tenant_id, id).await?;
            if unknown.clone().retry(self.now()).is_err() {
                return self.describe(unknown).await;
            }
        }
        let Some(action) = actions::get_by_version(&self.engine, call.version_id).await? else {
            let advice = match call.state {
                CallState::Unknown => {
                    "check with the receiver, and resolve it before you call with a new key"
                }
                CallState::Failed if call.uncertain_since.is_some() => {
                    "it may have been retried before a restore, so check with the receiver before you call with a new key"
                }
                CallState::Running => "wait for its attempt to end",
                CallState::Succeeded => "it has already succeeded",
                _ => "call with a new key",
            };
            return Err(CallError::invalid("id", format!("its action was changed or deleted; {advice}")));
        };
        self.describe(Box::pin(self.requeue(&action, id)).await?).await
    }

    async fn callable_actions(
        &self,
        tenant_id: TenantId,
        caller: &str,
    ) -> Result<Vec<CallableAction>, CallError> {
        let permitted = actions::list(&self.engine, tenant_id)
            .await?
            .into_iter()
            .filter(|action| action.definition.permits(caller));
        Ok(permitted
            .map(|action| CallableAction {
                name: action.name,
                description: action.definition.description,
                input_schema: action.definition.input_schema,
            })
            .collect())
    }

    async fn warnings(&self, tenant_id: TenantId, id: Uuid) -> Result<Vec<String>, CallError> {
        let call = self.load(tenant_id, id).await?;
        let mut warnings = Vec::new();
        if self.is_revoked(&call).await? {
            warnings.push("The caller's last API key was revoked, so this call will not be sent.".to_owned());
        } else if self.has_revoked_key(&call).await? {
            let warning =
                "One of the caller's API keys was revoked after this call. Check that the call is genuine.";
            warnings.push(warning.to_owned());
        }
        if call.uncertain_since.is_some() && call.needs_evidence() {
            warnings
                .push(format!("This call may already have taken effect: {}.", call.uncertainty_message()));
        }
        warnings.extend(self.identical_call_warnings(&call).await?);
        Ok(warnings)
    }

    async fn approval_ended(&self, tenant_id: TenantId, id: Uuid) -> Result<(), CallError> {
        let call = match calls::get(&self.engine, tenant_id, id).await {
            // An error would stop the projection of all approvals. After a repair, `retry` continues the call.
            Err(CallError::Damaged(_)) if self.state(tenant_id, id).await?.is_some() => return Ok(()),
            found => found?.map(|(call, _)| call),
        };
        let Some(call) = call.filter(|call| call.state == CallState::AwaitingApproval) else { return Ok(()) };
        let denial = self.approved_path(&call, &self.load_request_event(&call).await?, None).await?.err();
        let decide = |call: &mut CallRecord| {
            match denial.clone() {
                _ if call.state != CallState::AwaitingApproval => {}
                Some((state, problem)) => call.end(state, problem),
                None => call.state = CallState::Waiting,
            }
            Ok(())
        };
        self.update(tenant_id, id, decide).await.map(drop)
    }

    async fn allows_inline_contract_calls(&self, tenant_id: TenantId) -> Result<bool, StoreError> {
        let stored: Vec<ActionSettings> =
            documents::list(&self.engine, tenant_id, documents::SETTINGS).await?;
        Ok(stored.iter().all(|settings| settings.inline_contract_calls))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TriggerActionCallArguments {
    action: String,
    #[serde(default)]
    arguments: Map<String, Value>,
}

#[async_trait]
impl ActionHandler for NamedActionService {
    async fn perform(&self, request: &ActionRequest) -> Result<Value, ActionError> {
        let TriggerActionCallArguments { action, arguments } = parse_arguments(&request.arguments)?;
        let provenance = request.provenance.clone();
        let trigger = provenance.caused_by.via.as_ref().filter(|via| via.kind == "trigger");
        let trigger = trigger.ok_or_else(|| {
            ActionError::Rejected("only a trigger can use the action type `named`".to_owned())
        })?;
        let caller = format!("trigger:{}", trigger.name);
        let key = request.key.to_string();
        let new = CallRequest {
            tenant_id: request.tenant_id,
            action,
            caller,
            key,
            arguments,
            provenance,
            pending_since: None,
            tool: None,
        };
        Ok(json!({ "call_id": Box::pin(self.admit(new)).await?.call.id }))
    }
}

#[async_trait]
impl ErasedPayloadCopyRemover for NamedActionService {
    async fn before_removal(&self, stream: StreamId, events: &[StoredEvent]) -> Result<(), StoreError> {
        for event in events {
            if (stream.store_id, event.envelope.event_type.as_str())
                == (names::JOURNAL_STORE, names::ACTION_REQUESTED)
                && let Some(request) = CallRequestedEvent::from_event(event.clone())?.payload
                // A damaged call is never sent, and is cancelled at dispatch after a repair.
                && let Err(CallError::Interrupted(problem)) =
                    self.cancel_call(stream.tenant_id, request.call_id, erased_problem()).await
            {
                return Err(StoreError::Unavailable(problem));
            }
        }
        Ok(())
    }
}

pub(crate) fn summary(call: CallRecord, outcome: CallOutcomeDetails) -> NamedActionCall {
    NamedActionCall {
        id: call.id,
        action: call.action,
        action_type: call.action_type,
        caller: call.caller,
        caller_name: call.caller_name,
        state: call.state,
        event_id: request_id(call.id),
        story_id: call.story_id,
        approval_id: call.requires_approval.then(|| approval_id(request_id(call.id))),
        arguments: None,
        result: None,
        result_truncated: false,
        http_status: outcome.response.http_status,
        error: if call.state == CallState::Succeeded { None } else { outcome.error },
        attempts: call.attempts,
        created_at: call.created_at,
        updated_at: call.updated_at,
        replayed: false,
        joined: false,
        read_only: call.is_read_only,
    }
}

fn damaged_problem() -> CallProblem {
    CallProblem::new("DAMAGED", "its stored record is damaged; run `bowline doctor`")
}

pub(crate) fn erased_problem() -> CallProblem {
    CallProblem::new("ERASED", "its data was erased")
}

pub(crate) fn outdated_problem() -> CallProblem {
    CallProblem::new("DEFINITION_CHANGED", "its action was changed or deleted")
}

pub(crate) fn no_such_action() -> CallError {
    CallError::NotFound("the organization has no action with that name".to_owned())
}

pub(crate) fn no_such_call() -> CallError {
    CallError::NotFound("the organization has no call with that ID".to_owned())
}
