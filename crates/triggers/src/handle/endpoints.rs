//! Operations on endpoints: creating, changing, listing and deleting them, and rotating their signing
//! secrets.
//!
//! An endpoint is stored as a trigger on the organization's own streams, with a single action that has the
//! same ID as the trigger. It therefore reuses the triggers' matching, jobs, circuit breakers and parking,
//! and this module sends nothing itself.

use std::collections::HashMap;

use bowline_deliveries::tables::{ActionRecord, BreakerKey, BreakerRecord};
use bowline_deliveries::{ActionSettingsProcessor, SecretRotation, new_signing_secret};
use bowline_http::WriteCheck;
use bowline_types::{TenantId, Timestamp};
use serde_json::json;
use uuid::Uuid;

use super::{Handle, TriggerListQuery, compose};
use crate::endpoint_input::{EndpointChanges, EndpointInput, EndpointView};
use crate::endpoint_ref::{WEBHOOK, endpoint_of};
use crate::input::{ActionInput, ConditionInput, TriggerInput};
use crate::rules::{EVENT_TYPE_MATCHES, LINE};
use crate::tables::{DisabledEndpoint, TriggerFilter, TriggerRecord, outages};
use crate::{FieldProblem, MissingTriggerResource, TriggerError, trigger_owner};

/// The setting that holds the signing secrets.
const SIGNING_SECRETS_SETTING: &str = "signing_secrets";

/// The longest time for which previous secrets may keep signing after a rotation: 30 days.
const OVERLAP_SECS_MAX: u64 = 2_592_000;

/// An endpoint with its new signing secret, which is revealed only this once.
#[derive(Debug, Clone, PartialEq)]
pub struct EndpointWithSecret {
    /// The endpoint.
    pub endpoint: EndpointView,
    /// The generated secret, or `None` if the caller supplied it.
    pub secret: Option<String>,
}

impl Handle {
    /// Creates an endpoint. A signing secret is generated unless the settings specify one.
    ///
    /// # Errors
    /// [`TriggerError::Invalid`], [`TriggerError::TooMany`], or a store error.
    pub async fn create_endpoint(
        &self,
        tenant_id: TenantId,
        input: EndpointInput,
    ) -> Result<EndpointWithSecret, TriggerError> {
        let (record, secret) = self.new_endpoint(tenant_id, input)?;
        let record = self.put(record, None).await?;
        Ok(EndpointWithSecret { endpoint: self.endpoint_view(&record).await?, secret })
    }

