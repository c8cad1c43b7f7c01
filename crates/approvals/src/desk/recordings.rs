//! Plans and reads the recordings of workflows and requests.
//!
//! A recording's ID follows from what it records, and the line accepts one first event for an ID, so planning again changes
//! nothing. Each plan is written before the event that it follows from, where a crash could otherwise lose it.

use bowline_store::StoreError;
use bowline_types::{EventId, TenantId};
use bowline_ves::Hash;
use serde_json::json;
use uuid::Uuid;

use super::{Desk, Statement, payload};
use crate::casper::ContractCall;
use crate::definition::{Definition, Outcome, hash_of};
use crate::entity::{Entity as _, Workflow, stream_of};
use crate::instance::Instance;
use crate::outcome_event::OutcomeEvent;
use crate::record::{Method, Roles};
use crate::recording::{Plan, Recording, RecordingEvent, RecordingStep, ShownRecording, calls_of};
use crate::refusal::Refusal;

impl Desk {
    /// Plans the record of a workflow's definition, which stays a draft in the contract.
    pub(super) async fn plan_template(
        &self,
        tenant_id: TenantId,
        workflow_id: Uuid,
        definition: &Definition,
    ) -> Result<(), Refusal> {
        let template_hash = definition.hash();
        let data_hash = hash_of(&json!({ "workflow": workflow_id, "name": definition.name }));
        let calls = vec![ContractCall::CreateWorkflow { template_hash, data_hash }];
        let plan = Plan { subject: workflow_id, template_hash, data_hash, number: None, calls };
        self.plan(tenant_id, template_recording_id(workflow_id, template_hash), plan).await
    }

    /// Plans the transitions and the proof of an approved request, whose deploy has created the record with that number.
    pub(super) async fn plan_approved(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        deploy: Hash,
        number: &str,
    ) -> Result<(), Refusal> {
        let history = self.history(tenant_id, id).await?;
        let Some((instance, calls)) = calls_of(id, &history) else { return Ok(()) };
        let plan = Plan { number: Some(number.to_owned()), ..plan_of(&instance, calls) };
        self.plan(tenant_id, approved_recording_id(id, deploy), plan).await
    }

    /// Plans the records of requests that end without an approval, if the settings ask for them.
    pub(super) async fn plan_unapproved(
        &self,
        tenant_id: TenantId,
        outcomes: &[OutcomeEvent],
    ) -> Result<(), Refusal> {
        let settings = &self.0.config.casper;
        if !settings.record_unapproved || !settings.registers() {
            return Ok(());
        }
        for outcome in outcomes.iter().filter(|ended| ended.outcome != Outcome::Approved) {
            // A rebuild finds old outcomes again, which must not be paid for now.
            if self.line().store.event(stream_of(tenant_id), outcome.event_id()).await?.is_some() {
                continue;
            }
            let id = outcome.approval_id;
            let mut history = self.history(tenant_id, id).await?;
            let last = history.iter().position(|event| event.envelope.event_id == outcome.deciding_event_id);
            history.truncate(last.map_or(0, |index| index + 1));
            let Some((instance, mut calls)) = calls_of(id, &history) else { continue };
            if instance.definition.on_chain {
                calls.insert(0, creation_of(&instance, instance.fingerprint()));
                self.plan(tenant_id, unapproved_recording_id(&instance), plan_of(&instance, calls)).await?;
            }
        }
        Ok(())
    }

    /// The recording of the outcome that a request has now.
    pub(crate) async fn approval_recording(
        &self,
        tenant_id: TenantId,
        instance: &Instance,
    ) -> Result<Option<ShownRecording>, StoreError> {
        if !instance.definition.on_chain || instance.outcome().is_none() {
            return Ok(None);
        }
        let id = match &instance.registration {
            Some(registration) => approved_recording_id(instance.id, registration.sent.transaction),
            None => unapproved_recording_id(instance),
        };
        self.shown_recording(tenant_id, id).await
    }

    pub(crate) async fn template_recording(
        &self,
        tenant_id: TenantId,
        workflow: &Workflow,
    ) -> Result<Option<ShownRecording>, StoreError> {
        if !workflow.definition.on_chain {
            return Ok(None);
        }
        self.shown_recording(tenant_id, template_recording_id(workflow.id, workflow.hash)).await
    }

    /// Appends the step that follows `version` events; `false` if another process came first.
    pub(super) async fn record_step(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        version: u64,
        step: RecordingStep,
    ) -> Result<bool, Refusal> {
        let node = self.node(tenant_id, Method::Node, "the node".to_owned(), Roles::new());
        let statement = Statement {
            entity_type: Recording::TYPE,
            id,
            event_type: step.event_type(),
            payload: payload(&RecordingEvent { actor: node.actor.clone(), step }),
            base_version: Some(version),
        };
        let event_id = EventId::new(Uuid::new_v5(&id, &version.to_be_bytes()));
        Ok(self.write(&node, event_id, statement).await?.is_some())
    }

    async fn plan(&self, tenant_id: TenantId, id: Uuid, plan: Plan) -> Result<(), Refusal> {
        self.record_step(tenant_id, id, 0, RecordingStep::Planned { plan }).await.map(drop)
    }

    async fn shown_recording(
        &self,
        tenant_id: TenantId,
        id: Uuid,
    ) -> Result<Option<ShownRecording>, StoreError> {
        let found: Option<Recording> = self.at_head(tenant_id, id).await?;
        Ok(found.as_ref().map(Recording::shown))
    }
}

/// The call that creates a request's record.
pub(super) fn creation_of(instance: &Instance, fingerprint: Hash) -> ContractCall {
    ContractCall::CreateWorkflow { template_hash: instance.workflow_hash, data_hash: fingerprint }
}

fn plan_of(instance: &Instance, calls: Vec<ContractCall>) -> Plan {
    Plan {
        subject: instance.id,
        template_hash: instance.workflow_hash,
        data_hash: instance.fingerprint(),
        number: None,
        calls,
    }
}

fn template_recording_id(workflow_id: Uuid, hash: Hash) -> Uuid {
    Uuid::new_v5(&workflow_id, format!("recording/{hash}").as_bytes())
}

/// A request that is registered again after a reorg has a new record, and so a new recording.
fn approved_recording_id(id: Uuid, deploy: Hash) -> Uuid {
    Uuid::new_v5(&id, format!("recording/{deploy}").as_bytes())
}

/// A rejected request can be resubmitted and end again.
fn unapproved_recording_id(instance: &Instance) -> Uuid {
    Uuid::new_v5(&instance.id, format!("recording/visit/{}", instance.visit).as_bytes())
}
