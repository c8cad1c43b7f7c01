//! Checks that the targets of actions exist, in the file or on the node, and that named actions list their callers.
//!
//! A target that is a template is known only at delivery, and is not checked.

use bowline_actions::responses::NamedAction;
use bowline_terminal::exit::CommandError;
use serde_json::Value;

use super::actions::allows_inline_contract_calls;
use super::api::{ApplyApiClient, ListedResourceIdentity, items, json_to_string};
use super::file::{ApplyResourceKind, DeclaredResource};
use super::orphans::OrphanedResource;

pub(super) async fn check(
    api: &ApplyApiClient,
    resource: &DeclaredResource,
    file: &[DeclaredResource],
    pruned: &[&OrphanedResource],
) -> Result<(), CommandError> {
    for (kind, name, config) in references(resource) {
        if kind == ApplyResourceKind::Contract
            && resource.kind != ApplyResourceKind::Action
            && !allows_inline_contract_calls(api, file).await?
        {
            return Err(CommandError::usage("the setting inline_contract_calls is false")
                .with_hint("call the contract through a named action"));
        }
        let Some(name) =
            name.as_str().filter(|name| kind == ApplyResourceKind::Endpoint || !name.contains("{{"))
        else {
            continue;
        };
        if pruned.iter().any(|orphan| {
            orphan.kind == kind && (kind.is_same_name(&orphan.name, name) || orphan.key == name)
        }) {
            return Err(CommandError::usage(format!(
                "it uses the {} {name}, which this file created and no longer names",
                kind.noun()
            )));
        }
        let declared = file.iter().find(|declared| declared.matches(kind, name));
        if declared.is_none() && !exists(api, kind, name).await? {
            return Err(CommandError::usage(format!(
                "the {} {name} is neither in the file nor on the node",
                kind.noun()
            )));
        }
        match (kind, declared, config["entry"].as_str()) {
            #[cfg(feature = "chain")]
            (ApplyResourceKind::Contract, Some(contract), Some(entry)) if !entry.contains("{{") => {
                super::contracts::check_entry(contract, entry)?;
            }
            (ApplyResourceKind::Action, Some(action), _) => {
                let callers: Vec<_> =
                    items(&action.definition["callers"]).iter().map(json_to_string).collect();
                check_caller(resource, name, &callers)?;
            }
            (ApplyResourceKind::Action, None, _) => {
                let stored = api.find::<NamedAction>(kind, name).await?;
                check_caller(resource, name, stored.as_ref().map_or(&[], |stored| &stored.callers))?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// The kind and name of each target, and the configuration that names it.
fn references(resource: &DeclaredResource) -> Vec<(ApplyResourceKind, &Value, &Value)> {
    let definition = &resource.definition;
    let actions = items(&definition["actions"]).iter().chain([definition]);
    let mut references: Vec<_> =
        actions.filter_map(|action| action_target(&action["action_type"], &action["config"])).collect();
    for grant in definition["manifest"]["actions"].as_object().into_iter().flat_map(|grants| grants.values())
    {
        references.extend(action_target(&grant["action"], &grant["arguments"]));
        references.extend(grant.get("use").map(|name| (ApplyResourceKind::Action, name, grant)));
    }
    references.extend(
        definition
            .get("approval")
            .map(|approval| (ApplyResourceKind::Workflow, &approval["workflow"], approval)),
    );
    references
}

fn check_caller(resource: &DeclaredResource, action: &str, callers: &[String]) -> Result<(), CommandError> {
    let caller = format!("{}:{}", resource.kind.noun(), resource.name);
    match callers.contains(&caller) {
        true => Ok(()),
        false => {
            Err(CommandError::usage(format!("the action {action} does not list `{caller}` in its callers")))
        }
    }
}

fn action_target<'a>(action: &Value, config: &'a Value) -> Option<(ApplyResourceKind, &'a Value, &'a Value)> {
    let kind = match action.as_str()? {
        "endpoint" => {
            return Some((
                ApplyResourceKind::Endpoint,
                config.get("endpoint").unwrap_or(&config["endpoint_id"]),
                config,
            ));
        }
        "named" => ApplyResourceKind::Action,
        "start_approval" => ApplyResourceKind::Workflow,
        "send_to_agent" => ApplyResourceKind::Agent,
        "call_contract" => ApplyResourceKind::Contract,
        _ => return None,
    };
    Some((kind, &config[kind.noun()], config))
}

async fn exists(api: &ApplyApiClient, kind: ApplyResourceKind, name: &str) -> Result<bool, CommandError> {
    match kind {
        ApplyResourceKind::Agent => Ok(api.agent(name).await?.is_some()),
        #[cfg(feature = "chain")]
        ApplyResourceKind::Contract => {
            use crate::chain::rpc::{ChainRpcCallError, ChainRpcClient};
            let rpc = ChainRpcClient::from_client(api.client.clone());
            match rpc.try_call::<Value>("listVersions", serde_json::json!({ "addr": name })).await {
                Ok(_) => Ok(true),
                Err(ChainRpcCallError::Refused(error)) if error.name() == "contract_not_found" => Ok(false),
                Err(error) => Err(error.into()),
            }
        }
        ApplyResourceKind::Workflow | ApplyResourceKind::Action | ApplyResourceKind::Endpoint => {
            Ok(api.find::<ListedResourceIdentity>(kind, name).await?.is_some())
        }
        _ => Err(kind.unsupported_error()),
    }
}
