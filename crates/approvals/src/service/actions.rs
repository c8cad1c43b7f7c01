//! Workflow actions on approval requests.
//!
//! The service validates the people and documents that an action refers to, the state machine decides whether it is
//! allowed, and one event is appended. The checks are the same whether the node or the person signs the event.

mod limits;

use bowline_types::{AgentId, EventId, JSON_TREE_BYTES_MAX, json_tree_bytes, parse_foreign};
use bowline_ves::Envelope;
use serde_json::{Value, json};
use uuid::{Uuid, Version};

use self::limits::action_problems;
use super::refusals::refusal_of;
use super::{
    AppendedApprovalEvent, ApprovalService, HISTORY_BYTES_MAX, UnsignedApprovalEvent, WRITE_ATTEMPTS_MAX,
    serialize_payload, write_contention_error,
};
use crate::api_error::ApprovalApiError;
use crate::caller::{Caller, CallerSigningKey};
use crate::definition::Outcome;
use crate::entity::{APPROVAL, Workflow, approvals_stream};
use crate::instance::{EventPosition, Instance, Voter};
use crate::objection::Objection;
use crate::record::{Action, Record};
use crate::{customer, metrics};

/// The maximum size of an event that a person has signed.
const SIGNED_BYTES_MAX: usize = 1 << 20;

impl ApprovalService {
    /// Applies the caller's action to the current version of an approval.
    ///
    /// # Errors
    /// The action is not allowed (the error lists the allowed transitions), or the append fails.
    pub async fn act(&self, caller: &Caller, id: Uuid, action: Action) -> Result<Instance, ApprovalApiError> {
        self.act_at_version(caller, id, action, None).await
    }

    /// Like [`Self::act`], but only if the request is still at `version`.
    ///
    /// # Errors
    /// Also `VERSION_CONFLICT`, and `VERSION_REQUIRED` if the workflow requires a version.
    pub async fn act_at_version(
        &self,
        caller: &Caller,
        id: Uuid,
        action: Action,
        version: Option<u64>,
    ) -> Result<Instance, ApprovalApiError> {
        let instance = self.instance_at_version(caller, id, version).await?;
        self.act_on_instance(caller, instance, action, version).await
    }

    /// Loads the request that the caller is about to act on. Fails if they may not read it or it is not at `version`.
    pub(crate) async fn instance_at_version(
        &self,
        caller: &Caller,
        id: Uuid,
        version: Option<u64>,
    ) -> Result<Instance, ApprovalApiError> {
        let instance = Box::pin(self.load_up_to_date(caller.tenant_id, id)).await?;
        if !caller.may_read(&instance) {
            return Err(ApprovalApiError::not_found("approval"));
        }
        match version.is_none_or(|version| version == instance.version) {
            true => Ok(instance),
            false => Err(version_conflict(caller, &instance)),
        }
    }

    /// Applies an action to the result of [`Self::instance_at_version`]. Without a version, it is retried after a concurrent event, but
    /// a decision or an edit never carries over to other content or to another state.
    pub(crate) async fn act_on_instance(
        &self,
        caller: &Caller,
        mut instance: Instance,
        mut action: Action,
        version: Option<u64>,
    ) -> Result<Instance, ApprovalApiError> {
        self.validate_action(caller, &action).await?;
        if let Action::Reassign { rules: rules @ None, .. } = &mut action {
            *rules = instance.rules_for_stand_ins(None);
        }
        let id = instance.id;
        let first_basis = retry_precondition(caller, &instance, &action);
        for attempt in 0..WRITE_ATTEMPTS_MAX {
            let voter = self.with_customer_rights(caller, &instance).await?;
            let record = voter.build_record(&instance, action.clone());
            let record = record.and_then(|record| instance.judge(&record).map(|()| record));
            let record = record.map_err(|objection| voter.objection_error(&objection, &instance))?;
            if attempt > 0 && retry_precondition(caller, &instance, &action) != first_basis {
                return Err(version_conflict(caller, &instance));
            }
            require_version(&instance, &record, version)?;
            let statement = unsigned_event(id, &record);
            self.admit_step(caller, &instance, &record, statement.payload.len()).await?;
            if let Some(written) = self.sign_and_append(caller, EventId::random(), statement).await? {
                return self.apply_appended_event(caller, instance, &record, &written).await;
            }
            instance = self.instance_at_version(caller, id, version).await?;
        }
        Err(write_contention_error()
            .with_details(json!({ "allowedTransitions": caller.allowed_transitions(&instance) })))
    }

