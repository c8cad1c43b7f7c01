//! Test sends. An action is sent once, bypassing the queue and its circuit breakers, and the outcome is
//! returned to the caller. No job is written, and no breaker is updated.

use std::sync::Arc;

use bowline_causation::gate::{EffectPermit, GateExemption};
use bowline_outbound::input::AttemptInput;
use bowline_outbound::outcome::{FailureCode, ReceiverResponse, SendOutcome};
use bowline_outbound::owner::{JobOwner, OwnerKind};
use bowline_types::{EventId, TenantId, chain_stream};
use serde::Serialize;
use serde_json::{Value, json};
use tokio::time::Instant;
use uuid::Uuid;

use crate::actions::{SendableActionResult, job_input};
use crate::error::MissingActionResource;
use crate::tables::{JobRecord, JobState, NewJob};
use crate::{ActionAuthor, DeliveryError, DeliveryService};

/// The action of a test send.
#[derive(Debug, Clone)]
pub enum TestSendAction {
    /// A stored action.
    Stored {
        /// Its owner.
        owner: JobOwner,
        /// Which of the owner's actions.
        action_id: Uuid,
    },
    /// An action that is not stored.
    Given {
        /// The kind of owner that would have it.
        kind: OwnerKind,
        /// `rest`, `telegram` or `mcp`.
        action_type: String,
        /// Its settings.
        config: Value,
    },
}

/// The outcome of a test send.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct TestSendResult {
    /// `success` or `failed`.
    pub status: &'static str,
    /// A stable error code.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<&'static str>,
    /// The error.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The HTTP status, if there was one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http_status: Option<u16>,
    /// The beginning of the receiver's response.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response: Option<String>,
    /// Host and port, or another short name of the receiver.
    pub destination: String,
    /// The duration in milliseconds.
    pub duration_ms: u64,
    /// The job ID that the receiver saw.
    pub job_id: Uuid,
}

/// The action to test, with the owner details that templates can refer to.
struct TestSendTarget {
    action: SendableActionResult,
    owner: JobOwner,
    owner_name: String,
}

impl DeliveryService {
    /// Sends an action once, for `event` or for the example event of its owner's kind, under an ID that no
    /// job has.
    ///
    /// # Errors
    /// Fails if the action does not exist or is invalid. A rejection by the receiver is reported in the
    /// result, not as an error.
    pub async fn test_send(
        &self,
        tenant_id: TenantId,
        test: TestSendAction,
        event: Option<Value>,
    ) -> Result<TestSendResult, DeliveryError> {
        Box::pin(self.test_send_as(ActionAuthor::Administrator, tenant_id, test, event)).await
    }

