//! Plans and writes named actions and the organization's settings.
//!
//! The node validates an action and compares its secrets. The rules that span several resources are checked against the state
//! that the whole file would leave.

use bowline_actions::responses::{ActionSettings, NamedAction, UnadoptedTrigger};
use bowline_client::Call;
use bowline_deliveries::mask_secrets;
use bowline_gateway::responses::QuotaDemand;
use bowline_terminal::exit::CommandError;
use bowline_terminal::local::AgentRef;
use bowline_terminal::response::{self, VerbatimJson};
use serde::Deserialize;
use serde_json::{Value, json};

use super::ResourcePlan;
use super::api::{ApplyApiClient, SETTINGS_PATH, items};
use super::file::{ApplyResourceKind, DeclaredResource, INLINE_CONTRACT_CALLS};
use super::variables::ExpandedVariables;

/// The members of an MCP server that become the `config` of its actions.
const MCP_SERVER_SETTINGS: [&str; 6] = ["command", "env", "url", "server_url", "headers", "oauth"];

#[derive(Deserialize)]
struct ActionCheckResponse {
    data: VerbatimJson<NamedAction>,
    changed: bool,
    #[serde(default)]
    quotas: Vec<QuotaDemand>,
    #[serde(default)]
    unadopted: Vec<UnadoptedTrigger>,
}

pub(super) async fn plan(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
) -> Result<ResourcePlan, CommandError> {
    let stored = api.find::<NamedAction>(ApplyResourceKind::Action, &resource.name).await?;
    let mut body = without_field(&resource.definition, "name");
    resolve_client_callers(api, &mut body, stored.as_deref())?;
    let checked = api.send(Call::post(&["api", "v1", "actions", &resource.name, "check"], &body)?).await?;
    let ActionCheckResponse { data, changed, quotas, unadopted } = response::read(&checked)?;
    if is_approved_contract_call(&data) && allows_inline_contract_calls(api, file).await? {
        return Err(CommandError::usage("inline contract calls would bypass this approval")
            .with_hint(format!("add `settings: {{{INLINE_CONTRACT_CALLS}: false}}` to the file")));
    }
    #[cfg(feature = "approvals")]
    if let Some(rule) = &data.approval
        && let Some(workflow) = response::read::<super::ApprovalRule>(rule)?.workflow
    {
        super::workflows::check_callable(api, &workflow, file).await?;
    }
    let comparable = |action: &Value| without_field(action, "definition_hash");
    let is_redefined = stored.as_ref().is_some_and(|stored| stored.definition_hash != data.definition_hash);
    let mut removed = stored.as_ref().map_or_else(Vec::new, |stored| stored.callers.clone());
    removed.retain(|caller| !data.callers.contains(caller));
    let tool_changes = stored.as_ref().map(|stored| super::mcp_servers::describe_tool_changes(stored, &data));
    let mut plan = ResourcePlan::new(
        stored.map(|stored| stored.document),
        body,
        &comparable(&data.document),
        comparable,
    );
    plan.warnings.extend(tool_changes.into_iter().flatten());
    for caller in removed {
        plan.warnings.push(format!(
            "{caller} is removed from the callers; unsent calls of unlisted callers are never sent"
        ));
    }
    if changed && plan.stored.is_some() && plan.differences.is_empty() {
        plan.differences.push(super::FieldDifference::hidden("secrets"));
    }
    if is_redefined {
        plan.warnings.push("this change cancels the action's unsent calls".to_owned());
    }
    plan.warnings.extend(unadopted.iter().map(unadopted_warning));
    Ok(ResourcePlan { quotas, ..plan })
}

fn unadopted_warning(unadopted: &UnadoptedTrigger) -> String {
    let UnadoptedTrigger { kind, id, name, blocked } = unadopted;
    let consequence = if *blocked { "its deliveries there fail" } else { "it bypasses the approval" };
    // An untrusted writer chose the name, so its control characters are escaped.
    format!(
        "the {kind} {name:?} reaches this action's protected destination, and {consequence}; review it, then run \
         `bowline triggers adopt {id}` or delete it"
    )
}