    /// Validates and appends an event that the caller has signed with their own key.
    ///
    /// # Errors
    /// The event is not the caller's, its action is not currently allowed, or the append fails.
    pub async fn submit_signed_event(
        &self,
        caller: &Caller,
        id: Uuid,
        event: &str,
    ) -> Result<Instance, ApprovalApiError> {
        let CallerSigningKey::Own { key_id } = caller.signer else {
            return Err(ApprovalApiError::forbidden(
                "the node holds this person's key and signs on their behalf",
            ));
        };
        if event.len() > SIGNED_BYTES_MAX || json_tree_bytes(event.as_bytes()) > JSON_TREE_BYTES_MAX {
            let message = format!("an event is limited to {SIGNED_BYTES_MAX} bytes");
            return Err(ApprovalApiError::new(413, "PAYLOAD_TOO_LARGE", message));
        }
        let envelope = Envelope::parse(event)
            .map_err(|error| ApprovalApiError::invalid_field("event", error.to_string()))?;
        let record: Record = parse_foreign(envelope.payload.text().as_bytes())
            .map_err(|error| ApprovalApiError::invalid_field("event.payload", error.to_string()))?;
        // Only transitions may be taken on behalf of an absent person.
        let is_shared = matches!(record.action, Action::Transition { .. });
        let is_the_callers = envelope.stream == approvals_stream(caller.tenant_id)
            && (envelope.entity_type.as_str(), &envelope.entity_id) == (APPROVAL, &id.to_string())
            && envelope.event_type == record.action.event_type()
            && (envelope.source_agent_id, envelope.agent_key_id) == (caller.actor.id, key_id)
            && envelope.base_version == Some(record.seen.version)
            && record.actor == caller.actor
            && record.is_wholly_countersigned(envelope.payload.text())
            && (is_shared || record.on_behalf_of.is_none());
        let differs = || {
            ApprovalApiError::invalid_field(
                "event",
                "differs from the event that the node provided for signing",
            )
        };
        // Name-based IDs are reserved for deadline and outcome events, which a person could suppress by using the ID
        // first.
        if !is_the_callers || envelope.event_id.uuid().get_version() == Some(Version::Sha1) {
            return Err(differs());
        }
        if let Some(wallet) = &record.wallet {
            let person = self.person(caller.tenant_id, caller.actor.id).await?;
            if person.is_none_or(|person| person.login != wallet.public_key) {
                return Err(ApprovalApiError::invalid_field("event", "is signed by another person's wallet"));
            }
        }
        self.validate_action(caller, &record.action).await?;
        if let Action::Start { definition, .. } = &record.action {
            if record.affiliation != caller.affiliation(caller.actor.id, definition) {
                return Err(differs());
            }
            if record.seen != Instance::unseen(record.seen.workflow) {
                return Err(ApprovalApiError::invalid_field("event", Objection::Stale.to_string()));
            }
            let payload = envelope.payload_plain_hash;
            let bytes = envelope.payload.text().len() as u64;
            let position = EventPosition { version: 1, number: 0, at: self.now(), payload, bytes };
            let begins = Instance::begin(id, &record, position);
            begins.map_err(|objection| ApprovalApiError::invalid_field("event", objection.to_string()))?;
            let written = self.append(envelope).await?;
            return instance_from_start_event(id, &record, &written.ok_or_else(write_contention_error)?);
        }
        let instance = self.instance_at_version(caller, id, None).await?;
        let voter = self.with_customer_rights(caller, &instance).await?;
        if record.on_behalf_of.as_ref().is_some_and(|absent| !voter.delegators.contains(absent)) {
            return Err(differs());
        }
        if record.is_legacy()
            || record.affiliation != voter.affiliation(record.principal(), &instance.definition)
        {
            return Err(caller.objection_error(&Objection::Stale, &instance));
        }
        let verdict = caller.authorize(&instance, &record.action).and_then(|()| instance.judge(&record));
        verdict.map_err(|objection| caller.objection_error(&objection, &instance))?;
        self.admit_step(caller, &instance, &record, envelope.payload.text().len()).await?;
        match self.append(envelope).await? {
            Some(written) => self.apply_appended_event(caller, instance, &record, &written).await,
            None => {
                let now = self.instance(caller, id).await?;
                Err(caller.objection_error(&Objection::Stale, &now))
            }
        }
    }

