//! Plans and writes triggers and endpoints.
//!
//! The node validates both with its trigger dry run, and then checks the write and compares its secrets.
//! An update is conditional on the revision that was compared. It keeps the IDs of unchanged
//! conditions and actions, so their state and pending deliveries survive.

use bowline_client::{ApiError, Call};
use bowline_deliveries::mask_secrets;
use bowline_terminal::exit::{CommandError, CommandExitCode};
use bowline_terminal::response;
use bowline_triggers::responses::{DryRunResult, EndpointView, TriggerResponse, TriggerView};
use bowline_triggers::{EndpointInput, TriggerInput};
use serde_json::{Map, Value, json};
use uuid::Uuid;

use super::ResourcePlan;
use super::api::ApplyApiClient;
use super::difference::select_fields;
use super::file::{ApplyResourceKind, DeclaredResource};

const ENDPOINT_MEMBERS: &[&str] = &["name", "description", "event_types", "signed_by", "enabled", "config"];
const TRIGGER_MEMBERS: &[&str] =
    &["name", "description", "chain_id", "registry", "enabled", "conditions", "actions", "breaker"];

pub(super) async fn plan_endpoint(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
) -> Result<ResourcePlan, CommandError> {
    let mut input: EndpointInput = resource.parse()?;
    if !input.config.contains_key("signing_secrets") {
        return Err(CommandError::usage("config.signing_secrets is required, because apply never prints a generated secret")
            .with_hint("add `signing_secrets: [\"${NAME}\"]`, and set NAME to whsec_ followed by 24 to 64 bytes in base64"));
    }
    if input.config.contains_key("enabled") {
        return Err(CommandError::usage("config.enabled: set `enabled` outside `config`"));
    }
    // The node stores an endpoint as this trigger.
    let condition = (!input.event_types.is_empty())
        .then(|| json!({ "condition_type": "event_type_matches", "value": input.event_types }));
    let mut trigger = json!({
        "name": input.name, "description": input.description, "registry": "line", "conditions": condition.as_slice(),
        "actions": [{ "action_type": "rest", "config": input.config }],
    });
    if let Some(signer) = input.signed_by {
        if condition.is_none() {
            return Err(CommandError::usage("signed_by: requires `event_types`"));
        }
        trigger["signed_by"] = json!(signer);
    }
    let warnings = validate(api, &trigger).await.map_err(|failure| CommandError {
        cause: failure.cause.replace("actions[0].", "").replace("conditions[0].value", "event_types"),
        ..failure
    })?;
    let stored = api.find::<EndpointView>(ApplyResourceKind::Endpoint, &resource.name).await?;
    input.enabled &= !stored.as_ref().is_some_and(|stored| stays_disabled(resource, stored.enabled));
    let body = select_fields(&json!(input), ENDPOINT_MEMBERS);
    let has_secrets = mask_secrets(&mut input.config);
    let desired = select_fields(&json!(input), ENDPOINT_MEMBERS);
    let stored = stored.map(|stored| stored.document);
    let plan = ResourcePlan {
        has_secrets,
        warnings,
        ..ResourcePlan::new(stored, body, &desired, |stored| select_fields(stored, ENDPOINT_MEMBERS))
    };
    validate_write(api, ApplyResourceKind::Endpoint, plan).await
}

pub(super) async fn plan_trigger(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
) -> Result<ResourcePlan, CommandError> {
    let input = resource.parse::<TriggerInput>()?.expanded();
    let mut body = without_ids(&json!(input));
    let mut desired = body.clone();
    resolve_endpoints(api, &mut desired).await?;
    let unmasked = desired.clone();
    let mut has_secrets = false;
    for config in
        objects(&mut desired, "actions").filter_map(|action| action.get_mut("config")?.as_object_mut())
    {
        has_secrets |= mask_secrets(config);
    }
    let stored = api.find::<TriggerView>(ApplyResourceKind::Trigger, &resource.name).await?;
    if let Some(stored) = &stored {
        // Omitted breaker settings keep their values.
        let breaker = [&stored.document, &body]
            .into_iter()
            .filter_map(|trigger| trigger["breaker"].as_object().cloned());
        desired["breaker"] = breaker.flatten().collect();
        if stays_disabled(resource, stored.enabled) {
            body["enabled"] = false.into();
            desired["enabled"] = false.into();
        }
        // The node matches the remaining actions to stored ones, because only it can compare their secrets.
        // IDs from another node are ignored.
        for (action, given) in objects(&mut body, "actions").zip(&input.actions) {
            if stored.actions.iter().any(|known| known.id == given.id) {
                action.insert("id".to_owned(), json!(given.id));
            }
        }
    }
    let stored = stored.map(|stored| stored.document);
    let mut plan = ResourcePlan { has_secrets, ..ResourcePlan::new(stored, body, &desired, without_ids) };
    // A stored trigger stays valid even if a new one with the same definition would be rejected.
    plan.warnings = match validate(api, &unmasked).await {
        Err(failure) if failure.exit == CommandExitCode::Usage && !plan.is_needed(false) => {
            vec![failure.cause]
        }
        validated => validated?,
    };
    validate_write(api, ApplyResourceKind::Trigger, plan).await
}