    /// Returns one endpoint.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn endpoint(&self, tenant_id: TenantId, id: Uuid) -> Result<EndpointView, TriggerError> {
        self.endpoint_view(&self.endpoint_record(tenant_id, id).await?).await
    }

    /// Returns a page of endpoints for one organization or for all, oldest first, and the total number that
    /// match the filter.
    ///
    /// # Errors
    /// The store failed.
    pub async fn endpoints(
        &self,
        tenant_id: Option<TenantId>,
        list: TriggerListQuery,
    ) -> Result<(Vec<(TenantId, EndpointView)>, u64), TriggerError> {
        let TriggerListQuery { enabled, offset, limit, .. } = list;
        let is_endpoint = Some(true);
        let filter = TriggerFilter { tenant_id, enabled, chain_id: None, is_endpoint, offset, limit };
        let (records, total) = self.0.tables.triggers(filter).await?;
        Ok((self.endpoint_views(&records).await?, total))
    }

    pub(super) async fn endpoint_views(
        &self,
        records: &[TriggerRecord],
    ) -> Result<Vec<(TenantId, EndpointView)>, TriggerError> {
        let breakers = self.load_breakers(records).await?;
        let disabled = self.load_outages(records).await?;
        let views = records.iter().map(|record| {
            let breaker = breakers.get(&breaker_key(record));
            let disabled = disabled.get(&record.trigger_id);
            (record.tenant_id, EndpointView::from_record(record, breaker, disabled, self.action_rules()))
        });
        Ok(views.collect())
    }

    /// Applies a partial update. Pending jobs are parked when the endpoint is disabled and resume when it is
    /// enabled.
    ///
    /// # Errors
    /// [`TriggerError::Changed`] if the revision is not `expected`, or any error of
    /// [`Self::create_endpoint`].
    pub async fn change_endpoint(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        changes: EndpointChanges,
        expected: Option<u64>,
    ) -> Result<EndpointView, TriggerError> {
        let change = |before: TriggerRecord, now| {
            let input =
                EndpointInput::from_record(&before, self.action_rules()).with_changes(changes.clone());
            updated_endpoint_record(before, input, self.action_rules(), now)
        };
        let record = self.read_modify_write_endpoint(tenant_id, id, expected, change).await?;
        self.endpoint_view(&record).await
    }

    /// Rotates an endpoint's signing secret, generating a random one if none is given. The previous secrets
    /// also keep signing for `overlap_secs`, which gives the receiver time to switch.
    ///
    /// # Errors
    /// [`TriggerError::Invalid`] if the secret or the overlap is invalid, [`TriggerError::Absent`], or a
    /// store error.
    pub async fn rotate_secret(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        given: Option<String>,
        overlap_secs: u64,
    ) -> Result<EndpointWithSecret, TriggerError> {
        if overlap_secs > OVERLAP_SECS_MAX {
            let problem = format!("is {overlap_secs}; must be 0 to {OVERLAP_SECS_MAX}");
            return Err(TriggerError::field("overlap_secs", problem));
        }
        let generated = if given.is_none() { Some(new_secret()?) } else { None };
        let secret = given.as_deref().or(generated.as_deref()).unwrap_or_default();
        let rotate = |mut record: TriggerRecord, now: Timestamp| -> Result<TriggerRecord, TriggerError> {
            let old_until = Timestamp::from_micros(now.micros() + overlap_secs.cast_signed() * 1_000_000);
            let rotation = SecretRotation { secret, now, old_secrets_until: old_until };
            if let Some(action) = record.actions.first_mut() {
                let sealed = self.action_rules().with_secret(tenant_id, action, rotation);
                let sealed = sealed.map_err(|problem| TriggerError::field("secret", problem))?;
                action.config = sealed.config;
                action.sealed = sealed.sealed;
            }
            record.updated_at = now;
            Ok(record)
        };
        let record = self.read_modify_write_endpoint(tenant_id, id, None, rotate).await?;
        Ok(EndpointWithSecret { endpoint: self.endpoint_view(&record).await?, secret: generated })
    }

    /// Deletes an endpoint and cancels its pending jobs.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub async fn delete_endpoint(&self, tenant_id: TenantId, id: Uuid) -> Result<(), TriggerError> {
        self.endpoint_record(tenant_id, id).await?;
        let deleted = self.0.tables.delete_trigger(tenant_id, id, self.now()).await?;
        if deleted { Ok(()) } else { Err(TriggerError::Absent(MissingTriggerResource::Endpoint)) }
    }

    /// Rejects actions that forward events to endpoints that the organization does not have. Endpoints in
    /// `known` are exempt, so a trigger can still be edited after one of its endpoints has been deleted.
    pub(super) async fn check_endpoints(
        &self,
        record: &TriggerRecord,
        known: &[Uuid],
    ) -> Result<(), TriggerError> {
        for (index, action) in record.actions.iter().enumerate() {
            let Some(id) = endpoint_of(action).filter(|id| !known.contains(id)) else { continue };
            match self.endpoint_record(record.tenant_id, id).await {
                Ok(_) => {}
                Err(TriggerError::Absent(_)) => {
                    let field = format!("actions[{index}].config.endpoint_id");
                    return Err(TriggerError::field(field, "the organization has no such endpoint"));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the owner and action IDs that actually send a trigger's action: the trigger's own, or those of
    /// the endpoint to which it forwards.
    ///
    /// # Errors
    /// [`TriggerError::Absent`], or a store error.
    pub(crate) async fn sender_of(
        &self,
        tenant_id: TenantId,
        trigger_id: Uuid,
        action_id: Uuid,
    ) -> Result<(Uuid, Uuid), TriggerError> {
        let record = self.load_record(tenant_id, trigger_id).await?;
        let action = record.actions.iter().find(|action| action.action_id == action_id);
        let action = action.ok_or(TriggerError::Absent(MissingTriggerResource::Action))?;
        Ok(endpoint_of(action).map_or((trigger_id, action_id), |endpoint| (endpoint, endpoint)))
    }

    pub(crate) async fn check_create_endpoint(
        &self,
        tenant_id: TenantId,
        input: EndpointInput,
    ) -> Result<WriteCheck, TriggerError> {
        self.check_put(None, &self.new_endpoint(tenant_id, input)?.0).await
    }

    pub(crate) async fn check_change_endpoint(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        changes: EndpointChanges,
    ) -> Result<WriteCheck, TriggerError> {
        let before = self.endpoint_record(tenant_id, id).await?;
        let input = EndpointInput::from_record(&before, self.action_rules()).with_changes(changes);
        let changes_settings = before
            .actions
            .iter()
            .any(|stored| !self.action_rules().changed_settings(tenant_id, &input.config, stored).is_empty());
        let record = updated_endpoint_record(before.clone(), input, self.action_rules(), self.now())?;
        Ok(WriteCheck { changes_settings, ..self.check_put(Some(&before), &record).await? })
    }

    /// The record of a new endpoint, and its signing secret if one was generated.
    fn new_endpoint(
        &self,
        tenant_id: TenantId,
        mut input: EndpointInput,
    ) -> Result<(TriggerRecord, Option<String>), TriggerError> {
        let secret = match input.config.contains_key(SIGNING_SECRETS_SETTING) {
            true => None,
            false => Some(new_secret()?),
        };
        if let Some(secret) = &secret {
            input.config.insert(SIGNING_SECRETS_SETTING.to_owned(), json!([secret]));
        }
        let now = self.now();
        let mut blank_record = compose::blank_record(tenant_id, now);
        // Add a placeholder action, which the initial settings then replace, so that the action gets the
        // endpoint's ID.
        blank_record.actions.push(ActionRecord {
            action_id: blank_record.trigger_id,
            action_type: WEBHOOK.to_owned(),
            priority: 0,
            config: "{}".to_owned(),
            sealed: None,
        });
        Ok((updated_endpoint_record(blank_record, input, self.action_rules(), now)?, secret))
    }

    async fn endpoint_record(&self, tenant_id: TenantId, id: Uuid) -> Result<TriggerRecord, TriggerError> {
        let found = self.0.tables.trigger(id).await?;
        let own = found.filter(|record| record.tenant_id == tenant_id && record.is_endpoint());
        own.ok_or(TriggerError::Absent(MissingTriggerResource::Endpoint))
    }

    /// Performs a read-modify-write of an endpoint. It retries after a concurrent change unless the caller
    /// specified a revision.
    async fn read_modify_write_endpoint(
        &self,
        tenant_id: TenantId,
        id: Uuid,
        expected: Option<u64>,
        change: impl Fn(TriggerRecord, Timestamp) -> Result<TriggerRecord, TriggerError>,
    ) -> Result<TriggerRecord, TriggerError> {
        loop {
            let before = self.endpoint_record(tenant_id, id).await?;
            let revision = before.revision;
            let was_enabled = before.enabled;
            if expected.is_some_and(|expected| expected != revision) {
                return Err(TriggerError::Changed { revision });
            }
            match self.put(change(before, self.now())?, Some(revision)).await {
                Err(TriggerError::Changed { .. }) if expected.is_none() => {}
                Err(error) => return Err(error),
                Ok(record) => {
                    if record.enabled && !was_enabled {
                        // Earlier failures say nothing about the receiver's current health.
                        self.0.jobs.reset_breaker(&breaker_key(&record), self.now()).await?;
                        // Jobs that were in flight when it was disabled resume with the parked ones.
                        self.0.jobs.park_jobs(trigger_owner(id)).await?;
                    }
                    self.park_or_resume_jobs(id, record.delivers()).await?;
                    return Ok(record);
                }
            }
        }
    }

    async fn endpoint_view(&self, record: &TriggerRecord) -> Result<EndpointView, TriggerError> {
        let of = std::slice::from_ref(record);
        let breakers = self.load_breakers(of).await?;
        let disabled = self.load_outages(of).await?;
        let breaker = breakers.get(&breaker_key(record));
        let disabled = disabled.get(&record.trigger_id);
        Ok(EndpointView::from_record(record, breaker, disabled, self.action_rules()))
    }

    /// Returns the outage records of those endpoints that the node disabled, keyed by ID.
    async fn load_outages(
        &self,
        records: &[TriggerRecord],
    ) -> Result<HashMap<Uuid, DisabledEndpoint>, TriggerError> {
        let off = records.iter().filter(|record| !record.enabled).map(|record| record.trigger_id);
        let off: Vec<Uuid> = off.collect();
        if off.is_empty() {
            return Ok(HashMap::new());
        }
        let found = outages::find_disabled(&self.store().engine(), off).await?;
        Ok(found.into_iter().map(|disabled| (disabled.endpoint_id, disabled)).collect())
    }

    async fn load_breakers(
        &self,
        records: &[TriggerRecord],
    ) -> Result<HashMap<BreakerKey, BreakerRecord>, TriggerError> {
        if records.is_empty() {
            return Ok(HashMap::new());
        }
        let found = self.0.jobs.breakers(Some(records.iter().map(breaker_key).collect())).await?;
        Ok(found.into_iter().map(|breaker| (breaker.key.clone(), breaker)).collect())
    }
}

fn breaker_key(record: &TriggerRecord) -> BreakerKey {
    BreakerKey::Owner(trigger_owner(record.trigger_id))
}

fn new_secret() -> Result<String, TriggerError> {
    new_signing_secret().map_err(|problem| TriggerError::field("config.signing_secrets", problem))
}

/// Builds the endpoint record that replaces `before`.
fn updated_endpoint_record(
    before: TriggerRecord,
    input: EndpointInput,
    rules: &dyn ActionSettingsProcessor,
    now: Timestamp,
) -> Result<TriggerRecord, TriggerError> {
    let EndpointInput { name, description, event_types, signed_by, enabled, config } = input;
    if signed_by.is_some() && event_types.is_empty() {
        return Err(TriggerError::field("signed_by", "requires `event_types`"));
    }
    if config.contains_key("enabled") {
        let problem = "is not an endpoint setting: set `enabled` outside `config`";
        return Err(TriggerError::field("config.enabled", problem));
    }
    let conditions = match event_types.is_empty() {
        true => Vec::new(),
        false => vec![ConditionInput::new(EVENT_TYPE_MATCHES, json!(event_types))],
    };
    let id = Some(before.trigger_id);
    let action = ActionInput { id, action_type: WEBHOOK.to_owned(), priority: 0, config };
    let input = TriggerInput {
        name,
        description,
        chain_id: None,
        registry: Some(LINE.to_owned()),
        enabled,
        signed_by,
        conditions,
        actions: vec![action],
        breaker: None,
    };
    compose::updated_record(before, input, rules, now).map_err(|error| match error {
        TriggerError::Invalid(problems) => {
            TriggerError::Invalid(problems.into_iter().map(to_endpoint_problem).collect())
        }
        other => other,
    })
}

/// Translates the field path of a trigger's validation problem to the endpoint's field name.
fn to_endpoint_problem(problem: FieldProblem) -> FieldProblem {
    let field = problem.field.replace("actions[0].", "").replace("conditions[0].value", "event_types");
    FieldProblem { field, ..problem }
}