    /// Runs the final checks before a step is written, regardless of who signs it. `bytes` is the size of its payload.
    pub(super) async fn admit_step(
        &self,
        caller: &Caller,
        instance: &Instance,
        record: &Record,
        bytes: usize,
    ) -> Result<(), ApprovalApiError> {
        if let Action::Transition { to_state, .. } = record.action {
            let verdict = caller.authorize_vote(instance, Voter::of(record), to_state);
            verdict.map_err(|objection| caller.objection_error(&objection, instance))?;
            let closes =
                matches!(instance.analysis().outcome(to_state), Some(Outcome::Rejected | Outcome::Cancelled));
            if !closes && let Some(reason) = self.retraction_reason(caller.tenant_id, instance).await? {
                let message = format!("the request can only be rejected or cancelled: {reason}");
                return Err(ApprovalApiError::new(409, "CAUSE_RETRACTED", message));
            }
            if !closes && let Some(reason) = self.lost_refusal(caller.tenant_id, instance).await? {
                let message = format!("the request can only be rejected or cancelled: {reason}");
                return Err(ApprovalApiError::new(409, "ENDED_BEFORE_RESTORE", message));
            }
        }
        if let Action::Assign { person, name } = &record.action
            && customer::strip_customer_suffix(name).is_some()
        {
            Box::pin(self.admit_customer(caller, instance, *person)).await?;
        }
        self.validate_passkey_use(caller, instance, record)?;
        Box::pin(self.require_distinct_voter(caller.tenant_id, instance, record)).await?;
        validate_against_request(instance, &record.action)?;
        require_history_capacity(caller, instance, &record.action, bytes)?;
        // A customer represents the requester through the assignment, and not through a delegation.
        let delegator = if caller.is_customer_of(instance) { None } else { record.on_behalf_of.as_ref() };
        self.require_same_access(caller, delegator).await?;
        if self.is_overdue(instance) {
            return Err(caller.objection_error(&Objection::Stale, instance));
        }
        Ok(())
    }

    /// Applies an event that has just been written, and returns the updated approval.
    pub(super) async fn apply_appended_event(
        &self,
        caller: &Caller,
        mut instance: Instance,
        record: &Record,
        written: &AppendedApprovalEvent,
    ) -> Result<Instance, ApprovalApiError> {
        metrics::count_event(record.action.event_type());
        let refusal_before = refusal_of(&instance);
        if let Err(objection) = instance.take(record, event_position(record, written)) {
            return Err(caller.objection_error(&objection, &instance));
        }
        if refusal_of(&instance) != refusal_before {
            self.record_refusal(caller.tenant_id, &instance).await;
        }
        Ok(instance)
    }

