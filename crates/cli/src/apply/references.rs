//! Checks that the targets of triggers' and agents' actions exist, in the file or on the node.
//!
//! A target that is a template is known only at delivery, and is not checked.

use serde_json::Value;

use super::api::{Api, items};
use super::file::{Kind, Resource};
use crate::terminal::exit::Failure;

pub(super) async fn check(api: &Api, resource: &Resource, file: &[Resource]) -> Result<(), Failure> {
    let actions = items(&resource.definition["actions"])
        .iter()
        .map(|action| (&action["action_type"], &action["config"]));
    let grants = resource.definition["manifest"]["actions"].as_object().into_iter().flatten();
    let grants = grants.map(|(_, grant)| (&grant["action"], &grant["arguments"]));
    for (action, config) in actions.chain(grants) {
        let Some((kind, name)) = target(action, config) else { continue };
        let declared = file.iter().find(|declared| declared.is(kind, name));
        #[cfg(feature = "chain")]
        if let (Kind::Contract, Some(contract), Some(entry)) = (kind, declared, config["entry"].as_str())
            && !entry.contains("{{")
        {
            super::contracts::check_entry(contract, entry)?;
        }
        if declared.is_none() && !exists(api, kind, name).await? {
            return Err(Failure::usage(format!(
                "the {} {name} is neither in the file nor on the node",
                kind.noun()
            )));
        }
    }
    Ok(())
}

fn target<'a>(action: &Value, config: &'a Value) -> Option<(Kind, &'a str)> {
    let kind = match action.as_str()? {
        "endpoint" => {
            return Some((
                Kind::Endpoint,
                config.get("endpoint").unwrap_or(&config["endpoint_id"]).as_str()?,
            ));
        }
        "start_approval" => Kind::Workflow,
        "send_to_agent" => Kind::Agent,
        "call_contract" => Kind::Contract,
        _ => return None,
    };
    Some((kind, config[kind.noun()].as_str().filter(|name| !name.contains("{{"))?))
}

async fn exists(api: &Api, kind: Kind, name: &str) -> Result<bool, Failure> {
    match kind {
        Kind::Agent => Ok(api.agent(name).await?.is_some()),
        #[cfg(feature = "chain")]
        Kind::Contract => {
            use crate::chain::rpc::{CallError, Rpc};
            let rpc = Rpc::of_client(api.client.clone());
            match rpc.try_call::<Value>("listVersions", serde_json::json!({ "addr": name })).await {
                Ok(_) => Ok(true),
                Err(CallError::Refused(error)) if error.name() == "contract_not_found" => Ok(false),
                Err(error) => Err(error.into()),
            }
        }
        Kind::Workflow | Kind::Endpoint => Ok(api.find(kind, name).await?.is_some()),
        _ => Err(kind.unsupported()),
    }
}