/// Has the node validate the creation or update, if one may be needed.
async fn validate_write(
    api: &ApplyApiClient,
    kind: ApplyResourceKind,
    mut plan: ResourcePlan,
) -> Result<ResourcePlan, CommandError> {
    if plan.needs_check() {
        let mut body = plan.body.clone();
        let collection = kind.collection();
        resolve_endpoints(api, &mut body).await?;
        let check = match &plan.stored {
            Some(stored) => {
                let (id, _) = id_and_revision(kind, stored)?;
                api.check(&["api", "v1", &collection, &id.to_string(), "check"], &body).await?
            }
            None => api.check(&["api", "v1", &collection, "check"], &body).await?,
        };
        plan.accept_check(api, check);
    }
    Ok(plan)
}

/// Whether a disabled resource stays disabled, which it does unless the file sets `enabled`.
fn stays_disabled(resource: &DeclaredResource, is_enabled: bool) -> bool {
    resource.definition.get("enabled").is_none() && !is_enabled
}

fn id_and_revision(kind: ApplyResourceKind, stored: &Value) -> Result<(Uuid, u64), ApiError> {
    match kind == ApplyResourceKind::Trigger {
        true => response::read(stored).map(|view: TriggerView| (view.id, view.revision)),
        false => response::read(stored).map(|view: EndpointView| (view.id, view.revision)),
    }
}

pub(super) async fn write(
    api: &ApplyApiClient,
    kind: ApplyResourceKind,
    plan: &mut ResourcePlan,
) -> Result<(), CommandError> {
    resolve_endpoints(api, &mut plan.body).await?;
    let call = match &plan.stored {
        Some(stored) => {
            let (id, revision) = id_and_revision(kind, stored)?;
            Call::put(&["api", "v1", &kind.plural(), &id.to_string()], &plan.body)?
                .header("If-Match", format!("\"{revision}\""))
        }
        None => Call::post(&["api", "v1", &kind.plural()], &plan.body)?,
    };
    if kind == ApplyResourceKind::Trigger {
        plan.warnings = api.request_data::<TriggerResponse>(call).await?.warnings;
    } else {
        api.send(call).await?;
    }
    api.invalidate(kind);
    Ok(())
}

/// Validates a trigger with a dry run, and returns its warnings.
async fn validate(api: &ApplyApiClient, trigger: &Value) -> Result<Vec<String>, CommandError> {
    let body = json!({ "trigger": trigger, "event": { "registry": "line" } });
    Ok(api
        .request_data::<DryRunResult>(Call::post(&["api", "v1", "triggers", "dry-run"], &body)?)
        .await?
        .warnings)
}

/// Replaces `endpoint: NAME` with `endpoint_id`. An endpoint that has yet to be created gets the nil id.
async fn resolve_endpoints(api: &ApplyApiClient, trigger: &mut Value) -> Result<(), CommandError> {
    let actions = objects(trigger, "actions").filter(|action| action["action_type"] == "endpoint");
    for config in actions.filter_map(|action| action.get_mut("config")?.as_object_mut()) {
        match config.remove("endpoint") {
            None => {}
            Some(Value::String(name)) if !config.contains_key("endpoint_id") => {
                let found = api.find::<EndpointView>(ApplyResourceKind::Endpoint, &name).await?;
                config.insert("endpoint_id".to_owned(), json!(found.map_or(Uuid::nil(), |found| found.id)));
            }
            Some(_) => {
                return Err(CommandError::usage(
                    "config.endpoint must be a name, and excludes config.endpoint_id",
                ));
            }
        }
    }
    Ok(())
}

fn without_ids(trigger: &Value) -> Value {
    let mut trigger = select_fields(trigger, TRIGGER_MEMBERS);
    for list in ["conditions", "actions"] {
        objects(&mut trigger, list).for_each(|part| drop(part.remove("id")));
    }
    trigger
}

fn objects<'a>(trigger: &'a mut Value, list: &str) -> impl Iterator<Item = &'a mut Map<String, Value>> {
    trigger.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten().filter_map(Value::as_object_mut)
}