    /// Writes one of the node's own actions, with `who` as the actor. Returns `false` if a concurrent event came first.
    pub(super) async fn write_node_action(
        &self,
        who: &Caller,
        instance: &Instance,
        event_id: EventId,
        action: Action,
    ) -> Result<bool, ApprovalApiError> {
        let actor = who.actor.clone();
        let seen = instance.seen();
        let record = Record::new(actor, seen, action);
        let is_written =
            self.sign_and_append(who, event_id, unsigned_event(instance.id, &record)).await?.is_some();
        if is_written {
            metrics::count_event(record.action.event_type());
        }
        Ok(is_written)
    }

    /// Validates an action's input, and checks that the workflow, person, role or document it refers to exists and
    /// matches.
    pub(super) async fn validate_action(
        &self,
        caller: &Caller,
        action: &Action,
    ) -> Result<(), ApprovalApiError> {
        ApprovalApiError::require_no_problems(&action_problems(action))?;
        match action {
            Action::Start { workflow_id, workflow_version, definition, data, .. } => {
                caller.authorize_start(definition)?;
                self.require_same_access(caller, None).await?;
                let found: Option<Workflow> = self.load_current(caller.tenant_id, *workflow_id).await?;
                let is_published = |workflow: &Workflow| {
                    !workflow.is_retired
                        && workflow.version == *workflow_version
                        && workflow.definition == **definition
                };
                match found.is_some_and(|workflow| is_published(&workflow)) {
                    true => ApprovalApiError::require_no_problems(&definition.data_problems(data)),
                    false => Err(ApprovalApiError::new(
                        409,
                        "WORKFLOW_NOT_PUBLISHED",
                        "the workflow was retired, or has a newer version",
                    )),
                }
            }
            Action::Document { sha256, bytes, .. } => {
                let content = self.read_document_content(caller.tenant_id, *sha256).await?;
                match content.is_some_and(|content| content.len() as u64 == *bytes) {
                    true => Ok(()),
                    false => Err(ApprovalApiError::not_found("document")),
                }
            }
            Action::Assign { person, name } => {
                self.check_person(caller, *person, customer::strip_customer_suffix(name).unwrap_or(name))
                    .await
            }
            Action::Reassign { approvers, .. } => {
                for person in approvers {
                    self.check_person(caller, person.id, &person.name).await?;
                }
                Ok(())
            }
            Action::AssignRole { role } => {
                match self
                    .active_people_roles(caller.tenant_id, |_| true)
                    .await?
                    .iter()
                    .any(|roles| roles.contains(role))
                {
                    true => Ok(()),
                    false => Err(ApprovalApiError::not_found("role, or person with that role")),
                }
            }
            _ => Ok(()),
        }
    }

    async fn check_person(&self, caller: &Caller, id: AgentId, name: &str) -> Result<(), ApprovalApiError> {
        let found = self.person(caller.tenant_id, id).await?;
        match found.is_some_and(|found| found.is_active && found.name == name) {
            true => Ok(()),
            false => Err(ApprovalApiError::not_found("person")),
        }
    }
}

/// The part of a request that must not change between the attempts to write an action.
fn retry_precondition(caller: &Caller, instance: &Instance, action: &Action) -> Value {
    let content = || json!([instance.visit, instance.data_hash(), instance.documents]);
    match action {
        Action::Transition { .. } | Action::Withdraw => {
            json!([content(), instance.vote_of(caller.actor.id).map(|vote| vote.number)])
        }
        Action::Reassign { .. } => json!([content(), instance.reassigned_to]),
        Action::Change { .. } | Action::Resubmit { .. } => json!([instance.visit, instance.data_hash()]),
        Action::Document { name, .. } => json!(instance.documents.get(name)),
        _ => Value::Null,
    }
}

fn version_conflict(caller: &Caller, instance: &Instance) -> ApprovalApiError {
    let message =
        format!("the request has changed and is now at version {}; review it again", instance.version);
    ApprovalApiError::new(409, "VERSION_CONFLICT", message)
        .with_details(json!({ "currentVersion": instance.version, "allowedTransitions": caller.allowed_transitions(instance) }))
}