    /// Like [`Self::test_send`], but avoids protected destinations if the caller or the stored action's
    /// author is not an administrator (`ActionAuthor::Writer`).
    ///
    /// # Errors
    /// The same as for [`Self::test_send`].
    pub async fn test_send_as(
        &self,
        tester: ActionAuthor,
        tenant_id: TenantId,
        test: TestSendAction,
        event: Option<Value>,
    ) -> Result<TestSendResult, DeliveryError> {
        if event.as_ref().is_some_and(|event| !event.is_object()) {
            return Err(DeliveryError::field("event", "must be an object"));
        }
        let is_stored = matches!(test, TestSendAction::Stored { .. });
        let TestSendTarget { action, owner, owner_name } = self.resolve_test_target(tenant_id, test).await?;
        let author = match self.0.owners.get(&owner.kind) {
            Some(owners) if is_stored => owners.authorship(owner.id).await?.author,
            _ => tester,
        };
        let mut protected = None;
        if tester == ActionAuthor::Writer || author == ActionAuthor::Writer {
            protected = Some(Arc::new(self.0.read_protection(tenant_id).await?));
        }
        let mut options = action.as_ref().map(|action| action.template_options()).unwrap_or_default();
        // The example has none of the organization's own fields.
        options.requires_fields &= event.is_some();
        let example = || self.0.owners.get(&owner.kind).map_or_else(|| json!({}), |o| o.example_event());
        let mut record = self.test_job(tenant_id, owner, &event.unwrap_or_else(example));
        if let Ok(action) = &action
            && let Some(event) = action.payload_use.add_field(&record.job.event, &record.job.event)
        {
            record.job.event = event;
        }
        let job_id = record.job.job_id;
        let since = Instant::now();
        let input = job_input::attempt_input(&record, owner, &owner_name, options, self.0.clock.now());
        let input = input.map(|input| AttemptInput { protected, ..input });
        let outcome = match (&action, &input) {
            (Ok(action), Ok(input)) => {
                self.0.actions.deliver(EffectPermit::exempt(GateExemption::WithoutCause), action, input).await
            }
            (Err(failure), _) | (_, Err(failure)) => SendOutcome::Failed(failure.clone()),
        };
        let destination = action.map(|action| action.destination.clone()).unwrap_or_default();
        let duration_ms = u64::try_from(since.elapsed().as_millis()).unwrap_or(u64::MAX);
        let attempt = |status, receiver_response: ReceiverResponse| TestSendResult {
            status,
            code: None,
            error: None,
            http_status: receiver_response.http_status,
            response: receiver_response.response,
            destination: destination.clone(),
            duration_ms,
            job_id,
        };
        Ok(match outcome {
            SendOutcome::Delivered(receiver_response) => attempt("success", receiver_response),
            SendOutcome::Failed(failure) => {
                let code = Some(failure.code.as_str());
                let error = Some(failure.text());
                TestSendResult { code, error, ..attempt("failed", failure.response) }
            }
            SendOutcome::RateLimited(wait) => {
                let error =
                    format!("the receiver's rate limit is exhausted for the next {} ms", wait.as_millis());
                TestSendResult {
                    code: Some(FailureCode::RateLimited.as_str()),
                    error: Some(error),
                    ..attempt("failed", ReceiverResponse::default())
                }
            }
        })
    }

    async fn resolve_test_target(
        &self,
        tenant_id: TenantId,
        test: TestSendAction,
    ) -> Result<TestSendTarget, DeliveryError> {
        match test {
            TestSendAction::Stored { owner, action_id } => {
                let absent = DeliveryError::Absent(MissingActionResource::Owner);
                let Some(owners) = self.0.owners.get(&owner.kind) else { return Err(absent) };
                let record = owners.owner(owner.id).await?.filter(|record| record.tenant_id == tenant_id);
                let record = record.ok_or(absent)?;
                let action = record.actions.iter().find(|action| action.action_id == action_id);
                let action = action.ok_or(DeliveryError::Absent(MissingActionResource::Action))?;
                let action = self.0.actions.load_action(tenant_id, action);
                Ok(TestSendTarget { action, owner, owner_name: record.name })
            }
            TestSendAction::Given { kind, action_type, config } => {
                let config =
                    config.as_object().ok_or_else(|| DeliveryError::field("config", "must be an object"))?;
                let action = self.0.actions.load_submitted_action(
                    tenant_id,
                    &action_type,
                    config,
                    bowline_outbound::template::AllowedTemplateVariables::Any,
                );
                let action = Ok(action.map_err(DeliveryError::Invalid)?);
                let owner = JobOwner { kind, id: Uuid::nil() };
                Ok(TestSendTarget { action, owner, owner_name: "test".to_owned() })
            }
        }
    }

    /// Builds a job record that is never enqueued.
    fn test_job(&self, tenant_id: TenantId, owner: JobOwner, event: &Value) -> JobRecord {
        let now = self.0.clock.now();
        let event_id = event["event_id"].as_str().and_then(|id| id.parse().ok());
        JobRecord {
            job: NewJob {
                job_id: Uuid::new_v4(),
                tenant_id,
                owner,
                action_id: Uuid::nil(),
                action_type: String::new(),
                priority: 0,
                stream: chain_stream(0),
                sequence_number: 0,
                event_id: event_id.unwrap_or_else(|| EventId::new(Uuid::new_v4())),
                occurrence: Uuid::nil(),
                event: event.to_string().into(),
            },
            state: JobState::Running,
            attempts: 1,
            due_at: now,
            created_at: now,
            ended_at: None,
            last_error: None,
            tag: 0,
            attempts_before_redelivery: 0,
        }
    }
}
