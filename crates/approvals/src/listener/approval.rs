//! The API representation of an approval: its state, its decisions, and the transitions that the caller may
//! take now.
//!
//! It is built from the folded approval alone. This module does not decide who may read an approval.

use std::collections::{BTreeMap, BTreeSet};

use bowline_types::Timestamp;
use bowline_ves::Hash;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
use uuid::Uuid;

use crate::caller::{AllowedTransition, Caller, CallerApprovalPermissions};
use crate::card::{ApprovalSummaryCard, amount_of};
use crate::customer;
use crate::fields::Field;
use crate::instance::{Document, Instance, Named, Seat, SummaryLine, Vote};
use crate::recording::RecordingResponse;
use crate::registration::{Registration, ShownRegistration};

/// An approval as the caller sees it.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub struct Approval {
    /// The approval's ID.
    pub id: Uuid,
    /// The request's title.
    pub title: String,
    /// `DRAFT`, `PENDING_APPROVAL`, `ESCALATED`, `APPROVED`, `REJECTED`, `CANCELLED` or `EXPIRED`. It is `UNDETERMINED` if the
    /// request ended in a state without a clear outcome, in a workflow published by an earlier release.
    pub status: String,
    /// The current workflow state.
    pub current_state: Option<CurrentWorkflowState>,
    /// The workflow that it was created from.
    pub workflow_id: Uuid,
    /// The workflow's name.
    pub workflow_name: String,
    /// The workflow version, which is fixed for this approval.
    pub workflow_version: u32,
    /// The hash of that version.
    #[schema(value_type = String)]
    pub workflow_hash: Hash,
    /// The data that conditions are evaluated against.
    pub data: Value,
    /// The `amount` or `total` member of the data, formatted with its currency. Absent if the values
    /// conflict; `card` then explains the conflict.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub amount: Option<String>,
    /// For an open request, a sentence such as `1 of 2 approvals, waiting for Finance`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<String>,
    /// The person who requested it.
    pub requester: Named,
    /// People assigned to decide in this state.
    pub assignees: Vec<Named>,
    /// The customer whose confirmation the draft waits for. Absent otherwise.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub customer: Option<Named>,
    /// Roles assigned to decide in this state.
    pub assigned_roles: BTreeSet<String>,
    /// Pending votes that have not reached a quorum.
    pub votes: Vec<PendingVote>,
    /// Its documents by name.
    pub documents: BTreeMap<String, Document>,
    /// The next deadline.
    #[schema(value_type = Option<String>, format = "date-time")]
    pub due_at: Option<Timestamp>,
    /// Whether the request is overdue in this state.
    pub is_late: bool,
    /// The decision hash, once the request has ended. It also appears in the list of proofs and on chain.
    #[schema(value_type = Option<String>)]
    pub proof_hash: Option<Hash>,
    /// Its registration on a chain.
    pub registration: Option<ShownRegistration>,
    /// The calls that bring the contract's record to the request's outcome. Reported when one request is read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    recording: Option<RecordingResponse>,
    /// The number of its events. Send it with a decision to bind the decision to this content.
    pub version: u64,
    /// The time of its first event.
    #[schema(value_type = String, format = "date-time")]
    pub created_at: Timestamp,
    /// The time of its last event.
    #[schema(value_type = String, format = "date-time")]
    pub updated_at: Timestamp,
    /// The transitions that the caller may take now.
    pub available_transitions: Vec<AllowedTransition>,
    /// The other actions that the caller may take now.
    #[serde(default)]
    #[schema(required = true)]
    permissions: CallerApprovalPermissions,
    /// Whether decisions must state `version`.
    #[serde(default)]
    #[schema(required = true)]
    pub require_version: bool,
    /// The SHA-256 of the data's canonical JSON, which each decision signs.
    #[schema(value_type = String, required = true)]
    data_hash: Hash,
    /// People whom an administrator named as approvers in this state.
    #[serde(default)]
    #[schema(required = true)]
    pub reassigned_to: Vec<Named>,
    /// The workflow's fields. Absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fields: Option<Vec<Field>>,
    /// What to show to a person who decides. Absent in lists.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub card: Option<ApprovalSummaryCard>,
    /// The data as labelled text, in which different values can look alike. Prefer `card`. Absent in lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub summary: Option<Vec<SummaryLine>>,
    /// Why nobody can approve it. Reported when one request is read, and in lists with `blocked=true`. A deactivated
    /// requester and a replaced workflow are reported in all lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blocked_reason: Option<String>,
    /// The rules under which a stand-in can vote. Absent in lists, and if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub seats: Vec<Seat>,
    /// Reasons to doubt a result that an earlier release accepted. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub concerns: Vec<String>,
    /// The time of a restore that may have removed decisions on this open request. Reported in reads and lists.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>, format = "date-time")]
    pub restored_at: Option<Timestamp>,
}