/// Enforces the workflow's `requireVersion`. Requesters submit and cancel their own requests without a version.
pub(super) fn require_version(
    instance: &Instance,
    record: &Record,
    version: Option<u64>,
) -> Result<(), ApprovalApiError> {
    let Action::Transition { to_state, .. } = record.action else { return Ok(()) };
    let is_exempt = record.actor.id == instance.requester.id
        && (instance.is_draft() || instance.analysis().outcome(to_state) == Some(Outcome::Cancelled));
    if instance.definition.require_version && version.is_none() && !is_exempt {
        let message = "this workflow requires the version that you reviewed, as `version` or in If-Match";
        return Err(ApprovalApiError::new(428, "VERSION_REQUIRED", message));
    }
    Ok(())
}

/// Validates the input of an action against the request that it changes.
fn validate_against_request(instance: &Instance, action: &Action) -> Result<(), ApprovalApiError> {
    match action {
        Action::Change { data } | Action::Resubmit { data: Some(data) } => {
            ApprovalApiError::require_no_problems(&instance.definition.data_problems(data))
        }
        Action::Reassign { approvers, rules, .. } => {
            let listed = instance
                .seats()
                .into_iter()
                .map(|seat| seat.rule)
                .filter(|seat| rules.iter().flatten().any(|rule| rule == seat));
            if !listed.map(Some).chain([None]).any(|seat| instance.rules_for_stand_ins(seat) == *rules) {
                return Err(ApprovalApiError::invalid_field(
                    "rule",
                    "a stand-in votes under one of the request's `seats`",
                ));
            }
            let is_decision = !instance.is_draft() || instance.is_reviewed_as_draft();
            match approvers.iter().find(|person| is_decision && instance.authors.contains(&person.id)) {
                Some(author) => Err(ApprovalApiError::invalid_field(
                    "userIds",
                    format!("{} requested or changed it and cannot approve it", author.name),
                )),
                None => Ok(()),
            }
        }
        _ => Ok(()),
    }
}

pub(super) fn unsigned_event(id: Uuid, record: &Record) -> UnsignedApprovalEvent<'static> {
    UnsignedApprovalEvent {
        entity_type: APPROVAL,
        id,
        event_type: record.action.event_type(),
        payload: serialize_payload(record),
        base_version: Some(record.seen.version),
    }
}

/// Rejects an action whose event would exceed the approval's history size limit. The last quarter of the limit is
/// reserved for decisions, so that comments and edits cannot prevent the approval from ending.
fn require_history_capacity(
    caller: &Caller,
    instance: &Instance,
    action: &Action,
    bytes: usize,
) -> Result<(), ApprovalApiError> {
    // An administrator can always end a request.
    if matches!(action, Action::Cancel { .. }) {
        return Ok(());
    }
    let is_decision = matches!(action, Action::Transition { .. } | Action::Reassign { .. });
    let bytes_max = if is_decision { HISTORY_BYTES_MAX } else { HISTORY_BYTES_MAX / 4 * 3 };
    match instance.bytes.saturating_add(bytes as u64) <= bytes_max as u64 {
        true => Ok(()),
        false => Err(caller.objection_error(&Objection::Full("8 MiB of events"), instance)),
    }
}

fn event_position(record: &Record, written: &AppendedApprovalEvent) -> EventPosition {
    let AppendedApprovalEvent { number, at, payload, bytes } = *written;
    EventPosition { version: record.seen.version + 1, number, at, payload, bytes }
}

/// Builds the approval from its start event, which has just been written.
pub(super) fn instance_from_start_event(
    id: Uuid,
    record: &Record,
    written: &AppendedApprovalEvent,
) -> Result<Instance, ApprovalApiError> {
    metrics::count_event(record.action.event_type());
    Instance::begin(id, record, event_position(record, written))
        .map_err(|objection| ApprovalApiError::new(500, "INTERNAL_ERROR", objection.to_string()))
}