/// Rejects a credential from the environment in settings that are stored and shown unmasked.
pub(super) fn check_variables(
    resource: &DeclaredResource,
    variables: &ExpandedVariables,
) -> Result<(), CommandError> {
    let definition = &resource.definition;
    let masked = |config: &Value| {
        let mut config = config.as_object().cloned().unwrap_or_default();
        mask_secrets(&mut config);
        Value::Object(config)
    };
    let trigger_configs: Vec<Value> = match resource.kind {
        ApplyResourceKind::Trigger => {
            items(&definition["actions"]).iter().map(|action| masked(&action["config"])).collect()
        }
        ApplyResourceKind::Endpoint => vec![masked(&definition["config"])],
        _ => Vec::new(),
    };
    let (readers, place) = if trigger_configs.is_empty() {
        ("approvers", "secrets")
    } else {
        ("every reader", "config.secrets")
    };
    let mut values = match resource.kind {
        ApplyResourceKind::Action if !definition["secrets"].is_null() => vec![&definition["config"]],
        ApplyResourceKind::McpServer => {
            MCP_SERVER_SETTINGS.iter().map(|setting| &definition[setting]).collect()
        }
        _ => trigger_configs.iter().collect(),
    };
    while let Some(value) = values.pop() {
        match value {
            Value::Array(items) => values.extend(items),
            Value::Object(members) => values.extend(members.values()),
            Value::String(text) => {
                if let Some(name) = variables.credential_in(text) {
                    return Err(CommandError::usage(format!(
                        "config would disclose the value of {name} to {readers}"
                    ))
                    .with_hint(format!(
                        "declare it in `{place}`, and insert it with `{{{{ secrets.NAME }}}}`"
                    )));
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Adds the ID of each `client:NAME` caller to `clients`. It uses the ID of the local agent with that name,
/// or else the ID that the stored action already has.
fn resolve_client_callers(
    api: &ApplyApiClient,
    body: &mut Value,
    stored: Option<&NamedAction>,
) -> Result<(), CommandError> {
    let callers = body["callers"].clone();
    let names = items(&callers).iter().filter_map(|caller| caller.as_str()?.strip_prefix("client:"));
    for name in names {
        // The node reports anything else that is invalid.
        let Ok(agent @ AgentRef::Local(_)) = AgentRef::parse(name) else { continue };
        let clients = &mut body["clients"];
        if name == "unbound" || !(clients.is_null() || clients.is_object()) || clients.get(name).is_some() {
            continue;
        }
        let known = stored.and_then(|stored| stored.clients.get(name));
        clients[name] = match (agent.id(&api.data_folder), known) {
            (Ok(id), _) => id.to_string().into(),
            (Err(_), Some(id)) => id.as_str().into(),
            (Err(failure), None) => {
                return Err(failure.with_hint(format!(
                    "if it exists already, add `clients: {{{name}: AGENT_ID}}` with its ID from `bowline api-keys list --output wide`; \
                     otherwise create it with `bowline keys generate --name {name}`"
                )));
            }
        };
    }
    Ok(())
}

pub(super) async fn plan_setting(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
) -> Result<ResourcePlan, CommandError> {
    let desired = &resource.definition;
    if desired[INLINE_CONTRACT_CALLS] == true {
        for listed in api.list_all(ApplyResourceKind::Action).await?.iter() {
            let name = &listed.name;
            if is_approved_contract_call(&response::read(&listed.document)?)
                && !file.iter().any(|declared| declared.matches(ApplyResourceKind::Action, name))
            {
                return Err(CommandError::usage(format!(
                    "inline contract calls would bypass the approval of the action {name}"
                ))
                .with_hint("delete that action first"));
            }
        }
    }
    let stored: VerbatimJson<ActionSettings> = api.request_data(Call::get(SETTINGS_PATH)).await?;
    if desired[INLINE_CONTRACT_CALLS] != stored.inline_contract_calls {
        match desired[INLINE_CONTRACT_CALLS] == true {
            // The node's check would fail because of approvals that the file removes before this write.
            true => api.require_admin().await?,
            false => api.check_settings(desired).await?,
        }
    }
    let current = json!(*stored);
    Ok(ResourcePlan::new(Some(stored.document), desired.clone(), desired, |_| current))
}

/// Writes an action, a setting or an inbound source.
pub(super) async fn write(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    plan: &ResourcePlan,
) -> Result<(), CommandError> {
    let call = match resource.kind == ApplyResourceKind::Setting {
        true => Call::put(SETTINGS_PATH, &plan.body)?,
        false => Call::put(&["api", "v1", &resource.kind.collection(), &resource.name], &plan.body)?,
    };
    api.send(call).await?;
    api.invalidate(resource.kind);
    Ok(())
}

/// Returns the value that the `inline_contract_calls` setting will have once the file is applied.
pub(super) async fn allows_inline_contract_calls(
    api: &ApplyApiClient,
    file: &[DeclaredResource],
) -> Result<bool, CommandError> {
    if let Some(declared) = file.iter().find(|declared| declared.kind == ApplyResourceKind::Setting) {
        return Ok(declared.definition[INLINE_CONTRACT_CALLS] != false);
    }
    match api.request_data::<ActionSettings>(Call::get(SETTINGS_PATH)).await {
        // If the key cannot read the setting, the node still enforces it.
        Err(error) if matches!(error.status(), Some(403 | 501)) => Ok(true),
        settings => Ok(settings?.inline_contract_calls),
    }
}

fn is_approved_contract_call(action: &NamedAction) -> bool {
    action.action_type == "call_contract" && action.approval.is_some()
}

fn without_field(object: &Value, member: &str) -> Value {
    let mut members = object.as_object().cloned().unwrap_or_default();
    members.remove(member);
    Value::Object(members)
}