/// The state of an approval.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = ApprovalState)]
pub struct CurrentWorkflowState {
    /// Its number in the workflow.
    pub id: u8,
    /// The display name.
    pub name: String,
}

/// A pending vote that has not reached a quorum.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
#[schema(as = ApprovalVote)]
pub struct PendingVote {
    /// The target state.
    pub to_state: u8,
    /// The person's name.
    pub by: String,
    /// The number of the vote's event, used to withdraw it.
    pub number: u64,
}

impl Approval {
    /// Whether the request has yet to be submitted.
    pub fn is_draft(&self) -> bool {
        self.status == "DRAFT"
    }

    /// Builds the detailed representation, which includes the fields, card and summary.
    pub(super) fn detailed(caller: &Caller, instance: Instance) -> Self {
        Self {
            fields: Some(instance.definition.fields.clone()),
            card: Some(ApprovalSummaryCard::from_instance(&instance)),
            summary: Some(instance.summary()),
            seats: instance.seats(),
            ..Self::for_list(caller, instance)
        }
    }

    pub(super) fn with_warnings(self, warnings: &[String]) -> Self {
        Self { card: self.card.map(|card| card.with_warnings(warnings)), ..self }
    }

    pub(super) fn with_recording(self, recording: Option<RecordingResponse>) -> Self {
        Self { recording, ..self }
    }

    pub(super) fn with_blocked_reason(self, blocked_reason: Option<String>) -> Self {
        Self { blocked_reason: blocked_reason.or(self.blocked_reason), ..self }
    }

    pub(super) fn with_restore(self, at: Option<Timestamp>) -> Self {
        let is_open = ["DRAFT", "PENDING_APPROVAL", "ESCALATED"].contains(&self.status.as_str());
        Self { restored_at: at.filter(|at| is_open && self.created_at < *at), ..self }
    }

    /// Builds the representation that the caller sees in lists.
    pub(super) fn for_list(caller: &Caller, instance: Instance) -> Self {
        let status = instance.status();
        let due_at = instance.due_at();
        let current_state =
            instance.here().map(|state| CurrentWorkflowState { id: state.id, name: state.name.clone() });
        let proof_hash = instance.outcome().map(|_| instance.fingerprint());
        let registration = instance.registration.as_ref().map(Registration::shown);
        let available_transitions = caller.allowed_transitions(&instance);
        let vote = |Vote { to_state, name, number, .. }: Vote| PendingVote { to_state, by: name, number };
        Self {
            permissions: caller.permissions(&instance, &available_transitions),
            require_version: instance.definition.require_version,
            data_hash: instance.data_hash(),
            blocked_reason: instance.hold().map(|hold| hold.to_string()),
            customer: customer::awaited_customer(&instance),
            recording: None,
            concerns: instance.concerns(),
            amount: amount_of(&instance),
            progress: instance.progress(),
            reassigned_to: instance.reassigned_to,
            restored_at: None,
            fields: None,
            card: None,
            summary: None,
            seats: Vec::new(),
            id: instance.id,
            title: instance.title,
            status: status.to_owned(),
            current_state,
            workflow_id: instance.workflow_id,
            workflow_name: instance.definition.name,
            workflow_version: instance.workflow_version,
            workflow_hash: instance.workflow_hash,
            data: instance.data,
            requester: instance.requester,
            assignees: instance.assignees,
            assigned_roles: instance.assigned_roles,
            votes: instance.votes.into_iter().map(vote).collect(),
            documents: instance.documents,
            due_at,
            is_late: instance.is_late,
            proof_hash,
            registration,
            version: instance.version,
            created_at: instance.created_at,
            updated_at: instance.updated_at,
            available_transitions,
        }
    }
}
